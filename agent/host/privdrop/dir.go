package privdrop

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/sys"
)

// EnterDir is like Enter, for a command that is about to use a data directory. It returns an error with a
// hint if u can't reach the directory, or if the directory contains a FIFO or a device, on which the command
// would block. The caller must call Leave even after an error. dir is "" if it is unknown.
func (u *User) EnterDir(dir string) error {
	if u == nil || u.UID == 0 || !IsRoot() {
		return nil
	}
	uid, exists := OwnerOf(dir)
	ownedByUser := exists && uid == u.UID
	if err := u.Enter(); err != nil {
		return err
	}
	if dir == "" {
		return nil
	}
	if _, err := os.Stat(dir); ownedByUser && errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("root uses %s only with the permissions of its owner %s, who can't reach it: open the directories above it to that user, "+
			"or run `sudo mount --bind %s /mnt` and use /mnt", dir, Name(u.UID), sys.ShellQuote(dir))
	}
	return filepath.WalkDir(dir+"/", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Type().IsRegular() {
			return nil // an unreadable file is reported by the code that needs it
		}
		if info, err := os.Stat(path); err == nil && info.Mode()&(fs.ModeNamedPipe|fs.ModeDevice) != 0 {
			return fmt.Errorf("%q is a FIFO or a device, which a gateway never creates: find out who did, and remove it", path)
		}
		return nil
	})
}

// MakeDir creates a missing data directory for u, with mode 0750.
func (u *User) MakeDir(dir string) error {
	if _, err := os.Lstat(dir); err == nil {
		return nil
	}
	if above := FindService(dir); above != nil || u == nil {
		return above.Do(func() error { return atomicfile.MkdirAll(dir, 0o750) })
	}
	if err := errors.Join(atomicfile.MkdirAll(filepath.Dir(dir), 0o755), atomicfile.MkdirAll(dir, 0o750)); err != nil {
		return err
	}
	return os.Lchown(dir, u.UID, u.GID)
}

// ErrUntrustedSocket is returned by Dial if the socket is not served by the user who controls its directory.
var ErrUntrustedSocket = errors.New("the socket is not the gateway's")

// Dial connects to a unix socket. If a user other than root controls the socket's directory, root only talks
// to a process of that user. Otherwise a symlink could redirect root's requests, with root's credentials, to
// a daemon such as Docker.
func Dial(ctx context.Context, d *net.Dialer, socket string) (net.Conn, error) {
	u := Find(filepath.Dir(socket))
	c, err := d.DialContext(ctx, "unix", socket)
	if err != nil || u == nil {
		return c, err
	}
	if peer := sys.PeerUID(c.(*net.UnixConn)); peer != u.UID {
		c.Close()
		return nil, fmt.Errorf("%w: %s leads to a process of %s, but its directory is controlled by %s: restart the gateway",
			ErrUntrustedSocket, socket, Name(peer), Name(u.UID))
	}
	return c, nil
}

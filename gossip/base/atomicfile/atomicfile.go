// Package atomicfile writes small files atomically and creates directories that survive a power loss.
package atomicfile

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"sync"

	"cistern/gossip/base/sys"
)

// Write creates or replaces the file at path, calling fill to write its content. After a power loss the file
// has either its old or its new content, and always the new content once Write has returned nil. The mode is
// 0600 unless fill changes it. Errors come from fill or from the file system.
//
// When run as root, Write gives the file the owner of the file it replaces, or else of the directory, so that
// a service running as its own user can read files written by an administrator. For the same reason the mode
// is 0640 in /etc/cistern, which belongs to root and the service's group.
func Write(path string, fill func(*os.File) error) error { return write(path, fill, os.Rename) }

// Create is like Write but never replaces a file. It returns [fs.ErrExist] and changes nothing if the file
// exists.
func Create(path string, fill func(*os.File) error) error { return write(path, fill, os.Link) }

// WriteBytes is like Write but takes the content as a byte slice.
func WriteBytes(path string, content []byte) error {
	return Write(path, func(f *os.File) error {
		_, err := f.Write(content)
		return err
	})
}

// writeMu serializes writes, since two callers may write the same file.
var writeMu sync.Mutex

func write(path string, fill func(*os.File) error, publish func(from, to string) error) error {
	writeMu.Lock()
	defer writeMu.Unlock()
	// The temporary name is fixed, so that power losses leave at most one file behind. Remove it first,
	// because it could be a link to another file.
	dir := filepath.Dir(path)
	tmp := filepath.Join(dir, "."+filepath.Base(path)+".new")
	if err := os.Remove(tmp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, err := os.OpenFile(tmp, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) // no effect once renamed
	err = errors.Join(inherit(f, path), fill(f))
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := publish(f.Name(), path); err != nil {
		return err
	}
	return syncDir(dir)
}

// inherit gives f the owner of path, or else of its directory, if the process is running as root.
func inherit(f *os.File, path string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	info, err := os.Lstat(path)
	dir, dirErr := os.Stat(filepath.Dir(path))
	if errors.Is(err, fs.ErrNotExist) {
		info = dir
		err = nil
	}
	if err := errors.Join(err, dirErr); err != nil {
		return err
	}
	owner, _ := sys.StatOf(info) // Windows has no root
	if dirOwner, _ := sys.StatOf(dir); dirOwner.IsSharedWithService() {
		owner = dirOwner
	}
	if err := f.Chown(owner.UID, owner.GID); err != nil {
		return err
	}
	if owner.IsSharedWithService() {
		return f.Chmod(0o640)
	}
	return nil
}

// WriteJSON is like Write but takes a value, which it encodes as JSON.
func WriteJSON(path string, v any) error {
	return Write(path, func(f *os.File) error { return json.NewEncoder(f).Encode(v) })
}

// ReadJSON decodes the file that WriteJSON wrote. Errors come from the file system or from [json.Unmarshal].
func ReadJSON(path string, v any) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, v)
}

// MkdirAll creates a directory and any missing parents, and syncs the parents. Without that, a power loss
// could remove a new directory along with all the synced files in it. The parent of dir is synced even if dir
// exists, because the process that created it may have exited before syncing. Errors come from the file
// system.
func MkdirAll(dir string, mode os.FileMode) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	parent := filepath.Dir(dir)
	if _, err := os.Stat(parent); errors.Is(err, fs.ErrNotExist) {
		if err := MkdirAll(parent, mode); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(dir, mode); err != nil {
		return err
	}
	return syncDir(parent)
}

// syncDir is SyncDir. Tests replace it.
var syncDir = SyncDir

// SyncDir makes creations, renames and removals in a directory durable. Errors come from the file system.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" { // Windows can't sync a directory
		return nil
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

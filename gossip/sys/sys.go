// Package sys has the system calls that several packages need, and that differ on Windows.
//
// A gateway only runs on Linux. The same program has the operator's commands, which also run on macOS and Windows. Files whose
// names end in _other.go let it compile there.
package sys

import (
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"runtime"
	"strconv"
)

// Stat has the fields of stat(2) that fs.FileInfo lacks.
type Stat struct {
	UID, GID     int
	Inode        uint64
	Major, Minor uint32 // of the device that has the file
}

// serviceGroup is the group of the Debian package's service. It has no other members.
const serviceGroup = "cistern"

// IsExposed reports whether other users than a file's owner, root and the gateway have access to it.
func IsExposed(info fs.FileInfo) bool { return ExposedTo(info) != "" }

// ExposedTo names the users that make a file exposed: "others", or a group such as "the group staff". It returns "" if there
// are none. Windows has no such modes.
func ExposedTo(info fs.FileInfo) string {
	s, ok := StatOf(info)
	switch mode := info.Mode().Perm(); {
	case runtime.GOOS == "windows" || mode&0o077 == 0:
		return ""
	case mode&0o007 != 0 || !ok:
		return "others"
	}
	name := strconv.Itoa(s.GID)
	if g, err := user.LookupGroupId(name); err == nil {
		name = g.Name
	}
	if s.GID == 0 || name == serviceGroup {
		return ""
	}
	return "the group " + name
}

// ProtectCommand returns the command that makes a file secret. If its folder belongs to another user, as /etc/cistern
// does, the command also gives it to that user: otherwise the service could not read it any more.
func ProtectCommand(path string) string {
	uid := func(path string) int {
		info, err := os.Stat(path)
		if err != nil {
			return -1
		}
		s, _ := StatOf(info)
		return s.UID
	}
	folder := uid(filepath.Dir(path))
	if u, err := user.LookupId(strconv.Itoa(folder)); err == nil && folder > 0 && uid(path) != folder {
		return fmt.Sprintf("sudo chown %s %s && sudo chmod 600 %[2]s", u.Username, path)
	}
	return "chmod 600 " + path
}

// SameFile reports whether two paths lead to the same existing file or folder.
func SameFile(a, b string) bool {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	return firstErr == nil && secondErr == nil && os.SameFile(first, second)
}

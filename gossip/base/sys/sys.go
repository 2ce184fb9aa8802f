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
	"regexp"
	"runtime"
	"strconv"
	"strings"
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
	name := GroupName(s.GID)
	if s.GID == 0 || name == serviceGroup {
		return ""
	}
	return "the group " + name
}

// GroupName returns the name of a group, or the number if it has none.
func GroupName(gid int) string {
	number := strconv.Itoa(gid)
	if g, err := user.LookupGroupId(number); err == nil {
		return g.Name
	}
	return number
}

// IsSharedWithService reports whether root owns a file or directory, and the package's service reads it through its group, as
// it does /etc/cistern.
func (s Stat) IsSharedWithService() bool { return s.UID == 0 && GroupName(s.GID) == serviceGroup }

// ProtectCommand returns the command that makes a file secret, and leaves it readable for the gateway: through the service's
// group in /etc/cistern, or as the owner in a directory of another user.
func ProtectCommand(path string) string {
	stat := func(path string) Stat {
		info, err := os.Stat(path)
		if err != nil {
			return Stat{UID: -1}
		}
		s, _ := StatOf(info)
		return s
	}
	dir, quoted := stat(filepath.Dir(path)), ShellQuote(path)
	if dir.IsSharedWithService() {
		return fmt.Sprintf("sudo chown root:%s %s && sudo chmod 640 %[2]s", serviceGroup, quoted)
	}
	if dir.UID > 0 && stat(path).UID != dir.UID {
		// That user could have put a link there, which root's chown and chmod would follow.
		if u, err := user.LookupId(strconv.Itoa(dir.UID)); err == nil {
			return fmt.Sprintf("sudo chown -h %s %s && sudo -u %[1]s chmod 600 %[2]s", u.Username, quoted)
		}
	}
	return "chmod 600 " + quoted
}

var shellWord = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// ShellQuote returns text as one word for a shell. Use it for each path in a command that a person is told to run.
func ShellQuote(text string) string {
	if shellWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// SameFile reports whether two paths lead to the same existing file or folder.
func SameFile(a, b string) bool {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	return firstErr == nil && secondErr == nil && os.SameFile(first, second)
}

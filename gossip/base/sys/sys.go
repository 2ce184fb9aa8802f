// Package sys wraps the system calls that several packages need and that differ on Windows.
//
// A gateway runs only on Linux, but the same binary contains the operator commands, which also run on macOS
// and Windows. Files whose names end in _other.go let it compile there.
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

// Stat holds the stat(2) fields that fs.FileInfo lacks.
type Stat struct {
	UID, GID     int
	Inode        uint64
	Major, Minor uint32 // number of the device that holds the file
}

// serviceGroup is the group that the Debian package's service runs as. It has no other members.
const serviceGroup = "cistern"

// IsExposed reports whether anyone besides the file's owner, root and the gateway has access to the file.
func IsExposed(info fs.FileInfo) bool { return ExposedTo(info) != "" }

// ExposedTo describes who else has access to a file: "others", or a group such as "the group staff". It
// returns "" if nobody does, and always on Windows, which has no such mode bits.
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

// GroupName returns the name of a group, or its number if it has no name.
func GroupName(gid int) string {
	number := strconv.Itoa(gid)
	if g, err := user.LookupGroupId(number); err == nil {
		return g.Name
	}
	return number
}

// IsSharedWithService reports whether a file or directory is owned by root and shared with the packaged
// service through its group, as /etc/cistern is.
func (s Stat) IsSharedWithService() bool { return s.UID == 0 && GroupName(s.GID) == serviceGroup }

// ProtectCommand returns a shell command that makes a file private while keeping it readable by the gateway,
// either through the service's group in /etc/cistern or by ownership in another user's directory.
func ProtectCommand(path string) string {
	stat := func(path string) Stat {
		info, err := os.Stat(path)
		if err != nil {
			return Stat{UID: -1}
		}
		s, _ := StatOf(info)
		return s
	}
	dir := stat(filepath.Dir(path))
	quoted := ShellQuote(path)
	if dir.IsSharedWithService() {
		return fmt.Sprintf("sudo chown root:%s %s && sudo chmod 640 %[2]s", serviceGroup, quoted)
	}
	if dir.UID > 0 && stat(path).UID != dir.UID {
		// That user could have planted a symlink there, which chown and chmod would follow when run as root.
		if u, err := user.LookupId(strconv.Itoa(dir.UID)); err == nil {
			return fmt.Sprintf("sudo chown -h %s %s && sudo -u %[1]s chmod 600 %[2]s", u.Username, quoted)
		}
	}
	return "chmod 600 " + quoted
}

var shellWord = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// ShellQuote quotes text as a single shell word. Use it for every path in a command that a user is told to
// run.
func ShellQuote(text string) string {
	if shellWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// SameFile reports whether two paths refer to the same existing file or directory.
func SameFile(a, b string) bool {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	return firstErr == nil && secondErr == nil && os.SameFile(first, second)
}

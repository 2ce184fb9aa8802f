// Package sys has the system calls that several packages need, and that differ on Windows.
//
// A gateway only runs on Linux. The same program has the operator's commands, which also run on macOS and Windows. Files whose
// names end in _other.go let it compile there.
package sys

import (
	"io/fs"
	"runtime"
)

// Stat has the fields of stat(2) that fs.FileInfo lacks.
type Stat struct {
	UID, GID     int
	Inode        uint64
	Major, Minor uint32 // of the device that has the file
}

// IsExposed reports whether a file's mode gives access to other users than its owner. Windows has no such modes.
func IsExposed(info fs.FileInfo) bool {
	return runtime.GOOS != "windows" && info.Mode().Perm()&0o077 != 0
}

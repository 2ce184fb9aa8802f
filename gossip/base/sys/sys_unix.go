//go:build unix

package sys

import (
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// StatOf returns the Stat of a file. ok is false on Windows.
func StatOf(info fs.FileInfo) (_ Stat, ok bool) {
	s, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return Stat{}, false
	}
	return Stat{int(s.Uid), int(s.Gid), uint64(s.Ino), unix.Major(uint64(s.Dev)), unix.Minor(uint64(s.Dev))}, true
}

// ChangeTime returns a number that differs for every copy of a file, even one that keeps the modification time. It is the
// ctime of stat(2), or on Windows the creation time. Errors come from the file system.
func ChangeTime(path string) (int64, error) {
	var s unix.Stat_t
	err := unix.Stat(path, &s)
	return s.Ctim.Nano(), err
}

// CheckRead returns an error unless this process may read the file. Like open(2), it uses the effective IDs.
// The error is that of faccessat(2), such as [fs.ErrPermission] or [fs.ErrNotExist].
func CheckRead(path string) error { return access(path, unix.R_OK) }

// CheckCreate is like CheckRead, for creating files in a directory.
func CheckCreate(dir string) error { return access(dir, unix.W_OK|unix.X_OK) }

// CheckWrite is like CheckRead, for writing to a file.
func CheckWrite(path string) error { return access(path, unix.W_OK) }

func access(path string, mode uint32) error {
	return unix.Faccessat(unix.AT_FDCWD, path, mode, unix.AT_EACCESS)
}

// Lock takes an exclusive lock on a file or directory, waiting for other processes to release theirs. The
// lock is held until f is closed. Errors come from flock(2).
func Lock(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_EX) }

// TryLock is like Lock but returns [syscall.EWOULDBLOCK] instead of waiting.
func TryLock(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) }

// Read reads from a file descriptor. Errors come from read(2).
func Read(fd uintptr, b []byte) (int, error) { return unix.Read(int(fd), b) }

// LimitSegments sets the maximum segment size of a TCP socket. Errors come from setsockopt(2).
func LimitSegments(fd uintptr, bytes int) error {
	return unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, bytes)
}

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

// CheckRead returns an error unless this process may read a file. The effective IDs count, as they do for an open.
func CheckRead(path string) error { return access(path, unix.R_OK) }

// CheckCreate returns an error unless this process may create files in a folder.
func CheckCreate(dir string) error { return access(dir, unix.W_OK|unix.X_OK) }

// CheckWrite returns an error unless this process may write to a file.
func CheckWrite(path string) error { return access(path, unix.W_OK) }

func access(path string, mode uint32) error {
	return unix.Faccessat(unix.AT_FDCWD, path, mode, unix.AT_EACCESS)
}

// Lock waits until no other process has locked a file or folder, and locks it until it is closed.
func Lock(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_EX) }

// TryLock is Lock, but returns syscall.EWOULDBLOCK instead of waiting.
func TryLock(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) }

// Read reads from a descriptor.
func Read(fd uintptr, b []byte) (int, error) { return unix.Read(int(fd), b) }

// LimitSegments sets the largest segment of a TCP socket.
func LimitSegments(fd uintptr, bytes int) error {
	return unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, bytes)
}

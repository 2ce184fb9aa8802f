package sys

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
)

// These functions are documented in sys_unix.go. Windows can't lock a directory, so concurrent commands are
// not serialized.

func StatOf(fs.FileInfo) (Stat, bool)   { return Stat{}, false }
func CheckRead(string) error            { return nil }
func CheckWrite(string) error           { return nil }
func CheckCreate(string) error          { return nil }
func Lock(*os.File) error               { return nil }
func TryLock(*os.File) error            { return nil }
func Read(uintptr, []byte) (int, error) { return 0, errors.ErrUnsupported }
func LimitSegments(uintptr, int) error  { return errors.ErrUnsupported }

func ChangeTime(path string) (int64, error) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, err
	}
	return info.Sys().(*syscall.Win32FileAttributeData).CreationTime.Nanoseconds(), nil
}

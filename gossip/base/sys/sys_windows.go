package sys

import (
	"errors"
	"io/fs"
	"os"
)

// sys_unix.go documents these functions. Windows can't lock a folder, so commands that run at the same time are not kept apart.

func StatOf(fs.FileInfo) (Stat, bool)   { return Stat{}, false }
func CheckRead(string) error            { return nil }
func CheckWrite(string) error           { return nil }
func CheckCreate(string) error          { return nil }
func Lock(*os.File) error               { return nil }
func TryLock(*os.File) error            { return nil }
func Read(uintptr, []byte) (int, error) { return 0, errors.ErrUnsupported }
func LimitSegments(uintptr, int) error  { return errors.ErrUnsupported }

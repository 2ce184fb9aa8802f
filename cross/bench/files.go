package main

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// moveDir moves a directory, even across file systems.
func moveDir(ctx context.Context, from, to string) error {
	if out, err := exec.CommandContext(ctx, "mv", from, to).CombinedOutput(); err != nil {
		return fmt.Errorf("moving %s: %w: %s", from, err, out)
	}
	return nil
}

// evictDir removes the files of a directory from the page cache.
func evictDir(dir string) error {
	return eachFile(dir, func(f *os.File, _ fs.FileInfo) error {
		if err := f.Sync(); err != nil { // dirty pages cannot be evicted
			return err
		}
		return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	})
}

// diskUsage returns the number of bytes allocated to the files in a directory, like du.
func diskUsage(dir string) (bytes int64, err error) {
	err = eachFile(dir, func(_ *os.File, info fs.FileInfo) error {
		bytes += allocated(info)
		return nil
	})
	return bytes, err
}

func allocated(info fs.FileInfo) (bytes int64) { return info.Sys().(*syscall.Stat_t).Blocks * 512 }

// eachFile calls visit for each regular file under dir. It skips files that a running server removes during
// the walk.
func eachFile(dir string, visit func(*os.File, fs.FileInfo) error) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		f, err := os.Open(path)
		if os.IsNotExist(err) {
			return nil
		}
		if err != nil {
			return err
		}
		defer f.Close()
		info, err := f.Stat()
		if err != nil {
			return err
		}
		return visit(f, info)
	})
}

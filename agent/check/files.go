package check

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"

	"cistern/gossip/base/fault"
	"cistern/gossip/quorum"
	"cistern/segstore"
	"cistern/segstore/vfs"
)

// probePath returns an unused path in dir or, if that has yet to be created, in the closest directory above it. The
// name is short, because the path of a socket is limited.
func probePath(dir string) string {
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir) {
		return probePath(filepath.Dir(dir))
	}
	return filepath.Join(dir, fmt.Sprintf(".%08x", rand.Uint32()))
}

// tryFiles tries what a dry run of the store leaves out: creating, locking, flushing and renaming a file in the data
// directory, and opening the site's metadata for writing.
func tryFiles(data string) error {
	err := tryFile(probePath(data))
	if errors.Is(err, syscall.ENOSPC) && segstore.Exists(data) {
		err = nil // a gateway starts on a full disk
	}
	if f, openErr := vfs.OS.Open(filepath.Join(data, "quorum", quorum.FileName)); openErr == nil {
		f.Close()
	} else if !errors.Is(openErr, fs.ErrNotExist) {
		err = cmp.Or(err, openErr)
	}
	if err == nil {
		return nil
	}
	return fault.WithHint(fmt.Errorf("data in [gateway]: %w", err),
		"the directory and its files must belong to the gateway's user, on a writable local file system such as ext4")
}

func tryFile(path string) error {
	defer os.Remove(path)
	defer os.Remove(path + ".new")
	lock, err := vfs.OS.Lock(path + ".new")
	if err != nil {
		return err
	}
	defer lock.Close()
	f, err := vfs.OS.Open(path + ".new")
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte{0}, 0)
	if err := cmp.Or(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return cmp.Or(vfs.OS.Rename(path+".new", path), vfs.OS.SyncDir(filepath.Dir(path)))
}

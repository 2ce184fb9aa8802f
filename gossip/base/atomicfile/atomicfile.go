// Package atomicfile writes small files whole or not at all, and makes folders that survive a
// power cut.
package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"sync"

	"cistern/gossip/base/sys"
)

// Write creates or replaces the file at path; fill writes its content. After a power cut
// the file has either its old or its new content, and after Write has returned nil, the
// new one. The mode is 0600 unless fill changes it.
//
// If root writes, the file gets the owner of the replaced file, or else of the folder. So a
// service with a user of its own can read files that its administrator wrote. In /etc/cistern,
// which belongs to root and the service's group, the mode is 0640 for that reason.
func Write(path string, fill func(*os.File) error) error { return write(path, fill, os.Rename) }

// Create is Write for a new file. If the file exists, it returns fs.ErrExist and changes nothing.
func Create(path string, fill func(*os.File) error) error { return write(path, fill, os.Link) }

// WriteBytes is Write with known content.
func WriteBytes(path string, content []byte) error {
	return Write(path, func(f *os.File) error {
		_, err := f.Write(content)
		return err
	})
}

// writing is held during a write, since two callers may write the same file.
var writing sync.Mutex

func write(path string, fill func(*os.File) error, name func(from, to string) error) error {
	writing.Lock()
	defer writing.Unlock()
	// The name is always the same, so that power cuts leave at most one file behind.
	// It is removed first, since it could be a link to another file.
	dir := filepath.Dir(path)
	temporary := filepath.Join(dir, "."+filepath.Base(path)+".new")
	if err := os.Remove(temporary); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, err := os.OpenFile(temporary, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) // no effect once renamed
	err = errors.Join(inherit(f, path), fill(f))
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := name(f.Name(), path); err != nil {
		return err
	}
	return syncDir(dir)
}

// inherit changes the owner of f to that of path, or else of its folder, if root runs this process.
func inherit(f *os.File, path string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	info, err := os.Lstat(path)
	dir, dirErr := os.Stat(filepath.Dir(path))
	if errors.Is(err, fs.ErrNotExist) {
		info, err = dir, nil
	}
	if err := errors.Join(err, dirErr); err != nil {
		return err
	}
	owner, _ := sys.StatOf(info) // Windows has no root
	if dirOwner, _ := sys.StatOf(dir); dirOwner.IsSharedWithService() {
		owner = dirOwner
	}
	if err := f.Chown(owner.UID, owner.GID); err != nil {
		return err
	}
	if owner.IsSharedWithService() {
		return f.Chmod(0o640)
	}
	return nil
}

// MkdirAll creates a folder and its missing parents, and syncs the parents. Otherwise a power
// cut could remove a new folder with all synced files in it. The parent of dir is synced even
// if dir exists, since the process that created it may have ended before it synced.
func MkdirAll(dir string, mode os.FileMode) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	parent := filepath.Dir(dir)
	if _, err := os.Stat(parent); errors.Is(err, fs.ErrNotExist) {
		if err := MkdirAll(parent, mode); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(dir, mode); err != nil {
		return err
	}
	return syncDir(parent)
}

// syncDir is SyncDir, except in tests.
var syncDir = SyncDir

// SyncDir makes creations, renames and removals in a folder durable.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" { // it can't sync a folder
		return nil
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

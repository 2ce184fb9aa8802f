package vfs

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"cistern/gossip/base/sys"
)

// DryRun is a file system that discards all writes, so that a store can be opened without changing anything.
// If the process lacks write permission, it fails just as a real start would.
type DryRun struct {
	FS
	WasLocked bool // set by Lock if another process holds the lock

	mu      sync.Mutex
	created map[string]*sizeOnlyFile
}

// NewDryRun returns a DryRun that reads from fsys.
func NewDryRun(fsys FS) *DryRun { return &DryRun{FS: fsys, created: map[string]*sizeOnlyFile{}} }

func (*DryRun) Remove(string) error { return nil }

// SyncDir checks that dir could be opened, unless it does not exist yet.
func (d *DryRun) SyncDir(dir string) error {
	_, err := d.List(dir)
	return err
}

// Create creates an in-memory file that tracks its size but stores no content. It never fails.
func (d *DryRun) Create(name string) (File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.created[name] = &sizeOnlyFile{}
	return d.created[name], nil
}

func (d *DryRun) Rename(from, to string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.created[to] = d.created[from]
	return nil
}

// MkdirAll checks that dir, and files in it, could be created. If not, it returns a [*fs.PathError].
func (d *DryRun) MkdirAll(dir string) error {
	err := sys.CheckCreate(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir):
		return d.MkdirAll(filepath.Dir(dir))
	case err != nil:
		return &fs.PathError{Op: "write", Path: dir, Err: err}
	}
	return nil
}

func (d *DryRun) List(dir string) ([]string, error) {
	names, err := d.FS.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return names, err
}

func (d *DryRun) Open(name string) (File, error) {
	d.mu.Lock()
	created := d.created[name]
	d.mu.Unlock()
	if created != nil {
		return created, nil
	}
	f, err := d.FS.Open(name)
	if err != nil {
		return nil, err
	}
	return discardWrites{f}, nil
}

// Lock records in WasLocked whether another process holds the lock, and does not keep the lock itself. It
// never returns [ErrLocked]; other errors come from the file system.
func (d *DryRun) Lock(name string) (io.Closer, error) {
	nop := io.NopCloser(nil)
	if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return nop, nil
	}
	l, err := d.FS.Lock(name)
	if d.WasLocked = errors.Is(err, ErrLocked); d.WasLocked {
		return nop, nil
	}
	if err != nil {
		return nil, err
	}
	return nop, l.Close()
}

// discardWrites is a file that discards writes.
type discardWrites struct{ File }

func (discardWrites) WriteAt(b []byte, _ int64) (int, error) { return len(b), nil }
func (discardWrites) Sync() error                            { return nil }

// sizeOnlyFile is a newly created file that stores only its size.
type sizeOnlyFile struct {
	discardWrites
	size atomic.Int64
}

func (s *sizeOnlyFile) WriteAt(b []byte, at int64) (int, error) {
	s.size.Store(max(s.size.Load(), at+int64(len(b))))
	return len(b), nil
}

func (s *sizeOnlyFile) Size() (int64, error) { return s.size.Load(), nil }
func (*sizeOnlyFile) Close() error           { return nil }

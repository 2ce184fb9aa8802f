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

// DryRun is a file system that discards all writes, so that opening a store changes nothing. Without permission to
// write there, it fails as a real start would.
type DryRun struct {
	FS
	WasLocked bool // Lock has found that another process has the lock

	mu   sync.Mutex
	made map[string]*sizeOnly
}

// NewDryRun returns a DryRun that reads from fsys.
func NewDryRun(fsys FS) *DryRun { return &DryRun{FS: fsys, made: map[string]*sizeOnly{}} }

func (*DryRun) Remove(string) error  { return nil }
func (*DryRun) SyncDir(string) error { return nil }

// Create makes a file in memory, which has a size and no content.
func (d *DryRun) Create(name string) (File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.made[name] = &sizeOnly{}
	return d.made[name], nil
}

func (d *DryRun) Rename(from, to string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.made[to] = d.made[from]
	return nil
}

// MkdirAll checks whether the folder could be made, and files in it.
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
	made := d.made[name]
	d.mu.Unlock()
	if made != nil {
		return made, nil
	}
	f, err := d.FS.Open(name)
	if err != nil {
		return nil, err
	}
	return unchanged{f}, nil
}

// Lock does not keep the lock. It notes whether another process has it.
func (d *DryRun) Lock(name string) (io.Closer, error) {
	none := io.NopCloser(nil)
	if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return none, nil
	}
	l, err := d.FS.Lock(name)
	if d.WasLocked = errors.Is(err, ErrLocked); d.WasLocked {
		return none, nil
	}
	if err != nil {
		return nil, err
	}
	return none, l.Close()
}

// unchanged is a file that discards writes.
type unchanged struct{ File }

func (unchanged) WriteAt(b []byte, _ int64) (int, error) { return len(b), nil }
func (unchanged) Sync() error                            { return nil }

// sizeOnly is a new file. Only its size is stored.
type sizeOnly struct {
	unchanged
	size atomic.Int64
}

func (s *sizeOnly) WriteAt(b []byte, at int64) (int, error) {
	s.size.Store(max(s.size.Load(), at+int64(len(b))))
	return len(b), nil
}

func (s *sizeOnly) Size() (int64, error) { return s.size.Load(), nil }
func (*sizeOnly) Close() error           { return nil }

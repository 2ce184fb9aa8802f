package segstore

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"cistern/gossip/sys"

	"cistern/segstore/vfs"
)

// OpenDryRun opens the store in cfg.Dir as Open does, on a file system that discards all writes. So
// it shows the result of a start without changing anything. running reports whether an agent has the
// store open meanwhile.
func OpenDryRun(cfg Config) (s *Store, running bool, err error) { return openDryRun(vfs.OS, cfg) }

func openDryRun(fsys vfs.FS, cfg Config) (s *Store, running bool, err error) {
	flash := &readOnly{FS: fsys, made: map[string]*sizeOnly{}}
	cfg.FS = flash
	s, err = Open(cfg)
	return s, flash.locked, err
}

// readOnly is a file system on which opening a store changes nothing. Without permission to
// write there, it fails as a real start would.
type readOnly struct {
	vfs.FS
	locked bool // another process has the store

	mu   sync.Mutex
	made map[string]*sizeOnly
}

func (*readOnly) Remove(string) error  { return nil }
func (*readOnly) SyncDir(string) error { return nil }

// Create makes a file in memory, which has a size and no content.
func (r *readOnly) Create(name string) (vfs.File, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.made[name] = &sizeOnly{}
	return r.made[name], nil
}

func (r *readOnly) Rename(from, to string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.made[to] = r.made[from]
	return nil
}

// MkdirAll checks whether the folder could be made, and files in it.
func (r *readOnly) MkdirAll(dir string) error {
	err := sys.CheckCreate(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir):
		return r.MkdirAll(filepath.Dir(dir))
	case err != nil:
		return &fs.PathError{Op: "write", Path: dir, Err: err}
	}
	return nil
}

func (r *readOnly) List(dir string) ([]string, error) {
	names, err := r.FS.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return names, err
}

func (r *readOnly) Open(name string) (vfs.File, error) {
	r.mu.Lock()
	made := r.made[name]
	r.mu.Unlock()
	if made != nil {
		return made, nil
	}
	f, err := r.FS.Open(name)
	if err != nil {
		return nil, err
	}
	return unchanged{f}, nil
}

// Lock does not keep the lock. It notes whether another process has it.
func (r *readOnly) Lock(name string) (io.Closer, error) {
	none := io.NopCloser(nil)
	if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return none, nil
	}
	l, err := r.FS.Lock(name)
	if r.locked = errors.Is(err, vfs.ErrLocked); r.locked {
		return none, nil
	}
	if err != nil {
		return nil, err
	}
	return none, l.Close()
}

// unchanged is a file that discards writes.
type unchanged struct{ vfs.File }

func (unchanged) WriteAt(b []byte, _ int64) (int, error) { return len(b), nil }
func (unchanged) Sync() error                            { return nil }

// sizeOnly is a new file. Only its size is stored.
type sizeOnly struct {
	unchanged
	size atomic.Int64
}

func (f *sizeOnly) WriteAt(b []byte, at int64) (int, error) {
	f.size.Store(max(f.size.Load(), at+int64(len(b))))
	return len(b), nil
}

func (f *sizeOnly) Size() (int64, error) { return f.size.Load(), nil }
func (*sizeOnly) Close() error           { return nil }

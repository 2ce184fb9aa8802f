package vfstest

import (
	"io/fs"
	"path/filepath"
	"sync"
	"syscall"

	"cistern/segstore/vfs"
)

// Op is a kind of operation that a Rule can match.
type Op string

// Operations that Faulty can fail.
const (
	OpCreate  Op = "create"
	OpOpen    Op = "open" // Open and OpenRead
	OpRename  Op = "rename"
	OpSyncDir Op = "syncdir"
	OpRead    Op = "read"
	OpWrite   Op = "write"
	OpSync    Op = "sync"
)

// Rule selects operations that should fail.
type Rule struct {
	Op   Op
	Path string // filepath.Match pattern for the base name; "" matches everything
	Fail int    // number of operations to fail; 0 means all
	Err  error  // such as syscall.ENOSPC or EROFS; defaults to EIO
}

// Faulty fails the operations that its rules select and passes all others to the underlying file system.
//
// A failed Sync has the same effect as on Linux: writes since the last successful Sync never reach the
// device, yet reads still return them until DropCache, and the next Sync succeeds. This is simulated only if
// the underlying file system is a PowerCut.
type Faulty struct {
	vfs.FS

	mu    sync.Mutex
	rules []*Rule
}

// NewFaulty returns a Faulty that wraps under and has no rules.
func NewFaulty(under vfs.FS) *Faulty { return &Faulty{FS: under} }

// Inject adds a rule. If several rules match an operation, the oldest applies.
func (f *Faulty) Inject(r Rule) {
	if r.Err == nil {
		r.Err = syscall.EIO
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rules = append(f.rules, &r)
}

// Clear removes all rules.
func (f *Faulty) Clear() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rules = nil
}

// fail returns the error of the rule that matches an operation, or nil if none does.
func (f *Faulty) fail(op Op, name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i, r := range f.rules {
		matches, _ := filepath.Match(r.Path, filepath.Base(name))
		if r.Op != op || (r.Path != "" && !matches) {
			continue
		}
		if r.Fail--; r.Fail == 0 {
			f.rules = append(f.rules[:i:i], f.rules[i+1:]...)
		}
		return pathError(string(op), name, r.Err)
	}
	return nil
}

func pathError(op, name string, err error) error {
	return &fs.PathError{Op: op, Path: name, Err: err}
}

// Create implements vfs.FS.
func (f *Faulty) Create(name string) (vfs.File, error) { return f.open(OpCreate, f.FS.Create, name) }

// Open implements vfs.FS.
func (f *Faulty) Open(name string) (vfs.File, error) { return f.open(OpOpen, f.FS.Open, name) }

// OpenRead implements vfs.FS.
func (f *Faulty) OpenRead(name string) (vfs.File, error) { return f.open(OpOpen, f.FS.OpenRead, name) }

func (f *Faulty) open(op Op, under func(string) (vfs.File, error), name string) (vfs.File, error) {
	if err := f.fail(op, name); err != nil {
		return nil, err
	}
	file, err := under(name)
	if err != nil {
		return nil, err
	}
	return &faultyFile{File: file, faulty: f, name: name}, nil
}

// Rename implements vfs.FS. Rules are matched against the new name.
func (f *Faulty) Rename(from, to string) error {
	if err := f.fail(OpRename, to); err != nil {
		return err
	}
	return f.FS.Rename(from, to)
}

// SyncDir implements vfs.FS.
func (f *Faulty) SyncDir(dir string) error {
	if err := f.fail(OpSyncDir, dir); err != nil {
		return err
	}
	return f.FS.SyncDir(dir)
}

// faultyFile is an open file of a Faulty.
type faultyFile struct {
	vfs.File
	faulty *Faulty
	name   string
}

// ReadAt implements vfs.File.
func (f *faultyFile) ReadAt(b []byte, off int64) (int, error) {
	if err := f.faulty.fail(OpRead, f.name); err != nil {
		return 0, err
	}
	return f.File.ReadAt(b, off)
}

// WriteAt implements vfs.File.
func (f *faultyFile) WriteAt(b []byte, off int64) (int, error) {
	if err := f.faulty.fail(OpWrite, f.name); err != nil {
		return 0, err
	}
	return f.File.WriteAt(b, off)
}

// Sync implements vfs.File.
func (f *faultyFile) Sync() error {
	err := f.faulty.fail(OpSync, f.name)
	if err == nil {
		return f.File.Sync()
	}
	if under, ok := f.File.(*powerCutFile); ok {
		under.loseDirty()
	}
	return err
}

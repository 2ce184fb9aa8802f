package vfstest

import (
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"syscall"

	"cistern/segstore/vfs"
)

// nameChange is an unsynced create, rename or remove.
type nameChange struct {
	from string // the name that was removed, or "" for a create
	to   string // the new name, or "" for a remove
	node *inode
}

func (c nameChange) touches(dir string) bool {
	inDir := func(name string) bool { return name != "" && filepath.Dir(name) == dir }
	return inDir(c.from) || inDir(c.to)
}

func (c nameChange) apply(names map[string]*inode) {
	delete(names, c.from)
	if c.to == "" {
		return
	}
	// A file has only one name, but it may still have an older one here if an earlier change was lost.
	maps.DeleteFunc(names, func(_ string, n *inode) bool { return n == c.node })
	names[c.to] = c.node
}

// crashNames returns a set of names that the device could have after a power cut.
func (p *PowerCut) crashNames(rng *rand.Rand, outcome Outcome) map[string]*inode {
	names := maps.Clone(p.durable)
	for _, c := range p.changes {
		if outcome == Kept || (outcome != Lost && rng.IntN(2) == 0) {
			c.apply(names)
		}
	}
	// If a directory is lost, its files are lost too.
	for _, name := range sortedNames(names) {
		if !isDir(names, filepath.Dir(name)) {
			delete(names, name)
		}
	}
	return names
}

func sortedNames(names map[string]*inode) []string { return slices.Sorted(maps.Keys(names)) }

func isDir(names map[string]*inode, dir string) bool {
	if dir == "." || dir == "/" {
		return true
	}
	n := names[dir]
	return n != nil && n.isDir
}

// change applies c to the names that processes see. It becomes durable with the next SyncDir.
func (p *PowerCut) change(c nameChange) {
	c.apply(p.names)
	p.changes = append(p.changes, c)
}

// Create implements vfs.FS.
func (p *PowerCut) Create(name string) (vfs.File, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	path := filepath.Clean(name)
	switch {
	case p.names[path] != nil:
		return nil, pathError("create", name, fs.ErrExist)
	case !isDir(p.names, filepath.Dir(path)):
		return nil, pathError("create", name, fs.ErrNotExist)
	}
	happens, err := p.mutate("create", name)
	if !happens {
		return nil, err
	}
	node := new(inode)
	p.change(nameChange{to: path, node: node})
	if err != nil {
		return nil, err
	}
	return &powerCutFile{fs: p, name: name, node: node, writable: true}, nil
}

// Open implements vfs.FS.
func (p *PowerCut) Open(name string) (vfs.File, error) { return p.open(name, true) }

// OpenRead implements vfs.FS.
func (p *PowerCut) OpenRead(name string) (vfs.File, error) { return p.open(name, false) }

func (p *PowerCut) open(name string, writable bool) (vfs.File, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.powered("open", name); err != nil {
		return nil, err
	}
	node, err := p.file("open", name)
	if err != nil {
		return nil, err
	}
	return &powerCutFile{fs: p, name: name, node: node, writable: writable}, nil
}

// file returns the file with the given name. It fails for a directory.
func (p *PowerCut) file(op, name string) (*inode, error) {
	node := p.names[filepath.Clean(name)]
	switch {
	case node == nil:
		return nil, pathError(op, name, fs.ErrNotExist)
	case node.isDir:
		return nil, pathError(op, name, syscall.EISDIR)
	}
	return node, nil
}

// Rename implements vfs.FS. It supports only files.
func (p *PowerCut) Rename(from, to string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	node, err := p.file("rename", from)
	if err != nil {
		return err
	}
	path := filepath.Clean(to)
	if n := p.names[path]; n != nil && n.isDir {
		return pathError("rename", to, syscall.EISDIR)
	}
	if !isDir(p.names, filepath.Dir(path)) {
		return pathError("rename", to, fs.ErrNotExist)
	}
	happens, err := p.mutate("rename", from+" to "+to)
	if happens && filepath.Clean(from) != path {
		p.change(nameChange{from: filepath.Clean(from), to: path, node: node})
	}
	return err
}

// Remove implements vfs.FS.
func (p *PowerCut) Remove(name string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	path := filepath.Clean(name)
	node := p.names[path]
	if node == nil {
		return pathError("remove", name, fs.ErrNotExist)
	}
	if node.isDir && len(p.children(path)) > 0 {
		return pathError("remove", name, syscall.ENOTEMPTY)
	}
	happens, err := p.mutate("remove", name)
	if happens {
		p.change(nameChange{from: path, node: node})
	}
	return err
}

// MkdirAll implements vfs.FS. A new directory becomes durable once its parent is synced with SyncDir.
func (p *PowerCut) MkdirAll(dir string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mkdirAll(filepath.Clean(dir))
}

func (p *PowerCut) mkdirAll(dir string) error {
	if err := p.powered("mkdir", dir); err != nil || isDir(p.names, dir) {
		return err
	}
	if p.names[dir] != nil {
		return pathError("mkdir", dir, syscall.ENOTDIR)
	}
	if err := p.mkdirAll(filepath.Dir(dir)); err != nil {
		return err
	}
	happens, err := p.mutate("mkdir", dir)
	if happens {
		p.change(nameChange{to: dir, node: &inode{isDir: true}})
	}
	return err
}

// List implements vfs.FS.
func (p *PowerCut) List(dir string) ([]string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.powered("list", dir); err != nil {
		return nil, err
	}
	path := filepath.Clean(dir)
	if !isDir(p.names, path) {
		return nil, pathError("list", dir, fs.ErrNotExist)
	}
	return p.children(path), nil
}

func (p *PowerCut) children(dir string) (names []string) {
	for _, name := range sortedNames(p.names) {
		if filepath.Dir(name) == dir {
			names = append(names, filepath.Base(name))
		}
	}
	return names
}

// SyncDir implements vfs.FS.
func (p *PowerCut) SyncDir(dir string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	path := filepath.Clean(dir)
	if !isDir(p.names, path) {
		return pathError("syncdir", dir, fs.ErrNotExist)
	}
	if happens, err := p.mutate("syncdir", dir); !happens || err != nil {
		return err
	}
	p.syncNames(path)
	return nil
}

// syncNames makes the changes in dir durable. For a file that was moved into dir, this includes its earlier
// changes in other directories.
func (p *PowerCut) syncNames(dir string) {
	nodes := map[*inode]bool{}
	for _, c := range p.changes {
		if c.touches(dir) {
			nodes[c.node] = true
		}
	}
	p.changes = slices.DeleteFunc(p.changes, func(c nameChange) bool {
		if nodes[c.node] {
			c.apply(p.durable)
		}
		return nodes[c.node]
	})
}

// Free implements vfs.FS.
func (p *PowerCut) Free(string) (int64, error) { return capacity, nil }

// Lock implements vfs.FS.
func (p *PowerCut) Lock(name string) (io.Closer, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	path := filepath.Clean(name)
	if err := p.powered("lock", name); err != nil {
		return nil, err
	}
	if p.locks[path] {
		return nil, fmt.Errorf("lock %s: %w", name, vfs.ErrLocked)
	}
	if !isDir(p.names, filepath.Dir(path)) {
		return nil, pathError("lock", name, fs.ErrNotExist)
	}
	if p.names[path] == nil {
		happens, err := p.mutate("create", name)
		if happens {
			p.change(nameChange{to: path, node: new(inode)})
		}
		if err != nil {
			return nil, err
		}
	}
	p.locks[path] = true
	return &powerCutLock{fs: p, path: path}, nil
}

type powerCutLock struct {
	fs   *PowerCut
	path string
}

// Close releases the lock.
func (l *powerCutLock) Close() error {
	l.fs.mu.Lock()
	defer l.fs.mu.Unlock()
	delete(l.fs.locks, l.path)
	return nil
}

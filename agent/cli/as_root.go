package cli

import (
	"io"

	"cistern/agent/host/privdrop"
	"cistern/segstore/vfs"
)

// asRoot is privdrop.AsRoot for a function without a result.
func asRoot(f func() error) error {
	_, err := privdrop.AsRoot(func() (struct{}, error) { return struct{}{}, f() })
	return err
}

// asRootAt is privdrop.AsRoot for a function that reads or opens one of the administrator's files.
func asRootAt[T any](f func(string) (T, error), path string) (T, error) {
	return privdrop.AsRoot(func() (T, error) { return f(path) })
}

// rootFS is vfs.OS with root privileges. The rest of the process keeps accessing the data directory as the
// gateway's user.
type rootFS struct{}

func (rootFS) Create(name string) (vfs.File, error)   { return asRootAt(vfs.OS.Create, name) }
func (rootFS) Open(name string) (vfs.File, error)     { return asRootAt(vfs.OS.Open, name) }
func (rootFS) OpenRead(name string) (vfs.File, error) { return asRootAt(vfs.OS.OpenRead, name) }
func (rootFS) List(dir string) ([]string, error)      { return asRootAt(vfs.OS.List, dir) }
func (rootFS) Free(dir string) (int64, error)         { return asRootAt(vfs.OS.Free, dir) }
func (rootFS) Lock(name string) (io.Closer, error)    { return asRootAt(vfs.OS.Lock, name) }
func (rootFS) Remove(name string) error               { return asRoot(func() error { return vfs.OS.Remove(name) }) }
func (rootFS) MkdirAll(dir string) error              { return asRoot(func() error { return vfs.OS.MkdirAll(dir) }) }
func (rootFS) SyncDir(dir string) error               { return asRoot(func() error { return vfs.OS.SyncDir(dir) }) }
func (rootFS) Rename(from, to string) error {
	return asRoot(func() error { return vfs.OS.Rename(from, to) })
}

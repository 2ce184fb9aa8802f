//go:build !linux

package vfs

import "errors"

func (osFS) Free(string) (int64, error) { return 0, errors.ErrUnsupported }
func (*osFile) DropCache() error        { return nil }

// InMemory can only tell on Linux.
func InMemory(string) string { return "" }

//go:build !linux

package vfs

import "errors"

func (osFS) Free(string) (int64, error) { return 0, errors.ErrUnsupported }
func (*osFile) DropCache() error        { return nil }

// InMemory always returns "", because detection is implemented only on Linux.
func InMemory(string) string { return "" }

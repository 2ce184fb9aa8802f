package cli

import (
	"cistern/agent/host/privdrop"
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

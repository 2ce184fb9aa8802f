package cli

import (
	"cistern/agent/host/privdrop"
)

// asRoot is privdrop.AsRoot for a function without a result.
func asRoot(f func() error) error {
	_, err := privdrop.AsRoot(func() (struct{}, error) { return struct{}{}, f() })
	return err
}

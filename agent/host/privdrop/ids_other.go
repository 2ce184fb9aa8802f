//go:build !linux

package privdrop

import "errors"

// IsRoot is false on these systems, so none of these is called.

func lower(*User) error    { return errors.ErrUnsupported }
func raise(*User)          {}
func setThread(*User)      {}
func dropRoot(*User) error { return errors.ErrUnsupported }

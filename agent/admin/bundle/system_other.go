//go:build !linux

package bundle

import (
	"errors"
	"io"
)

// System needs Linux.
func System(io.Writer, string) error { return errors.ErrUnsupported }

// Kernel needs Linux.
func Kernel(io.Writer) error { return errors.ErrUnsupported }

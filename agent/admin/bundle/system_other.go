//go:build !linux

package bundle

import (
	"errors"
	"io"
)

// System is only supported on Linux.
func System(io.Writer, string) error { return errors.ErrUnsupported }

// Kernel is only supported on Linux.
func Kernel(io.Writer) error { return errors.ErrUnsupported }

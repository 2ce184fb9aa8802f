//go:build !windows

package cli

import "os"

// enableEscapes reports whether a terminal interprets escape sequences. Only Windows has to turn them on.
func enableEscapes(*os.File) bool { return true }

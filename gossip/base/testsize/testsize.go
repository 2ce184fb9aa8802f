// Package testsize tells a test how much to repeat. There are three sizes:
//
//   - with -short, for the race detector and emulators, which are many times slower;
//   - the default, for `make test`;
//   - with CISTERN_THOROUGH=1, for `make verify`.
package testsize

import (
	"os"
	"testing"
)

// IsThorough reports whether to run the slow cases that rarely find a bug.
func IsThorough() bool { return os.Getenv("CISTERN_THOROUGH") != "" }

// Pick returns the value for the size of this run.
func Pick[T any](short, normal, thorough T) T {
	switch {
	case IsThorough():
		return thorough
	case testing.Short():
		return short
	}
	return normal
}

// SkipIfShort marks a test that repeats its steps very often, for example until it reaches a limit.
func SkipIfShort(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("not applicable with -short: it repeats its steps very often")
	}
}

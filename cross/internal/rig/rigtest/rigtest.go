// Package rigtest provides helpers for end-to-end tests: a TestMain with a shared temporary directory, fatal
// error checks, contexts with a timeout, and the far ends of commands and bridges.
package rigtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"
)

// Main implements TestMain. It calls prepare with a temporary directory, runs the tests, calls the cleanup
// function and removes the directory. The cleanup function may be nil, and is called even if prepare fails.
func Main(m *testing.M, prepare func(ctx context.Context, dir string) error, cleanup func()) {
	os.Exit(run(m, prepare, cleanup))
}

func run(m *testing.M, prepare func(ctx context.Context, dir string) error, cleanup func()) int {
	dir, err := os.MkdirTemp("", "cistern-test-")
	if err == nil {
		defer os.RemoveAll(dir)
		err = prepare(context.Background(), dir)
	}
	if cleanup != nil {
		defer cleanup()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}

// Must fails the test immediately if err is not nil.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// MustSetUp is [Must] for a step that comes before the test has published anything, such as forming its site. If that
// step only timed out, .ci/go-test runs the test once more. Never use it later: then a timeout can mean that a record is lost.
//
// It asks for the rerun with a skip, since Go still reports any other failure of a skipped test, also in its cleanup.
func MustSetUp(t testing.TB, err error) {
	t.Helper()
	if errors.Is(err, context.DeadlineExceeded) && os.Getenv("CISTERN_MAY_RERUN") != "" {
		t.Skipf("the setup timed out: %v", err)
	}
	Must(t, err)
}

// Within returns the test's context with a timeout.
func Within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeoutCause(t.Context(), d, fmt.Errorf("timed out after %s", d))
	t.Cleanup(cancel)
	return ctx
}

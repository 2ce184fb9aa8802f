package fault

import (
	"errors"
	"fmt"
	"io/fs"
	"testing"
)

// A caller that tests for Unavailable must not repeat a change whose outcome is unknown.
func TestWrapReplacesOnlyTheCode(t *testing.T) {
	cause := Unavailable.Wrap(&fs.PathError{Op: "open", Path: "x", Err: fs.ErrClosed})
	err := fmt.Errorf("step 2: %w", OutcomeUnknown.Wrap(cause))
	for target, want := range map[error]bool{OutcomeUnknown: true, Unavailable: false, cause: true, fs.ErrClosed: true} {
		if got := errors.Is(err, target); got != want {
			t.Errorf("errors.Is(err, %v) = %t", target, got)
		}
	}
	if _, ok := errors.AsType[*fs.PathError](err); !ok {
		t.Error("the type of the cause is hidden")
	}
	if got := CodeOf(err); got != OutcomeUnknown {
		t.Errorf("got the code %q", got)
	}
}

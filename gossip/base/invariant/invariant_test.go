package invariant

import (
	"slices"
	"testing"
)

func TestViolationPanicsInTests(t *testing.T) {
	defer func() {
		if got, want := recover(), PanicPrefix+"freed: s/0: offset 7"; got != want {
			t.Errorf("panic with %v, want %q", got, want)
		}
	}()
	Freed.Violated("s/0: offset %d", 7)
}

func TestViolationsAreCountedInProduction(t *testing.T) {
	isFatal = false
	t.Cleanup(func() { isFatal = true; clear(counts) })
	Cursor.Violated("first")
	Cursor.Violated("second")
	Replicated.Violated("other")
	if got, want := All(), []Violations{{Replicated, 1, "other"}, {Cursor, 2, "first"}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

package segstore

import (
	"math"
	"testing"
)

// The estimate is close to what the records take once they are repacked, and excludes those that have been released.
func TestUnreleasedBytes(t *testing.T) {
	b := newBacklog(t, 24, nil)
	grow := func(n int) (size int64) {
		for range n / 100 {
			for range 100 {
				if err := b.add(); err != nil {
					t.Fatal(err)
				}
			}
			size = b.first().UnreleasedBytes()
		}
		return size
	}
	expectNear := func(what string, got, want int64) {
		t.Helper()
		if math.Abs(float64(got)/float64(want)-1) > 0.4 {
			t.Errorf("%s: got %d bytes, want about %d", what, got, want)
		}
	}
	first := grow(1000)
	b.first().Release(1000)
	if got := b.first().UnreleasedBytes(); got != 0 {
		t.Errorf("after a release: got %d bytes, want 0", got)
	}
	estimate := grow(1000)
	expectNear("as many records after a release", estimate, first)
	b.settle()
	expectNear("after repacking", b.first().UnreleasedBytes(), estimate)
}

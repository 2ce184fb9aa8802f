package admission

import (
	"net/netip"
	"testing"
	"time"
)

func TestFailureRate(t *testing.T) {
	f := NewFailures(10, 3)
	now := time.Unix(1000, 0)
	a, b := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	for i := range 3 {
		if !f.Allows(a, now) {
			t.Fatalf("rejected after %d failures", i)
		}
		f.Add(a, now)
	}
	if f.Allows(a, now) {
		t.Error("allowed after a burst of three failures")
	}
	if !f.Allows(b, now) {
		t.Error("another address is rejected too")
	}
	if !f.Allows(a, now.Add(100*time.Millisecond)) {
		t.Error("rejected after 100 ms, want one more to be allowed")
	}
}

func TestFailuresAreBounded(t *testing.T) {
	f := NewFailures(10, 3)
	now := time.Unix(1000, 0)
	addr := netip.MustParseAddr("10.0.0.0")
	for range 3 * maxFailures {
		addr = addr.Next()
		f.Add(addr, now)
	}
	if len(f.from) > maxFailures {
		t.Errorf("%d addresses, want at most %d", len(f.from), maxFailures)
	}
}

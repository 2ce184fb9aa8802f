// Package await helps tests wait for events and stop on errors. Tests should not sleep for a fixed time,
// because a busy host may need longer.
package await

import (
	"context"
	"fmt"
	"testing"
	"time"
)

// Limit is how long a wait may take before it is considered a hang. It is far longer than any legitimate wait
// on a busy host, and it is the only real-time limit that tests use.
const Limit = 2 * time.Minute

// maxPollInterval is the maximum delay between two polls of a condition.
const maxPollInterval = 20 * time.Millisecond

// Until polls condition until it returns true. It returns false if that takes longer than Limit.
func Until(condition func() bool) bool {
	for end, delay := time.Now().Add(Limit), time.Millisecond; !condition(); delay = min(2*delay, maxPollInterval) {
		if time.Now().After(end) {
			return false
		}
		time.Sleep(delay)
	}
	return true
}

// True polls condition until it returns true. After Limit, it fails the test with "still waiting for"
// followed by event, which is formatted as by fmt.Sprintf.
func True(t testing.TB, condition func() bool, event string, args ...any) {
	t.Helper()
	if !Until(condition) {
		t.Fatalf("after %s still waiting for %s", Limit, fmt.Sprintf(event, args...))
	}
}

// Value receives from a channel, failing the test if that takes longer than Limit. It returns the zero value
// if the channel is closed.
func Value[T any](t testing.TB, from <-chan T, event string, args ...any) T {
	t.Helper()
	limit := time.NewTimer(Limit)
	defer limit.Stop()
	select {
	case v := <-from:
		return v
	case <-limit.C:
		t.Fatalf("after %s still waiting for %s", Limit, fmt.Sprintf(event, args...))
		panic("unreachable")
	}
}

// Context returns a context derived from the test's that is canceled after Limit.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeoutCause(t.Context(), Limit, fmt.Errorf("test hung: not done after %s", Limit))
	t.Cleanup(cancel)
	return ctx
}

// NoError fails the test immediately if err is not nil.
func NoError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

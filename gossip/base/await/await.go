// Package await lets tests wait for events, and end at an error. Tests don't wait for a fixed time, since a busy
// machine may need longer.
package await

import (
	"context"
	"fmt"
	"testing"
	"time"
)

// Limit is the time after which a wait counts as a hang. It is far longer than any wait on a busy machine.
// Tests have no other limit on real time.
const Limit = 2 * time.Minute

// pollMax is the longest pause between two calls of a condition.
const pollMax = 20 * time.Millisecond

// Until calls condition until it returns true. After Limit, Until returns false.
func Until(condition func() bool) bool {
	for end, pause := time.Now().Add(Limit), time.Millisecond; !condition(); pause = min(2*pause, pollMax) {
		if time.Now().After(end) {
			return false
		}
		time.Sleep(pause)
	}
	return true
}

// True calls condition until it returns true. After Limit, it ends the test with "still waiting for" and the
// event, which is formatted as by fmt.Sprintf.
func True(t testing.TB, condition func() bool, event string, args ...any) {
	t.Helper()
	if !Until(condition) {
		t.Fatalf("after %s still waiting for %s", Limit, fmt.Sprintf(event, args...))
	}
}

// Value receives from a channel, and ends the test after Limit. If the channel is closed, it returns the zero
// value.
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

// Context returns the context of the test, cancelled after Limit.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeoutCause(t.Context(), Limit, fmt.Errorf("a hang: not done after %s", Limit))
	t.Cleanup(cancel)
	return ctx
}

// NoError ends the test if err is not nil.
func NoError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

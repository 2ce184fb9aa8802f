package await

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// fakeTest records whether Fatalf was called.
type fakeTest struct {
	testing.TB
	ended bool
}

func (*fakeTest) Helper() {}

func (f *fakeTest) Fatalf(string, ...any) {
	f.ended = true
	panic(errEnded)
}

var errEnded = errors.New("ended")

// failsTest reports whether wait fails its test.
func failsTest(wait func(testing.TB)) bool {
	r := &fakeTest{}
	func() {
		defer func() {
			if p := recover(); p != nil && p != errEnded {
				panic(p)
			}
		}()
		wait(r)
	}()
	return r.ended
}

func TestWaitsFailAtTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		never := func(t testing.TB) { True(t, func() bool { return false }, "nothing") }
		silent := func(t testing.TB) { Value(t, make(chan int), "nothing") }
		for _, wait := range []func(testing.TB){never, silent} {
			start := time.Now()
			if !failsTest(wait) || time.Since(start) < Limit || time.Since(start) > Limit+maxPollInterval {
				t.Errorf("the wait timed out after %s, want %s", time.Since(start), Limit)
			}
		}
	})
}

func TestWaitsReturnAtTheEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start, later := time.Now(), make(chan string)
		time.AfterFunc(time.Second, func() { later <- "value" })
		if got := Value(t, later, "a value"); got != "value" || time.Since(start) != time.Second {
			t.Errorf("got %q after %s, want \"value\" after 1s", got, time.Since(start))
		}
		True(t, func() bool { return time.Since(start) > 2*time.Second }, "two seconds")
		if late := time.Since(start) - 2*time.Second; late > maxPollInterval {
			t.Errorf("the event was noticed %s late, want at most %s", late, maxPollInterval)
		}
	})
}

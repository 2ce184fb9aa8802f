package kafkasink

import (
	"testing"
	"testing/synctest"
	"time"
)

// Slow responses make the window smaller. Fast ones make it larger if it is used. Responses to requests from
// before the last change have no effect.
func TestWindowSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWindow(1<<20, 30*time.Second)
		request := func(bytes int, took time.Duration) {
			r, _ := w.sent(bytes)
			time.Sleep(took)
			w.answered(r)
		}
		check := func(after string, want int) {
			t.Helper()
			if room, idle := w.room(); room != want || !idle {
				t.Errorf("after %s: got room %d, idle %t; want %d, true", after, room, idle, want)
			}
		}
		check("no request", windowBytesInitial)
		for size := windowBytesInitial; size <= 1<<20; size *= 2 {
			request(size, time.Second)
			check("a fast response with a full window", 2*size)
		}
		request(1000, time.Second)
		check("a fast response with an almost empty window", 2<<20)
		request(2<<20, 7*time.Second)
		check("a response after 7 s", 2<<20)
		first, _ := w.sent(1 << 20)
		second, _ := w.sent(1 << 20)
		time.Sleep(11 * time.Second)
		w.answered(first)
		w.answered(second)
		check("slow responses to two requests sent together", 1<<20)
		for range 10 {
			request(4<<20, time.Second)
		}
		check("ten fast responses", 5<<20)
		w.timedOut()
		check("a timeout", 5<<18)
		for range 5 {
			w.timedOut()
		}
		check("many timeouts", WindowBytesMin)
		large, extra := w.sent(3 * WindowBytesMin)
		if extra != time.Minute {
			t.Errorf("extra time for a batch of three windows: got %v, want 1 min", extra)
		}
		w.lost(large)
		check("a lost request", WindowBytesMin)
	})
}

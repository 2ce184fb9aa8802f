package kafkasink

import (
	"testing"
	"testing/synctest"
	"time"
)

// Slow responses shrink the window. Fast ones grow it if it is being used. Responses to requests sent before
// the last change have no effect.
func TestWindowSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWindow(1<<20, 30*time.Second)
		request := func(bytes int, took time.Duration) {
			r, _ := w.sent(bytes)
			time.Sleep(took)
			w.completed(r)
		}
		check := func(after string, want int) {
			t.Helper()
			if _, starved := w.available(); w.size != want || !starved {
				t.Errorf("after %s: got size %d, starved %t; want %d, true", after, w.size, starved, want)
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
		w.completed(first)
		w.completed(second)
		check("slow responses to two requests sent together", 1<<20)
		request(1<<20, time.Second)
		check("a fast response soon after slow ones", 1<<20)
		time.Sleep(holdAfterShrink)
		for range 10 {
			request(4<<20, time.Second)
		}
		check("ten fast responses", 5<<20)
		w.closed(true)
		check("an outage", 5<<20)
		w.closed(true)
		check("a timeout without any response", 5<<18)
		for range 5 {
			w.closed(true)
		}
		check("many timeouts", MinWindowBytes)
		large, extra := w.sent(3 * MinWindowBytes)
		if extra != time.Minute {
			t.Errorf("extra time for a batch of three windows: got %v, want 1 min", extra)
		}
		w.lost(large)
		check("a lost request", MinWindowBytes)
	})
}

// A window stops growing when requests queue behind others for one second, and shrinks at two seconds. Delay
// alone does not shrink it below windowBytesSmall.
func TestWindowKeepsQueueShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWindow(1<<20, 30*time.Second)
		for _, step := range []struct {
			queuedFor time.Duration
			want      int
		}{
			{500 * time.Millisecond, 2 * windowBytesInitial},
			{1500 * time.Millisecond, 2 * windowBytesInitial},
			{2500 * time.Millisecond, windowBytesInitial},
			{2500 * time.Millisecond, windowBytesSmall},
			{7 * time.Second, windowBytesSmall},
		} {
			size := w.size
			first, _ := w.sent(1)
			queued, _ := w.sent(size - 1)
			time.Sleep(100 * time.Millisecond)
			w.completed(first)
			time.Sleep(step.queuedFor - 100*time.Millisecond)
			w.completed(queued)
			if got := w.size; got != step.want {
				t.Errorf("a window of %d bytes after a response time of %v: got %d, want %d", size, step.queuedFor, got, step.want)
			}
		}
	})
}

// A new connection only uses as much of the window as it has shown it can transfer in half the request
// timeout.
func TestWindowOfNewConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWindow(1<<20, 30*time.Second)
		check := func(after string, want int) {
			t.Helper()
			if available, _ := w.available(); available != want {
				t.Errorf("after %s: got %d available bytes, want %d", after, available, want)
			}
		}
		check("no response", windowBytesNewConn)
		r, _ := w.sent(2000)
		time.Sleep(time.Second)
		w.completed(r)
		check("2,000 bytes in a second", 30_000)
		r, _ = w.sent(30_000)
		time.Sleep(time.Second)
		w.completed(r)
		check("30,000 bytes in a second", windowBytesInitial)
		r, _ = w.sent(1)
		w.lost(r)
		w.closed(false)
		check("the end of the connection", windowBytesNewConn)
	})
}

// TCP rides out a brief outage, which then looks like one very slow response.
func TestWindowRecoversFromBriefOutages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWindow(1<<20, 30*time.Second)
		for range 5 {
			for _, took := range []time.Duration{12 * time.Second, 2 * time.Second} {
				r, _ := w.sent(w.size)
				time.Sleep(took)
				w.completed(r)
			}
		}
		if w.size < windowBytesSmall {
			t.Errorf("got a window of %d bytes, want at least %d", w.size, windowBytesSmall)
		}
	})
}

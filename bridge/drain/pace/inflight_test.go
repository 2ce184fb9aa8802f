package pace

import (
	"testing"
	"testing/synctest"
	"time"
)

// link simulates a link to the upstream. It carries one batch at a time, and the response to a batch arrives
// trip later.
type link struct {
	rate  float64 // bytes per second
	trip  time.Duration
	queue chan delivery
}

type delivery struct {
	pass      *Reservation
	responded func()
}

func newLink(rate float64, trip time.Duration) *link {
	l := &link{rate: rate, trip: trip, queue: make(chan delivery, 1000)}
	go func() {
		for p := range l.queue {
			time.Sleep(time.Duration(float64(p.pass.bytes) / rate * float64(time.Second)))
			time.AfterFunc(trip, func() { p.pass.Done(); p.responded() })
		}
	}()
	return l
}

// drain sends one batch per interval for the duration d, with up to window batches in flight. It returns the
// bytes sent and the longest time from reservation to response.
func (l *link) drain(lim *Limiter, c Class, size, window int, interval, d time.Duration) (sent int64, longest time.Duration) {
	slots := make(chan time.Duration, window)
	for range window {
		slots <- 0
	}
	for until := time.Now().Add(d); time.Now().Before(until); time.Sleep(interval) {
		longest = max(longest, <-slots)
		asked := time.Now()
		p := lim.Reserve(c, size)
		<-p.Granted()
		sent += int64(size)
		l.queue <- delivery{p, func() { slots <- time.Since(asked) }}
	}
	for range window {
		longest = max(longest, <-slots)
	}
	return sent, longest
}

// drainBacklog drains the backlog of several partitions over a link, along with one live batch per second. It
// returns the backlog bytes sent, and the longest time from reservation to response for a live batch.
func drainBacklog(liveFirst bool, rate float64, trip time.Duration, partitions, size int, d time.Duration) (old int64, longest time.Duration) {
	lim, l := New(Config{LiveFirst: liveFirst}), newLink(rate, trip)
	done := make(chan int64)
	for range partitions {
		go func() {
			sent, _ := l.drain(lim, Class{"normal", true}, size, 5, 0, d)
			done <- sent
		}()
	}
	_, longest = l.drain(lim, Class{"normal", false}, 200, 5, time.Second, d)
	for range partitions {
		old += <-done
	}
	close(l.queue)
	return old, longest
}

// On a slow link, the in-flight limit keeps the latency of live records low and the link busy.
func TestSlowLink(t *testing.T) {
	const rate, trip, d = 8000, 300 * time.Millisecond, 10 * time.Minute
	synctest.Test(t, func(t *testing.T) {
		_, before := drainBacklog(false, rate, trip, 5, 4000, d)
		if before < 10*time.Second {
			t.Errorf("without a limit a live batch took %s, want at least 10s: the link is too fast for this test", before)
		}
		old, longest := drainBacklog(true, rate, trip, 5, 4000, d)
		t.Logf("longest time of a live batch: %s without the limit, %s with it; link utilization %.0f %%", before, longest, float64(old)/rate/d.Seconds()*100)
		if longest > 2500*time.Millisecond {
			t.Errorf("a live batch took up to %s, want at most 2.5s", longest)
		}
		if used := float64(old+200*600) / rate / d.Seconds(); used < 0.9 {
			t.Errorf("link utilization is %.0f %%, want at least 90", 100*used)
		}
	})
}

// On a slow link, large backlog batches are sent one at a time.
func TestSlowLinkLargeBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lim, l := New(Config{LiveFirst: true}), newLink(8000, 300*time.Millisecond)
		done := make(chan bool)
		for range 5 {
			go func() { l.drain(lim, Class{"normal", true}, 1_000_000, 5, 0, 30*time.Minute); done <- true }()
		}
		most := int64(0)
		for range 1800 {
			time.Sleep(time.Second)
			most = max(most, lim.Status().InFlight)
		}
		for range 5 {
			<-done
		}
		close(l.queue)
		if most > 2_000_000 {
			t.Errorf("up to %d bytes were in flight, want at most 2000000", most)
		}
	})
}

// The in-flight limit does not slow down a fast link with a long round-trip time.
func TestLongRoundTrip(t *testing.T) {
	const rate, trip, d = 2.5e6, 300 * time.Millisecond, 3 * time.Minute
	for _, size := range []int{1_000_000, 20_000} {
		synctest.Test(t, func(t *testing.T) {
			old, longest := drainBacklog(true, rate, trip, 100_000_000/size/25+1, size, d)
			used := float64(old) / rate / d.Seconds()
			t.Logf("batches of %d: the link carried %.0f %%, a live batch took up to %s", size, 100*used, longest)
			if used < 0.9 {
				t.Errorf("link utilization is %.0f %%, want at least 90", 100*used)
			}
		})
	}
}

// A lost batch does not count toward the measured speed of the link.
func TestLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lim := New(Config{LiveFirst: true})
		p := lim.Reserve(Class{"normal", true}, 1<<20)
		time.Sleep(time.Microsecond)
		p.Lost()
		p.Done()
		if s := lim.Status(); s.MaxBackfill != 0 || s.InFlight != 0 {
			t.Errorf("unexpected status %+v", s)
		}
		lim.Reserve(Class{"normal", true}, 1<<20)
		select {
		case <-lim.Reserve(Class{"normal", true}, 1<<20).Granted():
			t.Error("two batches were granted before the speed of the link was known")
		default:
		}
	})
}

// Without a cap the backlogs of two lanes share the link equally.
func TestBacklogsShareTheLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate, d = 50_000, 10 * time.Minute
		lim, l := New(Config{LiveFirst: true}), newLink(rate, 100*time.Millisecond)
		sent := map[string]chan int64{"alarm": make(chan int64), "bulk": make(chan int64)}
		for lane, c := range sent {
			for range 4 {
				go func() {
					n, _ := l.drain(lim, Class{lane, true}, 2000, 5, 0, d)
					c <- n
				}()
			}
		}
		sum := func(c chan int64) (n float64) {
			for range 4 {
				n += float64(<-c)
			}
			return n
		}
		wantNear(t, "alarm", sum(sent["alarm"]), 0.5*rate*d.Seconds(), 0.1)
		wantNear(t, "bulk", sum(sent["bulk"]), 0.5*rate*d.Seconds(), 0.1)
		close(l.queue)
	})
}

// Idle periods don't lower the measured rate of the link.
func TestIdleLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lim := New(Config{LiveFirst: true})
		for range 4 * periodSamples {
			p := lim.Reserve(Class{"normal", true}, 100_000)
			<-p.Granted()
			time.Sleep(time.Second)
			p.Done()
			time.Sleep(10 * time.Minute)
		}
		if most := lim.Status().MaxBackfill; most < 140_000 || most > 160_000 {
			t.Errorf("got a limit of %d bytes, want about 150000 for a link with 100 kB/s and 1 s", most)
		}
	})
}

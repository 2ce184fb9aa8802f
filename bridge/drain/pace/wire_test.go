package pace

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A sink writes five times the granted bytes because it sends records uncompressed. The cap and the daily
// budget apply to the bytes written.
func TestWireIsCharged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate, d, factor = 10_000, 10 * time.Minute, 5
		var written, read atomic.Int64
		lim := New(Config{BytesPerSecond: rate, DailyBytes: 1 << 40, Now: wallAt(noon),
			Wire: func() (int64, int64) { return written.Load(), read.Load() }})
		done, sent := make(chan bool), map[string]*int64{"alarm": new(int64), "normal": new(int64)}
		for lane, sum := range sent {
			go func() {
				for until := time.Now().Add(d); time.Now().Before(until); {
					p := lim.Reserve(Class{Lane: lane}, 2000)
					<-p.Granted()
					*sum += 2000
					written.Add(factor * 2000)
					read.Add(100)
					time.Sleep(10 * time.Millisecond)
					p.Done()
				}
				done <- true
			}()
		}
		for range int(d.Seconds()) {
			before := written.Load()
			time.Sleep(time.Second)
			if got := written.Load() - before; got > rate+2*factor*2000 {
				t.Errorf("%d bytes in a second, want at most the cap and a batch of each class", got)
			}
		}
		<-done
		<-done
		wantNear(t, "on the wire", float64(written.Load()), rate*d.Seconds(), 0.05)
		wantNear(t, "alarm", float64(*sent["alarm"]), rate*d.Seconds()/factor/2, 0.05)
		wantNear(t, "normal", float64(*sent["normal"]), rate*d.Seconds()/factor/2, 0.05)
		if s := lim.Status(); s.BytesToday != written.Load()+read.Load() {
			t.Errorf("%d bytes were counted, want %d", s.BytesToday, written.Load()+read.Load())
		}
	})
}

// Granted bytes that were never written don't count. Bytes that are written later do.
func TestWireLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var written atomic.Int64
		written.Store(777) // before the limiter was created
		lim := New(Config{DailyBytes: 1 << 40, Now: wallAt(noon), Wire: func() (int64, int64) { return written.Load(), 0 }})
		one, two := lim.Reserve(Class{}, 1000), lim.Reserve(Class{}, 1000)
		written.Add(500)
		if s := lim.Status(); s.BytesToday != 2000 {
			t.Errorf("before the responses: %d bytes were counted, want 2000", s.BytesToday)
		}
		one.Lost()
		two.Lost()
		if s := lim.Status(); s.BytesToday != 500 {
			t.Errorf("after Lost: %d bytes were counted, want 500", s.BytesToday)
		}
		written.Add(40) // another request
		if s := lim.Status(); s.BytesToday != 540 {
			t.Errorf("after another request: %d bytes were counted, want 540", s.BytesToday)
		}
		p := lim.Reserve(Class{}, 1000)
		p.Cancel()
		if s := lim.Status(); s.BytesToday != 540 {
			t.Errorf("after Cancel: %d bytes were counted, want 540", s.BytesToday)
		}
	})
}

// A sink may write fewer bytes than it was granted. During a long catch-up there is always a batch in flight.
func TestWireBelowGrants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const batches, granted, onWire = 100, 1000, 600
		var written atomic.Int64
		lim := New(Config{DailyBytes: 1 << 40, Now: wallAt(noon), Wire: func() (int64, int64) { return written.Load(), 0 }})
		inFlight := lim.Reserve(Class{}, granted)
		for range batches {
			next := lim.Reserve(Class{}, granted)
			written.Add(onWire)
			inFlight.Done()
			inFlight = next
		}
		if got, want := lim.Status().BytesToday, int64(batches*onWire+granted); got != want {
			t.Errorf("%d bytes were counted, want %d", got, want)
		}
	})
}

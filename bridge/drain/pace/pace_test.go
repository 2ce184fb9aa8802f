package pace

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/chans"
)

// sender sends batches of one class one after another, as a partition does.
type sender struct {
	class Class
	size  int
	sent  int64         // bytes granted
	wait  time.Duration // longest wait
}

// sendUntil sends as fast as the limiter allows.
func (s *sender) sendUntil(lim *Limiter, until time.Time) {
	for time.Now().Before(until) {
		asked := time.Now()
		p := lim.Reserve(s.class, s.size)
		select {
		case <-p.Granted():
			s.wait = max(s.wait, time.Since(asked))
			s.sent += int64(s.size)
			p.Done()
		case <-time.After(time.Until(until)):
			p.Cancel()
		}
	}
}

func run(lim *Limiter, d time.Duration, senders ...*sender) {
	done, until := make(chan struct{}), time.Now().Add(d)
	for _, s := range senders {
		go func() { s.sendUntil(lim, until); done <- struct{}{} }()
	}
	for range senders {
		<-done
	}
}

func wantNear(t *testing.T, name string, got, want, tolerance float64) {
	t.Helper()
	if got < want*(1-tolerance) || got > want*(1+tolerance) {
		t.Errorf("%s: %.0f, want %.0f within %.0f %%", name, got, want, 100*tolerance)
	}
}

// New limits apply at once, also to a batch that is waiting.
func TestSetLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		noon := func() time.Time { return time.Date(2027, 1, 5, 12, 0, 0, 0, time.UTC) }
		lim := New(Config{Now: noon})
		defer lim.Close()
		for _, rate := range []int64{1000, 100_000, 2000} {
			lim.SetLimits(rate, 0, nil)
			s := &sender{size: 100}
			run(lim, time.Minute, s)
			wantNear(t, "bytes in a minute", float64(s.sent), 60*float64(rate), 0.02)
		}

		night, _ := ParseWindow("02:00-05:00")
		for name, closeIt := range map[string]func(){
			"a cap":                  func() { lim.SetLimits(128, 0, nil); lim.Reserve(Class{}, 1<<20).Done() },
			"a budget that is spent": func() { lim.SetLimits(0, 1<<20, nil) },
			"a schedule":             func() { lim.SetLimits(0, 0, []Window{night}) },
		} {
			closeIt()
			r := lim.Reserve(Class{}, 100)
			time.Sleep(time.Second)
			if chans.IsReady(r.Granted()) || !lim.HasLimits() {
				t.Errorf("with %s: the batch was granted, or there are no limits", name)
			}
			lim.SetLimits(0, 0, nil)
			if !chans.IsReady(r.Granted()) || lim.HasLimits() {
				t.Errorf("after removing %s: the batch still waits, or there are limits", name)
			}
			r.Done()
		}
	})
}

// The cap holds both for small batches and for batches that take many seconds at that rate.
func TestCap(t *testing.T) {
	for _, test := range []struct {
		rate int64
		size int
	}{{20_000, 100}, {20_000, 15_000}, {20_000, 200_000}, {1 << 20, 777}, {100 << 20, 10_000}, {5 << 30, 1 << 20}} {
		t.Run(fmt.Sprintf("%d by %d", test.rate, test.size), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				lim := New(Config{BytesPerSecond: test.rate})
				d := time.Second
				if test.rate < 1<<20 {
					d = 100*time.Second + 10*time.Duration(test.size)*time.Second/1000
				}
				s := &sender{size: test.size}
				run(lim, d, s)
				allowed := float64(test.rate)*d.Seconds() + float64(test.size)
				if got := float64(s.sent); got > allowed*1.04 {
					t.Errorf("got %.0f bytes, want at most %.0f", got, allowed)
				}
				wantNear(t, "bytes", float64(s.sent), allowed, 0.06)
			})
		})
	}
}

// Busy classes share the cap by weight, regardless of their batch sizes. An idle class's share goes to the
// others.
func TestShares(t *testing.T) {
	all := func(sizes ...int) (senders []*sender) {
		for i, size := range sizes {
			senders = append(senders, &sender{class: Class{[]string{"alarm", "normal", "bulk"}[i%3], i >= 3}, size: size})
		}
		return senders
	}
	for name, senders := range map[string][]*sender{
		"live classes":              all(1000, 1000, 1000),
		"live classes and backlogs": all(1000, 1000, 1000, 1000, 1000, 1000),
		"different sizes":           all(100_000, 3000, 50_000, 100_000, 400, 5000),
		"two classes":               all(1000, 3000),
		"one class":                 all(1000),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const rate, d = 100_000, 10 * time.Minute
				lim := New(Config{BytesPerSecond: rate})
				run(lim, d, senders...)
				sum := 0.0
				for _, s := range senders {
					sum += lim.class(s.class).weight
				}
				for _, s := range senders {
					want := rate * d.Seconds() * lim.class(s.class).weight / sum
					wantNear(t, fmt.Sprint(s.class), float64(s.sent), want, 0.05)
				}
			})
		})
	}
}

// Neither a flood of alarms nor one of large bulk batches starves the other lane.
func TestNoStarvation(t *testing.T) {
	for _, lanes := range [][2]string{{"alarm", "bulk"}, {"bulk", "alarm"}} {
		synctest.Test(t, func(t *testing.T) {
			const rate, d = 50_000, 10 * time.Minute
			flood := &sender{class: Class{Lane: lanes[0]}, size: 500_000}
			other := &sender{class: Class{Lane: lanes[1]}, size: 1000}
			run(New(Config{BytesPerSecond: rate}), d, flood, other)
			wantNear(t, lanes[1], float64(other.sent), rate*d.Seconds()/2, 0.05)
		})
	}
}

// Live records don't wait for a backlog batch that takes 50 s at the cap.
func TestLiveIsNotBehindBackfill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lim := New(Config{BytesPerSecond: 20_000, LiveFirst: true})
		start := time.Now()
		old := &sender{class: Class{"normal", true}, size: 1_000_000}
		live := &sender{class: Class{"normal", false}, size: 2000}
		done := make(chan bool)
		go func() { old.sendUntil(lim, start.Add(time.Hour)); close(done) }()
		for range 3000 {
			time.Sleep(time.Second)
			asked := time.Now()
			p := lim.Reserve(live.class, live.size)
			<-p.Granted()
			live.wait = max(live.wait, time.Since(asked))
			p.Done()
		}
		if live.wait > time.Second {
			t.Errorf("a live batch waited for %s, want at most 1s", live.wait)
		}
		<-done
		wantNear(t, "backlog", float64(old.sent), 3600*20_000-3000*2000, 0.05)
	})
}

// A pending reservation can be canceled. Canceling a granted one refunds its bytes.
func TestCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lim := New(Config{BytesPerSecond: 1000, DailyBytes: 1 << 40})
		c := Class{Lane: "normal"}
		first := lim.Reserve(c, 10_000)
		<-first.Granted()
		second, third := lim.Reserve(c, 500), lim.Reserve(c, 500)
		second.Cancel()
		second.Cancel()
		second.Done()
		if s := lim.Status(); s.Classes[0].Queued != 500 || s.InFlight != 10_000 || s.BytesToday != 10_000 {
			t.Errorf("unexpected status %+v", s)
		}
		start := time.Now()
		first.Cancel() // refunds 10 s of the cap
		<-third.Granted()
		if d := time.Since(start); d > 10*time.Millisecond {
			t.Errorf("the next batch waited for %s: the bytes of the canceled one were not refunded", d)
		}
		third.Done()
		third.Cancel()
		s := lim.Status()
		type summary struct{ Queued, InFlight, BytesToday, Sent int64 }
		got := summary{s.Classes[0].Queued, s.InFlight, s.BytesToday, s.Classes[0].Sent}
		want := summary{Queued: 0, InFlight: 0, BytesToday: 500, Sent: 500}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("status (-want +got):\n%s", diff)
		}
	})
}

// On a fast link, the timer fires after the next batch could have been sent. Each class still keeps its
// share.
func TestSharesOfAFastLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate, d = 100_000_000, 2 * time.Second
		lim := New(Config{BytesPerSecond: rate})
		alarm := &sender{class: Class{"alarm", false}, size: 10_000}
		bulk := &sender{class: Class{"bulk", true}, size: 10_000}
		run(lim, d, alarm, bulk)
		wantNear(t, "alarm", float64(alarm.sent), rate*d.Seconds()*0.8, 0.05)
		wantNear(t, "bulk", float64(bulk.sent), rate*d.Seconds()*0.2, 0.05)
	})
}

// Up to BurstTime's worth of unused capacity can be used later.
func TestBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lim := New(Config{BytesPerSecond: 100_000})
		time.Sleep(time.Minute)
		start := time.Now()
		for range 10 { // 100 ms of the cap
			<-lim.Reserve(Class{}, 1000).Granted()
		}
		if d := time.Since(start); d > 10*time.Millisecond {
			t.Errorf("a burst took %s, want at most 10ms", d)
		}
	})
}

// After an hour without traffic a class gets no more than the usual burst.
func TestBurstIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lim := New(Config{BytesPerSecond: 10_000})
		time.Sleep(time.Hour)
		s := &sender{size: 100}
		run(lim, time.Second, s)
		if most := int64(10_000 + 2*0.1*10_000 + 100); s.sent > most {
			t.Errorf("got %d bytes in a second, want at most %d", s.sent, most)
		}
	})
}

func TestNilLimiter(t *testing.T) {
	var lim *Limiter
	p := lim.Reserve(Class{}, 1<<30)
	<-p.Granted()
	p.Done()
	p.Lost()
	p.Cancel()
	lim.Poll()
	lim.Close()
	if !lim.Status().Open {
		t.Error("a nil limiter is closed, want open")
	}
}

// Classes beyond MaxClasses are treated as the first one.
func TestClassesMax(t *testing.T) {
	lim := New(Config{})
	for i := range 2 * MaxClasses {
		lim.Reserve(Class{Lane: fmt.Sprint(i)}, 1).Done()
	}
	if n := len(lim.Status().Classes); n != MaxClasses {
		t.Errorf("%d classes, want %d", n, MaxClasses)
	}
}

func BenchmarkReserve(b *testing.B) {
	for name, lim := range map[string]*Limiter{
		"nil": nil, "no limit": New(Config{}), "ramp up": New(Config{RampUp: true, Uplink: func() (time.Time, bool) { return time.Time{}, true }}),
		"live first": New(Config{LiveFirst: true}), "cap": New(Config{BytesPerSecond: 1 << 50}),
	} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			c := Class{Lane: "normal"}
			for b.Loop() {
				p := lim.Reserve(c, 10_000)
				<-p.Granted()
				p.Done()
			}
		})
	}
}

func TestPreferredBytes(t *testing.T) {
	for name, test := range map[string]struct {
		cfg  Config
		want int
	}{
		"no limits":      {Config{}, 0},
		"a cap":          {Config{BytesPerSecond: 100_000}, 50_000},
		"a low cap":      {Config{BytesPerSecond: 100}, MinPreferredBytes},
		"a small budget": {Config{BytesPerSecond: 100_000, DailyBytes: 20_000}, 20_000},
	} {
		l := New(test.cfg)
		if got := l.PreferredBytes(time.Second / 2); got != test.want {
			t.Errorf("%s: got %d bytes for half a second, want %d", name, got, test.want)
		}
		l.Close()
	}
}

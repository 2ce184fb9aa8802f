package lease

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// fakeUpstream stores one entry and checks under which lease each request arrives.
type fakeUpstream struct {
	rng *rand.Rand

	mu         sync.Mutex
	entry      Entry
	leases     int // number of leases acquired so far
	violations []string
}

func (u *fakeUpstream) chance(n int) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.rng.IntN(n) == 0
}

func (u *fakeUpstream) upTo(d time.Duration) time.Duration {
	u.mu.Lock()
	defer u.mu.Unlock()
	return time.Duration(u.rng.Int64N(int64(d)))
}

// delay returns the delay for a request or response: usually milliseconds, occasionally up to longest.
func (u *fakeUpstream) delay(longest time.Duration) time.Duration {
	switch {
	case u.chance(40):
		return u.upTo(longest)
	case u.chance(10):
		return u.upTo(4 * time.Second)
	}
	return u.upTo(100 * time.Millisecond)
}

// connection is a Register over an unreliable network.
type connection struct {
	c       *fakeUpstream
	mu      sync.Mutex
	crashed bool
}

var errTimeout = errors.New("no response")

// exchange sends a request that runs do on the upstream. Either the request or the response may be lost.
func (c *connection) exchange(ctx context.Context, longest time.Duration, do func()) error {
	c.mu.Lock()
	crashed := c.crashed
	c.mu.Unlock()
	if crashed {
		return errTimeout
	}
	responded := make(chan struct{})
	toUpstream, toGateway := c.c.delay(longest), c.c.delay(longest)
	if !c.c.chance(30) {
		time.AfterFunc(toUpstream, func() {
			c.c.mu.Lock()
			do()
			c.c.mu.Unlock()
			if !c.c.chance(30) {
				time.AfterFunc(toGateway, func() { close(responded) })
			}
		})
	}
	timeout := time.NewTimer(30 * time.Second)
	defer timeout.Stop()
	select {
	case <-responded:
		return nil
	case <-timeout.C:
		return errTimeout
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (*connection) Connect(context.Context) error { return nil }

func (c *connection) Read(ctx context.Context) (e Entry, err error) {
	var read Entry
	if err = c.exchange(ctx, time.Minute, func() { read = c.c.entry }); err == nil {
		e = read
	}
	return e, err
}

func (c *connection) Write(ctx context.Context, e Entry) error {
	longest := 2 * time.Minute
	if e.Holder == "" { // its connection is closed immediately if there is no response
		longest = TakeoverTime / 2
	}
	var expired atomic.Bool // see Register.Write
	defer time.AfterFunc(ArriveTime, func() { expired.Store(e.Holder != "") })
	return c.exchange(ctx, longest, func() {
		if !expired.Load() {
			c.c.entry = e
		}
	})
}

// gateway repeatedly acquires the lease, sends requests, and releases it. From time to time the process
// crashes or restarts.
func (u *fakeUpstream) gateway(ctx context.Context, counts *counts) {
	previous := ""
	for ctx.Err() == nil {
		process, crash := context.WithCancel(ctx)
		w := &connection{c: u}
		var background sync.WaitGroup
		start := func(run func(context.Context)) error { background.Go(func() { run(process) }); return nil }
		leases := NewLeases()
		for process.Err() == nil && !u.chance(6) {
			l, err := leases.Acquire(process, "flow", previous, w, start, func() {})
			if err != nil {
				time.Sleep(u.upTo(time.Second))
				continue
			}
			u.mu.Lock()
			u.leases++
			number := u.leases
			u.mu.Unlock()
			previous = l.Holder()
			counts.acquired++
			u.send(l, number, counts)
			l.Leave()
			time.Sleep(u.upTo(6 * time.Second))
		}
		if u.chance(2) {
			w.mu.Lock()
			w.crashed = true
			w.mu.Unlock()
		}
		crash()
		background.Wait()
		time.Sleep(u.upTo(time.Minute))
	}
}

// counts holds the number of leases and requests of a gateway.
type counts struct{ acquired, sent int }

// send sends some requests while the lease is valid.
func (u *fakeUpstream) send(l *Lease, number int, counts *counts) {
	for range 1 + u.upTo(40) {
		time.Sleep(u.delay(time.Minute)) // the process was suspended, or has no records
		if !l.IsValid() {
			return
		}
		l.Sent()
		counts.sent++
		arrived := make(chan struct{})
		time.AfterFunc(min(u.delay(ArriveTime), ArriveTime-time.Millisecond), func() {
			u.mu.Lock()
			defer u.mu.Unlock()
			if number != u.leases {
				u.violations = append(u.violations, fmt.Sprintf("a request of lease %d arrived during lease %d", number, u.leases))
			}
			close(arrived)
		})
		if u.chance(20) {
			l.ResponseLost()
			continue
		}
		<-arrived
		l.Acked(Mark{Position: 1})
	}
}

// run simulates two to four gateways for four hours.
func run(t *testing.T, seed uint64) (violations []string, all counts) {
	synctest.Test(t, func(t *testing.T) {
		c := &fakeUpstream{rng: rand.New(rand.NewPCG(seed, 5)), entry: None}
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Hour)
		defer cancel()
		var gateways sync.WaitGroup
		each := make([]counts, 2+seed%3)
		for i := range each {
			gateways.Go(func() { c.gateway(ctx, &each[i]) })
		}
		gateways.Wait()
		time.Sleep(5 * time.Minute) // all requests arrive
		violations = c.violations
		for _, n := range each {
			all.acquired, all.sent = all.acquired+n.acquired, all.sent+n.sent
		}
	})
	return violations, all
}

// Several gateways compete for the lease while processes stop, sleep and crash, and messages are lost or
// delayed. No request may arrive after another gateway has acquired the lease. CISTERN_LEASE_SEEDS sets the
// number of random seeds.
func TestOneAtATime(t *testing.T) {
	seeds, err := strconv.Atoi(os.Getenv("CISTERN_LEASE_SEEDS"))
	if err != nil {
		seeds = 6
	}
	var all counts
	for seed := range uint64(seeds) {
		violations, n := run(t, seed)
		if len(violations) > 0 {
			t.Fatalf("seed %d: %s, and %d more", seed, violations[0], len(violations)-1)
		}
		all.acquired, all.sent = all.acquired+n.acquired, all.sent+n.sent
	}
	t.Logf("%d leases, %d requests", all.acquired, all.sent)
	if all.acquired < 50*seeds || all.sent < 500*seeds {
		t.Errorf("%d leases and %d requests with %d seeds, want at least %d and %d", all.acquired, all.sent, seeds, 50*seeds, 500*seeds)
	}
}

package quota

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// One principal has hundreds of waiting leases. The others wait for at most one of them, and are never
// evicted.
func TestPoolWithGreedyPrincipal(t *testing.T) {
	for name, c := range map[string]struct {
		size                 int64
		stall, keep, maxWait time.Duration
	}{
		"one slot":                     {1, 0, time.Millisecond, time.Millisecond},
		"memory, held for a long time": {16, time.Minute, time.Hour, evictAfter},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				greedy := Principal{User: "greedy"}
				p := NewPool("things", c.size, c.stall, func(s Shortage) {
					if s.Principal != greedy {
						t.Errorf("%v was evicted", s.Principal)
					}
				})
				all, stop := context.WithCancel(t.Context())
				var running sync.WaitGroup
				for range 300 {
					running.Go(func() { hold(all, p, greedy, c.keep) })
				}
				synctest.Wait()
				for i := range 50 {
					start := time.Now()
					u, _ := p.Acquire(all, Principal{User: fmt.Sprint(i)}, 1, func() { t.Errorf("the lease of principal %d was evicted", i) })
					if d := time.Since(start); d > c.maxWait || p.Used() > c.size {
						t.Errorf("principal %d waited %s, with %d in use; want at most %s and %d", i, d, p.Used(), c.maxWait, c.size)
					}
					time.Sleep(2 * evictAfter) // a slow link
					u.Release()
				}
				stop()
				if running.Wait(); p.Used() != 0 || len(p.principals) != 0 {
					t.Errorf("%d in use by %d principals, want none", p.Used(), len(p.principals))
				}
			})
		})
	}
}

// hold holds one unit of a pool for d, unless it is evicted first.
func hold(ctx context.Context, p *Pool, h Principal, d time.Duration) {
	ctx, end := context.WithCancel(ctx)
	defer end()
	u, _ := p.Acquire(ctx, h, 1, end)
	defer u.Release()
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// A principal's only lease is not evicted while it makes progress, whether the waiter is the same principal
// or another.
func TestPoolKeepsLeaseWithProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, h := NewPool("things", 2, time.Second, nil), Principal{User: "a"}
		u, _ := p.Acquire(t.Context(), h, 2, func() { t.Error("the lease was evicted") })
		go hold(t.Context(), p, h, 0)
		go hold(t.Context(), p, Principal{User: "b"}, 0)
		for range 10 {
			time.Sleep(time.Second / 2)
			u.Touch()
		}
		u.Release()
	})
}

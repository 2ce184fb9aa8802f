package broker

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// A user gets its configured rate on average, regardless of request size, and other users are unaffected.
func TestQuota(t *testing.T) {
	for _, size := range []int64{100, 5000, 100_000} {
		q := quotas{perSecond: 10_000}
		start := time.Unix(1000, 0)
		now, sent := start, int64(0)
		for now.Sub(start) < 10*time.Minute {
			now = now.Add(q.charge(quotaKey{user: "greedy"}, size, now))
			sent += size
		}
		if rate := float64(sent) / now.Sub(start).Seconds(); rate < 9900 || rate > 10_300 {
			t.Errorf("requests of %d bytes: %.0f bytes per second, want 10,000", size, rate)
		}
		for _, other := range []quotaKey{{user: "greedy", outbound: true}, {user: "adam"}} {
			if d := q.charge(other, 100, now); d > 0 {
				t.Errorf("%+v waits for %s", other, d)
			}
		}
	}
}

func TestQuotasAreBounded(t *testing.T) {
	q := quotas{perSecond: 1000}
	for i := range 10 * maxQuotas {
		q.charge(quotaKey{user: fmt.Sprint(i)}, 1<<20, time.Unix(1000, 0))
	}
	if len(q.paidAt) > maxQuotas {
		t.Errorf("%d users in memory, want at most %d", len(q.paidAt), maxQuotas)
	}
}

// The response carries the throttle time, and the client's next request is not read until that has elapsed.
func TestThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{quotas: quotas{perSecond: 1000}}
		c := &client{}
		c.auth.identity.Store(&identity{user: "adam"})
		start := time.Now()
		s.meter(t.Context(), c, kmsg.Produce, 6000)
		if got := c.throttle.millis(); got != 5000 {
			t.Errorf("throttle time %d ms, want 5000", got)
		}
		s.meter(t.Context(), c, kmsg.Fetch, 100)
		if waited := time.Since(start); waited != 5*time.Second {
			t.Errorf("the next request was read after %s, want 5s", waited)
		}
	})
}

package broker

import (
	"context"
	"maps"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/retry"
)

const (
	quotaBurst  = time.Second      // a user may use the bytes of so long a time at once
	maxThrottle = 30 * time.Second // longest pause of a connection. After it the next request is throttled again
	maxQuotas   = 1024             // users with a quota in memory; those that are within it are removed first
)

// quotas limits the bytes per second of each user, see Listener.ClientBytesPerSecond. As in Kafka (KIP-219), a client that is
// over its quota gets its answer at once, with the time for which its connection is not read.
//
// It is no rate.Limiter, which never grants more than its burst: one request may be larger than that, and has to leave a debt.
type quotas struct {
	perSecond int64 // 0: no limit

	mu     sync.Mutex
	paidAt map[quotaKey]time.Time // when the bytes so far are within the quota
}

type quotaKey struct {
	user    string
	address netip.Addr // without a user
	isFetch bool       // bytes to the client
}

// charge counts n bytes, and returns the time until they are within the quota.
func (q *quotas) charge(key quotaKey, n int64, now time.Time) time.Duration {
	if q.perSecond == 0 || n <= 0 {
		return 0
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.paidAt) >= maxQuotas {
		maps.DeleteFunc(q.paidAt, func(_ quotaKey, at time.Time) bool { return at.Before(now) })
	}
	if q.paidAt == nil || len(q.paidAt) >= maxQuotas {
		q.paidAt = map[quotaKey]time.Time{}
	}
	from := now.Add(-quotaBurst)
	if at := q.paidAt[key]; at.After(from) {
		from = at
	}
	paidAt := from.Add(time.Duration(float64(n) / float64(q.perSecond) * float64(time.Second)))
	q.paidAt[key] = paidAt
	return min(max(0, paidAt.Sub(now)), maxThrottle)
}

// throttle is the pause of a connection whose user is over its quota.
type throttle struct{ until atomic.Pointer[time.Time] } // nil: none so far

// charge counts n bytes for the client's user. If that is over its quota, the connection pauses.
func (s *Server) charge(c *client, isFetch bool, n int64) {
	key := quotaKey{user: c.login.who.Load().user, isFetch: isFetch}
	if key.user == "" {
		key.address = c.address()
	}
	now := time.Now()
	if d := s.quotas.charge(key, n, now); d > 0 {
		c.throttle.until.Store(new(now.Add(d)))
	}
}

// left returns the rest of the pause.
func (t *throttle) left() time.Duration {
	if until := t.until.Load(); until != nil {
		return max(0, time.Until(*until))
	}
	return 0
}

// millis returns the rest of the pause for a response.
func (t *throttle) millis() int32 { return int32(t.left().Milliseconds()) }

// wait waits for the end of the pause.
func (t *throttle) wait(ctx context.Context) {
	for d := t.left(); d > 0 && ctx.Err() == nil; d = t.left() {
		_ = retry.Sleep(ctx, d)
	}
}

// meter applies the quota before a request is read.
func (s *Server) meter(ctx context.Context, c *client, key kmsg.Key, size int64) {
	if s.quotas.perSecond == 0 || c.isPeer {
		return
	}
	c.throttle.wait(ctx)
	if key == kmsg.Produce {
		s.charge(c, false, size)
	}
}

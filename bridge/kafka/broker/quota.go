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
	quotaBurst  = time.Second      // a user may burst this much time's worth of bytes
	maxThrottle = 30 * time.Second // longest delay for a connection; if still over quota, the next request is throttled again
	maxQuotas   = 1024             // users tracked in memory; those within their quota are evicted first
)

// quotas limits each user's bytes per second (see Listener.ClientBytesPerSecond). As in Kafka (KIP-219), a
// client that exceeds its quota gets its response immediately, along with a throttle time during which its
// connection is not read.
//
// rate.Limiter is not suitable, because it never grants more than its burst size. A single request can be
// larger than that, and has to be allowed to run up a debt.
type quotas struct {
	perSecond int64 // 0 for no limit

	mu     sync.Mutex
	paidAt map[quotaKey]time.Time // when the bytes charged so far will be paid off
}

type quotaKey struct {
	user     string
	address  netip.Addr // set only for anonymous clients
	outbound bool       // true for bytes sent to the client
}

// charge records n bytes and returns how long it will take until usage is back within the quota.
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

// throttle tracks the delay imposed on a connection whose user is over quota.
type throttle struct{ until atomic.Pointer[time.Time] } // nil if never throttled

// charge records n bytes for the client's user, and throttles the connection if the user is over quota.
func (s *Server) charge(c *client, outbound bool, n int64) {
	key := quotaKey{user: c.auth.identity.Load().user, outbound: outbound}
	if key.user == "" {
		key.address = c.address()
	}
	now := time.Now()
	if d := s.quotas.charge(key, n, now); d > 0 {
		c.throttle.until.Store(new(now.Add(d)))
	}
}

// remaining returns the remaining throttle time.
func (t *throttle) remaining() time.Duration {
	if until := t.until.Load(); until != nil {
		return max(0, time.Until(*until))
	}
	return 0
}

// millis returns the remaining throttle time in milliseconds, for use in a response.
func (t *throttle) millis() int32 { return int32(t.remaining().Milliseconds()) }

// wait blocks until the throttle time has elapsed.
func (t *throttle) wait(ctx context.Context) {
	for d := t.remaining(); d > 0 && ctx.Err() == nil; d = t.remaining() {
		_ = retry.Sleep(ctx, d)
	}
}

// meter applies the quota before a request is read.
func (s *Server) meter(ctx context.Context, c *client, key kmsg.Key, size int64) {
	if s.quotas.perSecond == 0 || c.fromPeer {
		return
	}
	c.throttle.wait(ctx)
	if key == kmsg.Produce {
		s.charge(c, false, size)
	}
}

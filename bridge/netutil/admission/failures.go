package admission

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"cistern/gossip/base/quota"
)

// Failures counts, per address, the connections that closed before authenticating. If there are too many,
// further connections from that address are rejected for a while.
type Failures struct {
	perSecond rate.Limit
	burst     int

	mu   sync.Mutex
	from map[netip.Addr]*rate.Limiter // keyed by quota.Network; one token per allowed failure
}

const maxFailures = 4096 // maximum number of tracked addresses

// NewFailures returns a Failures that allows perSecond failures per second from each address, in bursts of up
// to burst.
func NewFailures(perSecond, burst int) *Failures {
	return &Failures{perSecond: rate.Limit(perSecond), burst: burst, from: map[netip.Addr]*rate.Limiter{}}
}

// Allows reports whether connections from an address are currently accepted.
func (f *Failures) Allows(a netip.Addr, now time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	b := f.from[quota.Network(a)]
	return b == nil || b.TokensAt(now) >= 1
}

// Add counts a failure.
func (f *Failures) Add(a netip.Addr, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	a = quota.Network(a)
	b := f.from[a]
	if b == nil {
		if len(f.from) >= maxFailures {
			f.prune(now)
		}
		b = rate.NewLimiter(f.perSecond, f.burst)
		f.from[a] = b
	}
	b.AllowN(now, 1) // if there is no token, the address is already being rejected and does not go into debt
}

// prune removes the buckets that are full. If that does not free any space, it removes all of them.
func (f *Failures) prune(now time.Time) {
	maps.DeleteFunc(f.from, func(_ netip.Addr, b *rate.Limiter) bool { return b.TokensAt(now) >= float64(f.burst) })
	if len(f.from) >= maxFailures {
		clear(f.from)
	}
}

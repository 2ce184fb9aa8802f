package admission

import (
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"cistern/gossip/base/quota"
)

// Failures counts the connections from each address that ended before the login. If there are too many, further connections
// from the address are refused for a while.
type Failures struct {
	perSecond rate.Limit
	burst     int

	mu   sync.Mutex
	from map[netip.Addr]*rate.Limiter // by share.Network; a token for each failure that is allowed
}

const failuresMax = 4096 // entries in from

// NewFailures returns a Failures that allows perSecond failures per second from an address, and burst at once.
func NewFailures(perSecond, burst int) *Failures {
	return &Failures{perSecond: rate.Limit(perSecond), burst: burst, from: map[netip.Addr]*rate.Limiter{}}
}

// Allows reports whether connections from an address are accepted now.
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
		if len(f.from) >= failuresMax {
			f.forget(now)
		}
		b = rate.NewLimiter(f.perSecond, f.burst)
		f.from[a] = b
	}
	b.AllowN(now, 1) // without a token the address is rejected already, and gets no debt
}

// forget removes the full buckets. If that does not make room, it removes all.
func (f *Failures) forget(now time.Time) {
	for a, b := range f.from {
		if b.TokensAt(now) >= float64(f.burst) {
			delete(f.from, a)
		}
	}
	if len(f.from) >= failuresMax {
		clear(f.from)
	}
}

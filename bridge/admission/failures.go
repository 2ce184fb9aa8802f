package admission

import (
	"net/netip"
	"sync"
	"time"

	"cistern/gossip/share"
)

// Failures counts the connections from each address that ended before the login. If there are too many, further connections
// from the address are refused for a while.
type Failures struct {
	rate, burst float64 // allowed failures per second, and at once

	mu   sync.Mutex
	from map[netip.Addr]*bucket // by share.Network
}

// bucket has a token for each failure that is allowed.
type bucket struct {
	tokens float64
	at     time.Time
}

const failuresMax = 4096 // entries in from

// NewFailures returns a Failures that allows rate failures per second from an address, and burst at once.
func NewFailures(rate, burst int) *Failures {
	return &Failures{rate: float64(rate), burst: float64(burst), from: map[netip.Addr]*bucket{}}
}

// Allows reports whether connections from an address are accepted now.
func (f *Failures) Allows(a netip.Addr, now time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	b := f.from[share.Network(a)]
	return b == nil || f.refill(b, now) >= 1
}

// Add counts a failure.
func (f *Failures) Add(a netip.Addr, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	a = share.Network(a)
	b := f.from[a]
	if b == nil {
		if len(f.from) >= failuresMax {
			f.forget(now)
		}
		b = &bucket{tokens: f.burst, at: now}
		f.from[a] = b
	}
	b.tokens = max(0, f.refill(b, now)-1)
}

func (f *Failures) refill(b *bucket, now time.Time) float64 {
	b.tokens = min(f.burst, b.tokens+now.Sub(b.at).Seconds()*f.rate)
	b.at = now
	return b.tokens
}

// forget removes the full buckets. If that does not make room, it removes all.
func (f *Failures) forget(now time.Time) {
	for a, b := range f.from {
		if f.refill(b, now) >= f.burst {
			delete(f.from, a)
		}
	}
	if len(f.from) >= failuresMax {
		clear(f.from)
	}
}

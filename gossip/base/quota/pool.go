package quota

import (
	"context"
	"iter"
	"slices"
	"sync"
	"time"
)

// evictAfter is how long a lease may keep another principal waiting.
const evictAfter = 250 * time.Millisecond

// Pool is a shared resource that clients wait for and return quickly, such as request memory or CPU slots.
// The principal that holds the least is served next, and ties take turns, so a principal with a long queue
// delays only itself. If the others are still kept waiting, the leases of the principal that holds the most
// are evicted.
type Pool struct {
	limit Limit
	stall time.Duration

	mu         sync.Mutex
	used       int64
	grants     int64 // number of grants so far
	held       map[*Lease]struct{}
	principals map[Principal]*poolAccount // principals with held or waiting leases
	waiting    map[*poolAccount]struct{}
}

// poolAccount tracks one principal's usage of a Pool.
type poolAccount struct {
	leases    int // held and waiting
	size      int64
	lastGrant int64
	waiting   []*Lease
}

// Lease is a lease on part of a Pool. It is guarded by the pool's mutex.
type Lease struct {
	pool      *Pool
	principal Principal
	size      int64
	evict     func()        // nil if it can't be evicted
	granted   chan struct{} // nil if it never had to wait
	evicted   bool          // it was evicted, and Release will follow

	since, progress time.Time
}

// NewPool returns a pool of size units. The name of the resource and the report function are as in [Limit]. A
// lease that makes no progress for stall may be evicted even in favor of its own principal. If stall is 0,
// waiting never evicts a lease.
func NewPool(resource string, size int64, stall time.Duration, report func(Shortage)) *Pool {
	return &Pool{limit: Limit{Resource: resource, Max: size, Waits: true, Report: report}, stall: stall,
		held: map[*Lease]struct{}{}, principals: map[Principal]*poolAccount{}, waiting: map[*poolAccount]struct{}{}}
}

// Acquire waits until size units are available and returns a lease on them. An empty pool accepts any size.
// The callback is called to evict the lease: it must cause Release to be called, must not block, and may be
// nil. The only error is ctx.Err().
func (p *Pool) Acquire(ctx context.Context, h Principal, size int64, evict func()) (*Lease, error) {
	u := &Lease{pool: p, principal: h, size: size, evict: evict}
	if p.add(u) {
		return u, nil
	}
	for {
		var again <-chan time.Time
		if p.stall > 0 {
			p.evictFor(u)
			again = time.After(evictAfter)
		}
		select {
		case <-u.granted:
			return u, nil
		case <-ctx.Done():
			u.Release()
			return nil, ctx.Err()
		case <-again:
		}
	}
}

// Used returns the total size of all held leases.
func (p *Pool) Used() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.used
}

// add grants a lease and returns true, or else appends it to its principal's queue.
func (p *Pool) add(u *Lease) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	a := p.principals[u.principal]
	if a == nil {
		a = &poolAccount{}
		p.principals[u.principal] = a
	}
	a.leases++
	if len(p.waiting) == 0 && p.fits(u) {
		p.grant(a, u)
		return true
	}
	u.granted = make(chan struct{})
	a.waiting = append(a.waiting, u)
	p.waiting[a] = struct{}{}
	p.grantWaiting()
	return false
}

func (p *Pool) fits(u *Lease) bool { return p.used == 0 || p.used+u.size <= p.limit.Max }

func (p *Pool) grant(a *poolAccount, u *Lease) {
	p.grants++
	p.used += u.size
	p.held[u] = struct{}{}
	a.size += u.size
	a.lastGrant = p.grants
	u.since = time.Now()
	u.progress = u.since
}

// grantWaiting grants waiting leases until the next one does not fit.
func (p *Pool) grantWaiting() {
	for len(p.waiting) > 0 {
		var next *poolAccount
		for a := range p.waiting {
			if next == nil || a.before(next) {
				next = a
			}
		}
		u := next.waiting[0]
		if !p.fits(u) {
			return
		}
		p.dequeue(next, 0)
		p.grant(next, u)
		close(u.granted)
	}
}

// before reports whether a is served before b: it holds less, or holds the same and was served longer ago.
func (a *poolAccount) before(b *poolAccount) bool {
	if a.size != b.size {
		return a.size < b.size
	}
	return a.lastGrant < b.lastGrant
}

func (p *Pool) dequeue(a *poolAccount, i int) {
	a.waiting = slices.Delete(a.waiting, i, i+1)
	if len(a.waiting) == 0 {
		delete(p.waiting, a)
	}
}

// evictFor evicts leases of the principal that holds the most, oldest first. It does nothing unless wanted is
// at the head of its principal's queue.
func (p *Pool) evictFor(wanted *Lease) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if queue := p.principals[wanted.principal].waiting; len(queue) == 0 || queue[0] != wanted {
		return
	}
	p.limit.Spare = max(0, p.used-p.limit.Max) // leases may have grown beyond the limit
	for evicted := true; evicted; {
		evicted = false
		canEvict := func(u *Lease) bool {
			// A principal keeps its only lease as long as that makes progress. Otherwise a large, slow
			// request might never finish.
			isOneOfMany := u.principal != wanted.principal && p.principals[u.principal].size > u.size
			return time.Since(u.progress) >= p.stall || (isOneOfMany && time.Since(u.since) >= evictAfter)
		}
		p.limit.Admit(Claim{Principal: wanted.principal, Size: max(1, wanted.size)}, p.claims(canEvict, &evicted))
	}
}

// claims returns the leases that are held and not yet evicted. Those that may be evicted rank above a new
// claim, and evicting one sets *evicted.
func (p *Pool) claims(canEvict func(*Lease) bool, evicted *bool) iter.Seq[Claim] {
	var claims []Claim
	for u := range p.held {
		c := Claim{Principal: u.principal, Size: u.size, Rank: -1}
		if u.evict != nil && canEvict(u) {
			c.Rank = 1 + int64(time.Since(u.since))
			c.Evict = func() {
				u.evicted = true
				*evicted = true
				u.evict()
			}
		}
		if !u.evicted && u.size > 0 {
			claims = append(claims, c)
		}
	}
	return slices.Values(claims)
}

// Trim immediately evicts leases of the principal that holds the most, if Resize has grown the pool to more
// than twice its size.
func (p *Pool) Trim() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.used > 2*p.limit.Max {
		p.limit.Trim(p.claims(func(*Lease) bool { return true }, new(bool)))
	}
}

// Touch records that the lease is making progress.
func (l *Lease) Touch() {
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	l.progress = time.Now()
}

// Keep exempts the lease from eviction.
func (l *Lease) Keep() {
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	l.evict = nil
}

// Resize changes the size of a held lease. It does not wait, so the pool may exceed its size.
func (l *Lease) Resize(size int64) {
	p := l.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, ok := p.held[l]; ok {
		p.used += size - l.size
		p.principals[l.principal].size += size - l.size
		l.size = size
		p.grantWaiting()
	}
}

// Release returns the lease to the pool. It must be called exactly once, and does nothing if l is nil.
func (l *Lease) Release() {
	if l == nil {
		return
	}
	p := l.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	a := p.principals[l.principal]
	if _, ok := p.held[l]; ok {
		delete(p.held, l)
		p.used -= l.size
		a.size -= l.size
	} else {
		p.dequeue(a, slices.Index(a.waiting, l))
	}
	a.leases--
	if a.leases == 0 {
		delete(p.principals, l.principal)
	}
	p.grantWaiting()
}

package lease

import (
	"cmp"
	"context"
	"crypto/rand"
	"sync"
	"time"

	"cistern/gossip/base/retry"
)

// checkInterval is how often a gateway polls an entry that it is waiting for, and how often it checks its own
// leases.
const checkInterval = time.Second

// Leases is the set of leases that one process holds. It is safe for concurrent use.
type Leases struct {
	started time.Time

	mu   sync.Mutex
	held map[string]*Lease  // by flow
	past map[string]history // by flow, for those that are not held
}

// history is what a process knows about an entry that it does not hold. It outlives an outage, because the uplink
// may never be up for as long as TakeoverTime.
type history struct {
	seen      Entry
	since     time.Time // seen was written before this time; zero if the entry has not been read
	abandoned *Lease    // the last lease or claim of this process that it could not release; may be nil
}

// NewLeases returns an empty set.
func NewLeases() *Leases {
	return &Leases{started: time.Now(), held: map[string]*Lease{}, past: map[string]history{}}
}

// Start runs a function in the background, with a context that is canceled when the gateway's uplink stops.
type Start func(run func(context.Context)) error

// Acquire blocks until this gateway holds the lease of a flow and has no earlier request in flight. It calls
// wait repeatedly while another gateway holds the lease. previous is the [Lease.Holder] of the last lease that
// this gateway has used, even before a restart, or "".
//
// Errors come from r, from start, or from ctx. It also fails if the new lease expires before its first
// renewal completes.
func (l *Leases) Acquire(ctx context.Context, flow, previous string, r Register, start Start, wait func()) (lease *Lease, err error) {
	for {
		l.mu.Lock()
		lease = l.held[flow]
		past := l.past[flow]
		l.mu.Unlock()
		if lease == nil {
			if lease, err = l.acquire(ctx, r, previous, &past, wait); err == nil {
				err = l.add(flow, lease, start)
			}
		}
		if err != nil {
			l.mu.Lock()
			l.past[flow] = past
			l.mu.Unlock()
			return nil, err
		}
		if lease.use() {
			return lease, nil
		}
		if err = retry.Sleep(ctx, checkInterval/10); err != nil {
			return nil, err
		}
	}
}

// add stores a lease and starts renewing it.
func (l *Leases) add(flow string, lease *Lease, start Start) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := start(func(ctx context.Context) {
		released := lease.keepAlive(ctx)
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.held, flow)
		if !released {
			l.past[flow] = history{abandoned: lease}
		}
	})
	if err == nil {
		l.held[flow] = lease
		delete(l.past, flow)
	}
	return err
}

// use marks the lease as used by a sender. It returns false if the lease is not valid or an earlier request
// may still arrive.
func (l *Lease) use() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	l.used = now.Before(l.until()) && l.isQuiet(now)
	return l.used
}

// isQuiet reports whether every request has arrived by the given time, if it ever will. The caller holds l.mu.
func (l *Lease) isQuiet(at time.Time) bool { return l.inFlight == 0 && !at.Before(l.lateUntil) }

// acquire waits until an entry has no holder, and makes this gateway the holder.
func (l *Leases) acquire(ctx context.Context, r Register, previous string, past *history, wait func()) (*Lease, error) {
	if err := r.Connect(ctx); err != nil {
		return nil, err
	}
	for {
		began := time.Now()
		e, err := r.Read(ctx)
		if err != nil {
			return nil, err
		}
		if past.since.IsZero() || e != past.seen {
			past.seen = e
			past.since = time.Now()
		}
		inherited, isOwn := past.abandoned.reclaim(e, began)
		predatesStart := e.Holder == previous && past.abandoned == nil
		isFree := e.Holder == "" || (predatesStart && began.Sub(l.started) >= restartTime)
		if isOwn || isFree || began.Sub(past.since) >= TakeoverTime {
			settleTime := SettleTime
			switch {
			case e.Resumable && isOwn:
				settleTime = 0
			case e.Resumable && !isFree:
				settleTime = displaceTime
			}
			e.Holder = rand.Text()
			e.Count++
			e.Resumable = isOwn
			lease := &Lease{register: r, writing: make(chan struct{}, 1), entry: e, inherited: &inherited}
			past.abandoned = lease // unless the claim succeeds
			if won, err := lease.claim(ctx, began, settleTime); won || err != nil {
				return lease, err
			}
			continue
		}
		if e.Holder != previous {
			wait()
		}
		if err := retry.Sleep(ctx, checkInterval); err != nil {
			return nil, err
		}
	}
}

// reclaim reports whether e, which was read at the given time, is the entry that the abandoned lease l has left
// behind, and is as good as free. inherited is the result of [Lease.Inherited] for the next lease. l may be nil.
func (l *Lease) reclaim(e Entry, readAt time.Time) (inherited Entry, ok bool) {
	if l == nil {
		return e, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if e.Holder != l.entry.Holder || !l.isQuiet(readAt) {
		return e, false
	}
	e.Holder = ""
	return *cmp.Or(l.inherited, &e), true
}

// claim writes a new lease to an entry that has no holder. began is when the last Read started. It
// returns false if another gateway wrote its name afterwards.
func (l *Lease) claim(ctx context.Context, began time.Time, settleTime time.Duration) (won bool, err error) {
	wrote := time.Now()
	if err := l.register.Write(ctx, l.entry); err != nil {
		l.lateUntil = time.Now().Add(TakeoverTime) // it may yet arrive, and overwrite a holder's entry
		return false, err
	}
	if time.Since(began) > WriteTime { // the write may have overwritten a holder's entry
		settleTime = displaceTime
	}
	if settleTime == 0 {
		l.since = wrote
		return true, nil
	}
	l.lateUntil = time.Now().Add(settleTime)
	if err := retry.Sleep(ctx, settleTime); err != nil {
		return false, err
	}
	l.since = time.Now()
	if latest, err := l.register.Read(ctx); err != nil || latest != l.entry {
		return false, err
	}
	if latest := wrote.Add(TakeoverTime - HoldTime); l.since.After(latest) { // others may take over the entry TakeoverTime after the write
		l.since = latest
	}
	return true, l.renew(ctx)
}

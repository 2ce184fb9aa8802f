package lease

import (
	"context"
	"crypto/rand"
	"sync"
	"time"

	"cistern/gossip/base/retry"
)

// checkInterval is how often a gateway polls an entry that it is waiting for, and how often it checks its own
// leases.
const checkInterval = time.Second

// Leases is the set of leases that one gateway holds. The zero value is ready to use.
type Leases struct {
	mu   sync.Mutex
	held map[string]*Lease // by flow
}

// Start runs a function in the background, with a context that is canceled when the gateway's uplink stops.
type Start func(run func(context.Context)) error

// Acquire blocks until this gateway holds the lease of a flow and has no earlier request in flight. It calls
// wait repeatedly while another gateway holds the lease. found is the previous holder's entry, or nil if this
// gateway still held the lease.
//
// Errors come from r, from start, or from ctx. It also fails if the new lease expires before its first
// renewal completes.
func (l *Leases) Acquire(ctx context.Context, flow string, r Register, start Start, wait func()) (lease *Lease, found *Entry, err error) {
	for {
		l.mu.Lock()
		lease = l.held[flow]
		l.mu.Unlock()
		if lease == nil {
			if lease, found, err = acquire(ctx, r, wait); err == nil {
				err = l.add(flow, lease, start)
			}
			if err != nil {
				return nil, nil, err
			}
		}
		if lease.use() {
			return lease, found, nil
		}
		if err = retry.Sleep(ctx, checkInterval/10); err != nil {
			return nil, nil, err
		}
	}
}

// add stores a lease and starts renewing it.
func (l *Leases) add(flow string, lease *Lease, start Start) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.held == nil {
		l.held = map[string]*Lease{}
	}
	err := start(func(ctx context.Context) {
		lease.keepAlive(ctx)
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.held, flow)
	})
	if err == nil {
		l.held[flow] = lease
	}
	return err
}

// use marks the lease as used by a sender. It returns false if the lease is not valid or an earlier request
// may still arrive.
func (l *Lease) use() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	l.used = now.Before(l.until()) && l.inFlight == 0 && !now.Before(l.lateUntil)
	return l.used
}

// acquire waits until an entry has no holder, and makes this gateway the holder.
func acquire(ctx context.Context, r Register, wait func()) (*Lease, *Entry, error) {
	var seen Entry
	var since time.Time // when seen was first read
	for {
		began := time.Now()
		e, err := r.Read(ctx)
		if err != nil {
			return nil, nil, err
		}
		if since.IsZero() || e != seen {
			seen, since = e, time.Now()
		}
		if e.Holder == "" || began.Sub(since) >= TakeoverTime {
			l, err := claim(ctx, r, e, began)
			if l != nil || err != nil {
				return l, &e, err
			}
			continue
		}
		wait()
		if err := retry.Sleep(ctx, checkInterval); err != nil {
			return nil, nil, err
		}
	}
}

// claim writes this gateway's name to an entry that has no holder. began is when the last Read started. It
// returns nil if another gateway wrote its name afterwards.
func claim(ctx context.Context, r Register, e Entry, began time.Time) (*Lease, error) {
	e.Holder, e.Count = rand.Text(), e.Count+1
	wrote := time.Now()
	if err := r.Write(ctx, e); err != nil {
		return nil, err
	}
	settleTime, lateUntil := SettleTime, time.Time{}
	if time.Since(began) > WriteTime { // the write may have overwritten a holder's entry
		settleTime = HoldTime
		lateUntil = time.Now().Add(HoldTime + ArriveTime)
	}
	if err := retry.Sleep(ctx, settleTime); err != nil {
		return nil, err
	}
	if latest, err := r.Read(ctx); err != nil || latest != e {
		return nil, err
	}
	l := &Lease{register: r, writing: make(chan struct{}, 1), entry: e, since: time.Now(), lateUntil: lateUntil}
	if latest := wrote.Add(TakeoverTime - HoldTime); l.since.After(latest) { // others may take over the entry TakeoverTime after the write
		l.since = latest
	}
	return l, l.renew(ctx)
}

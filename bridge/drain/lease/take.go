package lease

import (
	"context"
	"crypto/rand"
	"sync"
	"time"

	"cistern/gossip/base/retry"
)

// checkInterval is the interval at which a gateway reads an entry that it waits for, and checks its own leases.
const checkInterval = time.Second

// Leases are the leases of one gateway. The zero value has none.
type Leases struct {
	mu   sync.Mutex
	held map[string]*Lease // by flow
}

// Start runs a function in the background. The context that the function gets ends with the gateway's
// uplink.
type Start func(run func(context.Context)) error

// Take waits until this gateway has the lease of a flow, and has no earlier request in flight. It calls wait while
// another gateway has the lease. found is the entry of the last holder, or nil if this gateway still had the lease.
func (l *Leases) Take(ctx context.Context, flow string, r Register, start Start, wait func()) (lease *Lease, found *Entry, err error) {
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

// add stores a lease, and starts to renew it.
func (l *Leases) add(flow string, lease *Lease, start Start) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.held == nil {
		l.held = map[string]*Lease{}
	}
	err := start(func(ctx context.Context) {
		lease.keep(ctx)
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.held, flow)
	})
	if err == nil {
		l.held[flow] = lease
	}
	return err
}

// use marks the lease as used by a sender. It returns false if the lease is not valid, or an earlier request may still
// arrive.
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
	var since time.Time // when seen was read first
	for {
		began := time.Now()
		e, err := r.Read(ctx)
		if err != nil {
			return nil, nil, err
		}
		if since.IsZero() || e != seen {
			seen, since = e, time.Now()
		}
		if e.Holder == "" || began.Sub(since) >= TakeTime {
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

// claim writes this gateway's name to an entry without a holder. began is the start of the last Read. claim returns nil if
// another gateway has written its name later.
func claim(ctx context.Context, r Register, e Entry, began time.Time) (*Lease, error) {
	e.Holder, e.Count = rand.Text(), e.Count+1
	wrote := time.Now()
	if err := r.Write(ctx, e); err != nil {
		return nil, err
	}
	settleTime, lateUntil := SettleTime, time.Time{}
	if time.Since(began) > WriteTime { // the write may have replaced the entry of a holder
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
	if latest := wrote.Add(TakeTime - HoldTime); l.since.After(latest) { // others may take the entry TakeTime after the write
		l.since = latest
	}
	return l, l.renew(ctx)
}

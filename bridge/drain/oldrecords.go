package drain

import (
	"context"
	"errors"
	"time"

	"cistern/bridge/drain/lease"
)

// OldLinger is how long a flow keeps its sender for old records once it has no more old records to send.
const OldLinger = time.Second

// errSenderAge ends an attempt because the next records need a sender with a different value of [OpenOptions.Old].
var errSenderAge = errors.New("records of this age need a different sender")

// ageTracker decides which records need a sender opened with [OpenOptions.Old].
type ageTracker struct {
	producerExpiry time.Duration // Traits.ProducerExpiry
	old            bool          // the current sender was opened with [OpenOptions.Old]
	lastOld        time.Time     // when the flow last had an old record to send
	timer          *time.Timer   // ends the wait for old records
}

func newAgeTracker(t Traits, old bool) ageTracker {
	a := ageTracker{producerExpiry: t.ProducerExpiry, old: old && t.ProducerExpiry > 0, lastOld: time.Now(), timer: time.NewTimer(OldLinger)}
	if !a.old {
		a.timer.Stop()
	}
	return a
}

// isOld reports whether a batch whose newest record has the timestamp latest needs a sender for old records.
// A flow that already has such a sender keeps it until records are half that age, so that a slow drain does
// not keep switching senders. Timestamps far in the future also count as old, because the clock may be wrong.
func (a *ageTracker) isOld(latest int64, now time.Time) bool {
	limit := a.producerExpiry
	if a.old {
		limit /= 2
	}
	return limit > 0 && now.Sub(time.UnixMilli(latest)).Abs() > limit
}

// checkSenderAge reports whether the current sender suits the age of the next batch. If it does not, it
// returns errSenderAge as soon as no batches are in flight.
//
// An outgoing batch counts as old if any of the stored batches in it is old. Another gateway may end its own
// batch right after that stored batch, and the broker could then expire the producer before this one arrives.
func (a *attempt) checkSenderAge() (bool, error) {
	aging := &a.aging
	now := a.upstreamTime()
	hasOldRecords := aging.isOld(a.ready.oldest, now) || (!a.isShortRun() && aging.isOld(a.ready.header.MaxTimestamp, now))
	old := hasOldRecords || a.isLookupStale() || a.needsLease()
	if old {
		aging.lastOld = time.Now()
	}
	if old == aging.old || (aging.old && time.Since(aging.lastOld) < OldLinger) {
		return true, nil
	}
	if len(a.inFlight) > 0 {
		return false, nil
	}
	a.old = old
	return false, errSenderAge
}

// isLookupStale reports whether the attempt's first batch has waited for so long, usually for the high watermark, that
// the previous drainer may have sent its records since the lookup, and the upstream may have expired the producer again.
// The records are old by then, but their timestamps don't show that if they are restamped.
func (a *attempt) isLookupStale() bool {
	expiry := a.aging.producerExpiry
	mayHaveBeenSent := !a.hasAck && a.cursor.Producer == a.senders.predecessor && a.next < a.inheritedEnd
	return mayHaveBeenSent && expiry > 0 && time.Since(a.lookupAt) > expiry
}

// mustCloseOldSender reports whether the flow has had no old records for OldLinger. It must then close the
// sender, because another gateway may be waiting for its turn.
func (a *attempt) mustCloseOldSender() bool {
	aging := &a.aging
	if !aging.old || a.ready != nil || len(a.inFlight) > 0 {
		return false
	}
	if rest := OldLinger - time.Since(aging.lastOld); rest > 0 {
		aging.timer.Reset(rest)
		return false
	}
	a.old = false
	return true
}

// Mark returns the flow's position in the form that its upstream lease stores.
func (c *Cursor) Mark() lease.Mark {
	return lease.Mark{Position: c.Position, UpstreamOffset: c.UpstreamOffset, Anchored: c.Anchored}
}

// errOtherProducer aborts an attempt whose lease belongs to a producer ID that the flow no longer uses.
var errOtherProducer = errors.New("the producer id changed while the lease was being acquired")

// LocateLeased is Locate for old records. acquire returns the lease of the cursor's producer, or nil if the records
// are to be sent without one. The caller must Leave the result. Errors come from acquire, Locate and the lease.
//
// The lease comes first, because its previous holder may move the position. A lookup can also keep a slow link so
// busy that a claim misses [lease.WriteTime].
func (o *OpenOptions) LocateLeased(ctx context.Context, c *Cursor, up Upstream, acquire func() (*lease.Lease, error)) (*lease.Lease, error) {
	if !c.IsOpened() || c.isUnnumbered() || c.Target != up.Target { // the producer ID is not known yet
		if err := o.Locate(ctx, up); err != nil {
			return nil, err
		}
	}
	producer := c.Producer
	l, err := acquire()
	if err != nil {
		return nil, err
	}
	if l == nil {
		return nil, o.Locate(ctx, up)
	}
	up.Lease = new(l.Inherited())
	if err = o.Locate(ctx, up); err == nil && c.Producer != producer {
		err = errOtherProducer
	}
	if err == nil {
		err = l.Save(ctx, c.Mark())
	}
	if err != nil {
		l.Leave()
		return nil, err
	}
	return l, nil
}

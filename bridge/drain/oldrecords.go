package drain

import (
	"errors"
	"time"

	"cistern/bridge/drain/lease"
	"cistern/bridge/drain/shape"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// OldLinger is how long a flow keeps a sender for old records while it has none to send.
const OldLinger = time.Second

// errAge ends an attempt because the next records need a sender with another value of Opening.Old.
var errAge = errors.New("the age of the records needs another sender")

// aging decides which records need a sender that was opened with Opening.Old.
type aging struct {
	remembers time.Duration // Traits.Remembers
	old       bool          // the sender was opened with Opening.Old
	lastOld   time.Time     // when the flow last had an old record to send
	sent      time.Time     // when the last piece was sent
	latency   time.Duration // time until the answer to the last piece
	timer     *time.Timer   // ends the wait for old records
}

func newAging(t Traits, old bool) aging {
	a := aging{remembers: t.Remembers, old: old && t.Remembers > 0, lastOld: time.Now(), timer: time.NewTimer(OldLinger)}
	if !a.old {
		a.timer.Stop()
	}
	return a
}

// isOld reports whether a batch needs a sender for old records. latest is the time of its latest record. The flow keeps
// such a sender until records are half as old, so that a slow drain does not change senders all the time. A time in the
// future counts as old, since the clock may be wrong.
func (a *aging) isOld(latest int64, now time.Time) bool {
	limit := a.remembers
	if a.old {
		limit /= 2
	}
	return limit > 0 && now.Sub(time.UnixMilli(latest)).Abs() > limit
}

// checkSenderAge reports whether the sender is right for the age of the next piece. If not, it returns errAge as soon as no
// piece is in flight.
func (a *attempt) checkSenderAge() (bool, error) {
	aging := &a.aging
	old := aging.isOld(a.ready.header.MaxTimestamp, a.centreTime())
	if old {
		aging.lastOld = time.Now()
	}
	if old == aging.old || aging.old && time.Since(aging.lastOld) < OldLinger {
		return true, nil
	}
	if len(a.flights) > 0 {
		return false, nil
	}
	a.old = old
	return false, errAge
}

// mergeLatency is the latency from which on old records are merged.
const mergeLatency = 10 * time.Millisecond

// shaper returns the Shaper for the next piece. h is the header of its first stored batch. Only one piece of old records
// may be in flight, so with a high latency only a few pieces are sent each second. Merging makes them larger. Only
// compressed batches are merged.
func (a *attempt) shaper(h *batch.Header) *shape.Shaper {
	if a.aging.old && a.aging.latency >= mergeLatency && h.Codec() != metadata.CodecNone {
		return a.d.merger
	}
	return a.d.cfg.Shaper
}

// mustLeaveOldSender reports whether the flow has had no old records for OldLinger. Then it gives up the sender, since
// another gateway may wait for it.
func (a *attempt) mustLeaveOldSender() bool {
	aging := &a.aging
	if !aging.old || a.ready != nil || len(a.flights) > 0 {
		return false
	}
	if rest := OldLinger - time.Since(aging.lastOld); rest > 0 {
		aging.timer.Reset(rest)
		return false
	}
	a.old = false
	return true
}

// Wait implements Waiter.
func (f *flow) Wait(reason string) { f.setState(StateWaiting, reason) }

// Mark returns the flow's position for its lease at the centre.
func (c *Cursor) Mark() lease.Mark {
	return lease.Mark{Position: c.Position, CentreOffset: c.CentreOffset, Anchored: c.Anchored}
}

// Adopt takes over the position of the lease's last holder, if it is ahead of the cursor. Afterwards the position
// has to be looked up.
func (c *Cursor) Adopt(e *lease.Entry) {
	if e.Holder != "" { // the holder has not ended the lease cleanly
		c.InDoubt = true
	}
	if e.Position >= c.Position {
		c.Position, c.CentreOffset, c.Anchored = e.Position, e.CentreOffset, e.Anchored
	}
}

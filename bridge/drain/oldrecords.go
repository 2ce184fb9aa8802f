package drain

import (
	"errors"
	"time"

	"cistern/bridge/drain/lease"
	"cistern/bridge/status"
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
//
// A piece counts as old if any of its stored batches is. Another gateway may cut its piece behind that batch, and the
// broker may then forget the producer before this piece arrives.
func (a *attempt) checkSenderAge() (bool, error) {
	aging := &a.aging
	now := a.upstreamTime()
	old := aging.isOld(a.ready.header.MaxTimestamp, now) || aging.isOld(a.ready.oldest, now)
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
func (f *flow) Wait(reason string) { f.setState(status.StateWaiting, reason) }

// Mark returns the flow's position for its lease at the centre.
func (c *Cursor) Mark() lease.Mark {
	return lease.Mark{Position: c.Position, UpstreamOffset: c.UpstreamOffset, Anchored: c.Anchored}
}

package drain

import (
	"errors"
	"fmt"
	"time"

	"cistern/gossip/base/chans"
	"cistern/segstore/batch"
)

// Thresholds for splitting the live flow.
const (
	// LiveAfter is the age at which undrained records count as a backlog.
	LiveAfter = 500 * time.Millisecond
	// LimiterOutage is how long the limiter must be closed for that to count as an outage.
	LimiterOutage = time.Minute
)

// errSplit ends an attempt of the live flow that starts with a backlog. flow.run then splits the flow.
var errSplit = errors.New("the backlog must be split from the live flow")

// splitCheck is the state of checkBacklog.
type splitCheck struct {
	checked   bool // the decision has been made
	startedAt time.Time
	end       int64  // the log end offset when the check started
	reason    string // why the flow was not split, for the status
}

// checkBacklog decides whether to split the live flow so that new records don't have to wait for a backlog.
// It makes that decision before an attempt's first batch. It returns errSplit to request a split, and false
// if it can't decide yet.
//
// The new live flow starts at the log end offset as of the start of the attempt, once all records below that
// offset are committed. The gateway that drained the partition before may still be sending, but only records
// below that offset, so no record is sent under both producer IDs.
func (a *attempt) checkBacklog() (bool, error) {
	sp := &a.splitCheck
	waitedForLimiter := a.pacing.reservation != nil && len(a.inFlight) == 0
	if waitedForLimiter && time.Since(a.pacing.requestedAt) >= LimiterOutage && a.pacing.isGranted() {
		*sp = splitCheck{startedAt: time.Now(), end: a.log.EndOffset()}
		a.pacing.requestedAt = time.Now()
	}
	maySplit := !sp.checked && a.kind == Live && a.d.cfg.Order == OrderLiveFirst
	if !maySplit || len(a.inFlight) > 0 {
		return true, nil
	}
	if a.next >= sp.end || !a.isBacklog(&a.ready.stored) {
		sp.checked = true
		return true, nil
	}
	if a.log.HighWatermark() < sp.end && time.Since(sp.startedAt) < LiveAfter {
		a.wake.Reset(LiveAfter) // check again even if the high watermark does not move
		return false, nil
	}
	sp.checked = true
	if a.log.HighWatermark() < sp.end {
		return true, nil
	}
	if a.ranges() >= MaxFlows {
		sp.reason = fmt.Sprintf("%d ranges of older records remain: new records wait for the backlog until one of them is drained", MaxFlows)
		a.logger.Warn("new records are waiting for a backlog", "reason", sp.reason)
		return true, nil
	}
	a.splitAt = sp.end
	return false, errSplit
}

// isBacklog reports whether the next stored batch, whose header is h, is older than LiveAfter. If its
// timestamps are unreliable, it instead reports whether the log has more records than fit in one outgoing
// batch.
func (a *attempt) isBacklog(h *batch.Header) bool {
	age := a.d.cfg.Now().Sub(time.UnixMilli(h.MaxTimestamp))
	if h.ClockUnset() || age < 0 {
		return a.ready.full && a.ready.header.NextOffset() < a.log.HighWatermark()
	}
	return age > LiveAfter
}

func (p *partition) ranges() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.older)
}

// split splits the live flow at splitAt. The records below that offset become a range that keeps the producer
// ID, and the live flow continues from there under a new one. Both are stored in a single write.
func (f *flow) split() error {
	first := f.cursor.Position
	at := f.splitAt
	next := f.cursor.next(at)
	older := newFlow(f.partition, Backfill, flowState{From: f.from, End: at, Cursor: f.cursor})
	older.senders = f.senders
	older.sent = f.sent
	older.durable, older.storedInDoubt = older.cursor.identity(), older.cursor.InDoubt // true once put has succeeded
	err := f.put(func() (undo func()) {
		was := f.stored
		f.stored = flowState{From: at, Cursor: next}
		f.older = append(f.older, older)
		return func() {
			f.stored = was
			f.older = f.older[:len(f.older)-1]
		}
	})
	if err != nil {
		return err
	}
	f.mu.Lock()
	f.from = at
	f.mu.Unlock()
	f.begin(next)
	f.backoff.Reset()
	f.logger.Info("draining new records concurrently with a backlog", "first", first, "next", at)
	chans.Wake(f.rangeAdded)
	return nil
}

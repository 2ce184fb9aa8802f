package drain

import (
	"errors"
	"fmt"
	"time"

	"cistern/gossip/base/retry"
	"cistern/segstore/batch"
)

// When a flow is split.
const (
	// LiveAfter is the age from which on undrained records are a backlog.
	LiveAfter = 500 * time.Millisecond
	// LimiterOutage is how long the limiter has to be closed to count as an outage.
	LimiterOutage = time.Minute
)

// errBehind ends an attempt of the live flow that begins with a backlog. Then run calls split.
var errBehind = errors.New("new records go beside a backlog")

// splitting is the state of checkBacklog.
type splitting struct {
	checked bool // the decision is made
	begun   time.Time
	end     int64  // the log end offset at begun
	note    string // why the flow was not split, for the status
}

// checkBacklog decides whether to split the live flow, so that new records don't wait for a backlog. It is
// called before the first piece of an attempt. It returns errBehind to split, and false if it can't decide yet.
//
// The new live flow begins at the log end offset of the attempt's start, once all records below are committed.
// The gateway that drained before may still send records, but only below that offset. So no record is sent
// with both producer ids.
func (a *attempt) checkBacklog() (bool, error) {
	sp := &a.split
	waitedForLimiter := a.request.pass != nil && len(a.flights) == 0
	if waitedForLimiter && time.Since(a.request.asked) >= LimiterOutage && a.request.open() {
		*sp = splitting{begun: time.Now(), end: a.log.EndOffset()}
		a.request.asked = time.Now()
	}
	maySplit := !sp.checked && a.kind == Live && a.d.cfg.Order == OrderLiveFirst
	if !maySplit || len(a.flights) > 0 {
		return true, nil
	}
	if a.next >= sp.end || !a.isBacklog(&a.ready.stored) {
		sp.checked = true
		return true, nil
	}
	if a.log.HighWatermark() < sp.end && time.Since(sp.begun) < LiveAfter {
		a.wake.Reset(LiveAfter) // check again even if the high watermark does not move
		return false, nil
	}
	sp.checked = true
	if a.log.HighWatermark() < sp.end {
		return true, nil
	}
	if a.ranges() >= MaxFlows {
		sp.note = fmt.Sprintf("%d ranges of older records are left: new records wait for the backlog until one of them is drained", MaxFlows)
		a.logger.Warn("new records wait for a backlog", "reason", sp.note)
		return true, nil
	}
	a.splitAt = sp.end
	return false, errBehind
}

// isBacklog reports whether the next stored batch, with header h, is older than LiveAfter. If its timestamps
// are wrong, isBacklog reports whether the log has more records than fit the piece.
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

// split splits the live flow at splitAt. The records below become a range that keeps the producer id. The live
// flow goes on behind them with a new one. One write stores both.
func (f *flow) split() error {
	at := f.splitAt
	next := f.cursor.next(at)
	older := newFlow(f.partition, Backfill, flowRecord{From: f.from, End: at, Cursor: f.cursor})
	older.senders, older.sent = f.senders, f.sent
	older.durable, older.storedInDoubt = older.cursor.identity(), older.cursor.InDoubt // valid after put
	err := f.put(func() (undo func()) {
		was := f.stored
		f.stored = flowRecord{From: at, Cursor: next}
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
	f.logger.Info("new records are drained beside a backlog", "first", f.cursor.Position, "next", at)
	retry.Wake(f.more)
	return nil
}

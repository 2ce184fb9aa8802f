package drain

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"cistern/gossip/metadata"
	"cistern/gossip/retry"
)

// rememberSent adds the records that were sent under the previous producer id or target to the drained ranges. before
// is the cursor with that producer id and target.
func (f *flow) rememberSent(before Cursor) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.from < before.Position {
		r := f.record()
		r.remember(flowRecord{From: f.from, End: before.Position, Cursor: before})
		f.drained = r.Drained
	}
	f.from = min(before.Position, f.cursor.Position) // another gateway may have sent the records between both positions
	f.stored.From = f.from
}

// resend is called if the centre has lost the flow's records below first. They become a range, which is sent
// before the rest. If the centre has lost all records of the flow, the flow begins again at its first offset.
func (f *flow) resend(before Cursor, first int64) error {
	f.setHistory(historyLost) // older ranges are probably lost too
	if before.Target != f.cursor.Target && first < f.cursor.Position {
		f.reportUnproven(first, f.cursor.Position, DoubtRecreated)
	}
	switch {
	case first <= f.from && first < f.cursor.Position:
		return errCheckCentre // no record of this flow is lost
	case first < f.cursor.Position:
		front := f.fromStart(flowRecord{From: f.from, End: first, Cursor: f.cursor})
		return cmp.Or(f.sendAgain([]flowRecord{front}, first), errOlder)
	case before.Position > f.from:
		f.reportLost(f.from, first)
	}
	f.begin(f.fromStart(flowRecord{From: f.from, End: f.end, Cursor: f.cursor}).Cursor)
	f.opening = Opening{}
	f.publish()
	return errCheckCentre
}

func (p *partition) reportLost(first, next int64) {
	p.d.requestCheck()
	switch from, end := max(first, p.log.StartOffset()), p.log.EndOffset(); {
	case from >= end:
	case p.isOrphanedReplica(): // the site has most of them too, and each log sends them again from its own start, with its own producer id
		p.reportUnproven(from, end, DoubtOrphaned)
	case metadata.IsForeign(p.id.Stream): // other logs have the newer records, and did not wait for these
		p.reportUnproven(from, end, DoubtResent)
	}
	p.logger.Error("the centre lost records that it had acknowledged; sending those again that are still on flash", "first", first, "next", next)
}

// fromStart returns a range with its cursor at the first offset that the log still has, or at its end if the log has none.
func (f *flow) fromStart(r flowRecord) flowRecord {
	r.Position = min(max(r.From, f.log.StartOffset()), r.End)
	r.Fresh, r.InDoubt, r.Anchored = true, false, false
	return r
}

// history is the result of the last check whether the centre still has the drained ranges.
type history uint8

const (
	historyUnchecked history = iota // not checked since the last recheckDrained
	historyLost                     // the centre has lost some
	historyComplete                 // the centre has them all
)

// recheckDrained has the next attempt check whether the centre still has the drained ranges.
func (p *partition) recheckDrained() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.history == historyComplete {
		p.history = historyUnchecked
	}
}

// checkDrained checks whether the centre still has the drained ranges, before the flow sends. It does so at
// the start, and after each call of recheckDrained.
//
// A centre that was restored from a backup lacks the latest records. So in strict order, if it has some of
// this flow's records, it has all older ones.
func (f *flow) checkDrained(ctx context.Context) error {
	select {
	case f.checking <- struct{}{}:
		defer func() { <-f.checking }()
	case <-ctx.Done():
		return ctx.Err()
	}
	f.mu.Lock()
	drained := f.drained
	if f.history == historyUnchecked && f.inOrder(drained) && f.cursor.Position > f.from && !f.cursor.IsUnacknowledged() {
		f.history = historyComplete
	}
	known := f.history == historyComplete && !slices.ContainsFunc(drained, f.isInFormerTopic)
	isFull := len(f.older) >= FlowsMax
	f.mu.Unlock()
	if known || isFull && f.kind == Backfill { // there is no room for lost ranges until this one is drained
		return nil
	}
	lost, err := f.findLost(ctx, drained)
	if err != nil {
		return err
	}
	if len(lost) > 0 {
		f.setHistory(historyLost) // sendAgain may not have room for all of them
		return cmp.Or(f.sendAgain(lost, f.from), errOlder)
	}
	f.setHistory(historyComplete)
	f.keepFrom(math.MaxInt64)
	return nil
}

// inOrder reports whether the drained records reached the flow's topic in the order of their offsets.
func (f *flow) inOrder(drained []flowRecord) bool {
	return f.isStrict() && !slices.ContainsFunc(drained, func(r flowRecord) bool { return r.Beside || f.isInFormerTopic(r) })
}

// isInFormerTopic reports whether a range was drained before the flow's topic was deleted and created again.
func (f *flow) isInFormerTopic(r flowRecord) bool {
	return r.Target != f.cursor.Target && !r.Target.IsElsewhere(f.cursor.Target)
}

func (p *partition) setHistory(h history) {
	p.mu.Lock()
	p.history = h
	p.mu.Unlock()
}

// findLost looks up the drained ranges at the centre, the youngest first, and returns the lost ones. In strict
// order it stops at the first range that the centre has, since it then has all older ones.
func (f *flow) findLost(ctx context.Context, drained []flowRecord) (again []flowRecord, err error) {
	for _, r := range slices.Backward(drained) {
		if r.Target.IsElsewhere(f.cursor.Target) || r.End <= f.log.StartOffset() {
			break
		}
		isFormer := f.isInFormerTopic(r)
		r.InDoubt = r.InDoubt || isFormer // its last batches may have reached the new topic
		sender, err := f.d.cfg.Sink.Open(ctx, f.id, &r.Cursor, Opening{Flow: f.opening.Flow, First: true, Relocate: true})
		if lost, gone := errors.AsType[*LostError](err); gone {
			if isFormer && lost.First < r.Position { // they are sent again, and the older ones behind them
				f.reportUnproven(max(drained[0].From, f.log.StartOffset()), r.End, DoubtRecreated)
			}
			again = append(again, f.fromStart(r))
			continue
		}
		if err != nil {
			return nil, err
		}
		sender.Close()
		if r.Position < r.End {
			again = append(again, r)
		}
		if r.Position > r.From && !r.IsUnacknowledged() && f.inOrder(drained) {
			break
		}
	}
	return again, nil
}

// keepFrom keeps retention from freeing the records from an offset on: the centre has lost them, and they have no flow yet.
func (p *partition) keepFrom(offset int64) {
	p.mu.Lock()
	p.lostFrom = offset
	p.mu.Unlock()
	p.notifyCursor()
}

// sendAgain adds lost ranges to the flows. If there is no room for all, it adds the oldest ones, which are at
// the end of lost. The same write makes f begin at from, since stored ranges must not overlap.
func (f *flow) sendAgain(lost []flowRecord, from int64) error {
	f.keepFrom(lost[len(lost)-1].Position) // the write may take long, or fail
	room := FlowsMax - f.ranges()
	if room <= 0 {
		return fmt.Errorf("the centre has lost records: they are sent again when one of %d older ranges is drained", FlowsMax)
	}
	later := int64(math.MaxInt64) // the first range without room
	if len(lost) > room {
		later, lost = lost[len(lost)-room-1].Position, lost[len(lost)-room:]
	}
	f.dropProof()
	var flows []*flow
	for _, r := range lost {
		r.Skip = min(r.Skip, r.End) // an operator may have skipped records behind the range too
		f.reportLost(r.Position, r.End)
		if r.Position < r.End && (f.cursor.Position > from || f.hasSentBehind(r, lost)) {
			f.reportUnproven(r.Position, r.End, DoubtResent)
		}
		flows = append(flows, newFlow(f.partition, Backfill, r))
	}
	err := f.put(func() (undo func()) {
		older, drained, before := f.older, f.drained, f.from
		f.from, f.stored.From = from, from
		f.older = append(slices.Clone(older), flows...)
		slices.SortFunc(f.older, func(a, b *flow) int { return a.stored.compare(b.stored) })
		f.drained = slices.DeleteFunc(slices.Clone(drained), func(r flowRecord) bool {
			return slices.ContainsFunc(lost, func(l flowRecord) bool { return l.From == r.From })
		})
		return func() { f.older, f.drained, f.from, f.stored.From = older, drained, before, before }
	})
	if err != nil {
		return err
	}
	f.keepFrom(later)
	retry.Wake(f.more)
	return nil
}

// hasSentBehind reports whether upstream has records of a later range than r, which it has lost. That happens when a
// replica takes over that still has r, after retention had freed it on the previous drainer.
func (f *flow) hasSentBehind(r flowRecord, lost []flowRecord) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	ranges := slices.Clone(f.drained)
	for _, older := range f.older {
		ranges = append(ranges, older.stored)
	}
	return slices.ContainsFunc(ranges, func(later flowRecord) bool {
		isLost := slices.ContainsFunc(lost, func(l flowRecord) bool { return l.From == later.From })
		isUpstream := !isLost && later.Position > later.From && !f.isInFormerTopic(later)
		return isUpstream && later.From >= r.End
	})
}

// isOrphanedReplica reports whether the log is orphaned, and a site has drained it before.
func (p *partition) isOrphanedReplica() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return metadata.IsForeign(p.id.Stream) && p.seeds.Seed != 0
}

// reportMovedOrphan reports the rest of an orphaned replica when the flow continues at another cluster or topic, or at a recreated
// one. Other copies continue there from their own positions, and may have to take other producer ids.
func (f *flow) reportMovedOrphan() {
	if end := f.log.EndOffset(); f.isOrphanedReplica() && f.cursor.Position < end {
		f.reportUnproven(f.cursor.Position, end, DoubtOrphaned)
	}
}

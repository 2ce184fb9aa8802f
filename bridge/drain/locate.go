package drain

import (
	"cmp"
	"context"
	"math"
	"slices"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// This file has what a flow does with the result of a lookup: it begins at a target, continues there, or sends records again.

// locate implements Opening.Locate. If it returns an error, the cursor has no result of an unfinished lookup.
func (f *flow) locate(ctx context.Context, up Upstream) error {
	l := &lookup{partition: f.partition, up: up}
	if f.cursor.IsOpened() && f.cursor.Target.isRecreatedAs(up.Target) {
		if err := f.leaveDeletedTopic(ctx, l); err != nil {
			return err
		}
	}
	if up.Unnumbered {
		if err := f.continueUnnumbered(ctx, l); err != nil {
			return err
		}
		return f.checkDrained(ctx, l, 0)
	}
	found, err := f.continueNumbered(ctx, l)
	if err != nil {
		return err
	}
	return f.checkDrained(ctx, l, found.intactBelow)
}

// asRange returns the flow with its present cursor.
func (f *flow) asRange() flowRecord { return flowRecord{From: f.from, End: f.end, Cursor: f.cursor} }

// continueNumbered sets the cursor for an upstream that checks sequence numbers.
func (f *flow) continueNumbered(ctx context.Context, l *lookup) (finding, error) {
	r, now := f.asRange(), f.d.cfg.Now()
	isNew := true
	switch {
	case !r.IsOpened() || r.isUnnumbered():
		r.Begin(now, l.up.Target, unknownOffset)
	case r.Target.IsElsewhere(l.up.Target):
		r.MoveTo(now, l.up.Target, unknownOffset)
	default:
		isNew = false
	}
	if isNew {
		r.From = r.Position
	}
	d := f.doubt(r.Producer, l.up)
	found, err := l.find(ctx, r, d)
	if err != nil {
		return found, err
	}
	if l.hasReported && d.mayHaveCopy {
		f.reportUnopened()
	}
	if isNew {
		f.setCursor(found.Cursor)
	} else {
		f.cursor = found.Cursor
	}
	if found.Position < r.Position {
		f.reportLost(found.Position, r.Position)
		f.goBack(found.Cursor)
		f.sent = found.Position
		return found, errCheckUpstream // older logs have to be checked first
	}
	first := f.senders.lookedUp != found.Producer
	if first && found.unknown && l.isBlind() {
		// Upstream recognizes a repeated batch only if it has the same boundaries. Those of the previous process are not known,
		// but they are those of the stored batches if the records had trickled in.
		f.sizing.unmerged = MaxInFlight
	}
	f.senders.lookedUp = found.Producer
	f.senders.unknownEnd = 0
	if found.unknown {
		f.senders.wasUnknown, f.senders.unknownEnd = true, d.end
	}
	if found.Position > r.Position {
		f.saveLazily() // no record may follow, and previous replicas free their logs by the stored cursor
	}
	return found, f.handleRejection(ctx, l, found)
}

// goBack sets the cursor before records that upstream has lost, and keeps retention from freeing them.
func (f *flow) goBack(c Cursor) {
	f.begin(c)
	f.publish()
}

// otherSenders is what a flow knows of others that may have sent its records. They can have only the records that were in the log
// when the drainer started.
type otherSenders struct {
	// predecessor is the producer id with which the previous drainer had batches in doubt; 0: none.
	predecessor int64
	// hasNoCopy: no copy of this disk has sent records behind the cursor. Until that is shown, the disk may have been restored
	// from an image, and its cursor says nothing about what the original did later.
	hasNoCopy  bool
	lookedUp   int64 // the producer id of the last finished lookup
	acked      int64 // the producer id of the last acknowledgment
	wasUnknown bool  // a lookup has left records unknown
	unknownEnd int64 // the offset behind those of the last lookup; 0: it has left none
}

func (d *Drainer) isCutOff() bool { return d.cfg.CutOff != nil && d.cfg.CutOff() }

// doubt returns the records that may be upstream with a producer id, and without this flow's knowledge.
func (f *flow) doubt(producer int64, up Upstream) doubt {
	mayHaveCopy := !f.senders.hasNoCopy && !f.isNewestCopy.Load()
	first := producer != f.senders.lookedUp
	unsettled := mayHaveCopy && (first || f.senders.wasUnknown)
	d := doubt{end: f.sent, isCertain: f.rejection.pending, mayHaveCopy: mayHaveCopy}
	if unsettled || producer == f.senders.predecessor {
		d.end = max(d.end, f.inheritedEnd)
	}
	if e := up.Lease; e != nil && (e.Holder != "" || e.Position > f.cursor.Position) {
		d.isCertain = true
	}
	if d.isCertain || f.d.isCutOff() {
		d.end = f.log.EndOffset()
	}
	d.end = min(d.end, f.end)
	d.isAnywhere = d.isCertain || mayHaveCopy && first
	return d
}

// reportUnopened reports the inherited records of the later flows, after a lookup has left it unknown how far a copy of this disk
// has come. That can't wait for their own lookups: after a restart, this flow's repeated batches look like the only ones, and the
// disk like the newest copy.
func (f *flow) reportUnopened() {
	var unknown []Range
	f.mu.Lock()
	for _, later := range append(slices.Clone(f.older), f.live) {
		first, end := max(later.stored.reached(), f.log.StartOffset()), min(later.end, f.inheritedEnd)
		if later.end > f.end && !later.stored.IsOpened() && first < end {
			unknown = append(unknown, Range{From: first, To: end})
		}
	}
	f.mu.Unlock()
	for _, r := range unknown {
		f.reportUnproven(r.From, r.To, DoubtUnknown)
	}
}

// noteAcked notes that upstream has acknowledged a record. If it was absent before, no copy of this disk has come further.
func (f *flow) noteAcked() {
	f.rejection, f.senders.acked = rejection{}, f.cursor.Producer
	if f.senders.wasUnknown {
		return
	}
	f.senders.hasNoCopy = true
	if f.isStrict() && !f.hasRunAhead {
		f.isNewestCopy.Store(true)
	}
	if f.session.Alone {
		f.senders.predecessor = 0 // on a site it may still be running
	}
}

// continueUnnumbered sets the cursor for an upstream without sequence numbers. If the flow has used them until now, it first
// tries to look up the batches in doubt.
func (f *flow) continueUnnumbered(ctx context.Context, l *lookup) error {
	sameTarget := f.cursor.IsOpened() && f.cursor.Target.isSame(l.up.Target)
	if sameTarget && !f.cursor.isUnnumbered() && l.up.Reader != nil {
		found, err := l.find(ctx, f.asRange(), f.doubt(f.cursor.Producer, l.up))
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			f.logger.Warn("can't look up which records arrived before the mode was changed", "target", l.up.Target.String(), "error", err)
		case found.Position > f.cursor.Position:
			f.cursor = found.Cursor
		}
	}
	if !sameTarget {
		c := f.cursor
		c.Begin(f.d.cfg.Now(), l.up.Target, 0)
		f.setCursor(c)
	}
	f.cursor.ProducerEpoch = noProducerEpoch
	return nil
}

// setCursor continues the flow with another producer id or target. What it has sent so far becomes a drained range.
func (f *flow) setCursor(c Cursor) {
	before := f.cursor
	f.cursor = c
	if !before.IsOpened() {
		return
	}
	if before.Target != c.Target {
		f.logger.Warn("the uplink leads to another cluster or topic", "target", c.Target.String(), "cluster", c.Target.Cluster,
			"previous", before.Target.String(), "previous_cluster", before.Target.Cluster, "position", before.Position)
		f.rejection = rejection{}
		f.reportMovedOrphan()
	}
	f.rememberSent(before)
}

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

// leaveDeletedTopic moves the flow to a topic that has replaced a deleted one of the same name. Its records are sent again.
// But a Produce request has no topic id, so its last batches may have reached the new topic. The flow continues behind those.
func (f *flow) leaveDeletedTopic(ctx context.Context, l *lookup) error {
	r := f.asRange()
	s, err := l.scanNewTopic(ctx, &r)
	if err != nil {
		return err
	}
	f.reportMovedOrphan()
	front := f.fromStart(r)
	if l.isPartial(s) {
		l.reportUnknown(&finding{flowRecord: front}, max(r.Position, f.doubt(r.Producer, l.up).end))
	}
	if !s.isFound() {
		f.reportLost(front.Position, r.Position)
		f.goBack(front.Cursor)
		return errCheckUpstream
	}
	f.reportUnproven(s.first, s.next, DoubtRecreated)
	f.dropProof()
	f.cursor.Target, f.cursor.First = l.up.Target, s.first
	s.moveCursor(&f.cursor)
	if front.End = min(s.first, f.end); front.Position >= front.End {
		return nil
	}
	if err := f.sendAgain([]flowRecord{front}, front.End); err != nil {
		f.cursor = r.Cursor
		return err
	}
	return errOlder
}

// scanNewTopic returns what a recreated topic has of a range that was sent to its predecessor.
func (l *lookup) scanNewTopic(ctx context.Context, r *flowRecord) (scan, error) {
	if l.up.Unnumbered || r.isUnnumbered() {
		return scan{}, nil
	}
	if _, _, err := l.producerOf(ctx, &r.Cursor); err != nil { // the scan needs canList
		return scan{}, err
	}
	if err := l.readBounds(ctx); err != nil {
		return scan{}, err
	}
	return l.scan(ctx, &r.Cursor, l.start, l.end, math.MaxInt64)
}

// fromStart returns a range that begins again with its first stored record, and is not opened yet.
func (p *partition) fromStart(r flowRecord) flowRecord {
	r.Position = min(max(r.From, p.log.StartOffset()), r.End)
	r.Fresh, r.InDoubt, r.Anchored, r.Horizon = true, false, false, 0
	return r
}

// checkDrained looks up the drained ranges before the flow sends, and returns errOlder if upstream has lost some. intactBelow is
// that of the flow's own lookup.
//
// A range needs no lookup if upstream still has a newer record that it stored later. So this usually takes no request.
func (f *flow) checkDrained(ctx context.Context, l *lookup, intactBelow int64) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	select {
	case f.checking <- struct{}{}:
		defer func() { <-f.checking }()
	case <-ctx.Done():
		return ctx.Err()
	}
	f.mu.Lock()
	drained := f.drained
	f.mu.Unlock()
	var lost []flowRecord
	var intact int64 // by the ranges behind r
	for _, r := range slices.Backward(drained) {
		if r.End <= f.from {
			intact = max(intact, intactBelow)
		}
		if !r.IsOpened() || r.Target.IsElsewhere(l.up.Target) || r.End <= f.log.StartOffset() {
			continue
		}
		r.Position = r.End
		switch {
		case r.Target.isRecreatedAs(l.up.Target):
			s, err := l.scanNewTopic(ctx, &r)
			if err != nil {
				return err
			}
			if s.isFound() || l.isPartial(s) { // they are sent again, and the older ones behind them
				f.reportUnproven(max(drained[0].From, f.log.StartOffset()), r.End, DoubtRecreated)
			}
			lost = append(lost, f.fromStart(r))
		case l.up.Unnumbered || r.isUnnumbered():
		case intact == 0 || max(r.UpstreamOffset, r.Horizon) > intact:
			found, err := l.find(ctx, r, doubt{})
			if err != nil {
				return err
			}
			intact = max(intact, found.intactBelow)
			if found.Position < r.End {
				lost = append(lost, found.flowRecord)
			} else if found.Anchored && !r.Anchored {
				f.updateDrained(r, found.Cursor)
			}
		}
	}
	if len(lost) > 0 {
		return cmp.Or(f.sendAgain(lost, f.from), errOlder)
	}
	f.keepFrom(math.MaxInt64)
	return nil
}

// updateDrained stores the anchor that a search has found for a drained range, so that the next lookup needs none.
func (p *partition) updateDrained(r flowRecord, c Cursor) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if i := slices.IndexFunc(p.drained, r.hasOffsetsOf); i >= 0 {
		p.drained = slices.Clone(p.drained)
		p.drained[i].Cursor = c
	}
}

// keepFrom keeps retention from freeing the records from an offset on: upstream has lost them, and they have no flow yet.
func (p *partition) keepFrom(offset int64) {
	p.mu.Lock()
	p.lostFrom = offset
	p.mu.Unlock()
	p.notifyCursor()
}

// sendAgain makes flows of lost ranges, which are given the newest first. The same write stores the cursor of f, and makes f begin
// at from, since stored ranges must not overlap.
func (f *flow) sendAgain(lost []flowRecord, from int64) error {
	f.keepFrom(lost[len(lost)-1].Position) // the write may take long, or fail
	var flows []*flow
	for _, r := range lost {
		r.Skip = min(r.Skip, r.End) // an operator may have skipped records behind the range too
		f.reportLost(r.Position, r.End)
		if r.Position < r.End && f.hasSentBehind(r, lost) {
			f.reportUnproven(r.Position, r.End, DoubtResent)
		}
		again := newFlow(f.partition, Backfill, r)
		again.senders.hasNoCopy = r.IsOpened() // it was just looked up with this producer id
		flows = append(flows, again)
	}
	err := f.put(func() (undo func()) {
		older, drained, before, stored := f.older, f.drained, f.from, f.stored
		f.from, f.stored.From = from, from
		f.store()
		f.older = append(slices.Clone(older), flows...)
		slices.SortFunc(f.older, func(a, b *flow) int { return a.stored.compare(b.stored) })
		f.drained = slices.DeleteFunc(slices.Clone(drained), func(r flowRecord) bool { return slices.ContainsFunc(lost, r.hasOffsetsOf) })
		return func() { f.older, f.drained, f.from, f.stored, f.proof = older, drained, before, stored, proof{} }
	})
	if err != nil {
		return err
	}
	f.keepFrom(math.MaxInt64)
	retry.Wake(f.more)
	return nil
}

// hasSentBehind reports whether upstream has newer records than those of r, which it has lost. That happens when a
// replica takes over that still has r, after retention had freed it on the previous drainer.
func (f *flow) hasSentBehind(r flowRecord, lost []flowRecord) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	ranges := append(slices.Clone(f.drained), f.asRange())
	for _, older := range f.older {
		if older != f {
			ranges = append(ranges, older.stored)
		}
	}
	return slices.ContainsFunc(ranges, func(later flowRecord) bool {
		lost := slices.ContainsFunc(lost, later.hasOffsetsOf)
		isUpstream := !lost && later.hasAcked() && later.Target.isSame(f.cursor.Target)
		return isUpstream && later.Position > r.End
	})
}

// reportLost logs that upstream has lost the acknowledged records [first, next), and has the other partitions checked.
func (p *partition) reportLost(first, next int64) {
	p.dropProof()
	if first >= next {
		return
	}
	p.d.requestCheck()
	switch from, end := max(first, p.log.StartOffset()), p.log.EndOffset(); {
	case from >= end:
	case p.isOrphanedReplica(): // the site has most of them too, and each log sends them again from its own start
		p.reportUnproven(from, end, DoubtOrphaned)
	case metadata.IsOrphan(p.id.Stream): // other logs have the newer records, and did not wait for these
		p.reportUnproven(from, end, DoubtResent)
	}
	p.logger.Error("the centre lost records that it had acknowledged; sending those again that are still on flash", "first", first, "next", next)
}

// isOrphanedReplica reports whether the log is orphaned, and a site has drained it before.
func (p *partition) isOrphanedReplica() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return metadata.IsOrphan(p.id.Stream) && p.seeds.Seed != 0
}

// reportMovedOrphan reports the rest of an orphaned replica when the flow continues at another cluster or topic, or at a recreated
// one. Other copies continue there from their own positions, and may have to take other producer ids.
func (f *flow) reportMovedOrphan() {
	if end := f.log.EndOffset(); f.isOrphanedReplica() && f.cursor.Position < end {
		f.reportUnproven(f.cursor.Position, end, DoubtOrphaned)
	}
}

package drain

import (
	"cmp"
	"context"
	"math"
	"slices"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// This file applies the result of a lookup to a flow, which then starts at a target, resumes there, or
// resends records.

// locate implements [Opening.Locate]. If it returns an error, the cursor is unaffected by any lookup that did
// not finish.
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

// asRange returns the flow's bounds and current cursor.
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
		return found, errCheckUpstream // older logs must be checked first
	}
	first := f.senders.lookedUp != found.Producer
	if first && found.unknown && l.isBlind() {
		// The upstream recognizes a resent batch only if it has the same boundaries. We don't know which ones
		// the previous process used, but if the records trickled in, they match those of the stored batches.
		f.sizing.unmerged = MaxInFlight
	}
	f.senders.lookedUp = found.Producer
	f.senders.unknownEnd = 0
	if found.unknown {
		f.senders.wasUnknown, f.senders.unknownEnd = true, d.end
	}
	if found.Position > r.Position {
		f.saveLazily() // there may be no more records, and previous replicas free their logs based on the stored cursor
	}
	return found, f.handleRejection(ctx, l, found)
}

// goBack moves the cursor back before records that the upstream has lost, and stops retention from deleting
// them.
func (f *flow) goBack(c Cursor) {
	f.begin(c)
	f.publish()
}

// otherSenders tracks what a flow knows about other processes that may have sent its records. They can only
// have records that were already in the log when this drainer started.
type otherSenders struct {
	// predecessor is the producer ID under which the previous drainer had batches in doubt, or 0.
	predecessor int64
	// hasNoCopy is true once it is known that no copy of this disk has sent records beyond the cursor. Until
	// then, the disk may have been restored from an image, whose cursor says nothing about what the original
	// sent afterward.
	hasNoCopy  bool
	lookedUp   int64 // producer ID of the last completed lookup
	acked      int64 // producer ID of the last acknowledgment
	wasUnknown bool  // some lookup has classified records as unknown
	unknownEnd int64 // end of the unknown records from the last lookup; 0 if there were none
}

func (d *Drainer) isCutOff() bool { return d.cfg.CutOff != nil && d.cfg.CutOff() }

// doubt returns the records that may have reached the upstream under the given producer ID without this
// flow's knowledge.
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

// reportUnopened reports the inherited records of later flows as possible duplicates, after a lookup could
// not determine how far a copy of this disk got. This can't wait for those flows' own lookups: after a
// restart, the batches that this flow resent would look like the only ones, and this disk like the newest
// copy.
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

// noteAcked updates the flow after an acknowledgment. If the acknowledged record was absent before, no copy
// of this disk can have gotten further.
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
		f.senders.predecessor = 0 // in a site, the predecessor may still be running
	}
}

// continueUnnumbered sets the cursor for an upstream without sequence numbers. If the flow has been using
// sequence numbers until now, it first tries to look up the batches in doubt.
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

// setCursor continues the flow under a different producer ID or target. The records it has sent so far become
// a drained range.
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

// rememberSent adds the records sent under the previous producer ID or target to the drained ranges. before
// is the cursor that had that ID and target.
func (f *flow) rememberSent(before Cursor) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.from < before.Position {
		r := f.record()
		r.remember(flowRecord{From: f.from, End: before.Position, Cursor: before})
		f.drained = r.Drained
	}
	f.from = min(before.Position, f.cursor.Position) // another gateway may have sent the records between the two positions
	f.stored.From = f.from
}

// leaveDeletedTopic moves the flow to a topic that has replaced a deleted one of the same name, and resends
// its records. Because a Produce request carries no topic ID, the flow's last batches may already have
// reached the new topic. In that case it continues after them.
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

// scanNewTopic scans a recreated topic for the records of a range that was sent to the deleted one.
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

// fromStart returns r reset to an unopened range that starts at its first stored record.
func (p *partition) fromStart(r flowRecord) flowRecord {
	r.Position = min(max(r.From, p.log.StartOffset()), r.End)
	r.Fresh, r.InDoubt, r.Anchored, r.Horizon = true, false, false, 0
	return r
}

// checkDrained looks up the drained ranges before the flow sends anything, and returns errOlder if the
// upstream has lost any of them. intactBelow comes from the flow's own lookup.
//
// A range needs no lookup if the upstream still has a record that it stored later, so this usually makes no
// requests.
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
	var intact int64 // intactBelow as established by the ranges after r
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
			if s.isFound() || l.isPartial(s) { // they will be resent, and the older ranges after them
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

// updateDrained stores the anchor that a scan has found for a drained range, so that the next lookup need not
// scan again.
func (p *partition) updateDrained(r flowRecord, c Cursor) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if i := slices.IndexFunc(p.drained, r.hasOffsetsOf); i >= 0 {
		p.drained = slices.Clone(p.drained)
		p.drained[i].Cursor = c
	}
}

// keepFrom stops retention from deleting the records at or above offset, which the upstream has lost and no
// flow covers yet.
func (p *partition) keepFrom(offset int64) {
	p.mu.Lock()
	p.lostFrom = offset
	p.mu.Unlock()
	p.notifyCursor()
}

// sendAgain creates flows to resend the lost ranges, which must be ordered newest first. The same write
// stores f's cursor and moves f's start to from, because stored ranges must not overlap.
func (f *flow) sendAgain(lost []flowRecord, from int64) error {
	f.keepFrom(lost[len(lost)-1].Position) // the write may be slow, or fail
	var flows []*flow
	for _, r := range lost {
		r.Skip = min(r.Skip, r.End) // an operator may have skipped past the end of the range
		f.reportLost(r.Position, r.End)
		if r.Position < r.End && f.hasSentBehind(r, lost) {
			f.reportUnproven(r.Position, r.End, DoubtResent)
		}
		again := newFlow(f.partition, Backfill, r)
		again.senders.hasNoCopy = r.IsOpened() // it was just looked up under this producer ID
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

// hasSentBehind reports whether the upstream has records newer than those of r, which it has lost. This
// happens when a replica that still has r takes over after retention had deleted r on the previous drainer.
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

// reportLost logs that the upstream has lost the acknowledged records [first, next), and triggers a check of
// the other partitions.
func (p *partition) reportLost(first, next int64) {
	p.dropProof()
	if first >= next {
		return
	}
	p.d.requestCheck()
	switch from, end := max(first, p.log.StartOffset()), p.log.EndOffset(); {
	case from >= end:
	case p.isOrphanedReplica(): // the site has most of them too, and each log resends from its own start
		p.reportUnproven(from, end, DoubtOrphaned)
	case metadata.IsOrphan(p.id.Stream): // other logs hold the newer records and did not wait for these
		p.reportUnproven(from, end, DoubtResent)
	}
	p.logger.Error("the upstream lost records that it had acknowledged; resending those that are still on disk", "first", first, "next", next)
}

// isOrphanedReplica reports whether the log is orphaned and was previously drained by a site.
func (p *partition) isOrphanedReplica() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return metadata.IsOrphan(p.id.Stream) && p.seeds.Seed != 0
}

// reportMovedOrphan reports the rest of an orphaned replica as possible duplicates when its flow moves to a
// different cluster or topic, or to a recreated one. Other copies of the log resume there from their own
// positions, and may have to use different producer IDs.
func (f *flow) reportMovedOrphan() {
	if end := f.log.EndOffset(); f.isOrphanedReplica() && f.cursor.Position < end {
		f.reportUnproven(f.cursor.Position, end, DoubtOrphaned)
	}
}

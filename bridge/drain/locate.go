package drain

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
)

// This file applies the result of a lookup to a flow, which then starts at a target, resumes there, or
// resends records. At the start of every attempt, locate takes these steps:
//
//  1. If the stream now goes to another topic, it first looks up what the previous one has (leavePreviousTopic).
//  2. If the topic was deleted and recreated, the flow's records went with it, and are resent (leaveDeletedTopic).
//  3. It looks up the flow itself, and moves the cursor forward past the records that are present, or back before
//     those that the upstream has lost (continueNumbered, or continueUnnumbered without sequence numbers).
//  4. It looks up the ranges that were drained earlier, and turns the lost ones into flows again (checkDrained).
//
// All of this precedes the attempt's first batch, because lost records must be resent ahead of newer ones. For the
// same reason a step that finds a loss ends the attempt, with errCheckUpstream or errResendOlder.
//
// How far a lookup must look depends on who else may have sent the flow's records: the previous drainer, or the
// original of a disk that was restored from an image. otherSenders tracks that, and doubtScope applies it.

// locate implements [OpenOptions.Locate]. If it returns an error, the cursor is unaffected by any lookup that did
// not finish.
func (f *flow) locate(ctx context.Context, up Upstream) error {
	f.lookupAt = time.Now() // a result is valid only as long as the upstream remembers producers; see isLookupStale
	hasProducer := f.cursor.IsOpened() && !f.cursor.isUnnumbered()
	if hasProducer && f.cursor.Target.isRedirectedTo(up.Target) && up.Reader != nil {
		if err := f.leavePreviousTopic(ctx, up); err != nil || f.cursor.Position >= f.end {
			return err
		}
	}
	if f.cursor.Target.isRecreatedAs(up.Target) {
		f.unsettle()
	}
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

// leavePreviousTopic moves the cursor past the records that the flow's previous topic has. The new topic
// can't deduplicate them, so no request may be in transit, and unknown records are always reported.
func (f *flow) leavePreviousTopic(ctx context.Context, up Upstream) (err error) {
	if err := f.checkLateRequests(); err != nil {
		return err
	}
	up.Target = f.cursor.Target
	up.Reader, err = up.ReaderFor(ctx, up.Target)
	l := &lookup{partition: f.partition, up: up}
	// This result stands if the gateway no longer has access to the previous topic.
	found := lookupResult{flowState: f.asRange(), unknown: true}
	if err == nil {
		found, err = f.continueNumbered(ctx, l)
	}
	switch {
	case errors.Is(err, ErrTopicDeleted): // it has no records, so none can become a duplicate
	case err != nil && !errors.Is(err, ErrUnavailable):
		return err
	case found.unknown && found.InDoubt: // the lookup may not have run, or have relied on the sequence check
		l.reportUnknown(&found, f.inheritedEnd)
	}
	return nil
}

// lastTarget returns the target of the records before the cursor, or zero if none was sent.
func (f *flow) lastTarget() Target {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.cursor.IsOpened() || len(f.drained) == 0 {
		return f.cursor.Target
	}
	return f.drained[len(f.drained)-1].Target
}

// asRange returns the flow's bounds and current cursor.
func (f *flow) asRange() flowState { return flowState{From: f.from, End: f.end, Cursor: f.cursor} }

// continueNumbered sets the cursor for an upstream that checks sequence numbers.
func (f *flow) continueNumbered(ctx context.Context, l *lookup) (lookupResult, error) {
	r := f.asRange()
	now := f.d.cfg.Now()
	newTarget := true
	switch {
	case !r.IsOpened() || r.isUnnumbered(): // there are no sequence numbers to continue
		r.Begin(now, l.up.Target, unknownOffset)
	case r.Target.isRedirectedTo(l.up.Target) && r.First > r.Base:
		// The flow has moved before, and may be returning. With its previous producer ID, the topic would expect
		// the records that went elsewhere in between.
		r.Begin(now, l.up.Target, unknownOffset)
	case r.Target.IsDifferentTopic(l.up.Target):
		r.MoveTo(now, l.up.Target, unknownOffset)
	default:
		newTarget = false
	}
	if newTarget {
		r.From = r.Position // the records before it went elsewhere, and must not count as lost here
	}
	d := f.doubtScope(r.Producer, l.up)
	found, err := l.find(ctx, r, d)
	if err != nil {
		return found, err
	}
	if l.hasReported {
		f.durable = identity{} // store checkpoint.UnknownEnd before the records are resent, even if that must wait for a quorum
	}
	if l.hasReported && d.mayHaveCopy {
		f.reportUnopened()
	}
	// The cursor now shows how far the previous drainer got, so deleted records beyond it were really missed.
	if found.Producer == f.senders.predecessor && f.isConclusive(found) {
		f.senders.mayBeAhead = false
	}
	if newTarget {
		f.setCursor(found.Cursor)
	} else {
		f.cursor = found.Cursor
	}
	if found.Position < r.Position { // acknowledged records are missing upstream
		if found.unknown {
			f.reportMissing(found.Position, r.Position, "records that Kafka had acknowledged were not found, but the search was incomplete")
		} else {
			f.reportLost(found.Position, r.Position)
		}
		f.rewindTo(found.Cursor)
		f.senders.mayBeAhead = found.unknown && !r.Anchored // an incomplete scan may just have missed them
		f.sent = found.Position                             // the lookup has dealt with the records beyond it, so they are no longer in doubt
		return found, errCheckUpstream                      // older logs must be checked first
	}
	firstLookup := f.senders.lookedUp != found.Producer
	if firstLookup && found.unknown && l.cannotIdentifyBatches() {
		// The upstream recognizes a resent batch only if it has the same boundaries. We don't know which ones
		// the previous process used, but if the records trickled in, they match those of the stored batches.
		f.sizing.unmerged = MaxInFlight
	}
	f.senders.lookedUp = found.Producer
	f.senders.unknownEnd = 0
	if found.unknown {
		f.senders.wasUnknown = true
		f.senders.unknownEnd = d.end // omitRecords reports them if the producer ID changes before they are sent
	}
	if found.Position > r.Position {
		f.saveLazily() // there may be no more records, and previous replicas free their logs based on the stored cursor
	}
	return found, f.handleSequenceError(ctx, l, found)
}

// isConclusive reports whether a lookup shows how far the flow's producer got, even among records that are no longer in the
// log. The broker may have acknowledged a record that was ever unknown as the duplicate of a batch before
// Cursor.UpstreamOffset. Without an anchor, only the record's time would lead a scan there, and that is deleted with it.
func (f *flow) isConclusive(found lookupResult) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	mayLieEarlier := !found.listed && !found.hasAcked() && found.Position < f.unknownEnd
	return !found.unknown && !mayLieEarlier
}

// rewindTo moves the cursor back before records that the upstream has lost, and stops retention from deleting
// them.
func (f *flow) rewindTo(c Cursor) {
	f.begin(c)
	f.senders.mayBeAhead = false
	f.publish()
}

// otherSenders tracks what a flow knows about other processes that may have sent its records. They can only
// have records that were already in the log when this drainer started.
type otherSenders struct {
	// predecessor is the producer ID under which the previous drainer had batches in doubt, or 0.
	predecessor int64
	// mayBeAhead is true while the upstream may have records beyond the cursor, and no lookup can tell.
	mayBeAhead bool
	// noCopyAhead is true once it is known that no copy of this disk has sent records beyond the cursor. Until
	// then, the disk may have been restored from an image, whose cursor says nothing about what the original
	// sent afterward.
	noCopyAhead bool
	lookedUp    int64 // producer ID of the last completed lookup
	acked       int64 // producer ID of the last acknowledgment
	wasUnknown  bool  // some lookup has classified records as unknown
	unknownEnd  int64 // end of the unknown records from the last lookup; 0 if there were none
}

func (d *Drainer) isCutOff() bool { return d.cfg.CutOff != nil && d.cfg.CutOff() }

// doubtScope returns the records that may have reached the upstream under the given producer ID without this
// flow's knowledge.
func (f *flow) doubtScope(producer int64, up Upstream) doubtScope {
	mayHaveCopy := !f.senders.noCopyAhead && f.end > f.resolvedEnd.Load()
	firstLookup := producer != f.senders.lookedUp
	unsettled := mayHaveCopy && (firstLookup || f.senders.wasUnknown) // one conclusive lookup per producer ID is enough
	d := doubtScope{end: f.sent, knownSent: f.seqErrors.pending, mayHaveCopy: mayHaveCopy}
	// A copy of the disk or the previous drainer may have sent any record that this process inherited.
	if unsettled || producer == f.senders.predecessor {
		d.end = max(d.end, f.inheritedEnd)
	}
	// A lease that was held, or that is ahead of the cursor, is another gateway's trace.
	if e := up.Lease; e != nil && (e.Holder != "" || e.Position > f.cursor.Position) {
		d.knownSent = true
	}
	// That sender may be active now, and have newer records too. A gateway that is cut off from its site can't know
	// whether another has taken over, and must assume so.
	if d.knownSent || f.d.isCutOff() {
		d.end = f.log.EndOffset()
	}
	d.end = min(d.end, f.end)
	d.onlyOwn = d.end <= f.sent && producer == f.senders.acked && !d.knownSent
	d.mayBeEarlier = d.knownSent || (mayHaveCopy && firstLookup)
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
		first := max(later.stored.reached(), f.log.StartOffset())
		end := min(later.end, f.inheritedEnd)
		if later.end > f.end && !later.stored.IsOpened() && first < end {
			unknown = append(unknown, Range{From: first, To: end})
		}
	}
	f.mu.Unlock()
	for _, r := range unknown {
		f.reportDuplicates(r.From, r.To, DoubtUnknown)
	}
}

// onAck updates the flow after an acknowledgment. If the acknowledged record was absent before, no copy
// of this disk can have gotten further.
//
// A record that was ever unknown only seems absent: it may lie before the resent batches, where no scan looks, and
// the broker may have acknowledged a copy's batch with that offset. It resolves only the flows that were reported.
func (f *flow) onAck() {
	f.seqErrors = sequenceErrors{}
	f.senders.acked = f.cursor.Producer
	if f.senders.wasUnknown {
		return
	}
	f.senders.noCopyAhead = true
	// In strict order, a copy that did not get past this record has not started on the later flows either.
	if f.isStrict() && !f.hasRunAhead {
		f.mu.Lock()
		end := f.unknownEnd
		f.mu.Unlock()
		if f.cursor.Position > end {
			end = math.MaxInt64
		}
		f.resolvedEnd.Store(max(end, f.resolvedEnd.Load()))
	}
	if f.session.Standalone && !f.attemptAt.Before(f.lateUntil) { // the lookup has seen all late requests
		f.senders.predecessor = 0 // in a site, the predecessor may still be running
	}
}

// continueUnnumbered sets the cursor for an upstream without sequence numbers. If the flow has been using
// sequence numbers until now, it first tries to look up the batches in doubt.
func (f *flow) continueUnnumbered(ctx context.Context, l *lookup) error {
	sameTarget := f.cursor.IsOpened() && f.cursor.Target.isSame(l.up.Target)
	if sameTarget && !f.cursor.isUnnumbered() && l.up.Reader != nil {
		found, err := l.find(ctx, f.asRange(), f.doubtScope(f.cursor.Producer, l.up))
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil: // this mode allows duplicates, so a failed lookup is no reason to stop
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
	if !before.IsOpened() { // nothing was sent
		return
	}
	if before.Target != c.Target {
		f.logger.Warn("the uplink leads to another cluster or topic", "target", c.Target.String(), "cluster", c.Target.Cluster,
			"previous", before.Target.String(), "previous_cluster", before.Target.Cluster, "position", before.Position)
		f.seqErrors = sequenceErrors{} // they say nothing about the new target
		f.reportMovedOrphan()
	}
	f.markSentDrained(before)
}

// markSentDrained adds the records sent under the previous producer ID or target to the drained ranges. before
// is the cursor that had that ID and target.
func (f *flow) markSentDrained(before Cursor) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.from < before.Position {
		r := f.checkpoint()
		r.addDrained(flowState{From: f.from, End: before.Position, Cursor: before})
		f.drained = r.Drained
		f.ledger = r.Ledger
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
	if front.Position > r.Position { // retention has passed the cursor, and that gap is yet to be counted
		front.Position = f.firstUndrained(front.Position, status.OmittedDropped)
	}
	if l.isPartial(s) {
		l.reportUnknown(&lookupResult{flowState: front}, max(r.Position, f.doubtScope(r.Producer, l.up).end))
	}
	if !s.isFound() {
		f.reportLost(front.Position, r.Position)
		f.rewindTo(front.Cursor)
		return errCheckUpstream
	}
	// The new topic has the records from s.first on, under the old producer ID, so the flow keeps that ID. The records
	// before them become a range of their own, and arrive out of order.
	f.reportDuplicates(s.first, s.next, DoubtRecreated)
	f.clearLastAcked()
	f.cursor.Target = l.up.Target
	f.cursor.First = s.first
	s.moveCursor(&f.cursor)
	front.End = min(s.first, f.end)
	if front.Position >= front.End {
		return nil
	}
	if err := f.resend([]flowState{front}, front.End); err != nil {
		f.cursor = r.Cursor // so that the next attempt notices the new topic again, and does not forget the front
		return err
	}
	return errResendOlder
}

// scanNewTopic scans a recreated topic for the records of a range that was sent to the deleted one.
func (l *lookup) scanNewTopic(ctx context.Context, r *flowState) (scanResult, error) {
	if l.up.Unnumbered || r.isUnnumbered() {
		return scanResult{}, nil
	}
	if _, _, err := l.findProducer(ctx, &r.Cursor); err != nil { // the scan needs canList
		return scanResult{}, err
	}
	if err := l.readBounds(ctx); err != nil {
		return scanResult{}, err
	}
	return l.scan(ctx, &r.Cursor, l.start, l.end, math.MaxInt64)
}

// fromStart returns r reset to an unopened range that starts at its first stored record.
//
// It leaves out the records that were omitted before r.Base. Skipped ones would be sent, resent dead letters would arrive twice,
// and the records after them would get a producer ID that no other copy of the log derives.
func (p *partition) fromStart(r flowState) flowState {
	r.Position = min(max(r.From, p.log.StartOffset()), r.End)
	if r.Position < r.Base && p.areOmitted(r.Position, r.Base) {
		r.Position = min(r.Base, r.End)
	}
	r.Fresh = true
	r.InDoubt = false
	r.Anchored = false
	r.Horizon = 0
	if !r.Mask.IsZero() { // it may not cover the start
		r.Seed = r.derive("unmasked")
		r.Mask = mask{}
	}
	return r
}

// checkDrained looks up the drained ranges before the flow sends anything, and returns errResendOlder if the
// upstream has lost any of them. intactBelow comes from the flow's own lookup.
//
// A range needs no lookup if the upstream still has a record that it stored later, so this usually makes no
// requests.
func (f *flow) checkDrained(ctx context.Context, l *lookup, intactBelow int64) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	// With live_first, two flows get here concurrently, and only one may turn a lost range into a flow.
	select {
	case f.checking <- struct{}{}:
		defer func() { <-f.checking }()
	case <-ctx.Done():
		return ctx.Err()
	}
	f.mu.Lock()
	drained := f.drained
	f.mu.Unlock()
	var lost []flowState
	var intact int64 // intactBelow as established by the ranges after r
	// Newest first, so that one range that is intact can vouch for all that the upstream stored before it.
	for _, r := range slices.Backward(drained) {
		if r.End <= f.from { // f vouches only for ranges that precede it
			intact = max(intact, intactBelow)
		}
		// Nothing can be resent for a range that was never sent, went to another topic, or has been deleted here.
		if !r.IsOpened() || r.Target.IsDifferentTopic(l.up.Target) || r.End <= f.log.StartOffset() {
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
				f.reportDuplicates(max(drained[0].From, f.log.StartOffset()), r.End, DoubtRecreated)
			}
			lost = append(lost, f.fromStart(r))
		case l.up.Unnumbered || r.isUnnumbered(): // without a producer ID, its batches can't be recognized
		case intact == 0 || max(r.UpstreamOffset, r.Horizon) > intact || l.listsAsIncomplete(ctx, &r): // nothing vouches for it
			found, err := l.find(ctx, r, doubtScope{})
			if err != nil {
				return err
			}
			intact = max(intact, found.intactBelow)
			if found.Position < r.End {
				lost = append(lost, found.flowState)
			} else if found.Anchored && !r.Anchored {
				f.updateDrained(r, found.Cursor)
			}
		}
	}
	if len(lost) > 0 {
		return cmp.Or(f.resend(lost, f.from), errResendOlder)
	}
	f.retainFrom(math.MaxInt64)
	if f.kind == Backfill && f.oldest() != f { // the live flow has found the loss first
		return errResendOlder
	}
	return nil
}

// updateDrained stores the anchor that a scan has found for a drained range, so that the next lookup need not
// scan again.
func (p *partition) updateDrained(r flowState, c Cursor) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if i := slices.IndexFunc(p.drained, r.sameOffsets); i >= 0 {
		p.drained = slices.Clone(p.drained)
		p.drained[i].Cursor = c
	}
}

// retainFrom stops retention from deleting the records at or above offset, which the upstream has lost and no
// flow covers yet.
func (p *partition) retainFrom(offset int64) {
	p.mu.Lock()
	p.lostFrom = offset
	p.mu.Unlock()
	p.notifyCursor()
}

// resend creates flows to resend the lost ranges, which must be ordered newest first. The same write
// stores f's cursor and moves f's start to from, because stored ranges must not overlap.
func (f *flow) resend(lost []flowState, from int64) error {
	f.retainFrom(lost[len(lost)-1].Position) // the write may be slow, or fail
	var flows []*flow
	for _, r := range lost {
		r.Skip = min(r.Skip, r.End) // an operator may have skipped past the end of the range
		f.reportLost(r.Position, r.End)
		if r.Position < r.End && f.hasSentAfter(r, lost) {
			f.reportDuplicates(r.Position, r.End, DoubtResent)
		}
		again := newFlow(f.partition, Backfill, r)
		again.senders.noCopyAhead = r.IsOpened() // it was just looked up under this producer ID
		flows = append(flows, again)
	}
	err := f.put(func() (undo func()) {
		older := f.older
		drained := f.drained
		before := f.from
		stored := f.stored
		f.from = from
		f.stored.From = from
		f.store()
		f.older = append(slices.Clone(older), flows...)
		slices.SortFunc(f.older, func(a, b *flow) int { return a.stored.compare(b.stored) })
		f.drained = slices.DeleteFunc(slices.Clone(drained), func(r flowState) bool { return slices.ContainsFunc(lost, r.sameOffsets) })
		return func() {
			f.older = older
			f.drained = drained
			f.from = before
			f.stored = stored
			f.lastAcked = ackedRange{}
		}
	})
	if err != nil {
		return err
	}
	f.retainFrom(math.MaxInt64) // the new flows' cursors hold back retention now
	chans.Wake(f.rangeAdded)
	return nil
}

// hasSentAfter reports whether the upstream has records newer than those of r, which it has lost. This
// happens when a replica that still has r takes over after retention had deleted r on the previous drainer.
func (f *flow) hasSentAfter(r flowState, lost []flowState) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	ranges := append(slices.Clone(f.drained), f.asRange())
	for _, older := range f.older {
		if older != f {
			ranges = append(ranges, older.stored)
		}
	}
	return slices.ContainsFunc(ranges, func(later flowState) bool {
		alsoLost := slices.ContainsFunc(lost, later.sameOffsets)
		delivered := !alsoLost && later.hasAcked() && later.Target.isSame(f.cursor.Target)
		return delivered && later.Position > r.End
	})
}

// reportLost logs that the upstream has lost the acknowledged records [first, next), and triggers a check of
// the other partitions.
func (p *partition) reportLost(first, next int64) {
	p.reportMissing(first, next, "Kafka lost records that it had acknowledged", incident.UpstreamLoss.Attr())
}

// reportMissing is like reportLost, with the finding to log and its attributes.
func (p *partition) reportMissing(first, next int64, finding string, attrs ...any) {
	p.clearLastAcked() // the cursor is about to move back, which the assertions otherwise forbid
	if first >= next {
		return
	}
	p.d.requestCheck() // a restore affects all partitions, and idle flows would not notice it
	switch from, end := max(first, p.log.StartOffset()), p.log.EndOffset(); {
	case from >= end: // nothing is left to resend
	case p.isOrphanedReplica(): // the site has most of them too, and each log resends from its own start
		p.reportDuplicates(from, end, DoubtOrphaned)
	case metadata.IsOrphan(p.id.Stream): // other logs hold the newer records and did not wait for these
		p.reportDuplicates(from, end, DoubtResent)
	}
	p.logger.Error(finding+"; resending those that are still on disk", append(attrs, "first", first, "next", next)...)
}

// isOrphanedReplica reports whether the log is orphaned and was previously drained by a site.
func (p *partition) isOrphanedReplica() bool {
	return metadata.IsOrphan(p.id.Stream) && p.seeds.AreShared
}

// reportMovedOrphan reports the rest of an orphaned replica as possible duplicates when its flow moves to a
// different cluster or topic, or to a recreated one. Other copies of the log resume there from their own
// positions, and may have to use different producer IDs.
func (f *flow) reportMovedOrphan() {
	if end := f.log.EndOffset(); f.isOrphanedReplica() && f.cursor.Position < end {
		f.reportDuplicates(f.cursor.Position, end, DoubtOrphaned)
	}
}

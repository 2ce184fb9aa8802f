package drain

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"cistern/bridge/drain/lease"
	"cistern/bridge/drain/rebatch"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/segstore/batch"
)

// A lookup determines which of a flow's records the upstream has. Every attempt starts with one. A record is
//
//   - present if the upstream acknowledged it and shows no sign of data loss, or if the upstream serves it
//     now;
//   - absent if there is evidence that the upstream does not have it;
//   - unknown otherwise.
//
// The cursor advances only past present records. All others are sent, and unknown ones are first reported as
// possible duplicates. Records arrive in sequence number order, and restoring a backup only removes the end
// of a log, so finding the flow's last batch upstream settles the question for all of its records. See
// "Lookups" in DESIGN.md for the reasoning.
//
// Reading the upstream's log costs uplink traffic, so find uses the cheapest evidence that gives a result:
//
//	the upstream lists the producer       followProducer   its last sequence number is the position
//	otherwise (search):
//	  a lease has a later position        followLease      continue from there, if that batch is still upstream
//	  the log ends with our last batch    followLastBatch  everything before it is present
//	  the last acknowledged batch is      hasLastAcked
//	    gone                              searchAfterLoss  scan for the last one that survived
//	    there, and others are in doubt    searchInDoubt    scan beyond it
//
// Two kinds of offsets occur here. Position, From, End and doubtScope.end are offsets in the gateway's log.
// UpstreamOffset, Horizon, intactBelow, lookup.start and lookup.end are offsets in the upstream's. The anchor is a
// flow's last acknowledged batch, if its upstream offset is known (Cursor.Anchored).
//
// A lookup caches what it reads, and is used for a single call to [OpenOptions.Locate].
type lookup struct {
	*partition
	up Upstream

	producers []ProducerState
	hasListed bool // Reader.Producers has been called
	canList   bool // Reader.Producers is available

	start, end int64 // the upstream's log start offset and high watermark; see readBounds
	hasBounds  bool

	cannotRead   bool  // Reader.Headers is unavailable
	cannotScan   bool  // cannotRead, or the upstream served one of the flow's batches without its producer ID
	servesIDs    bool  // a scan has seen a batch with a producer ID
	hasAnonymous bool  // a scan has seen a batch without one
	maxFruitless int64 // limit on scanBudget.fruitless; 0 means none
	mustReach    int64 // upstream offset below which maxFruitless does not apply
	hasReported  bool  // reportUnknown has reported records
	fetchBytes   int   // size of the next fetch
	read         int64 // bytes fetched so far
}

// unknownOffset is an upstream offset greater than any real one. A flow that is about to start uses it as its
// Cursor.UpstreamOffset.
const unknownOffset = math.MaxInt64

// doubtScope describes the records beyond a cursor that may have reached the upstream without being acknowledged.
type doubtScope struct {
	end int64 // exclusive end offset
	// mayBeEarlier is true if another gateway may have sent the records before this one opened the flow, so
	// that they could lie below Cursor.UpstreamOffset.
	mayBeEarlier bool
	// knownSent is true if the upstream or a lease has shown that someone did send records.
	knownSent bool
	// mayHaveCopy is true if the disk may have been restored from an image whose original got further.
	mayHaveCopy bool
	// onlyOwn is true if the records are just the batches that this process had in flight.
	onlyOwn bool
}

// lookupResult is the result of a lookup for one flow.
type lookupResult struct {
	flowState      // its cursor points just past the present records
	listed    bool // the upstream knows the producer
	// unknown is true if the records from the cursor onward are unknown, to the extent that they were
	// acknowledged or in doubt. Otherwise they are absent.
	unknown bool
	// intactBelow is an upstream offset below which the upstream has lost nothing, or 0 if none is known.
	intactBelow int64
}

// find looks up a flow that was opened at the lookup's target, and reports any unknown records. If the
// upstream has lost acknowledged records, the resulting cursor points before them.
func (l *lookup) find(ctx context.Context, r flowState, d doubtScope) (lookupResult, error) {
	found := lookupResult{flowState: r}
	producer, listed, err := l.findProducer(ctx, &r.Cursor)
	if listed && r.OffsetOf(producer.LastSequence+1) < r.Position {
		// After a reported duplicate, the producer's last batch may not be its highest, so the list alone
		// does not prove data loss.
		var anchored bool
		anchored, err = l.hasAnchor(ctx, &r)
		listed = !anchored
	}
	switch {
	case err != nil:
	case listed:
		err = l.followProducer(ctx, &found, producer)
		if err == nil && found.Position < r.Position && l.cannotRead { // the anchor may be there
			l.markUnknown(&found, r.Position)
		}
	default:
		err = l.search(ctx, &found, d)
	}
	if err == nil && found.Position < r.Position { // the loss may extend to records with older producer IDs
		err = l.includeMerged(ctx, &found)
	}
	if found.UpstreamOffset == unknownOffset { // the upstream has not told, so later scans must start at the beginning
		found.UpstreamOffset = 0
	}
	return found, err
}

// findProducer returns the upstream's state for a flow's producer. listed is false if the upstream has no such
// state or does not list it.
func (l *lookup) findProducer(ctx context.Context, c *Cursor) (p ProducerState, listed bool, err error) {
	if !l.hasListed {
		l.producers, err = l.up.Reader.Producers(ctx)
		// A failed request is not an empty list: the attempt fails, and the next one asks again.
		if err != nil && !errors.Is(err, ErrUnavailable) {
			return p, false, err
		}
		l.hasListed = true
		l.canList = err == nil
	}
	for _, p := range l.producers {
		if p.ID == c.Producer && p.Epoch == c.ProducerEpoch && p.LastSequence >= 0 {
			return p, true, nil
		}
	}
	return p, false, nil
}

// listsAsIncomplete reports whether the producer list has fallen behind a position that came from it. A broker that hides
// its log end may have stored that batch above the Horizon, so later records do not vouch for it. It also returns true after an
// error, which the lookup then reports.
func (l *lookup) listsAsIncomplete(ctx context.Context, r *flowState) bool {
	if r.Anchored || r.Horizon == 0 {
		return false
	}
	p, listed, err := l.findProducer(ctx, &r.Cursor)
	return err != nil || (listed && r.OffsetOf(p.LastSequence+1) < r.Position)
}

// followProducer moves the cursor past the producer's last sequence number. The leader's producer state
// includes batches that no follower has yet and that a new leader would lack, so the cursor moves only once
// the high watermark has passed them.
func (l *lookup) followProducer(ctx context.Context, found *lookupResult, p ProducerState) error {
	found.listed = true
	position := found.OffsetOf(p.LastSequence + 1)
	if position >= found.Position && found.hasAcked() { // a loss takes the end of the log, so what lies before our batch is intact
		found.intactBelow = found.UpstreamOffset
	}
	// A difference beyond the end of the range does not concern its records.
	unchanged := position == found.Position || min(position, found.Position) >= found.End
	if unchanged {
		return l.moveToEnd(ctx, found)
	}
	if err := l.readBounds(ctx); err != nil {
		return err
	}
	if l.end == unknownOffset {
		return fmt.Errorf("can't determine whether the last records in %s are replicated: Kafka does not report its offsets", l.up.Target)
	}
	added := found.Mask.rank(position) - found.Mask.rank(found.Position)
	switch {
	case position < found.Position || found.UpstreamOffset > l.end: // new batches may get lower offsets than earlier ones had
		found.UpstreamOffset = l.end
		found.Horizon = l.end
	case found.UpstreamOffset+added > l.end: // the broker hides its log end, and has listed unreplicated records
		found.Horizon = unknownOffset
	default: // readBounds has waited for the listed batch, so it lies below l.end
		found.Horizon = max(found.Horizon, l.end)
	}
	found.Position = position
	found.Anchored = false // the list has no offsets
	return nil
}

// Timing of the wait for the upstream's replicas.
const (
	replicationTimeout    = 10 * time.Second
	minReplicationBackoff = 20 * time.Millisecond
	maxReplicationBackoff = 500 * time.Millisecond
)

// readBounds sets l.start and l.end. It waits until the upstream has committed every batch that its leader
// currently has, so that all of them lie below l.end. If the upstream does not report offsets, l.end is
// unknownOffset.
func (l *lookup) readBounds(ctx context.Context) error {
	if l.hasBounds {
		return nil
	}
	b, err := l.up.Reader.Bounds(ctx)
	logEnd := b.LogEnd // not updated below: on a busy partition, the high watermark might never catch up
	backoff := retry.Backoff{Min: minReplicationBackoff, Max: maxReplicationBackoff}
	for deadline := time.Now().Add(replicationTimeout); err == nil && b.HighWatermark < logEnd; {
		if time.Now().After(deadline) {
			return fmt.Errorf("the replicas of %s lag behind their leader: log end offset %d, high watermark %d", l.up.Target, logEnd, b.HighWatermark)
		}
		if err := retry.Sleep(ctx, backoff.NextExact()); err != nil {
			return err
		}
		b, err = l.up.Reader.Bounds(ctx)
	}
	if errors.Is(err, ErrUnavailable) {
		l.end = unknownOffset
		l.hasBounds = true
		l.cannotRead = true
		l.cannotScan = true
		return nil
	}
	l.start = min(b.LogStart, b.HighWatermark) // the two may have been read at different times
	l.end = b.HighWatermark
	l.hasBounds = err == nil
	return err
}

// search implements find for a producer that the upstream does not list. It scans the upstream partition only
// if necessary.
func (l *lookup) search(ctx context.Context, found *lookupResult, d doubtScope) error {
	hasLease, err := l.followLease(ctx, found, d)
	if err != nil {
		return err
	}
	if ok, err := l.followLastBatch(ctx, found, d); ok || err != nil {
		return err
	}
	intact, err := l.hasLastAcked(ctx, &found.flowState)
	if err != nil {
		return err
	}
	if !intact {
		return l.searchAfterLoss(ctx, found, d, hasLease)
	}
	return l.searchBeyondAcked(ctx, found, d, hasLease)
}

// searchBeyondAcked continues a search for a flow whose acknowledged records are present.
func (l *lookup) searchBeyondAcked(ctx context.Context, found *lookupResult, d doubtScope, hasLease bool) error {
	if found.hasAcked() {
		found.intactBelow = found.UpstreamOffset
	}
	if found.Position >= d.end { // nothing is in doubt
		return l.moveToEnd(ctx, found)
	}
	return l.searchInDoubt(ctx, found, d, hasLease)
}

// followLastBatch is a shortcut for a partition that nobody else writes to. If its last batch was in flight, and is
// exactly where it belongs, then so are all earlier ones. Downloading them would take seconds on a slow link.
func (l *lookup) followLastBatch(ctx context.Context, found *lookupResult, d doubtScope) (ok bool, err error) {
	// This counts offsets from the anchor. With a mask, the records would take fewer offsets upstream than here.
	if !d.onlyOwn || !found.Anchored || !found.Mask.IsZero() {
		return false, nil
	}
	if err := l.readBounds(ctx); err != nil {
		return false, err
	}
	added := l.end - found.UpstreamOffset
	if added <= 0 || added > d.end-found.Position { // nothing has arrived, or more than the flow has sent
		return false, nil
	}
	s, err := l.scan(ctx, &found.Cursor, l.end-1, l.end, math.MaxInt64)
	if err != nil || s.next != found.Position+added {
		return false, err
	}
	s.moveCursor(&found.Cursor)
	found.intactBelow = found.UpstreamOffset
	return true, nil
}

// followLease moves the cursor to the position recorded in the flow's lease, provided that the upstream still
// has those records. Leases are used only for old records, whose producer the upstream expires immediately.
// It reports whether a lease exists.
func (l *lookup) followLease(ctx context.Context, found *lookupResult, d doubtScope) (hasLease bool, err error) {
	// Reading a lease takes a request. It is pointless unless someone else may have gotten beyond the cursor.
	if found.Position >= d.end || (d.onlyOwn && l.up.Lease == nil) {
		return false, nil
	}
	entry, err := l.leaseFor(ctx, found.Producer)
	if err != nil || entry == lease.None {
		return false, err
	}
	needsScan := !entry.Anchored && !l.cannotIdentifyBatches() // the position may have come from the producer list
	if entry.Position <= found.Position || needsScan {
		return true, nil
	}
	ahead := found.flowState
	ahead.Position = entry.Position
	ahead.UpstreamOffset = entry.UpstreamOffset
	ahead.Anchored = entry.Anchored
	ahead.Horizon = 0
	intact, err := l.hasLastAcked(ctx, &ahead)
	if intact {
		found.flowState = ahead
	}
	return true, err
}

func (l *lookup) leaseFor(ctx context.Context, producer int64) (lease.Entry, error) {
	if l.up.Lease != nil {
		return *l.up.Lease, nil
	}
	return l.up.Reader.Lease(ctx, producer)
}

// hasLastAcked reports whether a flow's acknowledged records can be considered present without a search. That
// is the case if the upstream serves the last batch at its expected offset. It is also the case if the
// gateway is unable to check, or if upstream retention has deleted the batch, because resending would
// otherwise become the rule rather than the exception. A batch that was listed while unreplicated always needs a search.
func (l *lookup) hasLastAcked(ctx context.Context, r *flowState) (bool, error) {
	if !r.hasAcked() {
		return true, nil
	}
	if err := l.readBounds(ctx); err != nil {
		return false, err
	}
	switch {
	case l.end < max(r.UpstreamOffset, r.Horizon): // the log has become shorter, or the batch was never seen replicated
		return false, nil
	case r.UpstreamOffset < l.start:
		return l.isDeletedByRetention(ctx, r)
	case !r.Anchored: // there is no offset to check, so it takes a search, if one is possible
		return l.cannotIdentifyBatches() && !l.isForgottenTooSoon(ctx, r), ctx.Err()
	}
	s, err := l.scan(ctx, &r.Cursor, r.UpstreamOffset-1, r.UpstreamOffset, math.MaxInt64)
	if err != nil {
		return false, err
	}
	// Either the upstream strips producer IDs, which makes scans useless, or another producer has taken the offset.
	if s.hasAnonymous {
		l.cannotScan, err = l.hasRecordAt(ctx, r.Mask.sentBefore(r.Position), r.UpstreamOffset-1)
	}
	justDeleted := r.UpstreamOffset == l.start // retention has stopped right after the batch
	isAssumed := l.cannotScan && !l.isForgottenTooSoon(ctx, r)
	return s.next >= r.Position || justDeleted || isAssumed, cmp.Or(err, ctx.Err())
}

// isForgottenTooSoon reports whether the upstream lists producers, but not that of the flow's recent records. If the
// log can't be read, that is the only sign that they were lost.
func (l *lookup) isForgottenTooSoon(ctx context.Context, r *flowState) bool {
	isOwn := func(p ProducerState) bool { return p.ID == r.Producer }
	if !l.cannotRead || len(l.producers) == 0 || slices.ContainsFunc(l.producers, isOwn) {
		return false
	}
	last, ok := l.recordAt(ctx, r.Mask.sentBefore(r.Position))
	return ok && l.isRecent(l.earliestSent(&last))
}

// isDeletedByRetention reports whether upstream retention, which has passed r.UpstreamOffset, explains why there is
// no trace of the flow's last batch. If the position came from the producer list, that offset is only a lower bound,
// and a broker that hides its log end may have lost the batch instead.
func (l *lookup) isDeletedByRetention(ctx context.Context, r *flowState) (bool, error) {
	// Once retention has passed the Horizon too, the batch is gone wherever it was.
	if r.Horizon <= l.start || l.cannotIdentifyBatches() {
		return true, nil
	}
	// This goes by the time of arrival, since a device's earlier time would make a loss look like retention.
	last, ok := l.recordAt(ctx, r.Mask.sentBefore(r.Position))
	if !ok || l.isRecent(last.earliest) {
		return false, ctx.Err() // its producer is not known to have expired
	}
	// If the log still starts with an older record, retention can't have reached this one.
	_, truncated, err := l.floorAt(ctx, last.earliest)
	return truncated, err
}

// hasRecordAt reports whether the stored record at offset could be the one at upstreamOffset, judging by
// content. Some brokers serve batches without producer IDs, so this is the only way to tell whether another
// producer's record has taken its place. A damaged record proves nothing, so it does not match.
func (l *lookup) hasRecordAt(ctx context.Context, offset, upstreamOffset int64) (bool, error) {
	// If the records can't be compared, the kind of broker decides. One that lists producers also keeps their IDs, so
	// there a batch without an ID is not ours.
	own, ok := l.recordAt(ctx, offset)
	if !ok {
		isDamaged := l.log.StartOffset() <= offset && offset < l.log.EndOffset()
		return !l.canList && !isDamaged, ctx.Err()
	}
	served, err := l.up.Reader.Record(ctx, upstreamOffset)
	if errors.Is(err, ErrUnavailable) {
		return !l.canList, nil
	}
	similar := bytes.Equal(own.Value, served.Value) || own.Timestamp == served.Timestamp || l.d.cfg.Envelope // the drain may have rewritten either one
	return err == nil && similar && bytes.Equal(own.Key, served.Key), err
}

// hasAnchor reports whether the upstream still serves the last acknowledged batch at its offset, or has
// deleted it through retention.
func (l *lookup) hasAnchor(ctx context.Context, r *flowState) (bool, error) {
	if err := l.readBounds(ctx); err != nil || !r.Anchored || l.end < r.UpstreamOffset {
		return false, err
	}
	s, err := l.scan(ctx, &r.Cursor, r.UpstreamOffset-1, r.UpstreamOffset, math.MaxInt64)
	return s.next >= r.Position || r.UpstreamOffset <= l.start, err
}

// cannotIdentifyBatches reports whether the lookup has no way to tell the flow's batches from others, because
// the upstream lacks or denies the necessary requests.
func (l *lookup) cannotIdentifyBatches() bool { return !l.canList || l.cannotScan }

// moveToEnd makes later scans for a flow with no present records start at the current end of the upstream
// log.
func (l *lookup) moveToEnd(ctx context.Context, found *lookupResult) (err error) {
	if !found.hasAcked() {
		found.UpstreamOffset, err = l.highWatermark(ctx)
	}
	return err
}

// highWatermark returns an upstream offset that precedes every batch that is not yet committed.
func (l *lookup) highWatermark(ctx context.Context) (int64, error) {
	if l.hasBounds && l.end != unknownOffset {
		return l.end, nil
	}
	b, err := l.up.Reader.Bounds(ctx)
	if errors.Is(err, ErrUnavailable) {
		return 0, nil
	}
	return b.HighWatermark, err
}

// searchInDoubt searches for records beyond the cursor of a flow whose acknowledged records are present.
func (l *lookup) searchInDoubt(ctx context.Context, found *lookupResult, d doubtScope, hasLease bool) (err error) {
	first, hasFirst := l.recordAt(ctx, max(found.Position, l.log.StartOffset()))
	if err := ctx.Err(); err != nil {
		return err
	}
	// A lease shows that the records were sent as old ones, whose producer the upstream forgets at once.
	recent := hasFirst && !hasLease && l.isRecent(first.Timestamp)
	unsent := !found.InDoubt && !d.knownSent // unless the disk was restored from an image
	// Had a copy of the disk sent them, the upstream would still list the producer, unless a device's time has made it
	// expire. This spares most restarts a scan.
	wouldBeListed := recent && !l.hasDeviceTimes(found.Position)
	if wouldBeListed && unsent && l.listsProducerAsOldAs(first.Timestamp) {
		return l.moveToEnd(ctx, found)
	}
	recent = recent && (unsent || l.isRecent(l.earliestSent(&first))) // the producer expires by the timestamp that was sent
	if err := l.readBounds(ctx); err != nil {
		return err
	}
	found.UpstreamOffset = min(found.UpstreamOffset, l.end) // it is unknownOffset for a new flow
	from := found.UpstreamOffset
	if d.mayBeEarlier && !found.hasAcked() { // with no batch of ours to start from, the records' time must show where to look
		// Even a log that retention has emptied needs the scan: it may be short, and a later leader have more records.
		next := min(max(found.Position, l.log.StartOffset()), l.log.EndOffset()-1)
		floor, _, err := l.scanFloor(ctx, next)
		if err != nil {
			return err
		}
		if l.hasDeviceTimes(found.Position) && floor < from {
			end, err := l.endOfPreviousRange(ctx, found.From)
			if err != nil {
				return err
			}
			floor = max(floor, end)
		}
		from = min(from, floor)
	}
	// A long scan is worth its traffic only if batches were in flight, and would arrive twice if it missed them.
	isProtected := recent && l.cannotIdentifyBatches() // by the upstream's sequence check
	if found.unknown, err = l.scanInDoubt(ctx, &found.Cursor, from, d, found.InDoubt && !isProtected); err != nil {
		return err
	}
	if !found.unknown {
		return l.moveToEnd(ctx, found)
	}
	if recent && l.cannotIdentifyBatches() { // not isProtected: the scan may only now have shown that
		return nil // the upstream still knows the producer and will reject or ignore duplicates; see flow.replaceProducer
	}
	l.reportUnknown(found, d.end)
	return nil
}

// isRecent reports whether the upstream should still know a producer that sent a record with this timestamp.
func (l *lookup) isRecent(timestamp int64) bool {
	return l.upstreamTime().Sub(time.UnixMilli(timestamp)).Abs() < l.up.ProducerExpiry
}

// upstreamTime returns the best estimate of the current time on the upstream's clock.
func (l *lookup) upstreamTime() time.Time { return l.d.cfg.Now().Add(-l.up.ClockAhead) }

// listsProducerAsOldAs reports whether the upstream lists a producer whose last record is no newer than timestamp.
// Brokers expire producers by the age of that record, so any producer of newer records would be listed too.
func (l *lookup) listsProducerAsOldAs(timestamp int64) bool {
	return slices.ContainsFunc(l.producers, func(p ProducerState) bool { return 0 < p.LastTimestamp && p.LastTimestamp <= timestamp })
}

// searchAfterLoss searches for a flow's last batch when the last acknowledged one is no longer at its offset,
// or its offset is unknown.
func (l *lookup) searchAfterLoss(ctx context.Context, found *lookupResult, d doubtScope, hasLease bool) error {
	until := max(found.Position, d.end)
	// A restore leaves the surviving batches before the pivot. But there may be others after it: those in doubt, and
	// those that are known only from the producer list. So the search goes both ways.
	pivot := min(found.UpstreamOffset, l.end)
	var before, after scanResult
	var err error
	mayBeDeleted := pivot < l.start
	if mayBeDeleted {
		if pivot, _, err = l.scanFloor(ctx, found.Mask.sentBefore(found.Position)); err != nil {
			return err
		}
	}
	backwardFirst := found.Anchored || found.Horizon == found.UpstreamOffset // spend the scan budget first where the batches used to be
	if backwardFirst {
		before, err = l.scanBackward(ctx, &found.flowState, pivot)
	}
	if err == nil && before.next < until {
		after, err = l.scan(ctx, &found.Cursor, pivot, l.end, until)
	}
	if err == nil && !backwardFirst && !after.isFound() {
		before, err = l.scanBackward(ctx, &found.flowState, pivot)
	}
	if err != nil {
		return err
	}
	s := before.followedBy(after)
	if !found.Anchored && l.cannotRead && s.next < found.Position { // the search may have been only a precaution
		switch intact, err := l.hasLastAcked(ctx, &found.flowState); {
		case err != nil:
			return err
		case intact:
			return l.searchBeyondAcked(ctx, found, d, hasLease)
		}
	}
	if s.isFound() {
		s.moveCursor(&found.Cursor)
		found.intactBelow = found.UpstreamOffset
	} else {
		s.hasGaps = s.hasGaps || mayBeDeleted // finding nothing proves no loss if retention may have taken the batch
		found.rewind(l.firstStored(&found.flowState), l.end)
	}
	if l.isPartial(s) && found.Position < until {
		l.markUnknown(found, until)
	}
	return nil
}

// markUnknown reports that the records from the cursor up to end, which include acknowledged ones, are unknown.
func (l *lookup) markUnknown(found *lookupResult, end int64) {
	found.unknown = true
	found.InDoubt = true // a later lookup may find them after all, and let retention delete them
	l.reportUnknown(found, end)
}

// firstStored returns the first offset that a flow sent under its producer ID and that is still in the log.
// The result is never beyond the cursor.
func (l *lookup) firstStored(r *flowState) int64 {
	return min(max(r.firstSent(), l.log.StartOffset()), r.Position)
}

// includeMerged handles data loss in a range that was merged with older ones (see checkpoint.addDrained). The
// older producer IDs are no longer stored, so their records count as absent only if the upstream has no batch
// from any producer in their place. Either way, all of them are resent. The same goes for a range whose mask is
// only a summary.
func (l *lookup) includeMerged(ctx context.Context, found *lookupResult) error {
	from := max(found.From, l.log.StartOffset())
	merged := found.Merged && from < found.Base
	if !merged && !found.Mask.isSummary() {
		return nil
	}
	floor, truncated, err := l.scanFloor(ctx, from)
	if err != nil {
		return err
	}
	// Without a cursor, the scan stops at the first batch that has any producer ID.
	s, err := l.scan(ctx, nil, floor, l.end, 0)
	if err != nil {
		return err
	}
	end := max(found.Position, found.Mask.To)
	found.flowState = l.fromStart(found.flowState)
	found.intactBelow = 0
	if s.isFound() || l.isPartial(s) || truncated {
		l.reportUnknown(found, end)
	}
	return nil
}

// reportUnknown reports the records from the cursor up to end as possible duplicates.
func (l *lookup) reportUnknown(found *lookupResult, end int64) {
	// Records that are skipped or not in the log won't be resent, so they can't become duplicates.
	first := max(found.reached(), l.log.StartOffset())
	end = min(end, found.End, l.log.EndOffset())
	if first < end {
		l.logger.Info("can't determine whether Kafka has these records: resending them", "target", l.up.Target.String(), "first", first, "last", end-1)
		l.reportDuplicates(first, end, DoubtUnknown)
		l.hasReported = true
		l.mu.Lock()
		l.fork = l.fork.withUnknown(end) // if this log is short, what a later leader has beyond it is unknown too
		l.mu.Unlock()
	}
}

// storedRecord is a record from the log.
type storedRecord struct {
	batch.Record
	// earliest is the lowest time of arrival that the record may have been sent with. If its clock was not set, it may
	// have been sent uncorrected, or with an earlier estimate of the boot time.
	earliest int64
}

// recordAt returns the stored record at offset, with its timestamp corrected. It waits until the record is
// committed, because a new leader learns the high watermark only shortly after its election. ok is false if
// the record can't be read or ctx is canceled.
func (l *lookup) recordAt(ctx context.Context, offset int64) (r storedRecord, ok bool) {
	if offset < l.log.StartOffset() || offset >= l.log.EndOffset() {
		return r, false
	}
	moved, cancel := l.log.Watch()
	defer cancel()
	for l.log.HighWatermark() <= offset {
		if chans.Await(ctx, moved) != nil {
			return r, false
		}
	}
	stored, err := l.log.Read(offset, nil, 1)
	if err != nil {
		return r, false
	}
	original, err := batch.ParseHeader(stored)
	if err != nil {
		return r, false
	}
	l.d.cfg.Shaper.Correct(stored) // as for sending, since the timestamp is compared with the upstream's
	single, err := l.d.cfg.Shaper.Next(stored, nil, rebatch.Options{From: offset, MaxRecords: 1, Uncompressed: true})
	if err != nil {
		return r, false
	}
	r.Record, ok = batch.RecordAt(single.Bytes, offset)
	r.earliest = r.Timestamp
	if original.ClockUnset() {
		r.earliest = min(r.Timestamp, original.BaseTimestamp) - maxClockSkew.Milliseconds()
	}
	return r, ok
}

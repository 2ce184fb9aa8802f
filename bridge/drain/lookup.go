package drain

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"cistern/bridge/drain/lease"
	"cistern/bridge/drain/rebatch"
	"cistern/gossip/base/retry"
	"cistern/segstore/batch"
)

// A lookup finds out which records of a flow upstream has. Every attempt begins with one. A record is
//
//   - present if upstream has acknowledged it and shows no sign of a loss, or if it serves the record now;
//   - absent if upstream has shown that it does not have the record;
//   - unknown otherwise.
//
// The cursor passes only present records. All others are sent, and the unknown ones are reported first. Records arrive in the
// order of their sequence numbers, and a restore removes the end of a log. So the flow's last batch upstream decides for
// all of its records. "Lookups" in DESIGN.md has the reasons.
//
// A lookup caches what it has read, and is used for one call of Opening.Locate.
type lookup struct {
	*partition
	up Upstream

	producers []ProducerState
	hasListed bool // Reader.Producers was called
	canList   bool // and is available

	start, end int64 // upstream's log start offset and high watermark: see readBounds
	hasBounds  bool

	cannotRead   bool  // Reader.Headers is unavailable
	cannotScan   bool  // that, or upstream has served a batch of the flow without its producer id
	servesIDs    bool  // a scan has passed a batch with a producer id
	hasAnonymous bool  // a scan has passed one without
	short        bool  // upstream's sequence check protects the records in doubt, so a long scan is not worth its bytes
	hasReported  bool  // reportUnknown has reported records
	fetchBytes   int   // the size of the next read
	read         int64 // bytes so far
}

// unknownOffset stands for an upstream offset behind all others. A flow that is about to begin has it as Cursor.UpstreamOffset.
const unknownOffset = math.MaxInt64

// doubt describes the records behind a cursor that may be upstream without an acknowledgment.
type doubt struct {
	end int64 // the offset behind them
	// isAnywhere: another gateway may have sent them before this one opened the flow, and so before Cursor.UpstreamOffset.
	isAnywhere bool
	// isCertain: upstream or a lease has shown that somebody has sent records.
	isCertain bool
	// mayHaveCopy: the disk may be from an image whose original has come further.
	mayHaveCopy bool
}

// finding is the result of a lookup for one flow.
type finding struct {
	flowRecord      // with the cursor behind the present records
	listed     bool // upstream knows the producer
	// unknown: the records from the cursor on are unknown as far as they were acknowledged or in doubt. Otherwise they are absent.
	unknown bool
	// intactBelow is an upstream offset below which upstream has lost nothing; 0: none is known.
	intactBelow int64
}

// find looks up a flow that was opened at the lookup's target. It reports unknown records. If upstream has lost acknowledged
// records, the cursor of the result is before them.
func (l *lookup) find(ctx context.Context, r flowRecord, d doubt) (finding, error) {
	f := finding{flowRecord: r}
	producer, listed, err := l.producerOf(ctx, &r.Cursor)
	if listed && r.OffsetOf(producer.LastSequence)+1 < r.Position {
		// After a reported duplicate, the producer's last batch may not be its highest one. The list then proves no loss.
		var kept bool
		kept, err = l.keepsAnchor(ctx, &r)
		listed = !kept
	}
	switch {
	case err != nil:
	case listed:
		err = l.followProducer(ctx, &f, producer)
	default:
		err = l.search(ctx, &f, d)
	}
	if err == nil && f.Position < r.Position {
		err = l.includeMerged(ctx, &f)
	}
	if f.UpstreamOffset == unknownOffset {
		f.UpstreamOffset = 0
	}
	return f, err
}

// producerOf returns upstream's state of a flow's producer. listed is false if it has none, or does not tell.
func (l *lookup) producerOf(ctx context.Context, c *Cursor) (p ProducerState, listed bool, err error) {
	if !l.hasListed {
		l.producers, err = l.up.Reader.Producers(ctx)
		if err != nil && !errors.Is(err, ErrUnavailable) {
			return p, false, err
		}
		l.hasListed, l.canList = true, err == nil
	}
	for _, p := range l.producers {
		if p.ID == c.Producer && p.Epoch == c.ProducerEpoch && p.LastSequence >= 0 {
			return p, true, nil
		}
	}
	return p, false, nil
}

// followProducer moves the cursor behind the producer's last sequence number. The leader also counts batches that no follower
// has yet, and that its successor would lack. So the cursor moves only when the high watermark has passed them.
func (l *lookup) followProducer(ctx context.Context, f *finding, p ProducerState) error {
	f.listed = true
	position := f.OffsetOf(p.LastSequence) + 1
	if position >= f.Position && f.hasAcked() {
		f.intactBelow = f.UpstreamOffset
	}
	unchanged := position == f.Position || min(position, f.Position) >= f.End
	if unchanged {
		return l.moveToEnd(ctx, f)
	}
	if err := l.readBounds(ctx); err != nil {
		return err
	}
	if l.end == unknownOffset {
		return fmt.Errorf("can't find out whether the last records in %s are replicated: upstream does not report its offsets", l.up.Target)
	}
	if position < f.Position || f.UpstreamOffset > l.end { // the next batches may get lower offsets than earlier ones had
		f.UpstreamOffset = l.end
	}
	f.Position, f.Anchored, f.Horizon = position, false, l.end
	return nil
}

// Limits of the wait for upstream's replicas.
const (
	replicationTimeout  = 10 * time.Second
	minReplicationPause = 20 * time.Millisecond
	maxReplicationPause = 500 * time.Millisecond
)

// readBounds sets start and end. It waits until upstream has committed all batches that its leader has now, so that each of
// them lies below end. If upstream does not report its offsets, end is unknownOffset.
func (l *lookup) readBounds(ctx context.Context) error {
	if l.hasBounds {
		return nil
	}
	logEnd, err := l.up.Reader.Offset(ctx, LogEnd)
	if err != nil && !errors.Is(err, ErrUnavailable) {
		return err
	}
	pause := retry.Backoff{Min: minReplicationPause, Max: maxReplicationPause}
	for deadline := time.Now().Add(replicationTimeout); ; {
		l.end, err = l.up.Reader.Offset(ctx, HighWatermark)
		if errors.Is(err, ErrUnavailable) {
			l.end, l.hasBounds = unknownOffset, true
			l.cannotRead, l.cannotScan = true, true
			return nil
		}
		if err != nil {
			return err
		}
		if l.end >= logEnd {
			break
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("the replicas of %s lag behind their leader: log end offset %d, high watermark %d", l.up.Target, logEnd, l.end)
		}
		if err := retry.Sleep(ctx, pause.NextExact()); err != nil {
			return err
		}
	}
	l.start, err = l.up.Reader.Offset(ctx, LogStart)
	l.hasBounds = err == nil
	return err
}

// search is find for a producer that upstream does not list. It reads the upstream partition where that is needed.
func (l *lookup) search(ctx context.Context, f *finding, d doubt) error {
	hasLease, err := l.followLease(ctx, f, d)
	if err != nil {
		return err
	}
	isIntact, err := l.hasLastAcked(ctx, &f.flowRecord)
	if err != nil {
		return err
	}
	if !isIntact {
		return l.searchAfterLoss(ctx, f, d)
	}
	if f.hasAcked() {
		f.intactBelow = f.UpstreamOffset
	}
	if f.Position >= d.end {
		return l.moveToEnd(ctx, f)
	}
	return l.searchInDoubt(ctx, f, d, hasLease)
}

// followLease moves the cursor to the position in the flow's lease, if upstream still has the records. Only old records are sent
// under a lease, and upstream forgets their producer at once. It reports whether there is a lease.
func (l *lookup) followLease(ctx context.Context, f *finding, d doubt) (hasLease bool, err error) {
	if f.Position >= d.end {
		return false, nil
	}
	entry, err := l.leaseOf(ctx, f.Producer)
	if err != nil || entry == lease.None {
		return false, err
	}
	if entry.Position <= f.Position {
		return true, nil
	}
	ahead := f.flowRecord
	ahead.Position, ahead.UpstreamOffset, ahead.Anchored = entry.Position, entry.UpstreamOffset, entry.Anchored
	isIntact, err := l.hasLastAcked(ctx, &ahead)
	if isIntact {
		f.flowRecord = ahead
	}
	return true, err
}

func (l *lookup) leaseOf(ctx context.Context, producer int64) (lease.Entry, error) {
	if l.up.Lease != nil {
		return *l.up.Lease, nil
	}
	return l.up.Reader.Lease(ctx, producer)
}

// hasLastAcked reports whether a flow's acknowledged records count as present without a search. They do if upstream serves the
// last batch at its offset. They also do if the gateway may not look, or upstream's retention has passed that offset: to send
// them again would then be the rule, not the exception.
func (l *lookup) hasLastAcked(ctx context.Context, r *flowRecord) (bool, error) {
	if !r.hasAcked() {
		return true, nil
	}
	if err := l.readBounds(ctx); err != nil {
		return false, err
	}
	switch {
	case l.end < r.UpstreamOffset:
		return false, nil
	case r.UpstreamOffset < l.start: // upstream's retention has deleted it
		return true, nil
	case !r.Anchored:
		return l.isBlind(), nil
	}
	s, err := l.scan(ctx, &r.Cursor, r.UpstreamOffset-1, r.UpstreamOffset, math.MaxInt64)
	if err != nil {
		return false, err
	}
	if s.hasAnonymous {
		l.cannotScan, err = l.hasRecordAt(ctx, r.Position-1, r.UpstreamOffset-1)
	}
	return s.next >= r.Position || r.UpstreamOffset == l.start || l.cannotScan, err
}

// hasRecordAt reports whether a stored record may be the one at an upstream offset, judging by their content. Some brokers serve
// batches without producer ids, so only that tells whether another producer has taken its place.
func (l *lookup) hasRecordAt(ctx context.Context, offset, upstreamOffset int64) (bool, error) {
	own, ok := l.recordAt(ctx, offset)
	if !ok {
		return !l.canList, ctx.Err()
	}
	served, err := l.up.Reader.Record(ctx, upstreamOffset)
	if errors.Is(err, ErrUnavailable) {
		return !l.canList, nil
	}
	isAlike := bytes.Equal(own.Value, served.Value) || own.Timestamp == served.Timestamp || l.d.cfg.Envelope // either may have been changed
	return err == nil && isAlike && bytes.Equal(own.Key, served.Key), err
}

// keepsAnchor reports whether upstream serves the last acknowledged batch at its offset, or its retention has passed that.
func (l *lookup) keepsAnchor(ctx context.Context, r *flowRecord) (bool, error) {
	if err := l.readBounds(ctx); err != nil || !r.Anchored || l.end < r.UpstreamOffset {
		return false, err
	}
	s, err := l.scan(ctx, &r.Cursor, r.UpstreamOffset-1, r.UpstreamOffset, math.MaxInt64)
	return s.next >= r.Position || r.UpstreamOffset <= l.start, err
}

// isBlind reports whether upstream lacks a means to tell the flow's batches from others, or denies its use.
func (l *lookup) isBlind() bool { return !l.canList || l.cannotScan }

// moveToEnd lets later searches for a flow without present records begin at upstream's end.
func (l *lookup) moveToEnd(ctx context.Context, f *finding) (err error) {
	if !f.hasAcked() {
		f.UpstreamOffset, err = l.highWatermark(ctx)
	}
	return err
}

// highWatermark returns an upstream offset before all batches that are not committed yet.
func (l *lookup) highWatermark(ctx context.Context) (int64, error) {
	if l.hasBounds && l.end != unknownOffset {
		return l.end, nil
	}
	offset, err := l.up.Reader.Offset(ctx, HighWatermark)
	if errors.Is(err, ErrUnavailable) {
		return 0, nil
	}
	return offset, err
}

// searchInDoubt searches for the records behind the cursor, whose acknowledged records are present.
func (l *lookup) searchInDoubt(ctx context.Context, f *finding, d doubt, hasLease bool) error {
	first, hasFirst := l.recordAt(ctx, max(f.Position, l.log.StartOffset()))
	if err := ctx.Err(); err != nil {
		return err
	}
	isRecent := hasFirst && !hasLease && l.isRecent(first.Timestamp)
	isUnsent := !f.InDoubt && !d.isCertain // unless the disk was restored from an image
	if isRecent && isUnsent && l.remembersSince(first.Timestamp) {
		return l.moveToEnd(ctx, f)
	}
	if err := l.readBounds(ctx); err != nil {
		return err
	}
	f.UpstreamOffset = min(f.UpstreamOffset, l.end)
	from := f.UpstreamOffset
	if d.isAnywhere && !f.hasAcked() {
		floor, _, err := l.floorOf(ctx, max(f.Position, l.log.StartOffset()))
		if err != nil {
			return err
		}
		from = min(from, floor)
	}
	l.short = isRecent && l.isBlind() && !d.isCertain
	s, err := l.scan(ctx, &f.Cursor, from, l.end, d.end)
	l.short = false
	if err != nil {
		return err
	}
	if s.next > f.Position {
		s.moveCursor(&f.Cursor)
	}
	f.unknown = l.isPartial(s) && f.Position < d.end
	if !f.unknown {
		return l.moveToEnd(ctx, f)
	}
	if isRecent && l.isBlind() {
		return nil // upstream still knows the producer, and rejects or ignores what it has: see flow.replaceProducer
	}
	l.reportUnknown(f, d.end)
	return nil
}

// isRecent reports whether upstream should still know a producer that has sent a record with this timestamp.
func (l *lookup) isRecent(timestamp int64) bool {
	return l.upstreamTime().Sub(time.UnixMilli(timestamp)).Abs() < l.up.Remembers
}

// upstreamTime returns the present time of upstream's clock, as far as that is known.
func (l *lookup) upstreamTime() time.Time { return l.d.cfg.Now().Add(-l.up.ClockAhead) }

// remembersSince reports whether upstream lists a producer whose last record is at least as old as a timestamp. Brokers forget
// producers by that age. So it would also list a producer of newer records.
func (l *lookup) remembersSince(timestamp int64) bool {
	return slices.ContainsFunc(l.producers, func(p ProducerState) bool { return 0 < p.LastTimestamp && p.LastTimestamp <= timestamp })
}

// searchAfterLoss searches for the last batch of a flow whose last acknowledged one is not where it was, or has no known offset.
func (l *lookup) searchAfterLoss(ctx context.Context, f *finding, d doubt) error {
	until, pivot := max(f.Position, d.end), min(f.UpstreamOffset, l.end)
	var before, after scan
	var err error
	isBefore := f.Anchored || f.Horizon == f.UpstreamOffset // where its batches were, and so where the budget is spent first
	if isBefore {
		before, err = l.scanBackward(ctx, &f.flowRecord, pivot)
	}
	if err == nil && before.next < until {
		after, err = l.scan(ctx, &f.Cursor, pivot, l.end, until)
	}
	if err == nil && !isBefore && !after.isFound() {
		before, err = l.scanBackward(ctx, &f.flowRecord, pivot)
	}
	if err != nil {
		return err
	}
	s := before.followedBy(after)
	if s.isFound() {
		s.moveCursor(&f.Cursor)
		f.intactBelow = f.UpstreamOffset
	} else {
		f.rewind(l.firstStored(&f.flowRecord), l.end)
	}
	if f.unknown = l.isPartial(s) && f.Position < until; f.unknown {
		l.reportUnknown(f, until)
	}
	return nil
}

// firstStored returns the first offset that a flow has sent with its producer id, and that the log still has. It is not behind the
// cursor.
func (l *lookup) firstStored(r *flowRecord) int64 {
	return min(max(r.firstSent(), l.log.StartOffset()), r.Position)
}

// includeMerged handles a loss in a range that was merged with older ones (see record.remember). Their producer ids are not
// stored any more, so they are absent only if upstream has no batch of any producer in their place. All are sent again.
func (l *lookup) includeMerged(ctx context.Context, f *finding) error {
	from := max(f.From, l.log.StartOffset())
	if !f.Merged || from >= f.Base {
		return nil
	}
	floor, cut, err := l.floorOf(ctx, from)
	if err != nil {
		return err
	}
	s, err := l.scan(ctx, nil, floor, l.end, 0)
	if err != nil {
		return err
	}
	end := f.Position
	f.flowRecord, f.intactBelow = l.fromStart(f.flowRecord), 0
	if s.isFound() || l.isPartial(s) || cut {
		l.reportUnknown(f, end)
	}
	return nil
}

// reportUnknown reports the records from the cursor up to an offset.
func (l *lookup) reportUnknown(f *finding, end int64) {
	first, end := max(f.reached(), l.log.StartOffset()), min(end, f.End, l.log.EndOffset())
	if first < end {
		l.logger.Info("can't find out whether upstream has these records: sending them again", "target", l.up.Target.String(), "first", first, "last", end-1)
		l.reportUnproven(first, end, DoubtUnknown)
		l.hasReported = true
	}
}

// recordAt returns a stored record, with its corrected timestamp. It waits until the record is committed, since a new leader learns the high
// watermark a moment after its election. ok is false if the record can't be read, or ctx has ended.
func (l *lookup) recordAt(ctx context.Context, offset int64) (r batch.Record, ok bool) {
	if offset < l.log.StartOffset() || offset >= l.log.EndOffset() {
		return r, false
	}
	moved, cancel := l.log.Watch()
	defer cancel()
	for l.log.HighWatermark() <= offset {
		select {
		case <-moved:
		case <-ctx.Done():
			return r, false
		}
	}
	stored, err := l.log.Read(offset, nil, 1)
	if err != nil || len(stored) == 0 {
		return r, false
	}
	l.d.cfg.Shaper.Correct(stored)
	single, err := l.d.cfg.Shaper.Next(stored, nil, rebatch.Options{From: offset, MaxRecords: 1, Uncompressed: true})
	if err != nil {
		return r, false
	}
	return batch.RecordAt(single.Bytes, offset)
}

package segstore

import (
	"context"
	"slices"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/packed"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// Expiry advances each log's start offset past the batches that have exceeded their retention time, in whatever file
// they are. That hides them from all readers. The files are freed separately; see retention.go.
//
// A record expires late by at most retentionInterval + spanWidth + dropInterval, which is 40 s. On a follower that
// fetched it late, add segment.LagUnit + spanWidth.
const (
	// spanWidth is how much the ages of batches may differ if they share a span in a pack.
	spanWidth = 10 * time.Second
	// dropInterval is the time between two drops of a log's undrained records. Each drop makes the drain start over
	// with a new producer ID, and on a slow link it needs time to get ahead.
	dropInterval = 25 * time.Second
)

// expireInBackground expires records until ctx is canceled.
func (s *Store) expireInBackground(ctx context.Context) {
	for {
		s.expire()
		if retry.Sleep(ctx, retry.UntilNext(retentionInterval)) != nil {
			return
		}
	}
}

// expire expires the records of all logs.
func (s *Store) expire() {
	mustSave := s.readClocks()
	// The upstream may have more records than the stored cursors show. Give the drain time to find out, so that
	// those are not reported as dropped.
	cursorsAreExact := s.opened.Clean && s.unreplicated.Load()
	mayDrop := cursorsAreExact || s.clock.since(s.clock.ageBase) >= dropInterval
	clock := s.ageClock()
	for _, l := range s.Logs() {
		if l.expire(clock, mayDrop) {
			mustSave = true
		}
	}
	if mustSave {
		_ = s.SaveState() // after an error, a later commit has the entries
	}
}

// Expire drops the log's expired records right away if its stream has DropUndrained. The drain calls it before it
// sends the record at offset. undated reports that this record may yet prove to have expired, because it predates
// a power-off whose length is unknown until the source of Store.UseTime has a verified time.
func (l *Log) Expire(offset int64) (undated bool) {
	s := l.store
	if c, _ := s.Stream(l.Partition().Stream); !c.DropUndrained || c.RetentionTime == 0 {
		return false
	}
	learned := s.readClocks()
	clock := s.ageClock()
	if dropped := l.expire(clock, true); dropped || learned {
		_ = s.SaveState() // after an error, a later commit has the entries
	}
	if clock.unproven == 0 {
		return false
	}
	spans := l.spans(offset)
	return len(spans) > 0 && spans[0].Arrival.Age() < clock.unproven
}

// ExpireReleased makes the released records below end expire within seconds, whatever the stream's retention.
func (l *Log) ExpireReleased(end int64) { l.expiredBelow.Store(end) }

// expire advances the log's start past its expired records, and reports whether any were undrained. Those expire only
// with mayDrop.
func (l *Log) expire(clock ageClock, mayDrop bool) bool {
	if end := l.expiredBelow.Swap(0); end > l.StartOffset() {
		l.expireBelow(func() int64 { return min(end, l.Released()) }, func(segment.Arrival) bool { return true })
	}
	c, _ := l.store.Stream(l.Partition().Stream)
	// Tables and the downlink keep their state in their records, so those are only deleted along with their files.
	if c.RetentionTime == 0 || metadata.IsTable(c.Name) || metadata.IsDownlink(c.Name) {
		return false
	}
	l.expireBelow(l.Released, func(a segment.Arrival) bool {
		likely, _ := clock.since(a.Age())
		return likely+a.Lag().Duration() > c.RetentionTime
	})
	if !c.DropUndrained || !mayDrop {
		return false
	}
	limit := c.RetentionTime
	if _, sinceDrop := clock.since(l.get(&l.droppedAt)); l.Dropped() > 0 && sinceDrop < dropInterval {
		limit += dropInterval // only a newly proven gap makes records that old
	}
	return l.expireBelow(l.HighWatermark, func(a segment.Arrival) bool {
		_, proven := clock.since(a.Age())
		return proven+a.Lag().Duration() > limit
	})
}

// expireBelow advances the log's start past the expired batches below limit, and reports whether any were undrained.
func (l *Log) expireBelow(limit func() int64, isExpired func(segment.Arrival) bool) bool {
	b := l.visible()
	end := min(b.limit, limit())
	last := l.lastExpired(b, end, isExpired)
	if last.Next > b.start && last.Next >= end && end < l.EndOffset() { // end may be inside a span, or even a batch
		raw, _ := l.read(end, l.synced(), nil, 1)
		h, err := batch.ParseHeader(raw)
		if err != nil {
			return false // the drain reports it, and moves on
		}
		last.Next = h.BaseOffset
	}
	if last.Next <= b.start {
		return false
	}
	s := l.store
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	if l.Truncations() != b.truncations || limit() < last.Next { // it changed during the search
		return false
	}
	l.markSegments(last)
	dropped := l.deleteBelow(last.Next, last.Arrival.Age())
	l.warnDropped(dropped)
	return dropped > 0
}

// oldestSpan caches the first span of a log that has not expired, so that nothing is read until it has.
type oldestSpan struct {
	arrival segment.Arrival
	bounds  bounds // of the log, without the limit; the entry is valid until they change
}

// lastExpired returns the last of the expired spans at the start of the log, or the zero value if there are none. It
// stops at the span that reaches end.
func (l *Log) lastExpired(b bounds, end int64, isExpired func(segment.Arrival) bool) (last packed.Span) {
	oldest := l.oldest.Load()
	b.limit = 0
	isCached := oldest != nil && oldest.bounds == b
	if b.start >= end || (isCached && !isExpired(oldest.arrival)) {
		return last
	}
	// Skip whole files without reading them. This is also how records with unreadable spans expire.
	at := b.start
	for probe, above := at, end; at < above; probe = at + (above-at)/2 {
		if arrival := segment.NewArrival(l.ageOf(probe), 0); isExpired(arrival) {
			at = probe + 1
			last = packed.Span{Next: at, Arrival: arrival}
		} else {
			above = probe
		}
	}
	for at < end {
		spans := l.spans(at)
		if len(spans) == 0 {
			break
		}
		for _, span := range spans {
			if !isExpired(span.Arrival) {
				b.start = at
				l.oldest.Store(&oldestSpan{span.Arrival, b})
				return last
			}
			last = span
			at = span.Next
			if at >= end {
				break
			}
		}
	}
	return last
}

// markSegments makes retention look at the segments that may hold the log's records up to and including last.
// reclaimMu must be held.
func (l *Log) markSegments(last packed.Span) {
	first := extent{base: last.Next}
	l.mu.Lock()
	if len(l.extents) > 0 {
		first = l.extents[0]
	}
	l.mu.Unlock()
	if first.base >= last.Next {
		return
	}
	s := l.store
	for seg := s.segments.from(l.lane.index, first.segment); seg != nil; seg = s.segments.from(l.lane.index, seg.id+1) {
		seg.hasNewlyExpired = true
		if !seg.sealed.Load() || seg.age > last.Arrival.Age() {
			return
		}
	}
}

// spans returns some consecutive spans, starting with the one that contains offset. Records that the disk has lost
// count toward an adjacent span. The result is empty if the journal's index can't be read.
func (l *Log) spans(offset int64) (spans []packed.Span) {
	if packs := l.packsIn(offsets{offset, offset + 1}); len(packs) > 0 {
		return l.packedSpans(packs[0], offset)
	}
	r, _ := l.locate(offset, l.EndOffset()) // readers report the error
	for i, ref := range r.refs {
		spans = append(spans, packed.Span{Next: r.lastOffset(i) + 1, Arrival: ref.Arrival})
	}
	return spans
}

// packedSpans is like spans, for one block of a pack. An unreadable block is dated by the pack's newest record.
func (l *Log) packedSpans(p packView, offset int64) []packed.Span {
	index, _ := l.store.packReader.blocksOf(p.pack) // on error, the block may be missing
	block, found := blockAt(index, offset, p.Next)
	var spans []packed.Span
	if found {
		_ = l.store.packReader.withPack(p.pack, false, func(f vfs.File) (err error) { // readers report the error
			spans, err = p.ReadSpans(f, block)
			return err
		})
	}
	if len(spans) == 0 {
		spans = []packed.Span{{Next: block.Next, Arrival: segment.NewArrival(p.NewestAge, 0)}}
	}
	if i := slices.IndexFunc(spans, func(s packed.Span) bool { return s.Next >= p.offsets.next }); i >= 0 {
		spans = spans[:i+1] // the rest was truncated
		spans[i].Next = p.offsets.next
	}
	return slices.DeleteFunc(spans, func(s packed.Span) bool { return s.Next <= offset })
}

// arrivalReader looks up the arrivals of a log's batches in offset order. Batches of nearly the same age all get the
// arrival of the last one, so that they can share a span.
type arrivalReader struct {
	log   *Log
	clock ageClock
	spans []packed.Span
}

func (l *Log) newArrivalReader() arrivalReader {
	return arrivalReader{log: l, clock: l.store.ageClock()}
}

// at returns the arrival of the batch at offset. If that is unknown, it uses the store age fallback.
func (r *arrivalReader) at(offset, fallback int64) segment.Arrival {
	for len(r.spans) > 0 && r.spans[0].Next <= offset {
		r.spans = r.spans[1:]
	}
	if len(r.spans) == 0 {
		r.spans = r.log.spans(offset)
	}
	if len(r.spans) == 0 {
		return segment.NewArrival(fallback, 0)
	}
	period := func(a segment.Arrival) int64 { return a.Age() / spanWidth.Milliseconds() }
	for len(r.spans) > 1 {
		this := r.spans[0].Arrival
		next := r.spans[1].Arrival
		if period(this) != period(next) || this.Lag() != next.Lag() || r.clock.hasGapBetween(this.Age(), next.Age()) {
			break
		}
		r.spans = r.spans[1:]
	}
	return r.spans[0].Arrival
}

// Age returns how long ago the record at offset was stored, at least. Unlike its timestamp, that depends on neither a
// client nor a wall clock. ok is false if the log does not have the record, or its index can't be read.
func (l *Log) Age(offset int64) (age time.Duration, ok bool) {
	if offset < l.StartOffset() || offset >= l.EndOffset() {
		return 0, false
	}
	spans := l.spans(offset)
	if len(spans) == 0 {
		return 0, false
	}
	_, proven := l.store.ageClock().since(spans[0].Arrival.Age())
	return proven + spans[0].Arrival.Lag().Duration(), true
}

// Lags returns how old each of the given consecutive batches of the log is at least, for a follower to use as
// Entry.Lag. The result ends before the first batch whose lag is 0.
func (l *Log) Lags(batches []byte) (lags []segment.Lag) {
	r := l.newArrivalReader()
	for h := range batch.All(batches) {
		arrival := r.at(h.BaseOffset, r.clock.now)
		_, proven := r.clock.since(arrival.Age())
		lag := segment.LagOf(proven + arrival.Lag().Duration())
		if lag == 0 {
			break
		}
		lags = append(lags, lag)
	}
	return lags
}

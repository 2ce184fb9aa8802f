package segstore

import (
	"math"
	"slices"
	"time"

	"cistern/segstore/segment"
)

// clockErrorMax is how much the clocks of gateways may differ in a search by time. It only matters for batches with
// unknown times.
const clockErrorMax = 10 * time.Minute

// OffsetForTime returns the first offset, from `from` on, that may have a record of this time (in ms since 1970) or a
// later one. It returns the high watermark if no record has. Times need not be in order.
//
// It reads the summaries of a few segments or the index of a pack, and no records. So there may be only older records in the same segment or block behind
// the offset: read some of them, and call OffsetForTime again.
func (l *Log) OffsetForTime(from, time int64) int64 {
	l.mu.Lock()
	extents, found := slices.Clone(l.extents), l.hw
	l.mu.Unlock()
	for i, x := range extents {
		next := extent{segment: math.MaxUint64, base: found}
		if i+1 < len(extents) {
			next = extents[i+1]
		}
		if next.base <= from || x.times < segment.LatestTime(time) && x.times&segment.TimesUnknown == 0 {
			continue
		}
		if at := l.searchExtent(x, next, from, time); at < next.base {
			found = min(found, at)
			break
		}
	}
	if p := l.store.inMemory.of(l); p != nil && p.next > from { // no file has its records
		found = min(found, max(from, p.first))
	}
	return l.offsetForTimeInPacks(from, found, time)
}

// searchExtent is like OffsetForTime for the segments from x to next. It returns next.base or more if none has such a record.
func (l *Log) searchExtent(x, next extent, from, time int64) int64 {
	at := max(from, x.base)
	for seg := l.store.segmentFrom(l.lane.index, x.segment); seg != nil && seg.id < next.segment; seg = l.store.segmentFrom(l.lane.index, seg.id+1) {
		if !seg.sealed.Load() && seg.id == x.segment {
			return at
		}
		if !seg.sealed.Load() || !l.store.mayHave(seg.age, x.times, time) {
			continue
		}
		index, err := l.store.summary(seg)
		if err != nil {
			return at
		}
		if e := index[l.ref]; e != nil && e.Next > at {
			if at = max(at, e.Base); l.store.mayHave(seg.age, e.Times, time) {
				return at
			}
			at = e.Next
		}
	}
	return next.base
}

// mayHave reports whether batches that were committed up to an age may have this time or a later one. Batches with
// unknown times are not later than their commit. Its time is known, since the store's age does not depend on clocks.
func (s *Store) mayHave(age int64, t segment.Times, time int64) bool {
	if t >= segment.LatestTime(time) {
		return true
	}
	sealed := s.cfg.Clock.Wall().Add(clockErrorMax - s.since(age))
	return t&segment.TimesUnknown != 0 && sealed.UnixMilli() >= time
}

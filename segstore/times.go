package segstore

import (
	"math"
	"slices"
	"time"

	"cistern/segstore/segment"
)

// maxClockError is the clock skew between gateways that a search by time tolerates. It only matters for
// batches whose timestamps are unknown.
const maxClockError = 10 * time.Minute

// OffsetForTime returns the first offset at or after from that may hold a record with a timestamp of time
// (Unix ms) or later. It returns the high watermark if there is no such record. Timestamps need not be in
// order.
//
// It reads only the summaries of a few segments or the index of a pack, never the records themselves. The
// rest of the segment or block at the returned offset may therefore hold only older records. In that case,
// read some of them and call OffsetForTime again.
func (l *Log) OffsetForTime(from, time int64) int64 {
	l.mu.Lock()
	extents := slices.Clone(l.extents)
	found := l.hw
	l.mu.Unlock()
	for i, x := range extents {
		next := extent{segment: math.MaxUint64, base: found}
		if i+1 < len(extents) {
			next = extents[i+1]
		}
		if next.base <= from || (x.times < segment.LatestTime(time) && x.times&segment.TimesUnknown == 0) {
			continue
		}
		if at := l.searchExtent(x, next, from, time); at < next.base {
			found = min(found, at)
			break
		}
	}
	if p := l.store.inMemory.of(l); p != nil && p.next > from { // these records are not in any file
		found = min(found, max(from, p.first))
	}
	return l.offsetForTimeInPacks(from, found, time)
}

// searchExtent is like OffsetForTime, but searches the segments from x up to next. It returns at least
// next.base if none of them has a matching record.
func (l *Log) searchExtent(x, next extent, from, time int64) int64 {
	at := max(from, x.base)
	for seg := l.store.segments.from(l.lane.index, x.segment); seg != nil && seg.id < next.segment; seg = l.store.segments.from(l.lane.index, seg.id+1) {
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
			at = max(at, e.Base)
			if l.store.mayHave(seg.age, e.Times, time) {
				return at
			}
			at = e.Next
		}
	}
	return next.base
}

// mayHave reports whether batches committed by the given store age may have a timestamp of time or later. A
// batch with unknown timestamps cannot be newer than its commit, and the commit's time is known because the
// store age does not depend on the wall clock.
func (s *Store) mayHave(age int64, t segment.Times, time int64) bool {
	if t >= segment.LatestTime(time) {
		return true
	}
	sealed := s.timeOfDay().Add(maxClockError - s.clock.since(age))
	return t&segment.TimesUnknown != 0 && sealed.UnixMilli() >= time
}

// timeOfDay returns the time according to the source of UseTime, or else to the wall clock. Without a time service, the
// wall clock stays wrong after the gateway has learned the time.
func (s *Store) timeOfDay() time.Time {
	s.downtime.mu.Lock()
	trusted := s.downtime.trusted
	s.downtime.mu.Unlock()
	if trusted != nil {
		if reading := trusted(); !reading.Latest.IsZero() {
			return reading.Latest
		}
	}
	return s.clock.Wall()
}

package segstore

import (
	"context"
	"errors"
	"math"
	"time"

	"cistern/gossip/metadata"
)

// The local reserve keeps a site working when its backlog has filled the store. Records that are never drained (streams with
// drain = false, and tables) may use all slots that records can have. The backlog must leave some of them free, or filled with
// records that may be dropped. Local records then recycle these slots, so they are never rejected because of an outage.

// demand is what a lane needs room for. A higher one gets room that a lower one does not.
type demand int

const (
	forBacklog demand = iota // records of streams that drain
	forLocal                 // other records
	forFacts                 // and truncations: without them no segment could be freed
)

// demand returns the demand of the log's records.
func (l *Log) demand() demand {
	if l.isLocal.Load() {
		return forLocal
	}
	return forBacklog
}

const (
	localShare    = 64 // the local reserve is 1/localShare of a large store
	maxLocalSlots = 32
	// A store with fewer slots than this has a reserve only for a stream with drain = false, and with less than half of them none.
	minSlotsForReserve = 16
)

// localSlots returns the size of the local reserve.
func (s *Store) localSlots() int {
	// Other files that fill the file system must not turn the store into one that is too small for a reserve.
	intended := int(s.pool.maxBytes / s.pool.size)
	if s.isCrowded {
		intended = max(intended, minSlotsForReserve)
	}
	if intended < minSlotsForReserve/2 || intended < minSlotsForReserve && !s.hasLocalStream() {
		return 0
	}
	usable := s.pool.usableSlots()
	wanted := min(max(usable/localShare, s.minLocalSlots()), intended/reserveShare, maxLocalSlots)
	return max(0, min(wanted, usable-s.workingSlots()))
}

// minLocalSlots returns the number of slots that local records need to go on forever. Each lane needs a segment without a
// backlog. One more slot takes the next segment, and one the tables' packed files.
func (s *Store) minLocalSlots() int { return max(s.usedLanes(), 1) + 2 }

// workingSlots returns the number of slots without which no backlog can pass: the reserved ones, one for each lane, and the next one.
func (s *Store) workingSlots() int { return s.reservedSlots() + max(s.usedLanes(), 1) + 1 }

// spareSlots returns the number of slots that are made in advance. They include the smallest local reserve, since space that is
// merely free can be taken by other files.
func (s *Store) spareSlots() int {
	if s.localSlots() == 0 {
		return SpareSegments
	}
	return s.reservedSlots() + s.minLocalSlots() + 1
}

// extendLimit lets the files exceed MaxBytes as far as the local reserve is occupied: by the backlog, as after the limit was
// lowered, or by tables that have grown during an outage. The backlog gets none of that room, so the extension shrinks with it.
// extendLimit reports whether there is more room now. The first call may read many footers.
func (s *Store) extendLimit() bool {
	if s.localSlots() == 0 {
		return s.pool.setLimit(0, 0)
	}
	others := s.pinnedBytes() + int64(s.reservedSlots()+s.minLocalSlots())*s.cfg.SegmentBytes
	records, files := s.tableBytes()
	// Only records raise the limit, so that the local records between them can't. But when a table is compacted, the limit has to
	// cover its segments until they are repacked, which takes room.
	return s.pool.setLimit(others+records, others+files)
}

// tableBytes returns the size of the tables' logs, and that of the segments and packs with records that they still need. Each table
// limits its live values, and compacts its log to a few times their size. Pinned logs count as tables: see Log.Pin.
func (s *Store) tableBytes() (records, files int64) {
	segments := map[uint64]bool{}
	for _, g := range s.Logs() {
		if !g.isLiveState() {
			continue
		}
		released := g.Released()
		for _, p := range g.packsIn(allOffsets) {
			if records += p.diskBytes(); p.offsets.next > released {
				files += p.diskBytes()
			}
		}
		g.mu.Lock()
		records += g.bytes
		for i, x := range g.extents {
			if i+1 == len(g.extents) || g.extents[i+1].base > released {
				segments[x.segment] = true
			}
		}
		g.mu.Unlock()
	}
	for id := range segments {
		if seg := s.segment(id); seg != nil && seg.sealed.Load() {
			files += seg.size
		}
	}
	return min(records, files), files // replaced values count as records until they are freed
}

// pinnedBytes returns the size of the sealed segments and packs with a backlog that may not be dropped.
func (s *Store) pinnedBytes() (bytes int64) {
	for _, g := range s.Logs() {
		for _, p := range g.packsIn(allOffsets) {
			if !g.isLocal.Load() && s.needs(need{g, p.offsets.next}, mayDrop) {
				bytes += p.diskBytes()
			}
		}
	}
	for lane := range uint8(len(s.lanes)) {
		for seg := s.segmentFrom(lane, 0); seg != nil && seg.sealed.Load(); seg = s.segmentFrom(lane, seg.id+1) {
			if !s.isNeeded(seg) {
				continue
			}
			if n := seg.need.Load(); n == nil || n.isBacklog() {
				bytes += seg.size
			}
		}
	}
	return bytes
}

func (s *Store) hasLocalStream() bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, c := range s.streams {
		if !c.Drains() && !metadata.IsReserved(c.Name) {
			return true
		}
	}
	return false
}

// isFullFor reports whether the lane had no room when it last searched for some.
func (l *lane) isFullFor(d demand) bool { return d != forFacts && l.full[d].Load() }

// noteRoom stores the result of a search for room. Room for a demand is also room for higher ones, and a lack of room is
// also one for lower ones.
func (l *lane) noteRoom(d demand, err error) {
	if d == forFacts {
		return
	}
	isFull := errors.Is(err, ErrFull)
	l.full[d].Store(isFull)
	if isFull {
		l.full[forBacklog].Store(true)
	} else {
		l.full[forLocal].Store(false)
	}
}

// findRecordRoom makes room for records to take a number of slots, or returns ErrFull.
func (s *Store) findRecordRoom(l *lane, slots int, d demand) error {
	keep := 0
	if d == forBacklog {
		keep = s.localSlots() + s.pool.extraSlots()
	}
	now := s.cfg.Clock.Mono()
	if s.pool.room() < s.reservedSlots()+slots+keep {
		if l.isFullFor(d) && now-time.Duration(s.reclaimLast.Load()) < fullRetry {
			return ErrFull
		}
		s.reclaimLast.Store(int64(now))
	}
	if keep > 0 && !s.repackUntilFreeable(l, slots+keep) {
		return ErrFull
	}
	return s.findRoom(l, s.reservedSlots()+slots, d)
}

// repackUntilFreeable reports whether a number of slots can be freed, after repacking if necessary. It frees only what has a
// copy in packs, since subscribers may still need the records in the local reserve.
func (s *Store) repackUntilFreeable(l *lane, slots int) bool {
	for !s.canFree(slots) {
		// Repacking works in the space of the reserved slots, which its last pass may have used.
		hasProgress := s.findRoom(l, s.reservedSlots(), forBacklog) == nil && s.repackForRoom()
		for s.freeOldest(0, keepAll) || s.freeReplacedPacks(math.MaxInt64) {
			hasProgress = true
		}
		if !hasProgress {
			return s.canFree(slots) // another lane or Run may have made room meanwhile
		}
	}
	return true
}

// repackReserve repacks one segment that only the live values of tables keep from being freed, and reports whether it did. Unlike
// other passes it ignores packLimit and the pause after a failure, since a backlog that does not fit causes both.
func (s *Store) repackReserve() bool {
	s.repacker.acquire()
	defer s.repacker.release()
	ctx, before := context.Background(), s.repacker.progress.Load()
	_, room := s.pool.packRoom()
	for _, l := range s.lanes {
		for seg := s.segmentFrom(l.index, 0); s.mayRepack(seg, true); seg = s.segmentFrom(l.index, seg.id+1) {
			if s.isNeeded(seg) {
				continue
			}
			if plan, ok := s.planSegment(ctx, seg, true); ok && plan.bytes <= room {
				// Unless small packs are merged, one for each recycled segment would use up the reserve. The old and the
				// new copy have to share the space of one slot.
				s.noteRepackResult(ctx, s.runPass(ctx, []segmentPlan{plan}, min(room, s.cfg.SegmentBytes/4), true))
				return s.repacker.progress.Load() != before
			}
		}
	}
	return false
}

// canFree reports whether records could have this many more slots, if all were dropped that may be.
func (s *Store) canFree(slots int) bool {
	missing := int64(slots+s.reservedSlots()-s.pool.roomOnDisk()) * s.cfg.SegmentBytes
	return missing <= 0 || s.droppableBytes(context.Background(), missing) >= missing
}

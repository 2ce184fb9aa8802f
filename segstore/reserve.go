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
	all := s.pool.usableSlots()
	if all < minSlotsForReserve/2 || all < minSlotsForReserve && !s.hasLocalStream() {
		return 0
	}
	// Each lane needs a segment without a backlog. One more slot takes the next segment, and one the tables' packed files.
	needed := max(s.usedLanes(), 1) + 2
	return min(max(all/localShare, needed), all/reserveShare, maxLocalSlots)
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
		keep = s.localSlots()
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
				s.noteRepackResult(ctx, s.runPass(ctx, []segmentPlan{plan}, true))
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

package segstore

import (
	"errors"

	"cistern/gossip/metadata"
)

// The local reserve keeps a site working after its backlog has filled the store. Records that are never
// drained (tables, and streams with drain = false) may use every slot available to records, whereas the
// backlog must leave some slots free or filled with droppable records. Local records recycle those slots, so
// they are never rejected because of an outage.

// spaceClass classifies what a lane needs space for. A higher class may use space that is denied to a lower one.
type spaceClass int

const (
	forBacklog spaceClass = iota // records of streams that are drained
	forLocal                     // all other records
	forState                     // state entries and truncations, without which no segment could be freed
)

// spaceClass returns the space class of the log's records.
func (l *Log) spaceClass() spaceClass {
	if l.local.Load() {
		return forLocal
	}
	return forBacklog
}

const (
	localDivisor  = 64 // the local reserve is 1/localDivisor of a large store
	maxLocalSlots = 32
	// A store with fewer slots than this has a reserve only if some stream has drain = false. With fewer than
	// half this many, it never has one.
	minSlotsForReserve = 16
)

// localSlots returns the size of the local reserve, in slots.
func (s *Store) localSlots() int {
	// Unrelated files filling up the file system must not make the store look too small for a reserve.
	intended := int(s.pool.maxBytes / s.pool.size)
	if s.crowded {
		intended = max(intended, minSlotsForReserve)
	}
	if intended < minSlotsForReserve/2 || (intended < minSlotsForReserve && !s.hasLocalStream()) {
		return 0
	}
	usable := s.pool.usableSlots()
	wanted := min(max(usable/localDivisor, s.minLocalSlots()), intended/reserveDivisor, maxLocalSlots)
	return max(0, min(wanted, usable-s.workingSlots()))
}

// minLocalSlots returns the number of slots needed to keep writing local records indefinitely: one
// backlog-free segment per lane, one slot for the next segment, and one for the tables' packed files.
func (s *Store) minLocalSlots() int { return s.usedLanes() + 2 }

// workingSlots returns the minimum number of slots needed to pass any backlog through the store: the reserved
// slots, one per lane, and one for the next segment.
func (s *Store) workingSlots() int { return s.reservedSlots() + s.usedLanes() + 1 }

// spareSlots returns the number of slots to create in advance. This includes the minimum local reserve,
// because space that is merely free could be taken by other files.
func (s *Store) spareSlots() int {
	if s.localSlots() == 0 {
		return SpareSegments
	}
	return s.reservedSlots() + s.minLocalSlots() + 1
}

// extendLimit lets the files exceed MaxBytes to the extent that the local reserve is occupied, either by the
// backlog (for example after the limit was lowered) or by tables that grew during an outage. The backlog
// cannot use the extra space, so the extension shrinks as the backlog does. extendLimit reports whether more
// space is now available. The first call may read many footers.
func (s *Store) extendLimit() bool {
	if s.localSlots() == 0 {
		return s.pool.setLimit(0, 0)
	}
	others := s.neededBacklogBytes() + int64(s.reservedSlots()+s.minLocalSlots())*s.cfg.SegmentBytes
	records, files := s.tableBytes()
	// Only the tables' own records raise the limit, not the local records interleaved with them. When a table
	// is compacted, however, the limit has to cover its segments until they are repacked, which itself needs
	// space.
	return s.pool.setLimit(others+records, others+files)
}

// tableBytes returns the size of the tables' logs, and the size of the segments and packs holding records
// that the tables still need. Each table limits its live values and compacts its log to a small multiple of
// their size. Pinned logs count as tables; see Log.Pin.
func (s *Store) tableBytes() (records, files int64) {
	segments := map[uint64]bool{}
	for _, l := range s.Logs() {
		if !l.isLiveState() {
			continue
		}
		released := l.Released()
		for _, p := range l.packsIn(allOffsets) {
			records += p.diskBytes()
			if p.offsets.next > released {
				files += p.diskBytes()
			}
		}
		l.mu.Lock()
		records += l.bytes
		for i, x := range l.extents {
			if i+1 == len(l.extents) || l.extents[i+1].base > released {
				segments[x.segment] = true
			}
		}
		l.mu.Unlock()
	}
	for id := range segments {
		if seg := s.segments.get(id); seg != nil && seg.sealed.Load() {
			files += seg.size
		}
	}
	return min(records, files), files // superseded values count as records until they are freed
}

// neededBacklogBytes returns the size of the sealed segments and packs that hold a backlog that may not be dropped.
func (s *Store) neededBacklogBytes() (bytes int64) {
	for _, l := range s.Logs() {
		for _, p := range l.packsIn(allOffsets) {
			if !l.local.Load() && l.needs(p.offsets.next, allowDroppable) {
				bytes += p.diskBytes()
			}
		}
	}
	for _, ln := range s.lanes {
		for seg := range s.segments.sealed(ln.index) {
			if !s.isNeeded(seg) {
				continue
			}
			if n := seg.neededBy.Load(); n == nil || n.isBacklog() {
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
		// Without a reserve, a full store could not be drained past a record that the upstream rejects.
		if c.Name == metadata.DeadLettersStream || (!c.Drains() && !metadata.IsReserved(c.Name)) {
			return true
		}
	}
	return false
}

// isFullFor reports whether the lane's last search for space in a class failed.
func (ln *lane) isFullFor(class spaceClass) bool { return class != forState && ln.full[class].Load() }

// setFull records the result of a search for space. Space for one class implies space for the higher
// classes, and a lack of space applies to the lower classes too.
func (ln *lane) setFull(class spaceClass, err error) {
	if class == forState {
		return
	}
	full := errors.Is(err, ErrFull)
	ln.full[class].Store(full)
	if full {
		ln.full[forBacklog].Store(true)
	} else {
		ln.full[forLocal].Store(false)
	}
}

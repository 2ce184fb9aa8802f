package segstore

import (
	"context"
	"math"
	"time"

	"cistern/gossip/base/chans"
)

// recordRange identifies the records of a log, up to an offset, that may keep a segment from being freed.
type recordRange struct {
	log  *Log // nil if the segment is not needed
	next int64
}

// isBacklog reports whether the records belong to a stream that is drained.
func (r recordRange) isBacklog() bool { return r.log != nil && !r.log.local.Load() }

// AvailableBytes estimates how many more bytes of backlog the store can hold: the free slots plus the droppable
// segments and packs, minus the local reserve. It stops counting once it exceeds atMost or ctx is canceled.
// The first call may read many footers.
func (s *Store) AvailableBytes(ctx context.Context, atMost int64) int64 {
	free := int64(s.pool.freeSlots()-s.reservedSlots()-s.localSlots()-s.pool.extraSlots())*s.cfg.SegmentBytes + s.activeRemaining.Load()
	return max(0, free+s.droppableBytes(ctx, atMost-free))
}

// UsableBytes returns the size that the store can currently reach: its limit, or less if the file system is smaller.
func (s *Store) UsableBytes() int64 {
	free, err := s.fs.Free(s.cfg.segmentDir())
	if err != nil {
		return s.pool.maxBytes
	}
	total, _, _ := s.pool.usage()
	return total + min(free, s.pool.maxBytes-total)
}

// droppableBytes returns the size of the sealed segments and packs that may be dropped. It stops counting
// once it exceeds atMost or ctx is canceled.
func (s *Store) droppableBytes(ctx context.Context, atMost int64) (bytes int64) {
	for _, l := range s.Logs() {
		for _, p := range l.packsIn(allOffsets) {
			if bytes > atMost || l.needs(p.offsets.next, mayDrop) {
				break
			}
			bytes += p.diskBytes()
		}
	}
	for lane := range uint8(len(s.lanes)) {
		for seg := s.segments.from(lane, 0); seg != nil && seg.sealed.Load(); seg = s.segments.from(lane, seg.id+1) {
			if bytes > atMost || ctx.Err() != nil {
				return bytes
			}
			if !s.isNeeded(seg) {
				bytes += seg.size
			}
		}
	}
	return bytes
}

// isNeeded reports whether a sealed segment holds records that may not be dropped. It caches the reason and
// rereads the footer only when that reason no longer applies. Tables and pinned logs do not count, since
// their few records are repacked when space is needed.
func (s *Store) isNeeded(seg *segmentInfo) bool {
	if n := seg.neededBy.Load(); n != nil && (n.log == nil || n.log.needs(n.next, mayDrop)) {
		return n.log != nil
	}
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	if s.segments.get(seg.id) == nil { // freed in the meantime
		return false
	}
	x, err := s.summary(seg)
	if err != nil {
		return true
	}
	var found recordRange
	for ref, e := range x {
		if found.isBacklog() { // this is the reason that pinnedBytes looks for
			break
		}
		if l := s.logByRef(ref); l != nil && !l.isLiveState() {
			if n := (recordRange{l, l.liveEnd(seg.id, e.Base, e.Next)}); n.next > e.Base && n.log.needs(n.next, mayDrop) && !l.isPacked(offsets{e.Base, n.next}) {
				found = n
			}
		}
	}
	seg.neededBy.Store(&found)
	return found.log != nil
}

// needs reports whether the log still holds records below next that are unacknowledged or that the rule does not
// allow dropping.
func (l *Log) needs(next int64, rule dropRule) bool {
	c, _ := l.store.Stream(l.Partition().Stream)
	return next > l.StartOffset() && (next > l.HighWatermark() || !rule(l, c, next))
}

const (
	// rotationPeriod is how long the journal keeps all of its pool.journalSlots after it has filled a segment that was
	// then repacked. It only grows to that size if it is four times as busy, so that it does not keep deleting and
	// creating slots.
	rotationPeriod = 2 * time.Hour
	// surplusDelay is how long slots must be surplus before they are deleted. A busy journal reuses them sooner.
	surplusDelay = 15 * time.Second
	slackSlots   = 2 // kept because segments are often freed a few at a time
)

// keptSlots returns the number of unused slots that are not returned to the file system.
func (s *Store) keptSlots() int {
	keep := s.spareSlots() + slackSlots
	if age := s.repackedAge.Load(); age > 0 && s.clock.since(age) < rotationPeriod {
		return max(keep, s.pool.journalSlots())
	}
	return keep
}

// findSurplus decides whether trimJournal should delete unused slots.
func (s *Store) findSurplus() {
	now := s.clock.Mono()
	if _, unused, _ := s.pool.usage(); unused <= int64(s.keptSlots())*s.pool.size {
		s.noSurplusAt = now
	}
	surplus := now-s.noSurplusAt >= surplusDelay
	s.pool.hasSurplus.Store(surplus)
	if surplus {
		chans.Wake(s.repackDue)
	}
}

// trimJournal deletes spare slots that exceed the limit, or that the journal does not need.
func (s *Store) trimJournal(ctx context.Context) {
	if s.pool.isOverdrawn() || s.pool.extraSlots() > 0 {
		s.extendLimit()
		for s.pool.freeSlots() <= 0 && s.freeOldest(0, releasedBelow) { // otherwise an idle store would keep its drained backlog beyond the limit
		}
	}
	for ctx.Err() == nil {
		keep := math.MaxInt
		switch {
		case s.pool.exceedsLimit():
			keep = 1
		case s.pool.hasSurplus.Load():
			keep = s.keptSlots()
		}
		if !s.deleteSlot(keep) {
			return
		}
		s.clock.Sleep(repackPause)
	}
}

// makeSpace removes unused files and reports whether there were any. It keeps the last spare slot, without
// which a full segment could never be followed by the snapshot that makes freed slots usable.
func (s *Store) makeSpace() bool { return s.pool.removeFreedPacks() || s.deleteSlot(1) }

// deleteSlot deletes the file of a spare slot if there are more than keep of them. It writes the manifest
// first, because Open would otherwise mistake the missing file for a lost segment.
func (s *Store) deleteSlot(keep int) bool {
	slot, ok := s.pool.withdraw(keep)
	if !ok {
		return false
	}
	if s.writeManifest(false) != nil || s.closing.Load() || !s.pool.deleteWithdrawn(slot) {
		s.pool.restore(slot)
		return false
	}
	s.files.forget(slotFile(slot)) // a late reader may have reopened it, and an open file keeps its space
	return true
}

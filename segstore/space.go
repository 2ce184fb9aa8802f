package segstore

import (
	"context"
)

// recordRange identifies the records of a log, up to an offset, that may keep a segment from being freed.
type recordRange struct {
	log  *Log // nil if the segment is not needed
	next int64
}

// isBacklog reports whether the records belong to a stream that is drained.
func (n recordRange) isBacklog() bool { return n.log != nil && !n.log.local.Load() }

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
	for _, g := range s.Logs() {
		for _, p := range g.packsIn(allOffsets) {
			if bytes > atMost || s.needs(recordRange{g, p.offsets.next}, mayDrop) {
				break
			}
			bytes += p.diskBytes()
		}
	}
	for lane := range uint8(len(s.lanes)) {
		for seg := s.segmentFrom(lane, 0); seg != nil && seg.sealed.Load(); seg = s.segmentFrom(lane, seg.id+1) {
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
	if n := seg.neededBy.Load(); n != nil && (n.log == nil || s.needs(*n, mayDrop)) {
		return n.log != nil
	}
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	if s.segment(seg.id) == nil { // freed in the meantime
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
		if g := s.logByRef(ref); g != nil && !g.isLiveState() {
			if n := (recordRange{g, g.liveEnd(seg.id, e.Base, e.Next)}); n.next > e.Base && s.needs(n, mayDrop) && !g.isPacked(offsets{e.Base, n.next}) {
				found = n
			}
		}
	}
	seg.neededBy.Store(&found)
	return found.log != nil
}

// needs reports whether the log still holds records in n that are unacknowledged or that the rule does not
// allow dropping.
func (s *Store) needs(n recordRange, may dropRule) bool {
	c, _ := s.Stream(n.log.Partition().Stream)
	return n.next > n.log.StartOffset() && (n.next > n.log.HighWatermark() || !may(n.log, c, n.next))
}

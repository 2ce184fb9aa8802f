package segstore

import (
	"errors"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// retentionInterval is the interval at which Run frees expired segments. It does so earlier
// after a segment was sealed, or if flash is full.
const retentionInterval = 5 * time.Second

// fullRetry is the pause after a search that found no room.
const fullRetry = 200 * time.Millisecond

// takeSlot returns a slot for a new segment of l. If there is none, it frees the oldest segments
// that may be dropped, beginning with the lane of the lowest priority. If facts is set, it may use the
// last slots, and make a new one beyond the limit.
func (s *Store) takeSlot(l *lane, facts bool) (uint32, error) {
	if facts {
		for s.pool.room() <= 0 && s.freeReleased() {
		}
		if err := l.listLive(); err != nil {
			return 0, err
		}
		return s.pool.take(0)
	}
	for {
		if err := s.findRoom(l, s.reservedSlots()+1); err != nil {
			return 0, err
		}
		if err := l.listLive(); err != nil {
			return 0, err
		}
		slot, err := s.pool.take(s.reservedSlots())
		if !errors.Is(err, ErrFull) || s.pool.room() > s.reservedSlots() {
			return slot, err
		}
	}
}

// reservedSlots returns the number of slots that records must leave free. Small facts need one if flash is
// full, since drain positions must be saved before segments can be freed. And each lane needs one: a
// freed slot can be used only when the lane's next snapshot is on flash.
func (s *Store) reservedSlots() int {
	lanes := 0
	for _, l := range s.lanes {
		if l.needed.Load() > 0 {
			lanes++
		}
	}
	return min(max(lanes, 1), max(1, int(s.pool.maxBytes/s.pool.size/reserveShare)))
}

// The reserve is at most 1/reserveShare of a store.
const reserveShare = 4

// findRoom frees segments until the given number of slots is free.
func (s *Store) findRoom(l *lane, slots int) error {
	if s.pool.room() >= slots {
		return nil
	}
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	now := s.cfg.Clock.Mono()
	if l.full.Load() && now-s.reclaimLast < fullRetry {
		return ErrFull
	}
	s.reclaimLast = now
	for s.pool.room() < slots {
		if !s.freeOldest(l.index) {
			return ErrFull
		}
	}
	return nil
}

// freeOldest frees the oldest segment that may be dropped if lane needs a slot. First it searches all lanes
// for a released segment. Then it searches lanes without a higher priority for a segment whose streams allow
// undrained records to be dropped.
func (s *Store) freeOldest(lane uint8) bool {
	if s.freeReleased() {
		return true
	}
	for i := len(s.lanes) - 1; i >= int(lane); i-- {
		if s.freeFirst(uint8(i), mayDrop) {
			return true
		}
	}
	return false
}

func (s *Store) freeReleased() bool {
	for i := len(s.lanes) - 1; i >= 0; i-- {
		if s.freeFirst(uint8(i), releasedBelow) {
			return true
		}
	}
	return false
}

// releasedBelow reports whether the records below next were released. mayDrop also allows records that the
// stream's policy drops when flash is full.
func releasedBelow(g *Log, _ metadata.StreamConfig, next int64) bool { return g.Released() >= next }

func mayDrop(g *Log, c metadata.StreamConfig, next int64) bool {
	return c.WhenFull == metadata.DropOldest || releasedBelow(g, c, next)
}

// freeFirst frees the lane's oldest segment for which may returns true for all logs.
func (s *Store) freeFirst(lane uint8, may func(*Log, metadata.StreamConfig, int64) bool) bool {
	for seg := s.segmentFrom(lane, 0); seg != nil && seg.sealed.Load(); seg = s.segmentFrom(lane, seg.id+1) {
		if s.free(seg, may) {
			return true
		}
	}
	return false
}

// retain frees the segments in which all records have expired, the oldest first.
func (s *Store) retain() {
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	now := s.age()
	for i := range s.lanes {
		for {
			seg := s.segmentFrom(uint8(i), 0)
			if seg == nil || !seg.sealed.Load() || !s.free(seg, s.expired(now-seg.age)) {
				break
			}
		}
	}
}

// reopenLanes searches for room for full lanes. Producers submit nothing to a full lane, so no
// commit would search.
func (s *Store) reopenLanes() {
	for _, l := range s.lanes {
		if l.full.Load() {
			s.reclaimMu.Lock()
			s.reclaimLast = s.cfg.Clock.Mono() - fullRetry
			s.reclaimMu.Unlock()
			l.full.Store(s.findRoom(l, s.reservedSlots()+1) != nil)
		}
	}
	for _, l := range s.lanes { // the lane that needs a slot may have no room for the list
		l.work.Lock()
		l.listLive() // its error latches the lane
		l.work.Unlock()
	}
}

// expired returns a condition for the function free. It holds if a log's records in a segment of this age, in ms,
// have expired.
func (s *Store) expired(age int64) func(*Log, metadata.StreamConfig, int64) bool {
	return func(g *Log, c metadata.StreamConfig, next int64) bool {
		old := c.RetentionTime > 0 && age > c.RetentionTime.Milliseconds()
		large := c.RetentionBytes > 0 && s.streamBytes(c) > c.RetentionBytes
		return (old || large) && (c.DropUndrained || g.Released() >= next)
	}
}

func (s *Store) streamBytes(c metadata.StreamConfig) (sum int64) {
	for p := range c.Partitions {
		if g := s.Log(metadata.PartitionID{Stream: c.Name, Partition: p}); g != nil {
			sum += g.Bytes()
		}
	}
	return sum
}

// free frees a sealed segment if may allows it for each log that still has records there. Records above
// the high watermark are never freed. Undrained ones are counted as dropped, and logged.
func (s *Store) free(seg *segmentInfo, may func(*Log, metadata.StreamConfig, int64) bool) bool {
	if seg.id >= s.lanes[seg.lane].needed.Load() {
		return false // its snapshot has facts that no later one has
	}
	x, err := s.summary(seg)
	if err != nil {
		s.log.Error("segment can't be freed: its footer can't be read", "segment", seg.id, "error", err)
		return false
	}
	if !s.canFree(seg, x, may) {
		return false
	}
	if before := s.segmentBefore(seg); before != nil {
		s.syncFooter(before)
	}
	for ref, e := range x {
		if e.Bytes > 0 {
			s.advancePast(s.logByRef(ref), seg.id, e)
		}
	}
	s.removeSegment(seg)
	s.index.drop(seg.id)
	s.files.forget(seg.slot)
	if seg.size != s.cfg.SegmentBytes {
		// Made when segments had another size: not used again.
		s.pool.discard(seg.slot, seg.size)
		return true
	}
	s.pool.free(seg.slot)
	return true
}

// syncFooter syncs a segment that outlives the next one. Without a footer, Open takes the end of its commits from the next
// segment: see seqEnd. A failure does not stop retention, since a full card would stop the lane.
func (s *Store) syncFooter(seg *segmentInfo) {
	file, err := s.fs.Open(s.pool.path(seg.slot))
	if err == nil {
		err = errors.Join(file.Sync(), file.Close())
	}
	if err != nil {
		s.log.Warn("footer not synced; after a power cut the segment may count as damaged", "segment", seg.id, "error", err)
	}
}

// canFree reports whether a segment may be freed. If only tables need it, they are notified.
func (s *Store) canFree(seg *segmentInfo, x segment.Index, may func(*Log, metadata.StreamConfig, int64) bool) bool {
	tables := map[*Log]int64{} // tables that need records of the segment, up to an offset
	for ref, e := range x {
		g := s.logByRef(ref)
		if g == nil || g.Partition().Stream == "" && !g.removed.Load() {
			return false // the partition of these batches is unknown: opening has logged that
		}
		next := g.liveEnd(seg.id, e.Base, e.Next)
		if next > e.Base && s.needs(need{g, next}, may) {
			if !metadata.IsTable(g.Partition().Stream) {
				seg.need.Store(nil) // the centre may have lost records
				return false
			}
			tables[g] = next
		}
	}
	for g, next := range tables {
		g.requestRewrite(next)
	}
	return len(tables) == 0
}

// advancePast moves a log's start behind its records in a freed segment.
func (s *Store) advancePast(g *Log, id uint64, e *segment.PartitionIndex) {
	start := g.liveEnd(id, e.Base, e.Next)
	if start == e.Base {
		start = 0 // all were truncated: the log's start stays
	}
	if fn := g.beforeFree.Load(); fn != nil {
		(*fn)(start)
	}
	if dropped := g.advanceStart(start, e.Bytes); dropped > 0 {
		s.log.Warn("records dropped before they were drained, as configured for their stream",
			"partition", g.Partition(), "records", dropped, "logStart", g.StartOffset(), "droppedEver", g.Dropped())
	}
}

// summary returns the index of a sealed segment, without batch references.
func (s *Store) summary(seg *segmentInfo) (segment.Index, error) {
	if x, ok := s.index.peek(seg.id); ok {
		return x, nil
	}
	var x segment.Index
	err := s.files.with(seg.slot, func(f vfs.File) error {
		footer, err := readFooter(f, seg.size, false)
		x = footer.Index
		return err
	})
	if err != nil {
		return s.index.get(seg)
	}
	return x, nil
}

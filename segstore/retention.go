package segstore

import (
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// retentionInterval is how often Run frees expired segments. It also does so whenever a segment is sealed or
// the disk is full.
const retentionInterval = 5 * time.Second

// fullRetry is the backoff after a failed search for space.
const fullRetry = 200 * time.Millisecond

// errSlotsPending means that slots have been freed, but the lane's segment has no space for the list of live
// segments that would make them usable. Another lane has to write the list; see lane.stageOrAwaitSlot.
var errSlotsPending = errors.New("the freed slots are waiting for the list of live segments to be written")

// takeSlot returns a slot for ln's next segment. If none is free, it frees the oldest droppable segments,
// starting with the lowest-priority lane, and returns ErrFull or errSlotsPending if that does not help. State
// entries may use the last slots, and may create a new one beyond the limit.
func (s *Store) takeSlot(ln *lane, class spaceClass) (uint32, error) {
	if class == forState {
		for s.pool.freeSlots() <= 0 && s.freeOldest(0, releasedBelow) {
		}
		if err := ln.listLive(); err != nil {
			return 0, err
		}
		return s.pool.take(0)
	}
	for {
		if err := s.findRecordSpace(ln, 1, class); err != nil {
			return 0, err
		}
		if err := ln.listLive(); err != nil {
			return 0, err
		}
		slot, err := s.pool.take(s.reservedSlots())
		if !errors.Is(err, ErrFull) {
			return slot, err
		}
		if s.pool.freeSlots() > s.reservedSlots() && s.pool.needsLiveList() {
			return 0, errSlotsPending
		}
		// Another lane or the repacker took the space, or has freed some since. Try again.
	}
}

// reservedSlots returns the number of slots that records must leave free. State entries need one when the
// disk is full, because drain cursors must be saved before segments can be freed. Each lane needs one,
// because a freed slot is only usable once the lane's next snapshot is on disk. Repacking needs the space of
// a second slot, because it writes a pack before freeing anything.
func (s *Store) reservedSlots() int {
	slots := min(max(s.usedLanes(), 1), max(1, int(s.pool.maxBytes/s.pool.size/reserveDivisor)))
	if s.pool.canReserveForRepacking() {
		return max(slots, 2)
	}
	return slots
}

func (s *Store) usedLanes() (n int) {
	for _, ln := range s.lanes {
		if ln.firstNeeded.Load() > 0 {
			n++
		}
	}
	return n
}

// The reserve is at most 1/reserveDivisor of a store.
const reserveDivisor = 4

// findSpace reclaims space until the given number of slots is free. It first frees what is no longer needed,
// then repacks the backlog, and only then drops undrained records from streams that allow it. A backlog
// cannot displace the records of a higher-priority lane. Local records can, since those records may be what
// fills their reserve.
func (s *Store) findSpace(ln *lane, slots int, class spaceClass) error {
	lastLane := ln.index
	if class == forLocal && s.localSlots() > 0 {
		lastLane = 0
	}
	for s.pool.freeSlots() < slots {
		switch {
		case s.freeOldest(0, releasedBelow):
		case s.freeReplacedPacks(math.MaxInt64):
		case class == forLocal && s.repacker.repackReserve():
		case s.repacker.repackForSpace():
		case s.pool.freeSlots() >= slots: // another lane or Run freed space in the meantime
		case s.closing.Load():
			return ErrFull
		case s.freeOldest(lastLane, mayDrop):
		case class == forLocal && s.extendLimit():
		default:
			return ErrFull
		}
	}
	return nil
}

// dropRule reports whether a log's records below next may be deleted.
type dropRule func(l *Log, c metadata.StreamConfig, next int64) bool

// freeOldest frees the oldest droppable segment or pack. It tries the lanes from the lowest priority up to
// lastLane.
func (s *Store) freeOldest(lastLane uint8, rule dropRule) bool {
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	for i := len(s.lanes) - 1; i >= int(lastLane); i-- {
		if s.freeFirst(s.lanes[i], rule) {
			return true
		}
	}
	return false
}

// releasedBelow is a dropRule that allows dropping only records that have been released.
func releasedBelow(l *Log, _ metadata.StreamConfig, next int64) bool { return l.Released() >= next }

// mayDrop is like releasedBelow, but also allows dropping records if the stream's policy is to drop them when
// the disk is full.
func mayDrop(l *Log, c metadata.StreamConfig, next int64) bool {
	return c.WhenFull == metadata.DropOldest || releasedBelow(l, c, next)
}

// freeFirst frees the lane's oldest segment or pack whose records may all be dropped according to the rule.
func (s *Store) freeFirst(ln *lane, rule dropRule) bool {
	var oldest packView
	var owner *Log
	for _, l := range s.logsOf(ln) {
		p, ok := l.firstPack()
		if !ok {
			continue
		}
		older := owner == nil || p.NewestAge < oldest.NewestAge
		if older && !l.needs(p.offsets.next, rule) {
			oldest = p
			owner = l
		}
	}
	for seg := s.segments.from(ln.index, 0); seg != nil && seg.sealed.Load(); seg = s.segments.from(ln.index, seg.id+1) {
		if owner != nil && seg.age > oldest.NewestAge {
			break
		}
		if s.free(seg, rule) {
			return true
		}
	}
	if owner != nil {
		s.logDropped(owner, owner.dropBelow(oldest.offsets.next, oldest.NewestAge))
	}
	return owner != nil
}

// firstPack returns the pack with the log's oldest packed records, unless the log has lost its name.
func (l *Log) firstPack() (packView, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.packs.live) == 0 || l.Partition().Stream == "" {
		return packView{}, false
	}
	p := l.packs.live[0]
	return packView{p, offsets{max(p.First, l.start), p.next}}, true
}

// retain frees expired records and repacked segments.
func (s *Store) retain() {
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	now := s.clock.age()
	mono := s.clock.Mono()
	if s.pool.isOverdrawn() { // no space to wait for settleTime
		mono += settleTime
	}
	s.freeReplacedPacks(mono)
	for _, ln := range s.lanes {
		blocks := s.expiringBlocks(ln, now)
		isOldest := true
		for seg := s.segments.from(ln.index, 0); seg != nil && seg.sealed.Load(); seg = s.segments.from(ln.index, seg.id+1) {
			if seg.hasNewlyExpired {
				s.reviewExpired(seg)
			}
			settled := len(seg.packedLogs) == 0 || mono-seg.packedAt >= settleTime
			if isOldest {
				blocks.expireUpTo(seg.age) // an oversized stream loses its oldest records, wherever they are stored
			}
			isCandidate := isOldest || seg.isAllPacked // records expire in order, but repacked segments can be freed in any order
			freed := settled && isCandidate && s.free(seg, s.expired(now-seg.age))
			isOldest = isOldest && freed
		}
		blocks.expireUpTo(now)
		for l, dropped := range blocks.dropped {
			s.logDropped(l, dropped)
		}
	}
}

// maxCopiedPerFreed is how many bytes may be repacked to get back the space of one expired byte.
const maxCopiedPerFreed = 4

// reviewExpired decides how a sealed segment gets rid of its expired records. If it has no others, it can be freed.
// If others would keep it for long, it is wasteful, and they are repacked at once. reclaimMu must be held.
func (s *Store) reviewExpired(seg *segmentInfo) {
	seg.hasNewlyExpired = false
	x, err := s.summary(seg)
	if err != nil {
		return // free reports it
	}
	var expired, copied, expiring, lasting int64 // bytes
	expiresSoon := tooOld(s.clock.age() + repackDelay.Milliseconds() - seg.age)
	for ref, e := range x {
		l := s.logByRef(ref)
		if l == nil {
			return
		}
		switch next := l.liveEnd(seg.id, e.Base, e.Next); {
		case next <= max(e.Base, l.StartOffset()):
			expired += e.Bytes
		case l.isPacked(offsets{e.Base, next}):
			copied += e.Bytes
		case l.needs(next, expiresSoon):
			lasting += e.Bytes
		case !l.isLiveState(): // superseded table values keep no segment
			expiring += e.Bytes
		}
	}
	live := expiring + lasting
	seg.isAllPacked = live == 0
	if expiring <= lasting && live+copied <= maxCopiedPerFreed*expired {
		seg.isWasteful.Store(true)
		chans.Wake(s.repackDue)
	}
}

// blockExpiry expires the packed records in a lane's logs block by block, oldest first.
type blockExpiry struct {
	store   *Store
	now     int64 // the store's age
	logs    []logBlocks
	dropped map[*Log]int64 // number of undrained records dropped
}

// logBlocks holds one or more of the leading blocks of a log's first pack.
type logBlocks struct {
	log    *Log
	blocks []agedRange
}

func (s *Store) expiringBlocks(ln *lane, now int64) *blockExpiry {
	e := &blockExpiry{store: s, now: now, dropped: map[*Log]int64{}}
	for _, l := range s.logsOf(ln) {
		e.add(l)
	}
	return e
}

func (e *blockExpiry) isExpired(l *Log, r agedRange) bool {
	return !l.needs(r.next, e.store.expired(e.now-r.age))
}

// add adds a log if its first block may have expired. The pack's index is read only in that case.
func (e *blockExpiry) add(l *Log) {
	const maxBlocks = 32 // bounds memory use when there are thousands of logs
	p, ok := l.firstPack()
	if ok && e.isExpired(l, agedRange{offsets{next: p.offsets.first + 1}, p.OldestAge}) {
		blocks := l.agedRanges(p)
		e.logs = append(e.logs, logBlocks{l, slices.Clone(blocks[:min(len(blocks), maxBlocks)])})
	}
}

// expireUpTo expires blocks committed up to the given store age.
func (e *blockExpiry) expireUpTo(age int64) {
	for len(e.logs) > 0 {
		i := 0
		for k := range e.logs {
			if e.logs[k].blocks[0].age < e.logs[i].blocks[0].age {
				i = k
			}
		}
		l := e.logs[i].log
		block := e.logs[i].blocks[0]
		if block.age > age {
			return
		}
		if !e.isExpired(l, block) { // the log's later blocks must stay too
			e.logs = slices.Delete(e.logs, i, i+1)
			continue
		}
		e.dropped[l] += l.dropBelow(block.next, block.age)
		e.logs[i].blocks = e.logs[i].blocks[1:]
		if len(e.logs[i].blocks) == 0 {
			e.logs = slices.Delete(e.logs, i, i+1)
			e.add(l) // load its next blocks
		}
	}
}

// reopenLanes looks for space on behalf of full lanes. Producers do not submit to a full lane, so no commit
// would trigger the search.
func (s *Store) reopenLanes() {
	for _, ln := range s.lanes {
		for _, class := range []spaceClass{forLocal, forBacklog} {
			if ln.isFullFor(class) {
				s.reclaimLast.Store(int64(s.clock.Mono() - fullRetry))
				ln.setFull(class, s.findRecordSpace(ln, 1, class))
			}
		}
	}
	s.listLiveInAnyLane()
	if s.pool.needsLiveList() && s.pool.canTradeSlot() { // no lane has space for the list, and none will start a new segment unprompted
		ln := s.stateLane()
		ln.writeMu.Lock()
		defer ln.writeMu.Unlock()
		fresh := ln.file != nil && ln.pos == 0
		if ln.failure == nil && (fresh || ln.roll(forState) == nil) {
			_ = ln.commitChanges(&change{}) // an error marks the lane as failed
		}
	}
}

// expired returns the retention rule for records that were committed age ms ago.
func (s *Store) expired(age int64) dropRule {
	return func(l *Log, c metadata.StreamConfig, next int64) bool {
		return mayExpire(l, c, next) && (exceedsRetentionTime(c, age) || s.exceedsRetentionBytes(c))
	}
}

// tooOld is like expired, but considers only the retention time.
func tooOld(age int64) dropRule {
	return func(l *Log, c metadata.StreamConfig, next int64) bool {
		return mayExpire(l, c, next) && exceedsRetentionTime(c, age)
	}
}

// BacklogExceedsRetention reports whether the log keeps records only because they have not been drained.
func (l *Log) BacklogExceedsRetention() bool {
	c, ok := l.store.Stream(l.Partition().Stream)
	if !ok || !c.Drains() || c.DropUndrained {
		return false
	}
	age, hasBacklog := l.Age(max(l.StartOffset(), l.Released()))
	return hasBacklog && (exceedsRetentionTime(c, age.Milliseconds()) || l.store.exceedsRetentionBytes(c))
}

func exceedsRetentionTime(c metadata.StreamConfig, age int64) bool {
	return c.RetentionTime > 0 && age > c.RetentionTime.Milliseconds()
}

func (s *Store) exceedsRetentionBytes(c metadata.StreamConfig) bool {
	return c.RetentionBytes > 0 && s.streamBytes(c) > c.RetentionBytes
}

func mayExpire(l *Log, c metadata.StreamConfig, next int64) bool {
	return c.DropUndrained || releasedBelow(l, c, next)
}

func (s *Store) streamBytes(c metadata.StreamConfig) (sum int64) {
	for p := range c.Partitions {
		if l := s.Log(metadata.PartitionID{Stream: c.Name, Partition: p}); l != nil {
			sum += l.storedBytes()
		}
	}
	return sum
}

// free frees a sealed segment if, for every log with records in it, those records are either in packs or
// droppable according to the rule. Records above the high watermark are never dropped. Dropping undrained
// records is counted and logged.
func (s *Store) free(seg *segmentInfo, rule dropRule) bool {
	if seg.id >= s.lanes[seg.lane].firstNeeded.Load() {
		return false // its snapshot has state entries that no later snapshot has
	}
	x, err := s.summary(seg)
	if err != nil {
		s.log.Error("segment can't be freed: its footer can't be read", incident.TaskFailed.Attr(), "segment", seg.id, "error", err)
		return false
	}
	disps, ok := s.dispositions(seg, x, rule)
	if !ok || s.hidesRecords(seg, x, disps) {
		return false
	}
	if before := s.segments.before(seg); before != nil {
		s.syncFooter(before)
	}
	nextID := s.segments.from(seg.lane, seg.id+1).id // the segment with the last snapshot is never freed
	repacked := false
	for ref, e := range x {
		l := s.logByRef(ref)
		disp := disps[ref]
		if !slices.Contains(seg.packedLogs, ref) {
			l.mu.Lock()
			l.bytes -= e.Bytes
			l.mu.Unlock()
		}
		switch next := l.liveEnd(seg.id, e.Base, disp.next); { // the log may have been truncated during the sync
		case disp.packed:
			l.leaveSegment(seg.id, nextID, next)
			repacked = true
		case next > e.Base: // otherwise all were truncated, and the log's start offset is unchanged
			s.logDropped(l, l.dropBelow(next, seg.age))
		}
	}
	if repacked {
		s.stats.repacked.Add(1)
	}
	routine := repacked && !seg.isWasteful.Load() && seg.age > s.clock.ageBase
	if routine {
		s.repackedAge.Store(max(s.repackedAge.Load(), seg.age))
	}
	s.pool.hasRepacked.Store(routine && s.clock.since(seg.age) < rotationPeriod/4)
	s.segments.remove(seg)
	s.indexes.drop(seg.id)
	s.files.forget(slotFile(seg.slot))
	if seg.size != s.cfg.SegmentBytes {
		// The file was created with a different segment size, so don't reuse it.
		s.pool.discard(seg.slot, seg.size)
		return true
	}
	s.pool.free(seg.slot)
	return true
}

// syncFooter syncs a segment that is going to outlive its successor. If the footer were lost, Open would
// derive the segment's last commit from the next segment (see seqEnd). A failure does not stop retention,
// because a full disk would stop the lane.
func (s *Store) syncFooter(seg *segmentInfo) {
	file, err := s.fs.Open(s.pool.path(seg.slot))
	if err == nil {
		err = errors.Join(file.Sync(), file.Close())
	}
	if err != nil {
		s.log.Warn("footer not synced; after a power failure the segment may be reported as damaged", "segment", seg.id, "error", err)
	}
}

// disposition describes what happens to a log's records when their segment is freed.
type disposition struct {
	next   int64 // end offset of the records that belong to the log
	packed bool  // they are in packs; otherwise they are dropped
}

// dispositions returns the disposition of each log's records in a segment. ok is false if any of them are still
// needed.
func (s *Store) dispositions(seg *segmentInfo, x segment.Index, rule dropRule) (disps map[uint32]disposition, ok bool) {
	disps = map[uint32]disposition{}
	for ref, e := range x {
		l := s.logByRef(ref)
		if l == nil || (l.Partition().Stream == "" && !l.removed.Load()) {
			return nil, false // these batches belong to an unknown partition, which Open has logged
		}
		f := disposition{next: l.liveEnd(seg.id, e.Base, e.Next)}
		if f.next > max(e.Base, l.StartOffset()) {
			f.packed = l.isPacked(offsets{e.Base, f.next})
			if !f.packed && l.needs(f.next, rule) {
				seg.neededBy.Store(nil) // the upstream may have lost records, or a pack was damaged
				return nil, false
			}
		}
		disps[ref] = f
	}
	return disps, true
}

// hidesRecords reports whether a segment holds a truncation of records that are still present in an older
// segment. Without the truncation, Open would mistake them for a copy of the records that now have those
// offsets, once the latter are repacked.
func (s *Store) hidesRecords(seg *segmentInfo, x segment.Index, disps map[uint32]disposition) bool {
	for ref, e := range x {
		l := s.logByRef(ref)
		if e.TruncatedTo < 0 || l.removed.Load() {
			continue
		}
		visibleFrom := max(e.TruncatedTo, l.StartOffset())
		if f := disps[ref]; !f.packed && f.next > e.Base {
			visibleFrom = max(visibleFrom, f.next)
		}
		for older := s.segments.before(seg); older != nil; older = s.segments.before(older) {
			index, err := s.summary(older)
			if err != nil {
				return true
			}
			if o := index[ref]; o != nil && o.Bytes > 0 && o.Next > visibleFrom {
				return true
			}
		}
	}
	return false
}

// BeforeFree registers fn to be called before retention advances any log's start offset to start. fn may read
// the log. It must not append or wait for a commit, because a commit may itself be waiting for the space.
func (s *Store) BeforeFree(fn func(log *Log, start int64)) {
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	s.beforeFree = append(s.beforeFree, fn)
}

// dropBelow advances the log's start offset and returns the number of undrained records dropped as a result.
// age is the store age of the newest deleted record. reclaimMu must be held.
func (l *Log) dropBelow(start, age int64) (dropped int64) {
	for _, fn := range l.store.beforeFree {
		fn(l, start)
	}
	if fn := l.beforeFree.Load(); fn != nil {
		(*fn)()
	}
	return l.advanceStart(start, age)
}

func (s *Store) logDropped(l *Log, dropped int64) {
	if dropped > 0 {
		s.limiter.Warn("records dropped before they were drained, as configured for their stream",
			"partition", l.Partition(), "records", dropped, "logStart", l.StartOffset(), "droppedEver", l.Dropped())
	}
}

// summary returns the index of a sealed segment, without batch references.
func (s *Store) summary(seg *segmentInfo) (segment.Index, error) {
	if x, ok := s.indexes.peek(seg.id); ok {
		return x, nil
	}
	var x segment.Index
	err := s.files.with(slotFile(seg.slot), func(f vfs.File) error {
		footer, err := readFooter(f, seg.size, false)
		x = footer.Index
		return err
	})
	if err != nil {
		return s.indexOf(seg)
	}
	return x, nil
}

// freeReplacedPacks frees the replaced packs whose grace period ends no later than until (a Clock.Mono time).
// It reports whether there were any.
func (s *Store) freeReplacedPacks(until time.Duration) (freed bool) {
	for _, ln := range s.lanes {
		for _, l := range s.logsOf(ln) {
			l.mu.Lock()
			for _, p := range l.packs.retired {
				if p.keepUntil > 0 && p.keepUntil <= until {
					p.keepUntil = 0
					freed = true
					l.freePack(p)
				}
			}
			l.mu.Unlock()
		}
	}
	return freed
}

// repackableFrom is like segmentTable.from, but returns nil if that segment is too new to repack. The newest sealed
// segment is kept, space permitting, because Open needs its snapshot if the active segment is damaged.
func (s *Store) repackableFrom(lane uint8, id uint64, isUrgent bool) *segmentInfo {
	seg := s.segments.from(lane, id)
	if seg == nil || !seg.sealed.Load() || seg.id >= s.lanes[lane].firstNeeded.Load() {
		return nil
	}
	after := s.segments.from(lane, seg.id+1)
	if isUrgent || (after != nil && after.sealed.Load()) {
		return seg
	}
	return nil
}

// liveParts returns the parts of a sealed segment that have neither been truncated nor expired, sorted by log.
func (s *Store) liveParts(seg *segmentInfo) []segmentPart {
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	return s.livePartsLocked(seg)
}

// livePartsLocked is like liveParts, but reclaimMu must be held.
func (s *Store) livePartsLocked(seg *segmentInfo) (parts []segmentPart) {
	if s.segments.get(seg.id) == nil {
		return nil
	}
	x, err := s.summary(seg)
	if err != nil {
		return nil // retention reports it
	}
	expired := tooOld(s.clock.age() - seg.age) // by time only: an oversized stream loses its oldest records first, and those may be in packs
	for _, ref := range slices.Sorted(maps.Keys(x)) {
		l := s.logByRef(ref)
		e := x[ref]
		if l == nil || l.Partition().Stream == "" || l.removed.Load() {
			continue
		}
		part := segmentPart{log: l, offsets: offsets{max(e.Base, l.StartOffset()), l.liveEnd(seg.id, e.Base, e.Next)}, bytes: e.Bytes}
		if part.first < part.next && l.needs(part.next, expired) {
			parts = append(parts, part)
		}
	}
	return parts
}

// markPacked records the logs whose records in a segment have a reliable copy. fresh is set if the copy was
// just written.
func (s *Store) markPacked(seg *segmentInfo, fresh bool) {
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	allPacked := true
	for _, part := range s.livePartsLocked(seg) {
		l := part.log
		switch {
		case !l.isPacked(part.offsets):
			allPacked = false
		case !slices.Contains(seg.packedLogs, l.ref):
			fresh = true
			seg.packedLogs = append(seg.packedLogs, l.ref)
			l.mu.Lock()
			l.bytes -= part.bytes // they now count toward its packs
			l.mu.Unlock()
		}
	}
	if fresh {
		seg.packedAt = s.clock.Mono()
	}
	seg.neededBy.Store(nil)
	seg.isAllPacked = allPacked && (len(seg.packedLogs) > 0 || seg.isWasteful.Load())
}

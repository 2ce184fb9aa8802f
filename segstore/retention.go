package segstore

import (
	"errors"
	"maps"
	"slices"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// This file implements retention: which records may be deleted, and how the files that hold them are freed.
// space.go applies the same rules when the disk is full.
//
// # Records and files
//
// A record is first written to a segment, a fixed-size part of a journal that all logs of a lane (a priority class)
// share. A commit is one synced write to it. When the lane moves on, it seals the segment with a footer, an index of
// its records. The repacker may later copy the record to a pack, a compressed file of one log. Deletion has two steps:
//
//  1. Records are deleted by advancing their log's start offset (deleteBelow), so always oldest first.
//  2. A file is freed once each of its records is deleted or has a copy in a pack. A pack is then removed. A segment's
//     file, called a slot, goes back to the pool (pool.go) and is overwritten by a later segment.
//
// The journal also holds state entries: small values such as the logs' start offsets and the drain's cursors. Each
// segment begins with a snapshot of them (or of the next part, if there are many), from which Open recovers.
//
// # What may be deleted
//
// The drain sends records to the upstream, and those that are not acknowledged yet are the backlog. A record is
// released once nobody depends on it (Log.Released): the upstream has acknowledged it, or its table (a key-value log)
// has a newer value. In other streams that are never drained, every record is released unless Log.Pin holds it. To
// delete a record that is not released is to drop it. That loses data, so it happens only if the stream's config asks
// for it, and it is counted and logged. Three main rules (deleteRule) say what may be deleted:
//
//	                      released records    other records
//	allowExpired          once expired        once expired, if the stream has DropUndrained
//	allowReleased         at any age          never
//	allowDroppable        at any age          at any age, if the stream's WhenFull is DropOldest
//
// Records have expired if they are older than their stream's RetentionTime, or if the stream is larger than its
// RetentionBytes. The first rule applies all the time, and the other two only when space runs out. Records are dated by
// the store's age, the total time that it has been open, so a jump of the wall clock deletes nothing. Only expiry.go
// also counts the time that it was closed (downtime.go).
//
// No rule deletes records at or above the high watermark (Log.needs), or those of a partition whose name the disk has
// lost. A segment also stays for as long as Open needs it: for its snapshot of the state entries, or for the entry
// that says that a replica's log was truncated (freeSegment).
//
// # Who deletes
//
//   - Store.Run calls applyRetention, which frees the expired and the repacked files of each lane, oldest first.
//   - expiry.go, mostly on a goroutine of its own, enforces the time limit of allowExpired more precisely: it deletes
//     records within a minute, even in the middle of a file, except in tables and the downlink. It leaves their
//     segments to applyRetention (reviewExpired).
//   - A lane that needs a slot frees files itself, in the middle of a commit. So does Run for a full lane, and the
//     repacker's goroutine for a store above its limit; see space.go.
//
// Each holds Store.reclaimMu from its final check to the deletion. The lock order is lane.writeMu, repacker.lock,
// reclaimMu, Log.mu. A commit may thus be waiting for reclaimMu, so its holder must never wait for a commit.
//
// # What is durable when
//
// Deleting and freeing only change the start offsets and the table of segments in memory. The files go to the pool,
// which leaves them untouched until those changes are durable. Otherwise Open would, after a power failure, expect
// records that are gone, and report that the disk has lost them. The order is:
//
//  1. If the records were repacked, the pack is synced and read back (Log.isPacked). Space permitting, the old copy
//     stays for another settleTime.
//  2. The BeforeFree callbacks put what must outlive the records into state entries, such as the replica's checkpoint.
//  3. A later commit of any lane makes the changed state entries durable, including the start offsets, along with a
//     list of the live segments (lane.appendState). The snapshot that begins each segment has that list too.
//  4. Only then is the slot reused or the pack removed (pool.makeSpare, pool.removeFreedPacks).
//
// A crash before step 3 can only bring the records back.

// ---- Rules ----

// deleteRule reports whether a log's records below next may be deleted. c is the config of its stream. Apply a rule
// with Log.needs, which adds the conditions that hold for all rules.
type deleteRule func(l *Log, c metadata.StreamConfig, next int64) bool

// needs reports whether the log has records below next that must stay, given the rule. Records at or above the high
// watermark always must, because followers may still have to fetch them.
func (l *Log) needs(next int64, rule deleteRule) bool {
	c, _ := l.store.Stream(l.Partition().Stream)
	return next > l.StartOffset() && (next > l.HighWatermark() || !rule(l, c, next))
}

// allowNothing deletes no records. It still lets a segment be freed if they all have copies in packs.
func allowNothing(*Log, metadata.StreamConfig, int64) bool { return false }

// allowReleased deletes the records that nobody depends on, however new they are.
func allowReleased(l *Log, _ metadata.StreamConfig, next int64) bool { return l.Released() >= next }

// allowDroppable also drops the backlog of a stream that would rather lose old records than reject new ones.
func allowDroppable(l *Log, c metadata.StreamConfig, next int64) bool {
	return c.WhenFull == metadata.DropOldest || allowReleased(l, c, next)
}

// allowExpired returns the rule that enforces both retention limits on records that were committed age ms ago.
func (s *Store) allowExpired(age int64) deleteRule {
	return func(l *Log, c metadata.StreamConfig, next int64) bool {
		return mayExpire(l, c, next) && (exceedsRetentionTime(c, age) || s.exceedsRetentionBytes(c))
	}
}

// allowTooOld is like allowExpired, but ignores RetentionBytes. It is for judging a segment in isolation: an oversized
// stream must lose its oldest records, and those may be in another file.
func allowTooOld(age int64) deleteRule {
	return func(l *Log, c metadata.StreamConfig, next int64) bool {
		return mayExpire(l, c, next) && exceedsRetentionTime(c, age)
	}
}

// mayExpire reports whether the retention limits apply to the records below next. By default they don't apply to a
// backlog, so that no outage is too long as long as the disk has space.
func mayExpire(l *Log, c metadata.StreamConfig, next int64) bool {
	return c.DropUndrained || allowReleased(l, c, next)
}

func exceedsRetentionTime(c metadata.StreamConfig, age int64) bool {
	return c.RetentionTime > 0 && age > c.RetentionTime.Milliseconds()
}

// exceedsRetentionBytes compares the limit with the total of the stream's logs in this store. Every deletion lowers
// that total, so a pass stops deleting as soon as the stream fits.
func (s *Store) exceedsRetentionBytes(c metadata.StreamConfig) bool {
	if c.RetentionBytes <= 0 {
		return false
	}
	var total int64
	for p := range c.Partitions {
		if l := s.Log(metadata.PartitionID{Stream: c.Name, Partition: p}); l != nil {
			total += l.storedBytes()
		}
	}
	return total > c.RetentionBytes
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

// ---- The periodic pass ----

// retentionInterval is how often Run calls applyRetention. Run also wakes up when a segment is sealed or repacked, and
// when records are released in a full lane.
const retentionInterval = 5 * time.Second

// applyRetention frees the files whose records have expired or been repacked. It acquires reclaimMu.
func (s *Store) applyRetention() {
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	now := s.clock.age()
	settledBy := s.clock.Mono()
	if s.pool.exceedsMaxBytes() { // there is no space to keep second copies for settleTime
		settledBy += settleTime
	}
	s.freeReplacedPacks(settledBy)
	for _, ln := range s.lanes {
		// An oversized stream must lose its oldest records, wherever they are stored. So the blocks of the lane's packs
		// and its segments take turns, in order of age.
		blocks := s.expiringBlocks(ln, now)
		isOldest := true // all segments before seg have been freed
		for seg := range s.segments.sealed(ln.index) {
			if seg.hasNewlyExpired {
				s.reviewExpired(seg)
			}
			if isOldest {
				blocks.expireUpTo(seg.age)
			}
			// Behind a segment that has to stay, only those are tried that are known to be redundant. Trying the others
			// would read the footers of the whole backlog in every pass.
			isCandidate := isOldest || seg.isRedundant
			isSettled := len(seg.packedLogs) == 0 || seg.packedAt+settleTime <= settledBy
			freed := isCandidate && isSettled && s.freeSegment(seg, s.allowExpired(now-seg.age))
			isOldest = isOldest && freed
		}
		blocks.expireUpTo(now) // a pack belongs to one log, so another log's segment does not hold it back
		for l, dropped := range blocks.dropped {
			l.warnDropped(dropped)
		}
	}
}

// maxCopiedPerFreed is how many bytes may be repacked to get back the space of one expired byte.
const maxCopiedPerFreed = 4

// reviewExpired decides how to get back the space of the records that expiry.go has deleted from a sealed segment. If
// its other records are all in packs, it is redundant, and can be freed out of turn. If only a few would keep it for
// long, it is wasteful, and the repacker copies them at once. reclaimMu must be held.
func (s *Store) reviewExpired(seg *segmentInfo) {
	seg.hasNewlyExpired = false
	index, err := s.summary(seg)
	if err != nil {
		return // freeSegment reports it
	}
	var expired, copied, expiring, lasting int64 // bytes
	expiresSoon := allowTooOld(s.clock.age() + repackDelay.Milliseconds() - seg.age)
	for ref, e := range index {
		l := s.logByRef(ref)
		if l == nil {
			return // the segment is never freed; see dispositions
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
	seg.isRedundant = live == 0
	// Copying wears out the disk. It is not worth it for records that are about to expire anyway, or for a small gain.
	if expiring <= lasting && live+copied <= maxCopiedPerFreed*expired {
		seg.isWasteful.Store(true)
		chans.Wake(s.repackDue)
	}
}

// blockExpiry deletes the expired records in the packs of a lane, oldest first across all logs. A pack may span hours,
// so it works in blocks, the units of compression, each of which has its own age. It lives for one pass, under reclaimMu.
type blockExpiry struct {
	store   *Store
	now     int64 // the store's age
	logs    []logBlocks
	dropped map[*Log]int64 // number of records dropped, so that each log gets one warning per pass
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
	return !l.needs(r.next, e.store.allowExpired(e.now-r.age))
}

// add adds a log if its first packed record may have expired. Only then is the pack's index read from the disk.
func (e *blockExpiry) add(l *Log) {
	const maxBlocks = 32 // bounds memory use when there are thousands of logs
	p, ok := l.firstPack()
	if ok && e.isExpired(l, agedRange{offsets{next: p.offsets.first + 1}, p.OldestAge}) {
		blocks := l.agedRanges(p)
		e.logs = append(e.logs, logBlocks{l, slices.Clone(blocks[:min(len(blocks), maxBlocks)])})
	}
}

// expireUpTo deletes the expired blocks that were committed up to the given store age.
func (e *blockExpiry) expireUpTo(age int64) {
	for len(e.logs) > 0 {
		oldest := 0
		for i := range e.logs {
			if e.logs[i].blocks[0].age < e.logs[oldest].blocks[0].age {
				oldest = i
			}
		}
		l := e.logs[oldest].log
		block := e.logs[oldest].blocks[0]
		if block.age > age {
			return
		}
		if !e.isExpired(l, block) { // the log's later blocks must stay too
			e.logs = slices.Delete(e.logs, oldest, oldest+1)
			continue
		}
		e.dropped[l] += l.deleteBelow(block.next, block.age)
		e.logs[oldest].blocks = e.logs[oldest].blocks[1:]
		if len(e.logs[oldest].blocks) == 0 {
			e.logs = slices.Delete(e.logs, oldest, oldest+1)
			e.add(l) // load its next blocks
		}
	}
}

// firstPack returns the pack with the log's oldest packed records. A log that has lost its name has no config to say
// when they may be deleted, so it reports none.
func (l *Log) firstPack() (packView, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.packs.live) == 0 || l.Partition().Stream == "" {
		return packView{}, false
	}
	p := l.packs.live[0]
	return packView{p, offsets{max(p.First, l.start), p.next}}, true
}

// freeReplacedPacks frees the packs that were merged into larger ones, if their settleTime ends by the given Clock.Mono
// time. It reports whether there were any. No records are deleted, so reclaimMu need not be held.
func (s *Store) freeReplacedPacks(settledBy time.Duration) (freed bool) {
	for _, ln := range s.lanes {
		for _, l := range s.logsOf(ln) {
			l.mu.Lock()
			for _, p := range l.packs.retired {
				if p.keepUntil > 0 && p.keepUntil <= settledBy {
					p.keepUntil = 0 // it stays in retired until its file is gone, and must not be freed twice
					freed = true
					l.freePack(p)
				}
			}
			l.mu.Unlock()
		}
	}
	return freed
}

// ---- Deleting records ----

// BeforeFree registers fn to be called before retention advances any log's start offset to start. fn runs under
// reclaimMu, and may read the log. It must not append or wait for a commit, which may itself be waiting for the space.
func (s *Store) BeforeFree(fn func(log *Log, start int64)) {
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	s.beforeFree = append(s.beforeFree, fn)
}

// deleteBelow deletes the log's records below start, frees the packs that this leaves empty, and returns how many of
// the records were dropped. age is the store age of the newest one. The caller must have checked that they may be deleted,
// and have held reclaimMu since.
func (l *Log) deleteBelow(start, age int64) (dropped int64) {
	// The callbacks come first, while the records are still readable.
	for _, fn := range l.store.beforeFree {
		fn(l, start)
	}
	if fn := l.beforeFree.Load(); fn != nil {
		(*fn)()
	}
	return l.advanceStart(start, age)
}

// warnDropped logs the result of deleteBelow.
func (l *Log) warnDropped(dropped int64) {
	if dropped > 0 {
		l.store.limiter.Warn("records dropped before they were drained, as configured for their stream",
			"partition", l.Partition(), "records", dropped, "logStart", l.StartOffset(), "droppedEver", l.Dropped())
	}
}

// ---- Freeing a segment ----

// freeSegment frees a sealed segment if each log's records in it are in packs or may be deleted under the rule, and
// reports whether it did. It is all or nothing: if one log needs the segment, no log loses records. reclaimMu must be
// held.
func (s *Store) freeSegment(seg *segmentInfo, rule deleteRule) bool {
	if seg.id >= s.lanes[seg.lane].firstNeeded.Load() {
		return false // its snapshot has state entries that no later snapshot has
	}
	index, err := s.summary(seg)
	if err != nil {
		s.log.Error("segment can't be freed: its footer can't be read", incident.TaskFailed.Attr(), "segment", seg.id, "error", err)
		return false
	}
	plan, ok := s.dispositions(seg, index, rule)
	if !ok || s.hidesTruncatedRecords(seg, index, plan) {
		return false
	}

	// The decision is made, and nothing below can fail.
	if before := s.segments.before(seg); before != nil {
		s.syncFooter(before)
	}
	nextID := s.segments.from(seg.lane, seg.id+1).id // there is one: the segment with the last snapshot is never freed
	wasRepacked := false
	for ref, e := range index {
		l := s.logByRef(ref)
		if !slices.Contains(seg.packedLogs, ref) { // otherwise markPacked has subtracted them
			l.mu.Lock()
			l.bytes -= e.Bytes
			l.mu.Unlock()
		}
		switch next := l.liveEnd(seg.id, e.Base, plan[ref].next); { // the log may have been truncated during the sync
		case plan[ref].isPacked:
			l.leaveSegment(seg.id, nextID, next)
			wasRepacked = true
		case next > e.Base: // otherwise all were truncated, and the log's start offset is unchanged
			// This includes the log's records in older files. The rule has allowed everything below next.
			l.warnDropped(l.deleteBelow(next, seg.age))
		}
	}
	if wasRepacked {
		s.stats.repacked.Add(1)
	}
	s.trackRotation(seg, wasRepacked)
	s.segments.remove(seg)
	s.indexes.drop(seg.id)
	s.files.forget(slotFile(seg.slot))
	s.pool.free(seg.slot, seg.size)
	return true
}

// disposition describes what happens to a log's records when their segment is freed.
type disposition struct {
	next     int64 // end offset of those that have not been truncated
	isPacked bool  // they live on in packs; otherwise they are deleted
}

// dispositions returns the disposition of each log's records in a segment, by log number. ok is false if any of them
// are still needed.
func (s *Store) dispositions(seg *segmentInfo, index segment.Index, rule deleteRule) (plan map[uint32]disposition, ok bool) {
	plan = map[uint32]disposition{}
	for ref, e := range index {
		l := s.logByRef(ref)
		if l == nil || (l.Partition().Stream == "" && !l.removed.Load()) {
			return nil, false // the partition is unknown, as Open has logged, and `cistern dump` may still rescue its records
		}
		d := disposition{next: l.liveEnd(seg.id, e.Base, e.Next)}
		if hasRecords := d.next > max(e.Base, l.StartOffset()); hasRecords {
			// A copy takes precedence over the rule, so that freeing a segment deletes no more than it must.
			d.isPacked = l.isPacked(offsets{e.Base, d.next})
			if !d.isPacked && l.needs(d.next, rule) {
				// isNeeded may have cached the opposite, before the upstream lost records or a pack was damaged.
				seg.neededBy.Store(nil)
				return nil, false
			}
		}
		plan[ref] = d
	}
	return plan, true
}

// hidesTruncatedRecords reports whether a segment holds a truncation of records that are still present in an older
// segment. Without the truncation, Open would mistake them for a copy of the records that now have those
// offsets, once the latter are repacked.
func (s *Store) hidesTruncatedRecords(seg *segmentInfo, index segment.Index, plan map[uint32]disposition) bool {
	for ref, e := range index {
		l := s.logByRef(ref)
		if e.TruncatedTo < 0 || l.removed.Load() {
			continue
		}
		// Stale records do no harm below the start offset that the log will have once the segment is freed.
		visibleFrom := max(e.TruncatedTo, l.StartOffset())
		if d := plan[ref]; !d.isPacked && d.next > e.Base {
			visibleFrom = max(visibleFrom, d.next)
		}
		for older := s.segments.before(seg); older != nil; older = s.segments.before(older) {
			olderIndex, err := s.summary(older)
			if err != nil {
				return true // it may have such records
			}
			if o := olderIndex[ref]; o != nil && o.Bytes > 0 && o.Next > visibleFrom {
				return true
			}
		}
	}
	return false
}

// syncFooter syncs a segment that is going to outlive its successor. Footers are written without a sync, because Open
// can derive a segment's last commit from the next segment (see seqEnd), but that one is about to go. A failure does not
// stop retention, because a full disk would stop the lane.
func (s *Store) syncFooter(seg *segmentInfo) {
	file, err := s.fs.Open(s.pool.path(seg.slot))
	if err == nil {
		err = errors.Join(file.Sync(), file.Close())
	}
	if err != nil {
		s.log.Warn("footer not synced; after a power failure the segment may be reported as damaged", "segment", seg.id, "error", err)
	}
}

// summary returns the range of offsets and the size of each log's records in a sealed segment, by log number. The range
// may include records that have been truncated since; see Log.liveEnd. Unlike indexOf, it need not locate the batches.
func (s *Store) summary(seg *segmentInfo) (segment.Index, error) {
	if index, ok := s.indexes.peek(seg.id); ok {
		return index, nil
	}
	var footer segment.Footer
	err := s.files.with(slotFile(seg.slot), func(f vfs.File) (err error) {
		footer, err = readFooter(f, seg.size, false)
		return err
	})
	if err != nil {
		return s.indexOf(seg) // falls back to scanning the segment
	}
	return footer.Index, nil
}

// ---- What the repacker asks and reports ----
//
// The repacker (repack.go) only copies records. Their segments are freed by the code above.

// repackableFrom is like segmentTable.from, but returns nil if that segment is too new to repack. The newest sealed
// segment is kept, space permitting, because Open needs its snapshot if the active segment is damaged.
func (s *Store) repackableFrom(lane uint8, id uint64, isUrgent bool) *segmentInfo {
	seg := s.segments.from(lane, id)
	if seg == nil || !seg.sealed.Load() || seg.id >= s.lanes[lane].firstNeeded.Load() {
		return nil // freeSegment would refuse it, so a copy would gain nothing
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
	if s.segments.get(seg.id) == nil { // freed in the meantime, so its slot may hold another segment
		return nil
	}
	index, err := s.summary(seg)
	if err != nil {
		return nil // freeSegment reports it
	}
	tooOld := allowTooOld(s.clock.age() - seg.age)
	for _, ref := range slices.Sorted(maps.Keys(index)) {
		l := s.logByRef(ref)
		e := index[ref]
		if l == nil || l.Partition().Stream == "" || l.removed.Load() {
			continue
		}
		part := segmentPart{log: l, offsets: offsets{max(e.Base, l.StartOffset()), l.liveEnd(seg.id, e.Base, e.Next)}, bytes: e.Bytes}
		if part.first < part.next && l.needs(part.next, tooOld) {
			parts = append(parts, part)
		}
	}
	return parts
}

// markPacked records the logs whose records in a segment have a reliable copy. isNewCopy is set if the copy was
// just written. A new copy, or one that was not known before, restarts the segment's settleTime.
func (s *Store) markPacked(seg *segmentInfo, isNewCopy bool) {
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	allPacked := true
	for _, part := range s.livePartsLocked(seg) {
		l := part.log
		switch {
		case !l.isPacked(part.offsets):
			allPacked = false
		case !slices.Contains(seg.packedLogs, l.ref):
			isNewCopy = true
			seg.packedLogs = append(seg.packedLogs, l.ref)
			l.mu.Lock()
			l.bytes -= part.bytes // they now count toward its packs, and must not count twice toward RetentionBytes
			l.mu.Unlock()
		}
	}
	if isNewCopy {
		seg.packedAt = s.clock.Mono()
	}
	seg.neededBy.Store(nil) // the records that isNeeded has found may have a copy now
	seg.isRedundant = allPacked && (len(seg.packedLogs) > 0 || seg.isWasteful.Load())
}

package segstore

import (
	"context"
	"errors"
	"math"
	"time"

	"cistern/gossip/base/chans"
)

// This file finds space for new segments, decides when the store is full, and returns unused space to the file system.
// Read retention.go first: it has the terms, the rules for deleting records, and the lock order.
//
// # Who may use which space
//
// Space is counted in slots. A slot is free if its file is unused or about to be, or if the store's limit (MaxBytes)
// and the file system allow creating it (pool.freeSlots). A full store must still be able to drain its backlog and to
// serve the site, so the last slots are off limits to some writes, depending on their spaceClass:
//
//	forBacklog   records that will be drained   must leave the reserved slots free, and the local reserve freeable
//	forLocal     local records: all others      must leave the reserved slots free (reservedSlots)
//	forState     state entries and truncations  may take any slot, and even exceed the limit
//
// The local reserve (reserve.go) is a number of slots that the backlog leaves to local records. They need not be empty,
// as long as allowDroppable could free them. A backlog checks that before the steps below (repackUntilFreeable).
//
// # When space runs out
//
// A lane whose segment is full calls takeSlot, in the middle of a commit and with its writeMu held. If too few slots are
// free, it frees files until there are enough, least harmful first (findSpace):
//
//  1. It deletes released records, even if they have not expired, and frees segments that have been repacked.
//  2. It frees the packs that were merged into larger ones. Neither step waits for settleTime.
//  3. It repacks at full speed, which lets step 1 free more segments.
//  4. It drops the backlog of streams whose WhenFull is DropOldest.
//
// Steps 1 and 4 begin with the lane of the lowest priority, and take the oldest files of a lane first. A backlog never
// causes drops in a lane of higher priority than its own, but local records may. As a last step, they may also raise
// the limit if records that must stay have taken up the local reserve (extendLimit). State entries only take step 1.
//
// If all that fails, the append fails with ErrFull, and the lane is marked full for its space class. The logs of that
// class then report the Condition Full, and producers stop submitting. The backlog stays, and reading and draining go on.
// Run repeats the search (reopenLanes), and clears the mark once the drain has released enough.
//
// # Freeing space takes space
//
// A freed slot may be overwritten only after a list of the live segments that omits it is durable. On a full disk no
// other commit may come along to carry the list, so the lane writes one just for that (lane.listLive), into a part of
// its segment that it has held back (lane.fits). If that is used up, another lane writes the list (errSlotsPending). The
// last resort is a new segment in a reserved slot, since its snapshot has the list (reopenLanes).
//
// # Returning space
//
// A slot that is ready for reuse is spare. Spare slots are kept for a while, because creating one usually means zeroing
// it. The repacker's goroutine deletes those that exceed the limit or have been surplus for some time (trimJournal).

// ---- Finding space ----

// errSlotsPending means that slots have been freed, but the lane's segment has no space for the list of live
// segments that would make them usable. Another lane has to write the list; see lane.stageOrAwaitSlot.
var errSlotsPending = errors.New("the freed slots are waiting for the list of live segments to be written")

// takeSlot returns a slot for the lane's next segment, freeing files if necessary. It returns ErrFull, errSlotsPending,
// or the error from writing the list of live segments or creating a file. ln.writeMu must be held.
func (s *Store) takeSlot(ln *lane, class spaceClass) (uint32, error) {
	if class == forState {
		// A state entry is no reason to drop records: if deleting released ones is not enough, it exceeds the limit.
		s.freeReleased()
		if err := ln.listLive(); err != nil {
			return 0, err
		}
		return s.pool.take(0)
	}
	for {
		if err := s.findRecordSpace(ln, 1, class); err != nil {
			return 0, err
		}
		if err := ln.listLive(); err != nil { // makes what was just freed usable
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

// reserveDivisor limits the lanes' reserved slots, and likewise the local reserve, to 1/reserveDivisor of a store.
const reserveDivisor = 4

// reservedSlots returns the number of slots that records must leave free. State entries need one when the
// disk is full, because drain cursors must be saved before segments can be freed. Each used lane gets one, within
// reserveDivisor, because it may have to start a segment to write the list that makes freed slots usable. Repacking
// needs the space of a second slot, because it writes a pack before freeing anything. These uses share the slots.
func (s *Store) reservedSlots() int {
	slots := min(s.usedLanes(), max(1, int(s.pool.maxBytes/s.pool.size/reserveDivisor)))
	if s.pool.canReserveForRepacking() {
		return max(slots, 2)
	}
	return slots
}

// usedLanes returns the number of lanes that have segments. A new store counts as having one.
func (s *Store) usedLanes() (n int) {
	for _, ln := range s.lanes {
		if ln.isUsed() {
			n++
		}
	}
	return max(n, 1)
}

// fullRetry is the backoff after a failed search for space, which may have read many footers.
const fullRetry = 200 * time.Millisecond

// findRecordSpace frees files until records of the class may use the given number of slots, or returns ErrFull. With 0
// slots, it checks whether they may use the lane's active segment, which a higher class may have taken from a reserve.
func (s *Store) findRecordSpace(ln *lane, slots int, class spaceClass) error {
	localReserve := 0
	if class == forBacklog {
		localReserve = s.localSlots() + s.pool.extraSlots() // space beyond MaxBytes is only for local records
	}
	now := s.clock.Mono()
	if s.pool.freeSlots() < s.reservedSlots()+slots+localReserve {
		if ln.isFullFor(class) && now-time.Duration(s.searchedAt.Load()) < fullRetry {
			return ErrFull
		}
		s.searchedAt.Store(int64(now))
	}
	if localReserve > 0 && !s.repackUntilFreeable(ln, slots+localReserve) {
		return ErrFull
	}
	return s.findSpace(ln, s.reservedSlots()+slots, class)
}

// topLane is the index of the lane with the highest priority.
const topLane = 0

// findSpace frees files until the given number of slots is free, or returns ErrFull. After each success it starts over
// with the least harmful step. The caller may hold ln.writeMu, but no lock that comes after it.
func (s *Store) findSpace(ln *lane, slots int, class spaceClass) error {
	// A backlog cannot displace the records of a higher-priority lane. Local records can, since those records may be
	// what fills their reserve.
	dropUpTo := ln.index
	if class == forLocal && s.localSlots() > 0 {
		dropUpTo = topLane
	}
	for s.pool.freeSlots() < slots {
		switch {
		case s.freeOldest(topLane, allowReleased):
		case s.freeReplacedPacks(math.MaxInt64):
		case class == forLocal && s.repacker.repackReserve(): // a few table values may be all that keeps a segment
		case s.repacker.repackForSpace():
		case s.pool.freeSlots() >= slots: // another lane or Run freed space in the meantime
		case s.closing.Load():
			return ErrFull // the repacker gave up early, so a drop might be needless
		case s.freeOldest(dropUpTo, allowDroppable):
		case class == forLocal && s.extendLimit():
		default:
			return ErrFull
		}
	}
	return nil
}

// repackUntilFreeable reports whether the given number of slots could be freed, repacking first if necessary. It
// deletes records only to restore the reserved slots. Beyond that it only frees data that has a copy in packs, since
// subscribers may still need the records in the local reserve.
func (s *Store) repackUntilFreeable(ln *lane, slots int) bool {
	for !s.canFree(slots) {
		// Repacking uses the space of the reserved slots, which its last pass may have consumed.
		hasProgress := s.findSpace(ln, s.reservedSlots(), forBacklog) == nil && s.repacker.repackForSpace()
		for s.freeOldest(topLane, allowNothing) || s.freeReplacedPacks(math.MaxInt64) {
			hasProgress = true
		}
		if !hasProgress {
			return s.canFree(slots) // another lane or Run may have freed space in the meantime
		}
	}
	return true
}

// freeReleased deletes released records until a slot is free or none are left.
func (s *Store) freeReleased() {
	for s.pool.freeSlots() <= 0 && s.freeOldest(topLane, allowReleased) {
	}
}

// freeOldest frees one segment or pack under the rule, and reports whether there was one. It tries the lanes from the
// lowest priority up to and including the lane upTo. It acquires reclaimMu.
func (s *Store) freeOldest(upTo uint8, rule deleteRule) bool {
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	for i := len(s.lanes) - 1; i >= int(upTo); i-- {
		if s.freeOldestIn(s.lanes[i], rule) {
			return true
		}
	}
	return false
}

// freeOldestIn frees the oldest segment or pack of a lane that the rule allows. Unlike applyRetention, it tries every
// segment, so that one stream's backlog does not keep the space of the others. reclaimMu must be held.
func (s *Store) freeOldestIn(ln *lane, rule deleteRule) bool {
	// A log loses its records in order, so only its first pack is a candidate.
	var oldestPack packView
	var owner *Log
	for _, l := range s.logsOf(ln) {
		p, ok := l.firstPack()
		isOlder := ok && (owner == nil || p.NewestAge < oldestPack.NewestAge)
		if isOlder && !l.needs(p.offsets.next, rule) {
			oldestPack = p
			owner = l
		}
	}
	for seg := range s.segments.sealed(ln.index) {
		if owner != nil && seg.age > oldestPack.NewestAge {
			break // the pack is older than all remaining segments
		}
		if s.freeSegment(seg, rule) {
			return true
		}
	}
	if owner != nil {
		owner.warnDropped(owner.deleteBelow(oldestPack.offsets.next, oldestPack.NewestAge))
	}
	return owner != nil
}

// reopenLanes looks for space on behalf of full lanes, and makes freed space usable. Producers do not submit to a full
// lane, so there is no commit to do these things. Run calls it with no lock held.
func (s *Store) reopenLanes() {
	for _, ln := range s.lanes {
		for _, class := range []spaceClass{forLocal, forBacklog} {
			if ln.isFullFor(class) {
				s.searchedAt.Store(int64(s.clock.Mono() - fullRetry)) // the backoff is for commits
				ln.setFull(class, s.findRecordSpace(ln, 1, class))
			}
		}
	}
	s.listLiveInAnyLane()
	if s.pool.needsLiveList() && s.pool.canTradeSlot() {
		// No lane had space for the list, and none will start a new segment unprompted. An empty commit in a new segment
		// writes its snapshot, which gains at least the slot that it costs.
		ln := s.stateLane()
		ln.writeMu.Lock()
		defer ln.writeMu.Unlock()
		if ln.failure == nil && (ln.hasFreshSegment() || ln.roll(forState) == nil) {
			_ = ln.commitChanges(&change{}) // an error marks the lane as failed
		}
	}
}

// ---- Counting what could be freed ----
//
// Nothing in this section deletes anything.

// AvailableBytes estimates how many more bytes of backlog the store can hold: the free slots plus the droppable
// segments and packs, minus the local reserve. It stops counting once it exceeds atMost or ctx is canceled.
// The first call may read many footers.
func (s *Store) AvailableBytes(ctx context.Context, atMost int64) int64 {
	slots := s.pool.freeSlots() - s.reservedSlots() - s.localSlots() - s.pool.extraSlots()
	free := int64(slots)*s.cfg.SegmentBytes + s.activeRemaining.Load()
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

// canFree reports whether this many more slots would be available to records if everything droppable were deleted.
func (s *Store) canFree(slots int) bool {
	missing := int64(slots+s.reservedSlots()-s.pool.freeSlotsOnDisk()) * s.cfg.SegmentBytes
	return missing <= 0 || s.droppableBytes(context.Background(), missing) >= missing
}

// droppableBytes estimates the size of the sealed segments and packs that allowDroppable would free, including segments
// that would have to be repacked first (see isNeeded). It stops counting once it exceeds atMost or ctx is canceled.
func (s *Store) droppableBytes(ctx context.Context, atMost int64) (bytes int64) {
	for _, l := range s.Logs() {
		for _, p := range l.packsIn(allOffsets) {
			if bytes > atMost || l.needs(p.offsets.next, allowDroppable) {
				break
			}
			bytes += p.diskBytes()
		}
	}
	for _, ln := range s.lanes {
		for seg := range s.segments.sealed(ln.index) {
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

// neededRecords is the reason why a segment is needed: a log's records below next.
type neededRecords struct {
	log  *Log // nil if the segment is not needed
	next int64
}

// isBacklog reports whether the records belong to a stream that is drained.
func (r neededRecords) isBacklog() bool { return r.log != nil && !r.log.local.Load() }

// isNeeded reports whether a sealed segment has the only copy of records that must stay even on a full disk. Tables and
// pinned logs do not count, since their few records are repacked when space is needed. It may acquire reclaimMu.
func (s *Store) isNeeded(seg *segmentInfo) bool {
	// A large backlog has thousands of segments, so a footer is reread only when the cached reason no longer applies.
	if cached := seg.neededBy.Load(); cached != nil && (cached.log == nil || cached.log.needs(cached.next, allowDroppable)) {
		return cached.log != nil
	}
	s.reclaimMu.Lock()
	defer s.reclaimMu.Unlock()
	if s.segments.get(seg.id) == nil { // freed in the meantime
		return false
	}
	index, err := s.summary(seg)
	if err != nil {
		return true // freeSegment would refuse it
	}
	var reason neededRecords
	for ref, e := range index {
		l := s.logByRef(ref)
		if l == nil || l.isLiveState() {
			continue
		}
		next := l.liveEnd(seg.id, e.Base, e.Next)
		if next > e.Base && l.needs(next, allowDroppable) && !l.isPacked(offsets{e.Base, next}) {
			reason = neededRecords{l, next}
		}
		if reason.isBacklog() { // of several reasons, this is the one that neededBacklogBytes looks for
			break
		}
	}
	seg.neededBy.Store(&reason)
	return reason.log != nil
}

// ---- Returning space to the file system ----
//
// Under a steady load, the journal fills segments, the repacker empties them, and their slots are reused. A handful of
// slots would do for that, but cheap SD cards have poor wear leveling. So the journal rotates through a larger number
// (pool.journalSlots) for as long as that load lasts, and gives them back when it ends.

const (
	// rotationPeriod is how long the journal keeps all of its pool.journalSlots after it has filled a segment that was
	// then repacked. It only grows to that size if it filled that segment within the last quarter of this period, so
	// that it does not keep deleting and creating slots.
	rotationPeriod = 2 * time.Hour
	// surplusDelay is how long slots must be surplus before they are deleted. A busy journal reuses them sooner.
	surplusDelay = 15 * time.Second
	slackSlots   = 2 // kept because segments are often freed a few at a time
)

// trackRotation is called for each freed segment, and records whether it shows that the journal is rotating. A wasteful
// segment does not: it was repacked to give space back, not to be filled again. Nor does one from before Open, which
// says nothing about the current load.
func (s *Store) trackRotation(seg *segmentInfo, wasRepacked bool) {
	isRotation := wasRepacked && !seg.isWasteful.Load() && seg.age > s.clock.ageBase
	if isRotation {
		s.rotatedAge.Store(max(s.rotatedAge.Load(), seg.age))
	}
	s.pool.isBusy.Store(isRotation && s.clock.since(seg.age) < rotationPeriod/4)
}

// keptSlots returns the number of unused slots that are not surplus.
func (s *Store) keptSlots() int {
	keep := s.spareSlots() + slackSlots
	if age := s.rotatedAge.Load(); age > 0 && s.clock.since(age) < rotationPeriod {
		return max(keep, s.pool.journalSlots())
	}
	return keep
}

// findSurplus decides whether trimJournal should delete unused slots. Only Run calls it.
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

// minSpareSlots is the number of spare slots that are never deleted. Without one, a full segment could never be followed
// by the snapshot that makes freed slots usable.
const minSpareSlots = 1

// trimJournal deletes spare slots that exceed the limit or are surplus. Above the limit, it first deletes released
// records. It runs on the repacker's goroutine, and pauses as repacking does.
func (s *Store) trimJournal(ctx context.Context) {
	if s.pool.exceedsMaxBytes() || s.pool.extraSlots() > 0 {
		s.extendLimit()  // also takes back the part of an extension that is no longer needed
		s.freeReleased() // otherwise an idle store would keep its drained backlog beyond the limit
	}
	for ctx.Err() == nil {
		var keep int
		switch {
		case s.pool.exceedsLimit():
			keep = minSpareSlots
		case s.pool.hasSurplus.Load():
			keep = s.keptSlots()
		default:
			return
		}
		if !s.deleteSlot(keep) {
			return
		}
		s.clock.Sleep(repackPause)
	}
}

// deleteUnusedFiles makes space for a pack that is being written, and reports whether there was anything to delete.
func (s *Store) deleteUnusedFiles() bool {
	return s.pool.removeFreedPacks() || s.deleteSlot(minSpareSlots)
}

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

package segstore

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/flushtime"
	"cistern/segstore/batch"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// This file implements the write path. A lane is the journal of one priority class. A sync is slow even if it has little
// to write, so the lane writes all that has been queued since the last one as a single commit, for all of its logs.
//
// # The path of an entry
//
//  1. Submit queues a Group of entries, and wakes the lane's goroutine (run). That may wait briefly for more groups
//     (delay.go), and then takes the whole queue.
//  2. Each entry is staged (stage.go): it is checked, gets its offset, and is encoded into the open commit, a buffer in
//     memory. If the active segment is full, the commit so far is flushed and the lane rolls to a new segment (roll.go).
//     That may mean finding space first (space.go). Rejecting an entry does not affect the others, except that
//     ErrFull also rejects the later ones of its space class.
//  3. flush fills the last page with changed state entries, and writes and syncs the commit. Followers may fetch its
//     batches meanwhile, so that their syncs overlap with this one.
//  4. The logs' end offsets advance (publish.go), and each group's Done is called.
//
// A commit is written only after the previous one is synced. Open relies on that to tell a power failure, which can tear
// only the last commit, from a disk that has lost data.
//
// # When a write fails
//
// After a failed write or sync, it is unknown what the device holds, and a second sync could succeed even though the
// data was lost. So the commit is not retried. Its entries fail and are taken out of their logs (undo), and the lane
// rejects everything (markFailed) until Run has read the active segment back and started a new one (repair).

// Entry is a single operation on a log: an append of one batch, a truncation or a reset.
type Entry struct {
	Log   *Log
	Batch []byte

	// Verbatim preserves the batch's own base offset and leader epoch, which must line up with the end of the
	// log. Followers append this way. Otherwise the store stamps both on the batch.
	Verbatim bool
	Lag      segment.Lag // how old the batch already is; see Log.Lags

	// Admit, if set, is called on the lane's goroutine just before the batch is assigned the offset base. It
	// is the place for checks that depend on the order of the log. Admit returns the leader epoch to stamp,
	// which a verbatim batch must already carry. If it returns an error, nothing is appended. h is nil for a
	// truncation or reset. Admit must not block or retain h.
	Admit func(h *batch.Header, base int64) (epoch int32, err error)

	// Truncate removes the records at and after Offset. Reset removes all records and makes Offset the next
	// offset, which may be above or below the log's end. In both cases Batch is nil.
	Truncate bool
	Reset    bool
	Offset   int64

	// The result, set by the time the group is done.
	BaseOffset int64
	Err        error
}

// isTruncation reports whether e is a truncation or a reset.
func (e *Entry) isTruncation() bool { return e.Truncate || e.Reset }

// Group is a set of entries that are committed together, with one write and one sync if they fit in one
// segment. Done is called once, on the lane's goroutine, after every entry has its BaseOffset or Err set. It
// must not block.
type Group struct {
	Entries []Entry
	Done    func(*Group)

	// Delay is how long the group may wait to share a commit triggered by other groups, which saves a write
	// and a sync.
	Delay time.Duration
	due   time.Time // when Delay expires

	change *change // state entries, written before Entries
}

// lane is one journal: a chain of segments and the goroutine that writes them. It is shared by submitters,
// that goroutine, Store.Run and readers. It has three locks, so that neither submitters (queueMu) nor readers
// (activeMu) wait for a sync. The lock order is writeMu, then activeMu. No other lock may be acquired while holding
// queueMu. Open initializes the lane before starting the goroutine, so the methods in recover.go need no locking.
type lane struct {
	store   *Store
	index   uint8
	lostEnd bool // Open found that the last commits are lost; immutable afterward

	// Any goroutine may read these without a lock.
	full          [forState]atomic.Bool         // indexed by space class; see isFullFor
	failed        atomic.Bool                   // mirrors failure != nil
	inDoubt       atomic.Bool                   // the last commit failed, so the next Open may or may not find it
	failureReason atomic.Pointer[string]        // reason for the most recent failure
	damaged       atomic.Bool                   // the disk lost commits in this lane; see Store.Unclean
	syncedSeq     atomic.Uint64                 // sequence number of the last synced commit
	firstNeeded   atomic.Uint64                 // segment ID of parts[0]; only older segments may be freed; 0 if the lane is unused
	flushDone     atomic.Pointer[chan struct{}] // closed when the commit being written is on disk; nil if there is none
	flushes       flushtime.Meter

	// queueMu guards queue and stopped. Done is called exactly once for every queued group, even after stop.
	queueMu sync.Mutex
	queue   []*Group
	stopped bool          // no more groups are accepted
	signal  chan struct{} // wakes the goroutine
	done    chan struct{} // closed when the goroutine has exited
	delay   CommitDelay   // used by the goroutine only

	// writeMu guards the fields below, as well as Log.next and the fields grouped with it. Whoever holds it is
	// the lane's only writer: the goroutine during a commit, Run while repairing the lane or listing live
	// segments, rename, or SaveState. While it is unlocked, staged, changes and shared are empty, and
	// everything before pos is synced.
	writeMu  sync.Mutex
	enc      segment.Encoder
	begun    bool // enc holds the start of the next commit
	staged   []stagedEntry
	changes  []*change // state changes in the open commit
	shared   []*Log    // replicated logs with batches in the open commit
	header   segment.Header
	file     vfs.File       // the active segment's file; nil if there is none
	slot     uint32         // slot number of file
	pos      int64          // file position of the next commit; 0 if the header page is still to be written
	seq      uint64         // sequence number of the next commit
	batches  int            // number of batches in the active segment
	failure  error          // if not nil, nothing is written until repair succeeds
	snapMark uint64         // the pool's mark when the active segment's snapshot was taken
	snapPart snapshotPart   // key range of that snapshot
	parts    []snapshotPart // the parts that form a complete snapshot, oldest first; needed by Open
	minClass spaceClass     // lowest space class known to be allowed in the active segment

	// Writing active or activeIndex requires both writeMu and activeMu; reading requires either. The index
	// contains only synced batches.
	activeMu    sync.RWMutex
	active      *segmentInfo
	activeIndex segment.Index
}

// stagedEntry is an entry that has been added to the open commit but not yet synced.
type stagedEntry struct {
	entry     *Entry
	next      int64 // the log's end offset after the entry
	epoch     int32
	times     segment.Times
	pos       int64 // of its frame in the segment
	frameSize int
}

func newLane(s *Store, index uint8) *lane {
	return &lane{store: s, index: index, signal: make(chan struct{}, 1), done: make(chan struct{}), activeIndex: segment.Index{}}
}

// isUsed reports whether the lane has any segments. A lane takes no space until its first commit.
func (ln *lane) isUsed() bool { return ln.firstNeeded.Load() > 0 }

// hasFreshSegment reports whether the lane has started a segment whose first commit is still to be written. ln.writeMu
// must be held.
func (ln *lane) hasFreshSegment() bool { return ln.file != nil && ln.pos == 0 }

// ---- Submitting ----

// Submit queues a group on its lane. All entries must belong to the same lane. Submit never blocks, so
// callers must limit how much they submit. Errors are reported in each entry's Err; see [Store.Commit].
func (s *Store) Submit(g *Group) { g.Entries[0].Log.lane.submit(g) }

// Commit submits entries for one lane, waits until they are on disk, and returns them along with the first
// error.
//
// Any entry can fail with [ErrClosed], [ErrFull], [ErrFailed] or the error from its Admit. An append can
// also fail with [ErrTooLarge], [ErrWrongOffset], [ErrWrongEpoch], [ErrEpochSpent] or [batch.ErrMalformed],
// and a truncation or reset with [ErrOffsetOutOfRange]. Other errors come from the file system.
func (s *Store) Commit(entries ...Entry) ([]Entry, error) {
	<-entries[0].Log.lane.submitAndNotify(&Group{Entries: entries})
	for i := range entries {
		if entries[i].Err != nil {
			return entries, entries[i].Err
		}
	}
	return entries, nil
}

// Barrier returns a channel that is closed once everything that has been submitted for the log is on disk or has failed.
// It writes nothing itself.
func (l *Log) Barrier() <-chan struct{} { return l.lane.submitAndNotify(&Group{}) }

// save makes a state change durable with the next commit. The caller must not hold any lock.
func (ln *lane) save(c *change) error {
	<-ln.submitAndNotify(&Group{change: c})
	return c.err
}

// submitAndNotify is like submit, but returns a channel that is closed when the group is done. It sets g.Done.
func (ln *lane) submitAndNotify(g *Group) <-chan struct{} {
	done := make(chan struct{})
	g.Done = func(*Group) { close(done) }
	ln.submit(g)
	return done
}

// submit queues a group. If the lane has stopped, it fails the group with ErrClosed and calls Done itself. It acquires
// ln.queueMu.
func (ln *lane) submit(g *Group) {
	ln.queueMu.Lock()
	stopped := ln.stopped
	if !stopped {
		if g.Delay > 0 {
			g.due = time.Now().Add(g.Delay)
		}
		ln.queue = append(ln.queue, g)
	}
	ln.queueMu.Unlock()
	switch {
	case stopped:
		g.fail(ErrClosed)
	case g.Delay > 0:
		time.AfterFunc(g.Delay, ln.wake) // an earlier commit takes the group along
	default:
		ln.wake()
	}
}

// fail completes a group that was never queued.
func (g *Group) fail(err error) {
	for i := range g.Entries {
		g.Entries[i].Err = err
	}
	if g.change != nil {
		g.change.err = err
	}
	g.Done(g)
}

// wake wakes the lane's goroutine.
func (ln *lane) wake() { chans.Wake(ln.signal) }

// ---- The lane's goroutine ----

// run is the lane's goroutine. It repeatedly commits all queued groups together until stop is called.
func (ln *lane) run() {
	defer close(ln.done)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for range ln.signal {
		if !ln.isDue() {
			continue // each delayed group has a timer that signals again
		}
		ln.awaitGroups(timer)
		// Reading both under one lock ensures that no group is left in the queue when the goroutine exits.
		ln.queueMu.Lock()
		groups := ln.queue
		stopped := ln.stopped
		ln.queue = nil
		ln.queueMu.Unlock()
		if len(groups) > 0 {
			ln.commitAll(groups)
		}
		if stopped {
			return
		}
	}
}

// isDue reports whether a queued group's delay has expired or the lane is stopping. It acquires ln.queueMu.
func (ln *lane) isDue() bool {
	ln.queueMu.Lock()
	defer ln.queueMu.Unlock()
	now := time.Now()
	return ln.stopped || slices.ContainsFunc(ln.queue, func(g *Group) bool { return !g.due.After(now) })
}

// commitAll commits groups, calls their Done functions with no lock held, and updates the group commit delay.
func (ln *lane) commitAll(groups []*Group) {
	began := time.Now()
	several := severalSources(groups)
	ln.commit(groups)
	for _, g := range groups {
		g.Done(g)
	}
	if several { // a single source has nobody to wait for; see CommitDelay
		now := time.Now()
		queued, _ := ln.queued()
		ln.delay.Ended(len(groups)+queued, now.Sub(began), now)
	}
}

// stop waits until the queued groups are done and the goroutine has exited. The caller must not hold any
// lock.
func (ln *lane) stop() {
	ln.queueMu.Lock()
	ln.stopped = true
	ln.queueMu.Unlock()
	ln.wake()
	<-ln.done
}

// ---- Committing ----

// maxRetainedEncoderBytes is the size of the largest buffer that a lane retains between commits.
const maxRetainedEncoderBytes = 2 << 20

// commit writes groups in as few commits as possible. It acquires ln.writeMu.
func (ln *lane) commit(groups []*Group) {
	ln.writeMu.Lock()
	defer ln.writeMu.Unlock()
	// After ErrFull, the later entries of that space class are rejected too. A smaller batch might still fit, and would
	// overtake the rejected one in its log.
	var rejected [forState]error
	for _, g := range groups {
		if g.change != nil {
			ln.stageChange(g.change)
		}
		for i := range g.Entries {
			e := &g.Entries[i]
			class := e.Log.spaceClass()
			e.Err = rejected[class]
			if e.Err == nil {
				e.Err = ln.stageOrAwaitSlot(e)
			}
			if errors.Is(e.Err, ErrFull) {
				rejected[class] = e.Err
			}
		}
	}
	ln.flush()
	// One burst must not pin a large buffer. But if begun is set, it may hold the snapshot of a fresh segment.
	if ln.enc.Cap() > maxRetainedEncoderBytes && !ln.begun {
		ln.enc = segment.Encoder{}
	}
}

// stageOrAwaitSlot is like stage, but if freed slots cannot be used until the list of live segments is
// written, it has another lane write the list, and returns ErrFull only if no lane can. ln.writeMu must be
// held. It is released between commits, because lanes must not wait for each other's locks.
func (ln *lane) stageOrAwaitSlot(e *Entry) error {
	pool := ln.store.pool
	for {
		listed := pool.durableMark()
		if err := ln.stage(e); !errors.Is(err, errSlotsPending) {
			return err
		}
		// Unlocking is safe: stage has flushed the open commit before it asked for a slot.
		ln.writeMu.Unlock()
		ln.store.listLiveInAnyLane()
		ln.writeMu.Lock()
		if pool.needsLiveList() && pool.durableMark() == listed { // no lane has written a list, so trying again would not help
			ln.setFull(e.Log.spaceClass(), ErrFull)
			return ErrFull
		}
	}
}

// commitChanges commits state changes on the caller's goroutine, bypassing the queue, and returns the first error. It
// also works before the lane's goroutine has started and after it has exited. ln.writeMu must be held.
func (ln *lane) commitChanges(changes ...*change) error {
	for _, c := range changes {
		ln.stageChange(c)
	}
	ln.flush()
	for _, c := range changes {
		if c.err != nil {
			return c.err
		}
	}
	return nil
}

// stageChange adds a state change to the open commit. State entries may use space that is off limits to
// records, because drain cursors must be saved before segments can be freed. ln.writeMu must be held.
func (ln *lane) stageChange(c *change) {
	c.err = ln.reserve(c.size(), forState)
	if c.err == nil {
		c.appendTo(&ln.enc)
		ln.changes = append(ln.changes, c)
	}
}

// flush writes and syncs the open commit and notifies its logs and groups. On error, it marks the lane as
// failed and fails every entry in the commit. ln.writeMu must be held.
func (ln *lane) flush() {
	if len(ln.staged)+len(ln.changes) == 0 {
		return
	}
	var stateKeys []string
	flushed := make(chan struct{}) // paced readers wait for it, to leave the disk to the commit
	ln.flushDone.Store(&flushed)
	err := ln.flushes.Measure(func() (err error) {
		stateKeys, err = ln.write()
		return err
	})
	ln.flushDone.Store(nil)
	close(flushed)
	ln.begun = false
	if err != nil {
		ln.store.state.setDirty(stateKeys) // a later commit has to write them again
		ln.markFailed(err)
		ln.undo()
	} else {
		ln.publish()
	}
	for _, p := range ln.staged {
		p.entry.Log.open = openNone
	}
	for _, c := range ln.changes {
		c.err = ln.failure
		if c.err == nil {
			ln.store.state.saved(c)
		}
	}
	ln.changes = nil
	clear(ln.staged) // the slice is reused, and must not keep the callers' batches in memory
	ln.staged = ln.staged[:0]
	clear(ln.shared)
	ln.shared = ln.shared[:0]
}

// write writes and syncs the open commit and returns the keys of the state entries it included. ln.writeMu
// must be held.
func (ln *lane) write() (stateKeys []string, err error) {
	ln.recordEpochs() // before followers can fetch the batches, since their next requests are checked against the epochs
	stateKeys, mark := ln.appendState()
	data := ln.enc.Finish(ln.seq, ln.store.clock.age(), ln.store.clock.Wall().UnixMilli())
	ln.shareWithFollowers(data)
	if ln.pos == 0 {
		// Erase the footer left by the slot's previous segment. Open goes by the footer, and would take the slot for
		// that segment.
		if _, err := ln.file.WriteAt(zeroPage, int64(ln.header.SizeBytes)-segment.PageSize); err != nil {
			return stateKeys, err
		}
		ln.store.stats.bytesWritten.Add(segment.PageSize)
	}
	if _, err := ln.file.WriteAt(data, ln.pos); err != nil {
		return stateKeys, err
	}
	if err := ln.file.Sync(); err != nil {
		return stateKeys, err
	}

	// The commit is durable. Nothing above has advanced pos or seq, so a failed commit leaves no gap in the sequence.
	ln.store.pool.makeSpare(mark) // if it had a list of live segments, the slots that it omits may be overwritten
	ln.store.stats.committed(len(data), len(ln.staged))
	ln.store.stats.committedAt.Store(ln.store.clock.age())
	if ln.pos == 0 {
		ln.register()
	}
	ln.pos += int64(len(data))
	ln.store.activeRemaining.Store(int64(ln.header.SizeBytes) - ln.pos)
	ln.syncedSeq.Store(ln.seq)
	ln.inDoubt.Store(false) // this commit has reused the failed one's sequence number
	ln.seq++
	return stateKeys, nil
}

var zeroPage = make([]byte, segment.PageSize)

// register adds the segment to the store once its first commit is on disk. Before that, its snapshot could still be
// lost, so it neither makes freed slots usable nor replaces an older snapshot. ln.writeMu must be held.
func (ln *lane) register() {
	seg := &segmentInfo{id: ln.header.ID, slot: ln.slot, lane: ln.index, firstSeq: ln.header.FirstSeq, size: int64(ln.header.SizeBytes)}
	ln.activeMu.Lock()
	ln.active = seg
	ln.activeIndex = segment.Index{}
	ln.activeMu.Unlock()
	ln.store.segments.add(seg)
	ln.store.pool.makeSpare(ln.snapMark)
	ln.store.manifestDue.Store(true) // so that Open can tell if the disk loses the whole segment
	ln.addPart(ln.snapPart)
	ln.batches = 0
}

// markFailed puts the lane into the failed state after a write or sync error. ln.writeMu must be held.
func (ln *lane) markFailed(cause error) {
	ln.failure = fmt.Errorf("%w: %w", ErrFailed, cause)
	reason := fmt.Sprintf("%s: %v", slotName(ln.slot), cause)
	ln.failureReason.Store(&reason)
	ln.failed.Store(true)
	ln.inDoubt.Store(true)
	ln.store.stats.failures.Add(1)
	ln.store.log.Error("journal failed: nothing is acknowledged until its tail has been read back from the device",
		"lane", ln.name(), "segment", ln.header.ID, "position", ln.pos, "reason", cause)
	ln.store.wake() // Run calls repair
}

// ---- Reading the active segment ----

// maxActiveRun limits how many batch references a reader copies while holding the lock.
const maxActiveRun = 256

// activeRun returns the log's batches in the active segment, starting with the one that may contain offset.
// It acquires ln.activeMu.
func (ln *lane) activeRun(ref uint32, offset int64) (run, bool) {
	ln.activeMu.RLock()
	defer ln.activeMu.RUnlock()
	e := ln.activeIndex[ref]
	hasBatches := ln.active != nil && e != nil && len(e.Refs) > 0
	if !hasBatches || offset < e.Base || offset >= e.Next {
		return run{}, false
	}
	from := e.Find(offset)
	to := min(len(e.Refs), from+maxActiveRun)
	end := e.Next
	if to < len(e.Refs) {
		end = e.Refs[to].Offset
	}
	// The index goes on changing once the lock is released.
	return run{seg: ln.active, refs: slices.Clone(e.Refs[from:to]), end: end}, true
}

package segstore

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/base/flushtime"
	"cistern/gossip/base/retry"
	"cistern/segstore/batch"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// Entry is one batch to append, one truncation or one restart.
type Entry struct {
	Log   *Log
	Batch []byte

	// Verbatim keeps the batch's own base offset and epoch, which must fit
	// the log's end: a follower appends such batches. Otherwise both are stamped.
	Verbatim bool

	// Admit, if set, is called on the lane's goroutine right before the batch
	// gets the offset base. Checks that depend on the order of the log belong
	// here. Admit returns the leader epoch to stamp; a verbatim batch must have
	// it already. After an error nothing is appended. h is nil for a truncation
	// or restart. Admit must not block, nor keep h.
	Admit func(h *batch.Header, base int64) (epoch int32, err error)

	// Truncate removes the records from Offset on. Restart removes all; the
	// next record gets Offset, which may be above or below the log's end. Batch
	// is nil then.
	Truncate bool
	Restart  bool
	Offset   int64

	// Set when the group is done.
	BaseOffset int64
	Err        error
}

// isTruncation reports whether e is a truncation or restart.
func (e *Entry) isTruncation() bool { return e.Truncate || e.Restart }

// Group has entries that are committed together, with one write and one sync if
// they fit one segment. Done is called once, on the lane's goroutine, when every
// entry has its BaseOffset or Err; it must not block.
type Group struct {
	Entries []Entry
	Done    func(*Group)

	// Delay is how long the group may wait for a commit that other groups cause, so that it needs no write and sync of
	// its own.
	Delay time.Duration
	due   time.Time // the end of Delay

	change *change // facts, which come before the entries
}

// lane is one journal: a chain of segments and the goroutine that writes it. Submitters, that goroutine, Store.Run and
// readers meet here. Locks are taken in this order: work, activeMu. No other lock is taken while queueMu is held.
// Open fills a lane before the goroutine starts, so the methods in recover.go need no lock.
type lane struct {
	store   *Store
	index   uint8
	lostEnd bool // Open found that its last commits are lost; constant after that

	// Any goroutine may read these without a lock.
	full      [forFacts]atomic.Bool         // by demand: see isFullFor
	isLatched atomic.Bool                   // latched != nil
	cause     atomic.Pointer[string]        // of the last latch
	damaged   atomic.Bool                   // flash lost commits of this lane: see Store.Unclean
	confirmed atomic.Uint64                 // the last commit on flash
	needed    atomic.Uint64                 // segment ID of parts[0]: only older segments may be freed; 0: the lane is unused
	flushed   atomic.Pointer[chan struct{}] // closed when the commit that is being written is on flash; nil: none is
	flushes   flushtime.Meter

	// queueMu guards queue and stopped. Each group that enters the queue gets one call of Done, also after stop.
	queueMu sync.Mutex
	queue   []*Group
	stopped bool          // no group enters the queue any more
	signal  chan struct{} // wakes the goroutine
	done    chan struct{} // closed when the goroutine has ended
	delay   CommitDelay   // used by the goroutine only

	// work guards the fields below, and Log.next with its neighbours. Its holder is the lane's only writer: the goroutine
	// during a commit, Run while it repairs the lane or lists segments, rename, or SaveFacts. While work is free, placed,
	// changes and shared are empty, and all before pos is synced.
	work     sync.Mutex
	enc      segment.Encoder
	begun    bool // enc holds the beginning of the next commit
	placed   []placed
	changes  []*change // of facts, in the open commit
	shared   []*Log    // replicated ones that have batches in the open commit
	header   segment.Header
	file     vfs.File // of the active segment; nil if the lane has none
	slot     uint32   // number of that file
	pos      int64    // where the next commit goes; 0: the header page goes first
	seq      uint64   // of the next commit
	batches  int      // in the active segment
	latched  error    // not nil: nothing is written until repair has succeeded
	snapMark uint64   // of the pool, when the active segment's snapshot was taken
	snapPart part     // the keys in that snapshot
	parts    []part   // of a complete snapshot, oldest first: Open needs them
	takes    demand   // the lowest one for which the active segment is known to be allowed

	// A change of active or activeIndex needs both work and activeMu, a read either. The index has only synced batches.
	activeMu    sync.RWMutex
	active      *segmentInfo
	activeIndex segment.Index
}

// placed is an entry that is in the open commit.
type placed struct {
	entry     *Entry
	next      int64
	epoch     int32
	times     segment.Times
	pos       int64
	frameSize int
}

// encoderKeep is the largest buffer that a lane keeps between commits.
const encoderKeep = 2 << 20

func newLane(s *Store, index uint8) *lane {
	return &lane{store: s, index: index, signal: make(chan struct{}, 1), done: make(chan struct{}), activeIndex: segment.Index{}}
}

// Submit queues a group for its lane; all entries must be of that lane. It
// never blocks: callers limit how much they submit.
func (s *Store) Submit(g *Group) {
	if !g.Entries[0].Log.lane.submit(g) {
		fail(g, ErrClosed)
		g.Done(g)
	}
}

// submit queues a group, unless the lane has stopped. It takes l.queueMu.
func (l *lane) submit(g *Group) bool {
	l.queueMu.Lock()
	stopped := l.stopped
	if !stopped {
		if g.Delay > 0 {
			g.due = time.Now().Add(g.Delay)
		}
		l.queue = append(l.queue, g)
	}
	l.queueMu.Unlock()
	switch {
	case stopped:
		return false
	case g.Delay > 0:
		time.AfterFunc(g.Delay, l.wake)
	default:
		l.wake()
	}
	return true
}

// wake wakes the lane's goroutine.
func (l *lane) wake() { retry.Wake(l.signal) }

// isDue reports whether a queued group waits no longer for others, or the lane is stopping. It takes l.queueMu.
func (l *lane) isDue() bool {
	l.queueMu.Lock()
	defer l.queueMu.Unlock()
	now := time.Now()
	return l.stopped || slices.ContainsFunc(l.queue, func(g *Group) bool { return !g.due.After(now) })
}

// Commit appends entries of one lane and returns when they are on flash, with
// the first error.
func (s *Store) Commit(entries ...Entry) ([]Entry, error) {
	done := make(chan struct{})
	g := &Group{Entries: entries, Done: func(*Group) { close(done) }}
	s.Submit(g)
	<-done
	for i := range entries {
		if entries[i].Err != nil {
			return entries, entries[i].Err
		}
	}
	return entries, nil
}

func fail(g *Group, err error) {
	for i := range g.Entries {
		g.Entries[i].Err = err
	}
}

// run commits the queued groups, all together, until stop is called.
func (l *lane) run() {
	defer close(l.done)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for range l.signal {
		if !l.isDue() {
			continue
		}
		l.awaitGroups(timer)
		l.queueMu.Lock()
		groups, stopped := l.queue, l.stopped
		l.queue = nil
		l.queueMu.Unlock()
		if len(groups) > 0 {
			l.commitAll(groups)
		}
		if stopped {
			return
		}
	}
}

// commitAll commits groups, calls their Done, and updates the group-commit delay. Done is called without a lock.
func (l *lane) commitAll(groups []*Group) {
	began := time.Now()
	several := severalSources(groups)
	l.commit(groups)
	for _, g := range groups {
		g.Done(g)
	}
	if several {
		now := time.Now()
		waiting, _ := l.queued()
		l.delay.Ended(len(groups)+waiting, now.Sub(began), now)
	}
}

// stop returns when the queued groups are done, and the goroutine has ended. No lock is held.
func (l *lane) stop() {
	l.queueMu.Lock()
	l.stopped = true
	l.queueMu.Unlock()
	l.wake()
	<-l.done
}

// save makes a change of facts durable, with the next commit. No lock is held.
func (l *lane) save(c *change) error {
	done := make(chan struct{})
	if !l.submit(&Group{change: c, Done: func(*Group) { close(done) }}) {
		return ErrClosed
	}
	<-done
	return c.err
}

// commit writes groups, in as few commits as possible. It takes l.work.
func (l *lane) commit(groups []*Group) {
	l.work.Lock()
	defer l.work.Unlock()
	var refused [forFacts]error // by demand: ErrFull also rejects later entries, which keeps the order of each log
	for _, g := range groups {
		if g.change != nil {
			l.placeFacts(g.change)
		}
		for i := range g.Entries {
			e := &g.Entries[i]
			d := e.Log.demand()
			if e.Err = refused[d]; e.Err == nil {
				e.Err = l.placeOrAwaitSlot(e)
			}
			if errors.Is(e.Err, ErrFull) {
				refused[d] = e.Err
			}
		}
	}
	l.flush()
	if l.enc.Cap() > encoderKeep && !l.begun {
		l.enc = segment.Encoder{}
	}
}

// placeOrAwaitSlot is like place. If the freed slots wait for a list of the live segments, it lets another lane write that, and
// returns ErrFull only if none can. l.work is held, but released between two commits: lanes must not wait for each other's locks.
func (l *lane) placeOrAwaitSlot(e *Entry) error {
	pool := l.store.pool
	for {
		listed := pool.durableMark()
		if err := l.place(e); !errors.Is(err, errSlotsPending) {
			return err
		}
		l.work.Unlock()
		l.store.listLiveInAnyLane()
		l.work.Lock()
		if pool.isWaiting() && pool.durableMark() == listed {
			l.noteRoom(e.Log.demand(), ErrFull)
			return ErrFull
		}
	}
}

// flush writes and syncs the open commit, and notifies its logs and groups. On an error it
// latches the lane and fails every entry of the commit. l.work is held.
func (l *lane) flush() {
	if len(l.placed)+len(l.changes) == 0 {
		return
	}
	var facts []string
	flushed := make(chan struct{})
	l.flushed.Store(&flushed)
	err := l.flushes.Measure(func() (err error) {
		facts, err = l.write()
		return err
	})
	l.flushed.Store(nil)
	close(flushed)
	l.begun = false
	if err != nil {
		l.store.state.setDirty(facts)
		l.latch(err)
		l.undo()
	} else {
		l.publish()
	}
	for _, p := range l.placed {
		p.entry.Log.open = openNone
	}
	for _, c := range l.changes {
		if c.err = l.latched; c.err == nil {
			l.store.state.saved(c)
		}
	}
	l.changes = nil
	clear(l.placed)
	l.placed = l.placed[:0]
	clear(l.shared)
	l.shared = l.shared[:0]
}

// write writes and syncs the open commit, and returns the keys of its facts. l.work is held.
func (l *lane) write() (facts []string, err error) {
	l.noteEpochs()
	facts, mark := l.appendFacts()
	data := l.enc.Finish(l.seq, l.store.age(), l.store.cfg.Clock.Wall().UnixMilli())
	l.share(data)
	if l.pos == 0 {
		// Erase the footer of the segment that the slot had before.
		if _, err := l.file.WriteAt(zeroPage, int64(l.header.SizeBytes)-segment.PageSize); err != nil {
			return facts, err
		}
		l.store.stats.bytesWritten.Add(segment.PageSize)
	}
	if _, err := l.file.WriteAt(data, l.pos); err != nil {
		return facts, err
	}
	if err := l.file.Sync(); err != nil {
		return facts, err
	}
	l.store.pool.makeSpare(mark)
	l.store.stats.committed(len(data), len(l.placed))
	l.store.stats.committedAt.Store(l.store.age())
	if l.pos == 0 {
		l.register()
	}
	l.pos += int64(len(data))
	l.store.openRoom.Store(int64(l.header.SizeBytes) - l.pos)
	l.confirmed.Store(l.seq)
	l.seq++
	return facts, nil
}

var zeroPage = make([]byte, segment.PageSize)

// register adds the segment to the store when its first commit is on flash. l.work is held.
func (l *lane) register() {
	seg := &segmentInfo{id: l.header.ID, slot: l.slot, lane: l.index, firstSeq: l.header.FirstSeq, size: int64(l.header.SizeBytes)}
	l.activeMu.Lock()
	l.active, l.activeIndex = seg, segment.Index{}
	l.activeMu.Unlock()
	l.store.addSegment(seg)
	l.store.pool.makeSpare(l.snapMark)
	l.store.witnessDue.Store(true)
	l.addPart(l.snapPart)
	l.batches = 0
}

// placeFacts puts a change of small facts into the open commit. They may use room that
// records may not: drain positions must be saved before segments can be freed. l.work is held.
func (l *lane) placeFacts(c *change) {
	if c.err = l.reserve(c.size(), forFacts); c.err == nil {
		c.appendTo(&l.enc)
		l.changes = append(l.changes, c)
	}
}

// commitFacts commits changes, and returns the first error. l.work is held.
func (l *lane) commitFacts(changes ...*change) error {
	for _, c := range changes {
		l.placeFacts(c)
	}
	l.flush()
	for _, c := range changes {
		if c.err != nil {
			return c.err
		}
	}
	return nil
}

// latch stops the lane after a failed write or sync. The content of the device is then unknown,
// and a later sync may succeed although data was lost. l.work is held.
func (l *lane) latch(cause error) {
	l.latched = fmt.Errorf("%w: %w", ErrLatched, cause)
	why := fmt.Sprintf("%s: %v", slotName(l.slot), cause)
	l.cause.Store(&why)
	l.isLatched.Store(true)
	l.store.stats.latched.Add(1)
	l.store.log.Error("journal latched: nothing is confirmed until its end was read back from the device",
		"lane", l.name(), "segment", l.header.ID, "position", l.pos, "cause", cause)
	l.store.wake()
}

// activeRun returns the part of a log in the active segment, beginning with the batch
// that may have the record at offset. It takes l.activeMu.
func (l *lane) activeRun(ref uint32, offset int64) (run, bool) {
	l.activeMu.RLock()
	defer l.activeMu.RUnlock()
	e := l.activeIndex[ref]
	if l.active == nil || e == nil || len(e.Refs) == 0 || offset < e.Base || offset >= e.Next {
		return run{}, false
	}
	from := e.Find(offset)
	to := min(len(e.Refs), from+activeRunMax)
	end := e.Next
	if to < len(e.Refs) {
		end = e.Refs[to].Offset
	}
	return run{seg: l.active, refs: append([]segment.BatchRef(nil), e.Refs[from:to]...), end: end}, true
}

// activeRunMax limits the references that a reader copies under the lock.
const activeRunMax = 256

package ingest

import (
	"slices"
	"sync"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// In a site with several gateways, the batches of a group go to different leaders, and each completes when
// its own leader responds. A slow or unreachable leader must not delay the lane's other batches. Two rules
// ensure this:
//
//   - A group waits at most maxGroupWait for responses. After that, its in-flight batches are late: no group
//     waits for them, or for later batches in the same partitions.
//   - A batch counts against the memory limit until its Done is called. Partitions with late batches may use
//     only half of the memory.
//
// A leader only accepts a few batches per partition at a time. If every record of a late partition became its
// own batch, batches would arrive faster than they complete, and the partition would stay late forever. Once
// a partition has maxLate late batches, its open batch is therefore deferred: it keeps collecting records
// until one of them completes. It is submitted after maxDefer anyway, so that the status counts its records.
// That has to be longer than a round trip over the slowest disks.
const (
	maxLate       = 5 // same as forward.MaxInFlight
	maxDefer      = 5 * time.Second
	maxGroupWait  = 50 * time.Millisecond
	closeWait     = time.Second
	batchOverhead = 256 // memory charged per batch in addition to its records
)

// journalState tracks the batches that a collector has submitted.
type journalState struct {
	// Guarded by the collector's mu.
	groups     []*group        // unfinished groups that may become late, oldest first
	deferred   []*pendingBatch // oldest first; not included in the collector's queued, bytes and records
	inFlight   map[*sentBatch]struct{}
	freeSent   []*sentBatch // for reuse
	lastNumber uint64       // number of the last batch submitted

	building []*sentBatch // batches of the group being submitted; only used by the sealer
	batches  []*Batch

	eventsMu sync.Mutex
	events   []event
	spare    []event       // buffer for the next events
	closed   bool          // the completer has exited
	signal   chan struct{} // wakes the completer
}

// event is the journal's response to a batch. With acks = 0, it is preceded by another event when the batch
// is submitted, and that one completes the waiters.
type event struct {
	s    *sentBatch
	done bool // true for the journal's response
}

// sentBatch is a batch that has been submitted to the journal, along with the waiters for its records. waiters is
// only used by the completer. The fields after it are guarded by the collector's mu.
type sentBatch struct {
	Batch
	number  uint64 // increases in order of submission
	waiters []waiter

	partition *partition
	group     *group    // the group waiting for this batch, or nil
	bytes     int       // charged against the memory limit
	takenAt   time.Time // when its commit started
	draws     []*draw
	topics    *pendingTopics
	appended  uint64 // its records, including any that a review withdraws
}

// report adds an event. The journal may call it from any goroutine.
func (s *journalState) report(e event) {
	s.eventsMu.Lock()
	if !s.closed {
		s.events = append(s.events, e)
	}
	s.eventsMu.Unlock()
	chans.Wake(s.signal)
}

// submit builds the batches of a group and submits them to the journal.
func (c *collector) submit(g *group) {
	if g.startsSiteCommit {
		c.acc.startSiteCommit(c.lane)
	}
	c.takeBatches(g)
	c.build(g)
	c.trackGroup(g)
	for _, s := range c.building {
		switch {
		case s.Err != nil:
			s.BaseOffset = -1
			c.report(event{s, true})
			continue
		case s.Acks == metadata.AcksNone && !c.acc.cfg.Journal.IsLocal():
			c.report(event{s, false})
		}
		c.batches = append(c.batches, &s.Batch)
	}
	if len(c.batches) > 0 {
		c.acc.cfg.Journal.Submit(c.batches)
	}
	clear(c.batches)
	clear(c.building)
	c.batches = c.batches[:0]
	c.building = c.building[:0]
}

// takeBatches creates a Batch for the Journal from each batch in a group, and moves the waiters to it.
func (c *collector) takeBatches(g *group) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	for _, b := range g.batches {
		s := c.newSent()
		s.takenAt = now
		s.partition = b.partition
		s.bytes = b.bytes + batchOverhead
		s.Partition = b.partition.id
		s.Acks = b.acks
		s.Records = len(b.waiters)
		s.appended = uint64(len(b.waiters))
		s.Delay = g.gatherTime
		s.Deferred = b.deferredFor
		if c.acc.cfg.Journal.IsLocal() { // its batches are never deferred, but wait for the previous group however long that takes
			s.Deferred = max(time.Since(b.deadline), 0)
		}
		b.deferredFor = 0
		s.waiters, b.waiters = b.waiters, s.waiters
		s.draws = b.draws
		b.draws = nil
		s.topics = b.topics
		b.topics = nil
		s.reviewed, b.reviewed = b.reviewed, s.reviewed
		s.seen = b.seen
		c.hold(s.partition, batchOverhead)
		c.lastNumber++
		s.number = c.lastNumber
		c.inFlight[s] = struct{}{}
		c.building = append(c.building, s)
	}
}

// newSent returns an unused sentBatch. c.mu must be held.
func (c *collector) newSent() *sentBatch {
	if n := len(c.freeSent); n > 0 {
		s := c.freeSent[n-1]
		c.freeSent = c.freeSent[:n-1]
		return s
	}
	s := &sentBatch{}
	s.Done = func(*Batch) { c.report(event{s, true}) }
	return s
}

// trackGroup releases a group's collected batches and counts the sent batches that the group has to wait for.
func (c *collector) trackGroup(g *group) {
	c.mu.Lock()
	defer c.mu.Unlock()
	g.submitted = time.Now()
	g.pending = 0
	g.sent = append(g.sent[:0], c.building...)
	for i, b := range g.batches {
		c.release(b)
		s := g.sent[i]
		if s.partition.late > 0 {
			c.addLate(s.partition, 1)
			continue
		}
		s.group = g
		g.pending++
	}
	if g.pending == 0 { // every partition in the group has late batches
		c.endGroup(g)
		return
	}
	if !c.acc.cfg.Journal.IsLocal() {
		c.groups = append(c.groups, g)
		chans.Wake(c.signal) // so that the completer can time out this group
	}
}

// endGroup stops waiting for a group and saves its memory for reuse. c.mu must be held.
func (c *collector) endGroup(g *group) {
	clear(g.sent)
	clear(g.batches)
	c.outstanding--
	if len(c.freeGroups) < maxOutstanding {
		c.freeGroups = append(c.freeGroups, g)
	}
	if len(c.queued) > 0 || c.stopped { // otherwise the next record wakes the sealer
		chans.Wake(c.wake)
	}
}

// resume queues b if it is deferred. b may be nil. c.mu must be held.
func (c *collector) resume(b *pendingBatch) {
	if b == nil || b.deferredUntil.IsZero() {
		return
	}
	b.deferredFor = maxDefer - time.Until(b.deferredUntil)
	b.deferredUntil = time.Time{}
	i := slices.Index(c.deferred, b)
	c.deferred = slices.Delete(c.deferred, i, i+1)
	c.enqueue(b, 0)
	c.endSharing()
}

// resumeDue queues the batches whose deferral has expired, and returns the time until the next one expires.
// c.mu must be held.
func (c *collector) resumeDue() time.Duration {
	for len(c.deferred) > 0 {
		if wait := time.Until(c.deferred[0].deferredUntil); wait > 0 && !c.stopped {
			return wait
		}
		c.resume(c.deferred[0])
	}
	return idleWait
}

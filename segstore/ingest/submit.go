package ingest

import (
	"slices"
	"sync"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// On a site of several gateways the batches of a group go to different leaders, and each is
// answered when its leader has answered. A slow or unreachable leader must not delay the other
// batches of the lane. Two rules prevent that:
//
//   - A group waits at most groupWaitMax for the answers to its batches. After that its unanswered
//     batches are late: no group waits for them, nor for later batches of the same partitions.
//   - A batch counts against the memory limit until its Done is called. Partitions with late batches
//     may fill only half of the memory.
//
// A leader takes only a few batches of a partition at a time. If each record of a late partition became a batch, they would
// arrive faster than they are answered, and the partition would stay late for ever. So behind lateMax late batches, the open
// one is deferred: it collects records until one of them is answered, for deferMax at most.
const (
	lateMax       = 5 // as forward.InFlightMax
	deferMax      = 250 * time.Millisecond
	groupWaitMax  = 50 * time.Millisecond
	closeWait     = time.Second
	batchOverhead = 256 // memory that is pending for each batch besides its records
)

// journalState is the state of the batches that a collector has submitted.
type journalState struct {
	// The collector's mu guards these fields:
	groups     []*group        // unfinished groups that may become late, oldest first
	deferred   []*waitingBatch // oldest first; not in waiting, bytes and records of the collector
	unanswered map[*sent]struct{}
	freeSent   []*sent // for reuse
	lastNumber uint64  // of a batch

	building []*sent // batches of the group that is being submitted; only the sealer uses them
	batches  []*Batch

	eventsMu sync.Mutex
	events   []event
	spare    []event       // the buffer for the next events
	closed   bool          // the answering goroutine has ended
	signal   chan struct{} // wakes the answering goroutine
}

// event is the journal's answer to a batch. With acks = 0 another event comes before it, when the
// batch is submitted: the waiters are answered then.
type event struct {
	s    *sent
	done bool // true for the journal's answer
}

// sent is a batch that the journal has, with the waiters for its records. Only the answering
// goroutine uses waiters. The fields below them are guarded by the collector's mu.
type sent struct {
	Batch
	number  uint64 // in the order of submission
	waiters []waiter

	partition *partition
	group     *group // the group that waits for this batch; nil if none does
	bytes     int    // pending against the memory limit
	draws     []*draw
}

// report adds an event. The journal calls it from any goroutine.
func (s *journalState) report(e event) {
	s.eventsMu.Lock()
	if !s.closed {
		s.events = append(s.events, e)
	}
	s.eventsMu.Unlock()
	retry.Wake(s.signal)
}

// submit builds the batches of a group and submits them to the journal.
func (c *collector) submit(g *group) {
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
	c.batches, c.building = c.batches[:0], c.building[:0]
}

// takeBatches makes a Batch for the Journal from each batch of a group, and moves the waiters to it.
func (c *collector) takeBatches(g *group) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, b := range g.batches {
		s := c.newSent()
		s.partition, s.bytes = b.partition, b.bytes+batchOverhead
		s.Partition, s.Acks, s.Records = b.partition.id, b.acks, len(b.waiters)
		s.waiters, b.waiters = b.waiters, s.waiters
		s.draws, b.draws = b.draws, nil
		s.noteWithdrawable(s.waiters)
		c.hold(s.partition, batchOverhead)
		c.lastNumber++
		s.number = c.lastNumber
		c.unanswered[s] = struct{}{}
		c.building = append(c.building, s)
	}
}

// newSent returns an unused sent. mu is held.
func (c *collector) newSent() *sent {
	if n := len(c.freeSent); n > 0 {
		s := c.freeSent[n-1]
		c.freeSent = c.freeSent[:n-1]
		return s
	}
	s := &sent{}
	s.Done = func(*Batch) { c.report(event{s, true}) }
	return s
}

// trackGroup releases the collected batches of a group, and counts the sent ones that the group waits for.
func (c *collector) trackGroup(g *group) {
	c.mu.Lock()
	defer c.mu.Unlock()
	g.submitted, g.pending = time.Now(), 0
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
	if g.pending == 0 { // all partitions of the group have late batches
		c.endGroup(g)
		return
	}
	if !c.acc.cfg.Journal.IsLocal() {
		c.groups = append(c.groups, g)
		retry.Wake(c.signal) // the answering goroutine has to end the wait for this group in time
	}
}

// endGroup ends the wait for a group, and keeps its memory for another. mu is held.
func (c *collector) endGroup(g *group) {
	clear(g.sent)
	clear(g.batches)
	c.outstanding--
	if len(c.freeGroups) < outstandingMax {
		c.freeGroups = append(c.freeGroups, g)
	}
	if len(c.waiting) > 0 || c.stopped { // otherwise the next record wakes the sealer
		retry.Wake(c.wake)
	}
}

// resume ends the deferral of a batch, if it has one. b may be nil. mu is held.
func (c *collector) resume(b *waitingBatch) {
	if b == nil || b.deferredUntil.IsZero() {
		return
	}
	b.deferredUntil = time.Time{}
	i := slices.Index(c.deferred, b)
	c.deferred = slices.Delete(c.deferred, i, i+1)
	c.enqueue(b, 0)
}

// resumeDue ends the deferrals that are over. It returns the time until the next one is. mu is held.
func (c *collector) resumeDue() time.Duration {
	for len(c.deferred) > 0 {
		if wait := time.Until(c.deferred[0].deferredUntil); wait > 0 && !c.stopped {
			return wait
		}
		c.resume(c.deferred[0])
	}
	return idleWait
}

package ingest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// collector turns the records of one lane into commits. append adds records to open batches. When a commit is
// due, the sealer goroutine gathers the batches into a group. The completer goroutine acknowledges the
// records of each batch once the Journal has responded; see submit.go.
//
// The next group is sealed when the previous one has completed and the group commit delay has elapsed. If
// CommitBytes have accumulated, it is sealed while the previous one is still being written.
type collector struct {
	acc  *Accumulator
	lane *lane

	// mu guards the fields in this block, as well as config, open, held and late in the collector's
	// partitions. It is never held while compressing a batch or calling a Completion.
	//
	// bytes and records are totals over queued, and held is at least bytes. A partition's open batch is in
	// either queued or deferred. Once collect has taken a batch, it belongs to its group until release.
	mu          sync.Mutex
	queued      []*pendingBatch      // open and full batches, ordered by their first record
	deadline    time.Time            // when the first of their commit windows ends
	lastCommit  time.Time            // when the last group was collected, or a shared commit started without one
	bytes       int                  // total size of queued
	records     int                  // number of records in queued
	held        int                  // bytes in queued and in-flight batches
	late        int                  // number of late batches across all partitions
	overdraft   overdraft            // the part of held that was added beyond the limit
	outstanding int                  // number of unfinished groups
	delay       segstore.CommitDelay // counts records
	spaceFreed  chan struct{}        // closed when buffer space may be available again
	blocked     int                  // number of append calls waiting for space
	stopped     bool
	freeBatches []*pendingBatch
	freeGroups  []*group
	clocks      clocks
	sharing     sharing

	flushes []Completion // completions that need a Flush; only used by the completer

	wake   chan struct{} // wakes the sealer
	sealed chan struct{} // closed when the sealer has exited

	journalState
}

// pendingBatch is a batch that is collecting records or waiting for its commit, along with the waiters for
// those records.
type pendingBatch struct {
	partition     *partition
	builder       *batch.Builder
	codec         metadata.Codec // the stream's codec
	hasWindow     bool           // its commit window is nonzero
	deadline      time.Time      // when that ends
	hasRetained   bool           // some record has batch.HeaderRetain
	clock         clockMark      // clock of the first record
	producer      batch.Producer // identifies the clock if it is unset; see clocks
	acks          metadata.Acks
	waiters       []waiter
	seen          Seen
	reviewed      []reviewed
	draws         []*draw
	topics        *pendingTopics // nil if Flush has no reason to wait for the batch
	heldTopics    []string       // see Interest.Hold
	bytes         int
	deferredUntil time.Time     // zero unless the batch is in journalState.deferred
	deferredFor   time.Duration // how long it was there
}

type waiter struct {
	c   Completion
	seq uint64
}

// group holds the batches of one commit.
type group struct {
	batches   []*pendingBatch
	records   int
	isShared  bool // all of its records could wait for others
	submitted time.Time
	sent      []*sentBatch
	pending   int // number of batches the group is still waiting for

	// See sitecommit.go.
	startsSiteCommit bool
	gatherTime       time.Duration // its batches' Delay
	siteFactor       float64       // the expected size of the leader's commit, relative to this group
}

// isDelayed reports whether all of the group's records have had to wait, for others or for a commit window.
func (g *group) isDelayed() bool {
	return g.isShared || !slices.ContainsFunc(g.batches, func(b *pendingBatch) bool { return !b.hasWindow })
}

const (
	maxFreeBatches      = 64       // batches kept for reuse
	maxReusedBatchBytes = 64 << 10 // larger buffers of finished batches are not reused
	maxReusedWaiters    = 4096     // larger lists of waiters are not reused
	maxGroupBatches     = 1024     // batches per group
)

func newCollector(a *Accumulator, l *lane) *collector {
	u := &collector{acc: a, lane: l, clocks: newClocks(), overdraft: overdraft{}, spaceFreed: make(chan struct{}), wake: make(chan struct{}, 1), sealed: make(chan struct{})}
	u.inFlight = map[*sentBatch]struct{}{}
	u.signal = make(chan struct{}, 1)
	return u
}

// append implements AppendFrom. isSharing reports whether the record waits for others to share its commit.
func (c *collector) append(ctx context.Context, from *Sender, p *partition, r *batch.Record, completion Completion, seq uint64) (isSharing bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var drawn *draw
	if c.held >= c.limit(p) && !c.stopped {
		drawn = c.overdraft.drawFor(from, r)
	}
	if drawn == nil {
		if err := c.awaitSpace(ctx, p); err != nil {
			return false, err
		}
	}
	clock := markOf(r)
	if p.open == nil || clock.differs(p.open.clock) {
		if err := c.begin(p, clock); err != nil {
			return false, err
		}
	}
	before := p.open.builder.Size()
	full, err := p.open.builder.Append(r)
	if full {
		if err := c.begin(p, clock); err != nil {
			return false, err
		}
		before = p.open.builder.Size()
		_, err = p.open.builder.Append(r)
	}
	if err != nil {
		c.undo(p)
		return false, fmt.Errorf("%s: %w", p.id, storeError(err))
	}
	b := p.open
	if from.Reviewer != nil && !c.acc.cfg.Journal.IsLocal() {
		if len(b.reviewed) == 0 {
			b.seen = c.acc.cfg.Journal.Seen(p.id)
		}
		b.reviewed = append(b.reviewed, reviewed{Reviewer: from.Reviewer, topic: from.Topic, index: int32(len(b.waiters)), isOverdue: from.IsOverdue})
	}
	b.waiters = append(b.waiters, waiter{completion, seq})
	p.appended++
	if p.watcher != nil && p.watcher.Queued(*from, r) {
		from.Patience = 0
	}
	isRetained := r.IsRetained()
	b.hasRetained = b.hasRetained || isRetained
	if drawn != nil {
		b.draws = append(b.draws, drawn)
		c.overdraft.add(1, drawn)
	}
	size := b.builder.Size() - before
	b.bytes += size
	c.hold(p, size)
	if b.deferredUntil.IsZero() {
		c.bytes += size
		c.records++
		isSharing = c.share(from, p)
		if c.records == 1 || c.records == c.delay.Expected() || c.bytes >= c.acc.cfg.CommitBytes {
			chans.Wake(c.wake)
		}
	}
	isDelayed := isSharing || b.hasWindow
	if from.Topic != "" && (isDelayed || isRetained) {
		c.addTopic(b, from.Topic)
		if isRetained && isDelayed {
			c.holdRetained(b, from.Topic)
		}
	}
	return isSharing, nil
}

// awaitSpace waits until there is buffer space for another record for p. c.mu must be held, and is released
// while waiting.
func (c *collector) awaitSpace(ctx context.Context, p *partition) error {
	var timeout <-chan time.Time
	for c.held >= c.limit(p) && !c.stopped {
		if timeout == nil && !c.acc.cfg.Journal.IsLocal() {
			timeout = time.After(spaceTimeout)
		}
		spaceFreed := c.spaceFreed
		c.blocked++
		c.mu.Unlock()
		var err error
		select {
		case <-spaceFreed:
		case <-timeout:
			err = fmt.Errorf("%s: too many records are waiting for their leader: %w", p.id, ErrUnavailable)
		case <-ctx.Done():
			err = ctx.Err()
		}
		c.mu.Lock()
		c.blocked--
		if err != nil {
			return err
		}
	}
	if c.stopped {
		return ErrUnavailable
	}
	return nil
}

// limit returns how many bytes may be in memory when a record is added to p. Partitions with late batches may
// use only half of the memory, which reserves the other half for the rest. A burst can still fill all of it
// before its partition turns out to be stuck, so a partition that holds little is allowed to exceed the
// limit. c.mu must be held.
func (c *collector) limit(p *partition) int {
	switch {
	case p.late > 0:
		return c.acc.maxPending / 2
	case p.held < c.acc.maxPending/smallPartitionDivisor && c.late > 0:
		return c.acc.maxPending * pendingDivisor
	}
	return c.acc.maxPending
}

// hold adds bytes, which may be negative, to the memory held by p. c.mu must be held.
func (c *collector) hold(p *partition, bytes int) {
	c.held += bytes
	p.held += bytes
}

// addLate adds n, which may be negative, to p's count of late batches. c.mu must be held.
func (c *collector) addLate(p *partition, n int) {
	c.late += n
	p.late += n
}

// begin opens a new batch in p for records with the given clock mark. c.mu must be held.
func (c *collector) begin(p *partition, clock clockMark) error {
	if err := c.acc.refreshConfig(p); err != nil {
		return err
	}
	var b *pendingBatch
	if n := len(c.freeBatches); n > 0 {
		b = c.freeBatches[n-1]
		c.freeBatches = c.freeBatches[:n-1]
	} else {
		b = &pendingBatch{builder: new(batch.Builder)}
	}
	b.codec = p.config.Codec
	b.partition = p
	b.acks = p.config.Acks
	b.clock = clock
	b.producer = c.clocks.batchProducer(clock)
	if clock.unset {
		b.builder.MarkClockUnset()
	}
	c.resume(p.open)
	p.open = b
	if p.late >= maxLate && p.config.Acks != metadata.AcksNone {
		b.deferredUntil = time.Now().Add(maxDefer)
		c.deferred = append(c.deferred, b)
		chans.Wake(c.wake)
		return nil
	}
	c.enqueue(b, c.window(p))
	return nil
}

// enqueue queues a batch for the next group. c.mu must be held.
func (c *collector) enqueue(b *pendingBatch, window time.Duration) {
	b.hasWindow = window > 0
	b.deadline = time.Now().Add(window)
	if len(c.queued) == 0 || b.deadline.Before(c.deadline) {
		c.deadline = b.deadline
		chans.Wake(c.wake)
	}
	c.queued = append(c.queued, b)
	c.bytes += b.bytes
	c.records += len(b.waiters)
}

// undo removes the batch that begin just opened if the record turned out to be too large for it. c.mu must be
// held.
func (c *collector) undo(p *partition) {
	if p.open.builder.Count() == 0 {
		c.resume(p.open)
		c.queued = c.queued[:len(c.queued)-1]
		if len(c.queued) == 0 {
			c.sharing.throttledUntil = time.Time{}
		}
		c.release(p.open)
		p.open = nil
	}
}

// window returns the commit window for a new batch in p. c.mu must be held.
func (c *collector) window(p *partition) time.Duration {
	if p.config.CommitWindow != metadata.WindowAuto {
		return p.config.CommitWindow
	}
	window, isThrottled := c.throttle()
	if window > 0 && p.config.Lane == metadata.AlarmLane && c.acc.cfg.Budget.alarms.Allow() {
		return 0
	}
	if isThrottled && !c.sharing.isThrottled() {
		c.sharing.throttledUntil = time.Now().Add(window)
	}
	return window
}

// throttle returns how long the budget delays the next commit. The delay counts from the previous commit, so a lane
// with little traffic does not pay for the others. c.mu must be held.
func (c *collector) throttle() (delay time.Duration, isThrottled bool) {
	interval := c.acc.cfg.Budget.Interval(c.lane)
	if interval == 0 {
		return 0, false
	}
	return max(interval-time.Since(c.lastCommit), 0), true
}

// release saves a batch's memory for reuse. c.mu must be held.
func (c *collector) release(b *pendingBatch) {
	b.builder.Reset()
	clear(b.waiters)
	c.overdraft.add(-1, b.draws...)
	b.waiters = b.waiters[:0]
	b.draws = nil
	for _, topic := range b.heldTopics {
		c.acc.cfg.Interest.Release(topic)
	}
	b.heldTopics = nil
	b.bytes = 0
	b.hasRetained = false
	if cap(b.waiters) > maxReusedWaiters {
		b.waiters = nil
	}
	if len(c.freeBatches) < maxFreeBatches {
		c.freeBatches = append(c.freeBatches, b)
	}
}

func (c *collector) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopped = true
	c.notifySpace()
	chans.Wake(c.wake)
}

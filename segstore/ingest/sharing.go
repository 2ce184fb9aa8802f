package ingest

import (
	"context"
	"math"
	"slices"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// A commit takes at least one page, so a trickle of small records wears a disk as much as a flood. With a Budget, a
// record in a stream with commit_window = "auto" therefore waits for others to share its commit, but only if nobody
// waits for it. A commit starts as soon as any of its records can't wait any longer; see waitLimit. Results are still
// reported only after the sync.
//
// Somebody may begin to wait for a record later. Hurry, Flush and StopWaiting end the wait then.

// Unawaited is the [Sender.Patience] of a record whose result its client does not wait for.
const Unawaited = time.Duration(math.MaxInt64)

const (
	// maxWait is the longest that a commit is delayed to spare the disk.
	maxWait = time.Second
	// ackDeadline is when a record that has waited for others should have its result, if its client waits for that.
	// Adafruit's library gives up on a PUBACK after 500 ms, and ESP-IDF resends the message after 1 s.
	ackDeadline = 450 * time.Millisecond
	// slowCommitMemory is roughly the number of commits for which a slow one shortens the waits.
	slowCommitMemory = 16
	// maxSharedBytes is the size at which a commit stops waiting for more records. It fills several pages, even
	// when compressed, and leaves most of the buffer for a burst.
	maxSharedBytes = thoroughBytes
	// maxTopics bounds the time that Flush spends on a batch. One with more topics matches everything.
	maxTopics = 1024
)

// Interest connects an Accumulator to the subscribers and publishers in the site. Its methods are called with a lock
// held, and must not block.
type Interest interface {
	// IsWanted reports whether a subscriber is waiting for the records of an MQTT topic.
	IsWanted(topic string) bool
	// Hold announces that a retained message is being delayed, so that a newer one on another gateway does not
	// overtake it. Release is called when its commit starts.
	Hold(topic string)
	Release(topic string)
	// AnnounceCommit tells the other gateways that a shared commit is starting in a lane.
	AnnounceCommit(lane string)
	// OnCommit sets the function that receives their announcements. New calls it.
	OnCommit(join func(lane string))
}

// sharing tracks the records of a collector that wait for others. It is guarded by the collector's mu.
type sharing struct {
	until          time.Time // when the first queued record runs out of time; zero if one can't wait at all
	throttledUntil time.Time // when the Budget allows the first queued batch that it throttles; zero if there is none
	isMixed        bool      // a queued record has followed that of another client
	isJoining      bool      // the queued records commit now, along with those of another collector

	gatherUntil time.Time // when the leader begins to write the last shared commit
	siteShare   siteShare
	slowCommit  time.Duration // how long the slowest recent batch took from Submit to its result, replicas included

	pending []*pendingTopics // of the batches that have no result yet
}

// pendingTopics lists the topics of a batch that a new subscription has to wait for: those of delayed records and
// of retained messages.
type pendingTopics struct {
	topics []string
	done   chan struct{} // closed when the batch has its result
}

func (s *sharing) isWaiting() bool { return !s.until.IsZero() }

func (s *sharing) isThrottled() bool { return !s.throttledUntil.IsZero() }

// reset is called when a commit starts.
func (s *sharing) reset() {
	s.until = time.Time{}
	s.throttledUntil = time.Time{}
	s.isMixed = false
	s.isJoining = false
	s.slowCommit -= s.slowCommit / slowCommitMemory
}

// noteCommit is called with the time that a batch has taken. The cap makes an outage forgotten as soon as a slow flush.
func (s *sharing) noteCommit(took time.Duration) {
	s.slowCommit = max(s.slowCommit, min(took, ackDeadline))
}

// share updates the start of the next commit for a record that has just been queued. It reports whether the commit
// waits for more records. c.mu must be held.
func (c *collector) share(from *Sender, p *partition) (isWaiting bool) {
	s := &c.sharing
	if c.acc.cfg.Budget == nil || c.acc.cfg.Interest == nil {
		return false
	}
	if from.Client != "" && c.lane.followsOther(from.Client) {
		s.isMixed = true
	}
	switch {
	case c.records == 1:
		s.until = c.waitLimit(from, p)
		if s.isWaiting() {
			c.acc.mayBeSharing.Store(true)
		}
	case s.isWaiting():
		if limit := c.waitLimit(from, p); limit.Before(s.until) {
			s.until = limit
			chans.Wake(c.wake)
		}
	}
	return s.isWaiting()
}

// waitLimit returns the time until which a record can wait for others, or the zero time if it must not wait.
// c.mu must be held.
func (c *collector) waitLimit(from *Sender, p *partition) time.Time {
	isAlone := from.Patience != Unawaited && !c.sharing.isMixed // its client would wait for nothing
	switch {
	case from.Patience == 0, isAlone, c.bytes >= maxSharedBytes:
		return time.Time{}
	case p.config.CommitWindow != metadata.WindowAuto, p.config.Lane == metadata.AlarmLane:
		return time.Time{}
	case c.acc.cfg.Interest.IsWanted(from.Topic):
		// This is checked under c.mu, so a subscription that begins right now either counts here, or finds the
		// record when it calls Flush.
		return time.Time{}
	}
	// Counting from the previous commit spares a rare record the wait.
	limit := c.lastCommit.Add(maxWait)
	patience := from.Patience
	if patience != Unawaited { // the commit has to fit in too
		patience = min(patience, ackDeadline-c.commitTime())
	}
	if patience -= c.acc.gatherTime(); patience <= 0 {
		return time.Time{}
	}
	if patience < time.Until(limit) {
		return time.Now().Add(patience)
	}
	return limit
}

// commitTime returns how much time to leave for the next commit. c.mu must be held.
func (c *collector) commitTime() time.Duration {
	if c.acc.cfg.Journal.IsLocal() {
		return c.sharing.slowCommit
	}
	// Unlike the recent ones, it may find a replica in the middle of another gateway's flush.
	return c.sharing.slowCommit * 3 / 2
}

// endSharing keeps the queued records from waiting for others. c.mu must be held.
func (c *collector) endSharing() {
	if c.sharing.isWaiting() {
		c.sharing.until = time.Time{}
		chans.Wake(c.wake)
	}
}

// addTopic lets Flush find a batch by the topic of one of its records. c.mu must be held.
func (c *collector) addTopic(b *pendingBatch, topic string) {
	if b.topics == nil {
		b.topics = &pendingTopics{done: make(chan struct{})}
		c.sharing.pending = append(c.sharing.pending, b.topics)
	}
	if len(b.topics.topics) < maxTopics {
		b.topics.topics = append(b.topics.topics, topic)
	}
}

// holdRetained announces a retained message that does not commit at once. c.mu must be held.
func (c *collector) holdRetained(b *pendingBatch, topic string) {
	if c.acc.cfg.Interest != nil && len(b.heldTopics) < maxTopics {
		b.heldTopics = append(b.heldTopics, topic)
		c.acc.cfg.Interest.Hold(topic)
	}
}

// removeTopics is called when a batch has its result. c.mu must be held.
func (c *collector) removeTopics(s *sentBatch) {
	if s.topics == nil {
		return
	}
	i := slices.Index(c.sharing.pending, s.topics)
	c.sharing.pending = slices.Delete(c.sharing.pending, i, i+1)
	close(s.topics.done)
	s.topics = nil
}

func (p *pendingTopics) matches(match func(topic string) bool) bool {
	for _, topic := range p.topics {
		if match(topic) {
			return true
		}
	}
	return len(p.topics) == maxTopics
}

// Hurry ends the wait of all records that are waiting for others to share their commit. Commit windows still apply. It
// does not block.
func (a *Accumulator) Hurry() {
	if a.mayBeSharing.Load() && a.mayBeSharing.Swap(false) { // the Load saves an atomic write per record
		a.forEachCollector((*collector).endSharing)
	}
}

// Flush commits the records that a new subscription must not overtake: those that match, and are either retained
// messages or being delayed. Only the Budget still delays them. Flush does not block, and returns channels that are
// closed when the records have their results. match is called with a lock held.
func (a *Accumulator) Flush(match func(topic string) bool) (done []<-chan struct{}) {
	a.forEachCollector(func(c *collector) {
		before := len(done)
		for _, p := range c.sharing.pending {
			if p.matches(match) {
				done = append(done, p.done)
			}
		}
		if len(done) > before {
			c.commitSoon()
		}
	})
	return done
}

// resultsPollInterval is how often AwaitResults checks. Polling keeps the commit path free of work for it.
const resultsPollInterval = 2 * time.Millisecond

// AwaitResults commits the records that were appended to a partition before the call, and waits until they have their
// results or ctx is canceled. Only the Budget still delays them.
func (a *Accumulator) AwaitResults(ctx context.Context, id metadata.PartitionID) {
	a.mu.RLock()
	p := a.partitions[id]
	a.mu.RUnlock()
	if p == nil {
		return
	}
	c := p.collector
	c.mu.Lock()
	defer c.mu.Unlock()
	end := p.appended
	if p.completed < end {
		c.commitSoon()
	}
	for p.completed < end && ctx.Err() == nil {
		c.mu.Unlock()
		time.Sleep(resultsPollInterval)
		c.mu.Lock()
	}
}

// commitSoon ends the waits and the commit windows of the queued records. c.mu must be held.
func (c *collector) commitSoon() {
	c.endSharing()
	delay, _ := c.throttle()
	if due := time.Now().Add(delay); due.Before(c.deadline) {
		c.deadline = due
		chans.Wake(c.wake)
	}
}

// StopWaiting makes all records commit without delay from now on, because the gateway is stopping.
func (a *Accumulator) StopWaiting() {
	a.stoppedWaiting.Store(true)
	a.forEachCollector(func(c *collector) { chans.Wake(c.wake) })
}

// forEachCollector calls f for each collector, with its lock held.
func (a *Accumulator) forEachCollector(f func(*collector)) {
	a.mu.RLock()
	defer a.mu.RUnlock()
	for _, c := range a.collectors {
		c.mu.Lock()
		f(c)
		c.mu.Unlock()
	}
}

package ingest

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

// complete is the completer goroutine. It passes the journal's responses to the waiters, in order. It exits
// once the sealer has exited and all batches have completed, or closeWait after the sealer at the latest.
func (c *collector) complete() {
	defer c.acc.wg.Done()
	timer := time.NewTimer(0)
	defer timer.Stop()
	var closing <-chan time.Time
	sealed := c.sealed
	for {
		wait, inFlight := c.handleEvents()
		if sealed == nil && inFlight == 0 {
			break
		}
		select {
		case <-c.signal:
		case <-after(timer, wait):
		case <-sealed:
			sealed = nil
			closing = time.After(closeWait)
		case <-closing:
			c.failInFlight()
		}
	}
	c.eventsMu.Lock()
	c.closed = true
	c.eventsMu.Unlock()
}

// handleEvents handles the journal's events and stops waiting for late groups. It returns the time until the
// next check and the number of batches still in flight.
func (c *collector) handleEvents() (wait time.Duration, inFlight int) {
	c.eventsMu.Lock()
	all := c.events
	c.events = c.spare[:0]
	c.spare = nil
	c.eventsMu.Unlock()
	for _, e := range all {
		if e.done {
			c.completeBatch(e.s)
		} else {
			c.completeAll(e.s, -1, nil)
		}
	}
	c.flush()

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range all {
		if e.done {
			c.releaseBatch(e.s)
		}
	}
	clear(all)
	c.eventsMu.Lock()
	c.spare = all
	c.eventsMu.Unlock()
	if len(all) > 0 {
		c.notifySpace()
	}
	return c.endLateGroups(time.Now()), len(c.inFlight)
}

// completeBatch passes the journal's response to a batch's waiters.
func (c *collector) completeBatch(s *sentBatch) {
	err := journalError(s.Err)
	if err != nil && len(s.waiters) > 0 && !errors.Is(err, ErrFull) {
		c.acc.cfg.Logger.Error("records not stored", "partition", s.Partition, "records", len(s.waiters), "error", err)
	}
	if s.withdrawn > 0 {
		c.failWithdrawn(s)
	}
	c.completeAll(s, s.BaseOffset, err)
}

func (c *collector) completeAll(s *sentBatch, base int64, err error) {
	offset := int64(-1)
	for i, w := range s.waiters {
		if base >= 0 {
			offset = base + int64(i)
		}
		if w.c != nil && w.c.Complete(w.seq, offset, err) {
			c.flushes = append(c.flushes, w.c)
		}
	}
	clear(s.waiters)
	s.waiters = s.waiters[:0]
}

func (c *collector) flush() {
	for i, completion := range c.flushes {
		completion.Flush()
		c.flushes[i] = nil
	}
	c.flushes = c.flushes[:0]
}

// releaseBatch releases the memory of a completed batch. c.mu must be held.
func (c *collector) releaseBatch(s *sentBatch) {
	if _, ok := c.inFlight[s]; !ok {
		return // already completed by failInFlight
	}
	c.hold(s.partition, -s.bytes)
	s.partition.completed += s.appended
	s.tellWatcher()
	c.overdraft.add(-1, s.draws...)
	c.removeTopics(s)
	c.sharing.noteCommit(time.Since(s.takenAt))
	c.sharing.siteShare.note(s)
	if s.group != nil {
		c.batchDone(s.group)
	} else {
		c.addLate(s.partition, -1)
		if s.partition.late < maxLate {
			c.resume(s.partition.open)
		}
	}
	delete(c.inFlight, s)
	c.recycle(s)
}

// batchDone records that a group has one batch fewer to wait for. c.mu must be held.
func (c *collector) batchDone(g *group) {
	if g.pending--; g.pending > 0 {
		return
	}
	if g.gatherTime == 0 { // otherwise its clients are in no hurry, and the next commit need not wait for them
		now := time.Now()
		c.delay.Ended(g.records+c.records, now.Sub(g.submitted), now)
	}
	c.groups = slices.DeleteFunc(c.groups, func(x *group) bool { return x == g })
	c.endGroup(g)
}

// endLateGroups stops waiting for groups that were submitted more than maxGroupWait ago, and marks their
// in-flight batches as late. It returns the time until the next check. c.mu must be held.
func (c *collector) endLateGroups(now time.Time) time.Duration {
	for len(c.groups) > 0 {
		g := c.groups[0]
		if wait := g.submitted.Add(maxGroupWait).Sub(now); wait > 0 {
			return wait
		}
		for _, s := range g.sent {
			if s.group == g {
				s.group = nil
				c.addLate(s.partition, 1)
			}
		}
		c.notifySpace() // see limit
		g.pending = 1
		c.batchDone(g)
	}
	return idleWait
}

// recycle saves a completed batch's memory for reuse. c.mu must be held.
func (c *collector) recycle(s *sentBatch) {
	if cap(s.Data) > maxReusedBatchBytes {
		s.Data = nil
	}
	if cap(s.waiters) > maxReusedWaiters {
		s.waiters = nil
		s.reviewed = nil
	}
	s.partition = nil
	s.group = nil
	clear(s.reviewed)
	s.reviewed = s.reviewed[:0]
	s.withdrawn = 0
	s.BaseOffset = 0
	s.Err = nil
	if len(c.freeSent) < maxFreeBatches {
		c.freeSent = append(c.freeSent, s)
	}
}

// failInFlight fails the remaining batches because the gateway is stopping. Any later responses are
// ignored.
func (c *collector) failInFlight() {
	c.mu.Lock()
	all := slices.SortedFunc(maps.Keys(c.inFlight), func(a, b *sentBatch) int { return cmp.Compare(a.number, b.number) })
	for _, s := range all {
		c.hold(s.partition, -s.bytes)
		c.overdraft.add(-1, s.draws...)
		c.removeTopics(s)
	}
	clear(c.inFlight)
	c.mu.Unlock()
	for _, s := range all {
		c.completeAll(s, -1, fmt.Errorf("%s: not acknowledged before the gateway stopped: %w", s.partition.id, ErrUnavailable))
	}
	c.flush()
}

// journalError wraps a journal error in ErrUnavailable, unless it is already one of this package's errors.
func journalError(err error) error {
	for _, known := range []error{nil, ErrFull, ErrTooLarge, ErrUnavailable, ErrUnknownPartition} {
		if errors.Is(err, known) {
			return err
		}
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, err)
}

package ingest

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

// answer passes the journal's answers on to the waiters, in order. It ends when the sealer has
// ended and all batches are answered, closeWait after the sealer at the latest.
func (u *collector) answer() {
	defer u.acc.wg.Done()
	timer := time.NewTimer(idleWait)
	defer timer.Stop()
	var closing <-chan time.Time
	sealed := u.done
	for {
		wait, unanswered := u.handleEvents()
		if sealed == nil && unanswered == 0 {
			break
		}
		timer.Reset(wait)
		select {
		case <-u.signal:
		case <-timer.C:
		case <-sealed:
			sealed, closing = nil, time.After(closeWait)
		case <-closing:
			u.failUnanswered()
		}
	}
	u.eventsMu.Lock()
	u.closed = true
	u.eventsMu.Unlock()
}

// handleEvents handles the journal's events, and ends the wait for late groups. It returns the time
// until the next check, and the number of batches without an answer.
func (u *collector) handleEvents() (wait time.Duration, unanswered int) {
	u.eventsMu.Lock()
	all := u.events
	u.events, u.spare = u.spare[:0], nil
	u.eventsMu.Unlock()
	for _, e := range all {
		if e.done {
			u.answered(e.s)
		} else {
			u.completeAll(e.s, -1, nil)
		}
	}
	u.flush()

	u.mu.Lock()
	defer u.mu.Unlock()
	for _, e := range all {
		if e.done {
			u.releaseBatch(e.s)
		}
	}
	clear(all)
	u.eventsMu.Lock()
	u.spare = all
	u.eventsMu.Unlock()
	if len(all) > 0 {
		u.notifyRoom()
	}
	return u.endLateGroups(time.Now()), len(u.unanswered)
}

// answered passes the journal's answer on to a batch's waiters.
func (u *collector) answered(s *sent) {
	err := journalCause(s.Err)
	if err != nil && len(s.waiters) > 0 && !errors.Is(err, ErrFull) {
		u.acc.cfg.Logger.Error("records not stored", "partition", s.Partition, "records", len(s.waiters), "error", err)
	}
	if s.withdrawn > 0 {
		u.failWithdrawn(s)
	}
	u.completeAll(s, s.BaseOffset, err)
}

func (u *collector) completeAll(s *sent, base int64, err error) {
	offset := int64(-1)
	for i, w := range s.waiters {
		if base >= 0 {
			offset = base + int64(i)
		}
		if w.c != nil && w.c.Complete(w.seq, offset, err) {
			u.flushes = append(u.flushes, w.c)
		}
	}
	clear(s.waiters)
	s.waiters = s.waiters[:0]
}

func (u *collector) flush() {
	for i, c := range u.flushes {
		c.Flush()
		u.flushes[i] = nil
	}
	u.flushes = u.flushes[:0]
}

// releaseBatch releases the memory of an answered batch. mu is held.
func (u *collector) releaseBatch(s *sent) {
	if _, ok := u.unanswered[s]; !ok {
		return // failUnanswered has answered it meanwhile
	}
	u.held -= s.bytes
	u.overdraft.add(-1, s.draws...)
	if s.group != nil {
		u.batchDone(s.group)
	} else {
		s.partition.late--
		if s.partition.late < lateMax {
			u.resume(s.partition.open)
		}
	}
	delete(u.unanswered, s)
	u.recycle(s)
}

// batchDone notes that a group waits for one batch less. mu is held.
func (u *collector) batchDone(g *group) {
	if g.pending--; g.pending > 0 {
		return
	}
	now := time.Now()
	u.delay.Ended(g.records+u.records, now.Sub(g.submitted), now)
	u.groups = slices.DeleteFunc(u.groups, func(x *group) bool { return x == g })
	u.endGroup(g)
}

// endLateGroups ends the wait for groups that were submitted more than groupWaitMax ago. Their
// unanswered batches are late from then on. It returns the time until the next check. mu is held.
func (u *collector) endLateGroups(now time.Time) time.Duration {
	for len(u.groups) > 0 {
		g := u.groups[0]
		if wait := g.submitted.Add(groupWaitMax).Sub(now); wait > 0 {
			return wait
		}
		for _, s := range g.sent {
			if s.group == g {
				s.group = nil
				s.partition.late++
			}
		}
		g.pending = 1
		u.batchDone(g)
	}
	return idleWait
}

// recycle keeps the memory of an answered batch for another. mu is held.
func (u *collector) recycle(s *sent) {
	if cap(s.Data) > batchDataKeep {
		s.Data = nil
	}
	if cap(s.waiters) > waitersKeep {
		s.waiters = nil
	}
	s.partition, s.group, s.withdrawable = nil, nil, nil
	s.BaseOffset, s.Err = 0, nil
	if len(u.freeSent) < freeBatchesMax {
		u.freeSent = append(u.freeSent, s)
	}
}

// failUnanswered answers the remaining batches with an error, because the gateway is stopping.
// Later answers are ignored.
func (u *collector) failUnanswered() {
	u.mu.Lock()
	all := slices.SortedFunc(maps.Keys(u.unanswered), func(a, b *sent) int { return cmp.Compare(a.number, b.number) })
	for _, s := range all {
		u.held -= s.bytes
		u.overdraft.add(-1, s.draws...)
	}
	clear(u.unanswered)
	u.mu.Unlock()
	for _, s := range all {
		u.completeAll(s, -1, fmt.Errorf("%s: not confirmed before the gateway stopped: %w", s.partition.id, ErrUnavailable))
	}
	u.flush()
}

// journalCause wraps the journal's errors in ErrUnavailable, except for errors of this package.
func journalCause(err error) error {
	for _, known := range []error{nil, ErrFull, ErrTooLarge, ErrUnavailable, ErrUnknownPartition} {
		if errors.Is(err, known) {
			return err
		}
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, err)
}

package forward

import (
	"slices"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// Queue sends the batches of one partition to its leader, exactly once and in order. It is a state machine that
// does no I/O: each method takes the current time and an event, and returns the Effects that the caller must
// carry out. It is not safe for concurrent use.
type Queue struct {
	partition metadata.PartitionID
	numberer  numberer
	effects   Effects // effects of the last event

	// Batches in memory, oldest first.
	window []*Item // sent or next to be sent
	fresh  []*Item // waiting for the window

	inFlight []*Attempt // attempts awaiting a response from the current leader
	stale    int        // attempts awaiting a response from previous leaders

	// After an error, the queue is paused: it sends nothing until inFlight is empty and the backoff has
	// elapsed.
	paused   bool
	failedAt time.Time     // when the last pause ended
	retryAt  time.Time     // end of the backoff
	backoff  retry.Backoff // reset after a success
	lastErr  error         // the leader's last error, or nil after a success; while set, batches are sent one at a time

	// The latest interruptions; see check.go.
	lapsedAt      time.Time
	unreachableAt time.Time // when the leader last did not respond
	check         *Check    // nil unless one is under way

	lateAt time.Time // when a batch was last sent after waiting for replica.LateAfter

	counts Counts
}

// Counts holds a queue's counters since it was created.
type Counts struct {
	Resent   int64 // batches that were sent again after an error
	Unproven int64 // batches that were in doubt when the leader reported a gap before them
}

// Effects lists actions that the caller must carry out immediately, in field order. The slices are valid
// until the next method call on the queue.
type Effects struct {
	Completed []*Item    // report the results to their senders
	Send      []*Attempt // send to the leader, in order; then call Responded
	Check     *Check     // if not nil, carry it out; then call Checked
	Wake      time.Time  // call Tick at this time; zero if not needed
}

// NewQueue returns an empty queue. newID must return a new, unique producer ID.
func NewQueue(p metadata.PartitionID, newID func() int64) *Queue {
	return &Queue{partition: p, numberer: numberer{newID: newID}, backoff: retry.Backoff{Min: MinBackoff, Max: MaxBackoff}}
}

// Counts returns the counters accumulated since the queue was created.
func (q *Queue) Counts() Counts { return q.counts }

// Idle reports whether the queue has no batches and no outstanding attempts.
func (q *Queue) Idle() bool {
	return len(q.window)+len(q.fresh) == 0 && len(q.inFlight)+q.stale == 0
}

// Submit adds finished batches, in order.
func (q *Queue) Submit(now time.Time, items ...*Item) *Effects {
	q.clearEffects()
	for _, it := range items {
		it.since = now.Add(-it.Deferred)
		q.fresh = append(q.fresh, it)
	}
	return q.step(now)
}

// Tick must be called at the time given by Effects.Wake.
func (q *Queue) Tick(now time.Time) *Effects {
	q.clearEffects()
	return q.step(now)
}

// Changed handles a change in the partition's metadata. If there is a new leader, the batches in flight are
// resent to it, since the previous leader may never respond.
func (q *Queue) Changed(now time.Time, hasNewLeader bool) *Effects {
	q.clearEffects()
	if hasNewLeader && len(q.inFlight) > 0 && len(q.inFlight)+q.stale <= MaxStale {
		q.stale += len(q.inFlight)
		for _, a := range q.inFlight {
			a.Item.inDoubt = true
		}
		q.inFlight = nil
		q.paused = true
	}
	q.retryAt = now
	q.backoff.Reset()
	return q.step(now)
}

// pending returns the submitted batches that have not completed, oldest first.
func (q *Queue) pending() []*Item {
	return slices.Concat(q.window, q.fresh)
}

func (q *Queue) clearEffects() {
	e := &q.effects
	clear(e.Completed)
	clear(e.Send)
	*e = Effects{Completed: e.Completed[:0], Send: e.Send[:0]}
}

// step sends as many batches as it currently can, and returns the effects.
func (q *Queue) step(now time.Time) *Effects {
	q.resume(now)
	if !q.paused {
		q.fillWindow(now)
		q.send(now)
	}
	q.effects.Wake = q.nextTick()
	return &q.effects
}

// fillWindow moves submitted batches to the window.
func (q *Queue) fillWindow(now time.Time) {
	for len(q.fresh) > 0 && len(q.window) < MaxInFlight {
		it := q.fresh[0]
		q.fresh = pop(q.fresh)
		if !q.review(now, it, nil) && q.assignNumber(it) {
			q.window = append(q.window, it)
		}
	}
}

// review removes from a batch the records that their senders withdraw. If none remain, it completes the batch and
// returns true. latest is the result of a check, or nil.
//
// The batch keeps its first sequence number, so a leader that already has the whole batch treats the
// remainder as a duplicate. Any other leader sees a gap before the next batch.
func (q *Queue) review(now time.Time, it *Item, latest map[string]int64) (completed bool) {
	if it.Review == nil {
		return false
	}
	waited := now.Sub(it.since)
	rest, records, changed := it.Review(ingest.Wait{
		IsDelayed:     waited >= replica.MaxGap,
		IsStalled:     waited >= StalledAfter && q.failedAt.After(it.since),
		IsInterrupted: latest != nil,
	}, latest)
	if !changed {
		return false
	}
	if records == 0 {
		q.complete(it, -1, nil)
		return true
	}
	it.Data = rest
	it.Records = records
	if h, err := batch.ParseHeader(rest); err == nil && h.Late() {
		it.late = true
	}
	if it.producer.ID != 0 {
		_ = it.setProducer(it.producer) // cannot fail, since the batch was just built
	}
	return false
}

// assignNumber assigns a producer ID and sequence number to a batch. If the batch is invalid, it fails the
// batch and returns false.
func (q *Queue) assignNumber(it *Item) bool {
	if err := q.numberer.assign(it); err != nil {
		q.complete(it, -1, err)
		return false
	}
	return true
}

// send sends the batches in the window. All batches in flight must have the same producer ID, because the
// leader does not preserve order across producers. The response to a batch also acknowledges the ones before
// it, so each attempt uses the strongest acks setting among them.
func (q *Queue) send(now time.Time) {
	limit := MaxInFlight
	if q.lastErr != nil {
		limit = 1
	}
	acks := metadata.AcksNone
	for i, it := range q.window {
		acks = acks.Stronger(it.Acks)
		if it.sent {
			continue
		}
		if len(q.inFlight) >= limit || (i > 0 && it.producer.ID != q.window[i-1].producer.ID) {
			return
		}
		if q.needsCheck(now, it) {
			q.startCheck(now)
			return
		}
		q.checkLate(now, it)
		a := &Attempt{Item: it}
		a.Partition = q.partition
		a.Batch = it.Data
		a.Acks = acks
		a.Delay = it.Delay
		it.sent = true
		it.attempts++
		q.inFlight = append(q.inFlight, a)
		q.effects.Send = append(q.effects.Send, a)
	}
}

// checkLate marks a batch that has waited too long, and those that have piled up behind it.
func (q *Queue) checkLate(now time.Time, it *Item) {
	if now.Sub(it.since) >= replica.LateAfter {
		q.lateAt = now
	}
	if !it.late && it.since.Before(q.lateAt) {
		it.markLate()
	}
}

func (q *Queue) complete(it *Item, offset int64, err error) {
	it.Offset = offset
	it.Err = err
	it.Data = nil
	q.effects.Completed = append(q.effects.Completed, it)
}

// nextTick returns the time of the next Tick, or zero if none is needed.
func (q *Queue) nextTick() time.Time {
	if q.canResume() && len(q.window)+len(q.fresh) > 0 {
		return q.retryAt
	}
	return time.Time{}
}

// pop removes the first item from a list. A list that becomes empty keeps its backing array.
func pop(list []*Item) []*Item {
	list[0] = nil
	if len(list) == 1 {
		return list[:0]
	}
	return list[1:]
}

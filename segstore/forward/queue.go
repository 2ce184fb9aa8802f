package forward

import (
	"slices"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Queue sends the batches of one partition to its leader, exactly once and in order, or else to the parked
// log. It is a state machine that does no I/O: each method takes the current time and an event, and returns
// the Effects that the caller must carry out. It is not safe for concurrent use.
type Queue struct {
	partition metadata.PartitionID
	parkAfter func() time.Duration // see Config.ParkAfter
	numberer  numberer
	effects   Effects // effects of the last event

	canAckParked func(metadata.Acks) bool // reports whether parking is enough to acknowledge a batch with these acks

	// Batches in memory, oldest first.
	window  []*Item // sent or next to be sent; read back from disk if any batches are parked
	parking []*Item // being written to the parked log
	fresh   []*Item // waiting for the window or the parked log

	inFlight []*Attempt // attempts awaiting a response from the current leader
	stale    int        // attempts awaiting a response from previous leaders

	// After an error, the queue is paused: it sends nothing until inFlight is empty and the backoff has
	// elapsed.
	paused   bool
	failedAt time.Time     // when the last pause ended
	retryAt  time.Time     // end of the backoff
	backoff  retry.Backoff // reset after a success
	lastErr  error         // the leader's last error, or nil after a success; while set, batches are sent one at a time

	mustRenew  bool           // the leader does not know the producer ID, so the batches need a new one
	freeNumber batch.Producer // number of a permanently rejected batch, for the next batch to reuse; its ID is 0 if there is none
	inDoubt    bool           // the leader may have batches that it has not acknowledged

	pos, end  int64 // offset of the next batch to hand over, and end offset of the parked log
	remap     Remap
	saving    bool      // remap is being saved
	reading   bool      // the parked log is being read
	since     time.Time // when the first of the parked batches was parked
	parkErr   error     // error from the last attempt to park; nil if it succeeded
	parkAgain time.Time // when to retry after parkErr

	counts Counts
}

// Counts holds a queue's counters since it was created. `cistern status --json` shows their sum over all
// partitions.
type Counts struct {
	Parked    int64 `json:"batches_parked"`
	Acked     int64 `json:"records_acked"`      // acknowledged because they were parked
	HandedOff int64 `json:"batches_handed_off"` // sent from the parked log to the leader
	Resent    int64 `json:"batches_resent"`
	Renewed   int64 `json:"producers_renewed"` // new producer IDs issued because a leader forgot the old one
	Rejected  int64 `json:"batches_rejected"`  // completed with an error
	Lost      int64 `json:"records_lost"`      // parked records that the disk has lost
}

// Effects lists actions that the caller must carry out immediately, in field order. The slices are valid
// until the next method call on the queue.
type Effects struct {
	Completed []*Item    // report the results to their senders
	Send      []*Attempt // send to the leader, in order; then call Answered
	Park      []*Item    // append to the parked log, in order; then call Parked
	Save      bool       // make Position and Remap durable; then call Saved
	Read      int64      // read the parked log from this offset (-1 for no read); then call ReadBack or Lost
	Moved     bool       // Position has changed
	Wake      time.Time  // call Tick at this time; zero if not needed
}

// NewQueue returns a queue whose parked batches at offsets pos to end-1 have yet to be handed over. newID
// must return a new, unique producer ID. canAckParked reports whether a batch with the given acks may be
// acknowledged once it is parked.
func NewQueue(p metadata.PartitionID, parkAfter func() time.Duration, newID func() int64, canAckParked func(metadata.Acks) bool, pos, end int64, remap Remap, now time.Time) *Queue {
	return &Queue{partition: p, parkAfter: parkAfter, numberer: numberer{newID: newID}, canAckParked: canAckParked,
		pos: pos, end: end, remap: remap, since: now, backoff: retry.Backoff{Min: MinBackoff, Max: MaxBackoff}}
}

// Position returns the offset of the next parked batch to hand over, and the end offset of the parked log.
func (q *Queue) Position() (pos, end int64) { return q.pos, q.end }

// Remap returns the Remap of the parked batches.
func (q *Queue) Remap() Remap { return q.remap }

// Counts returns the counters accumulated since the queue was created.
func (q *Queue) Counts() Counts { return q.counts }

// Reading reports whether the parked log is being read, or batches from it may be in memory.
func (q *Queue) Reading() bool {
	return q.reading || q.pos < q.end && len(q.window)+len(q.inFlight)+q.stale > 0
}

// Idle reports whether the queue has no batches and no outstanding attempts.
func (q *Queue) Idle() bool {
	return q.pos == q.end && len(q.window)+len(q.parking)+len(q.fresh) == 0 && len(q.inFlight)+q.stale == 0
}

// CheckWritable returns an error if new batches would be rejected because the leader is unresponsive and
// parking is failing. The error is the one last passed to [Queue.Parked].
func (q *Queue) CheckWritable(now time.Time) error {
	if q.parkErr != nil && now.Before(q.parkAgain) && q.lastErr != nil {
		return q.parkErr
	}
	return nil
}

// Submit adds finished batches, in order.
func (q *Queue) Submit(now time.Time, items ...*Item) *Effects {
	q.clearEffects()
	for _, it := range items {
		it.since = now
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
		q.inFlight = nil
		q.paused, q.inDoubt = true, true
	}
	q.retryAt = now
	q.backoff.Reset()
	return q.step(now)
}

// pending returns the submitted batches that have not completed, oldest first.
func (q *Queue) pending() []*Item {
	if q.pos < q.end { // the window holds parked batches
		return slices.Concat(q.parking, q.fresh)
	}
	return slices.Concat(q.window, q.parking, q.fresh)
}

// isDirect reports whether batches are sent to the leader without parking.
func (q *Queue) isDirect() bool { return q.pos == q.end && len(q.parking) == 0 }

func (q *Queue) clearEffects() {
	e := &q.effects
	clear(e.Completed)
	clear(e.Send)
	*e = Effects{Completed: e.Completed[:0], Send: e.Send[:0], Read: -1}
}

// step sends, parks, reads and rejects as many batches as it currently can, and returns the effects.
func (q *Queue) step(now time.Time) *Effects {
	q.reject(now)
	q.park(now)
	q.resume(now)
	if !q.paused {
		q.fillWindow(now)
		q.send()
		q.readMore()
	}
	q.effects.Wake = q.nextTick()
	return &q.effects
}

// fillWindow moves submitted batches to the window.
func (q *Queue) fillWindow(now time.Time) {
	for q.isDirect() && len(q.fresh) > 0 && len(q.window) < MaxInFlight {
		it := q.fresh[0]
		q.fresh = pop(q.fresh)
		it.sent = false
		if !q.withdraw(now, it) && q.assignNumber(it) {
			q.window = append(q.window, it)
		}
	}
}

// withdraw removes from a batch the records that their senders have withdrawn. If none remain, it completes
// the batch and returns true.
//
// The batch keeps its first sequence number, so a leader that already has the whole batch treats the
// remainder as a duplicate. Any other leader sees a gap before the next batch, which then gets a new producer
// ID.
func (q *Queue) withdraw(now time.Time, it *Item) (completed bool) {
	if it.Withdraw == nil {
		return false
	}
	rest, records, changed := it.Withdraw(q.failedAt.After(it.since) && now.Sub(it.since) >= StalledAfter)
	if !changed {
		return false
	}
	if records == 0 {
		q.complete(it, -1, nil)
		return true
	}
	it.Data, it.Records = rest, records
	if it.numbered {
		_ = it.setProducer(it.producer) // cannot fail, since the batch was just built
	}
	return false
}

// assignNumber assigns a producer ID and sequence number to a batch. If the batch is invalid, it fails the
// batch and returns false.
func (q *Queue) assignNumber(it *Item) bool {
	if it.numbered {
		return true
	}
	if err := q.numberer.assign(it); err != nil {
		q.complete(it, -1, err)
		return false
	}
	return true
}

// send sends the batches in the window. All batches in flight must have the same producer ID, because the
// leader does not preserve order across producers. The response to a batch also acknowledges the ones before
// it, so each attempt uses the strongest acks setting among them.
func (q *Queue) send() {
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
		if len(q.inFlight) >= limit || i > 0 && it.producer.ID != q.window[i-1].producer.ID {
			return
		}
		a := &Attempt{Item: it, first: i == 0 && len(q.inFlight)+q.stale == 0}
		a.Partition, a.Batch, a.Acks = q.partition, it.Data, acks
		it.sent = true
		it.attempts++
		q.inFlight = append(q.inFlight, a)
		q.effects.Send = append(q.effects.Send, a)
	}
}

func (q *Queue) complete(it *Item, offset int64, err error) {
	it.Offset, it.Err, it.Data = offset, err, nil
	if err != nil {
		q.counts.Rejected++
	}
	q.effects.Completed = append(q.effects.Completed, it)
}

// nextTick returns the time of the next Tick, or zero if none is needed.
func (q *Queue) nextTick() (at time.Time) {
	sooner := func(t time.Time) {
		if at.IsZero() || t.Before(at) {
			at = t
		}
	}
	if pending := q.oldest(); len(*pending) > 0 && len(q.parking) == 0 {
		since := (*pending)[0].since
		due := since.Add(q.parkAfter())
		if due.Before(q.parkAgain) {
			due = q.parkAgain
		}
		sooner(due)
		if q.parkErr != nil {
			sooner(since.Add(RejectAfter))
		}
	}
	canResume := q.paused && len(q.inFlight) == 0 && !q.isBlocked()
	hasBatches := len(q.window)+len(q.fresh) > 0 || q.pos < q.end
	if canResume && hasBatches {
		sooner(q.retryAt)
	}
	return at
}

// oldest returns the list that starts with the oldest batch held only in memory.
func (q *Queue) oldest() *[]*Item {
	if q.pos == q.end && len(q.window) > 0 {
		return &q.window
	}
	return &q.fresh
}

// pop removes the first item from a list. A list that becomes empty keeps its backing array.
func pop(list []*Item) []*Item {
	list[0] = nil
	if len(list) == 1 {
		return list[:0]
	}
	return list[1:]
}

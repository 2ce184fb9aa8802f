package forward

import (
	"slices"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Queue sends the batches of one partition to its leader, once and in order, or to the parked
// log. It is a state machine without I/O: each method takes the time and an event, and returns
// the Effects that the caller has to carry out. Only one goroutine may use it at a time.
type Queue struct {
	partition metadata.PartitionID
	parkAfter func() time.Duration // see Config.ParkAfter
	numberer  numberer
	effects   Effects // of the last event

	confirmsParked func(metadata.Acks) bool // reports whether a batch with these acks is confirmed when it is parked

	// Batches in memory, oldest first.
	window  []*Item // sent, or to be sent next; if batches are parked, these are read back from flash
	parking []*Item // being written to the parked log
	fresh   []*Item // waiting for the window or the parked log

	inFlight []*Attempt // attempts without an answer at the present leader
	stale    int        // attempts without an answer at former leaders

	// After an error, the queue is paused: it sends nothing until inFlight is empty and the backoff is over.
	paused   bool
	failedAt time.Time     // when the last pause ended
	retryAt  time.Time     // end of the backoff
	backoff  retry.Backoff // reset after a success
	cause    error         // last error of the leader; nil after a success. While it is set, one batch at a time is sent

	mustRenew  bool           // the leader does not know the producer id, so the batches need a new one
	freeNumber batch.Producer // the number of a batch that the leader refused for good: the next batch gets it; ID 0: no such number
	inDoubt    bool           // the leader may have batches that it has not confirmed

	pos, end  int64 // of the parked log: offset of the next batch to hand over, and log end
	remap     Remap
	saving    bool      // remap is being saved
	reading   bool      // the parked log is being read
	since     time.Time // when the first of the parked batches was parked
	parkErr   error     // of the last attempt to park, nil if it succeeded
	parkAgain time.Time // time of the next attempt after parkErr

	counts Counts
}

// Counts of a queue since its start. `cistern status --json` has the sum over all partitions.
type Counts struct {
	Parked     int64 `json:"batches_parked"`
	Confirmed  int64 `json:"records_confirmed"`   // because they were parked
	HandedOver int64 `json:"batches_handed_over"` // sent from the parked log to the leader
	Resent     int64 `json:"batches_resent"`
	Renewed    int64 `json:"producers_renewed"` // new producer ids after a leader forgot the old one
	Refused    int64 `json:"batches_refused"`   // answered with an error
	Lost       int64 `json:"records_lost"`      // parked records that flash has lost
}

// Effects have to be carried out at once, in the order of the fields. The slices are valid until
// the next call of a method of the queue.
type Effects struct {
	Answer []*Item    // answer their senders
	Send   []*Attempt // send to the leader, in order; then call Answered
	Park   []*Item    // append to the parked log, in order; then call Parked
	Save   bool       // make Position and Remap durable; then call Saved
	Read   int64      // read the parked log from this offset on; then call ReadBack or Lost. -1 for no read
	Moved  bool       // Position has changed
	Wake   time.Time  // call Tick at this time; zero if that is not needed
}

// NewQueue returns a queue. The parked batches with the offsets pos to end-1 are not handed over
// yet. newID returns a new, unique producer id. confirmsParked reports whether a batch with the given acks
// may be confirmed when it is parked.
func NewQueue(p metadata.PartitionID, parkAfter func() time.Duration, newID func() int64, confirmsParked func(metadata.Acks) bool, pos, end int64, remap Remap, now time.Time) *Queue {
	return &Queue{partition: p, parkAfter: parkAfter, numberer: numberer{newID: newID}, confirmsParked: confirmsParked,
		pos: pos, end: end, remap: remap, since: now, backoff: retry.Backoff{Min: BackoffMin, Max: BackoffMax}}
}

// Position returns the offset of the next batch of the parked log to hand over, and the end of
// the log.
func (q *Queue) Position() (pos, end int64) { return q.pos, q.end }

// Remap returns the Remap of the parked batches.
func (q *Queue) Remap() Remap { return q.remap }

// Counts returns the counts since the queue was made.
func (q *Queue) Counts() Counts { return q.counts }

// Reading reports whether the parked log is being read, or batches from it may be in memory.
func (q *Queue) Reading() bool {
	return q.reading || q.pos < q.end && len(q.window)+len(q.inFlight)+q.stale > 0
}

// Idle reports whether the queue has no batches and no attempts without an answer.
func (q *Queue) Idle() bool {
	return q.pos == q.end && len(q.window)+len(q.parking)+len(q.fresh) == 0 && len(q.inFlight)+q.stale == 0
}

// CheckWritable returns an error if batches can't be parked and the leader does not answer. New
// batches would then be refused.
func (q *Queue) CheckWritable(now time.Time) error {
	if q.parkErr != nil && now.Before(q.parkAgain) && q.cause != nil {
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

// Tick has to be called at Effects.Wake.
func (q *Queue) Tick(now time.Time) *Effects {
	q.clearEffects()
	return q.step(now)
}

// Changed handles a change of the partition's metadata. If another gateway leads now, the batches in flight
// are sent again to the new leader, since the former one may not answer.
func (q *Queue) Changed(now time.Time, hasNewLeader bool) *Effects {
	q.clearEffects()
	if hasNewLeader && len(q.inFlight) > 0 && len(q.inFlight)+q.stale <= StaleMax {
		q.stale += len(q.inFlight)
		q.inFlight = nil
		q.paused, q.inDoubt = true, true
	}
	q.retryAt = now
	q.backoff.Reset()
	return q.step(now)
}

// waiting returns the submitted batches that have no answer, oldest first.
func (q *Queue) waiting() []*Item {
	if q.pos < q.end { // the window has parked batches
		return slices.Concat(q.parking, q.fresh)
	}
	return slices.Concat(q.window, q.parking, q.fresh)
}

// isDirect reports whether batches are sent to the leader without parking.
func (q *Queue) isDirect() bool { return q.pos == q.end && len(q.parking) == 0 }

func (q *Queue) clearEffects() {
	e := &q.effects
	clear(e.Answer)
	clear(e.Send)
	*e = Effects{Answer: e.Answer[:0], Send: e.Send[:0], Read: -1}
}

// step sends, parks, reads and refuses batches as far as possible now, and returns the effects.
func (q *Queue) step(now time.Time) *Effects {
	q.refuse(now)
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
	for q.isDirect() && len(q.fresh) > 0 && len(q.window) < InFlightMax {
		it := q.fresh[0]
		q.fresh = pop(q.fresh)
		it.sent = false
		if !q.withdraw(now, it) && q.assignNumber(it) {
			q.window = append(q.window, it)
		}
	}
}

// withdraw removes the records from a batch that their senders withdraw. If none remains, it answers the batch, and
// returns true.
//
// A batch keeps its first sequence number. So a leader that has the whole batch recognises the rest of it. Any other
// leader finds a gap before the next batch, which then gets a new producer id.
func (q *Queue) withdraw(now time.Time, it *Item) (isAnswered bool) {
	if it.Withdraw == nil {
		return false
	}
	rest, records, isChanged := it.Withdraw(q.failedAt.After(it.since) && now.Sub(it.since) >= StalledAfter)
	if !isChanged {
		return false
	}
	if records == 0 {
		q.answer(it, -1, nil)
		return true
	}
	it.Data, it.Records = rest, records
	if it.numbered {
		_ = it.setProducer(it.producer) // can't fail, since the batch was just built
	}
	return false
}

// assignNumber gives a batch its producer id and sequence number. It returns false if the batch is
// invalid, and answers it.
func (q *Queue) assignNumber(it *Item) bool {
	if it.numbered {
		return true
	}
	if err := q.numberer.assign(it); err != nil {
		q.answer(it, -1, err)
		return false
	}
	return true
}

// send sends the batches of the window. All batches in flight have the same producer id, since the
// leader does not keep the order between two. The answer to a batch also confirms those before it, so its
// attempt has the strongest acks of them all.
func (q *Queue) send() {
	limit := InFlightMax
	if q.cause != nil {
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

func (q *Queue) answer(it *Item, offset int64, err error) {
	it.Offset, it.Err, it.Data = offset, err, nil
	if err != nil {
		q.counts.Refused++
	}
	q.effects.Answer = append(q.effects.Answer, it)
}

// nextTick returns the time for the next Tick, zero if none is needed.
func (q *Queue) nextTick() (at time.Time) {
	sooner := func(t time.Time) {
		if at.IsZero() || t.Before(at) {
			at = t
		}
	}
	if waiting := q.oldest(); len(*waiting) > 0 && len(q.parking) == 0 {
		since := (*waiting)[0].since
		due := since.Add(q.parkAfter())
		if due.Before(q.parkAgain) {
			due = q.parkAgain
		}
		sooner(due)
		if q.parkErr != nil {
			sooner(since.Add(RefuseAfter))
		}
	}
	if q.paused && len(q.inFlight) == 0 && !q.isBlocked() && (len(q.window)+len(q.fresh) > 0 || q.pos < q.end) {
		sooner(q.retryAt)
	}
	return at
}

// oldest returns the list whose first item is the oldest batch that is in memory only.
func (q *Queue) oldest() *[]*Item {
	if q.pos == q.end && len(q.window) > 0 {
		return &q.window
	}
	return &q.fresh
}

// pop removes the first item of a list. An empty list keeps its memory.
func pop(list []*Item) []*Item {
	list[0] = nil
	if len(list) == 1 {
		return list[:0]
	}
	return list[1:]
}

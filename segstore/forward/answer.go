package forward

import (
	"errors"
	"slices"
	"time"

	"cistern/gossip/base/invariant"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// Answered handles the answer to an attempt.
func (q *Queue) Answered(now time.Time, a *Attempt, offset int64, err error) *Effects {
	q.clearEffects()
	a.Item.attempts--
	i := slices.Index(q.inFlight, a)
	if i >= 0 {
		q.inFlight = slices.Delete(q.inFlight, i, i+1)
	} else {
		q.stale--
	}
	switch {
	case err == nil:
		if i >= 0 {
			q.backoff.Reset()
			q.cause, q.parkErr = nil, nil
		}
		q.handleTaken(a, offset)
	case i >= 0:
		q.handleError(now, a, err)
	}
	return q.step(now)
}

// handleTaken handles a batch that the leader has. The leader also has all batches before it, since it
// takes them in order.
func (q *Queue) handleTaken(a *Attempt, offset int64) {
	it := a.Item
	q.freeNumber = batch.Producer{}
	i := slices.Index(q.window, it)
	switch {
	case i < 0:
		// The batch has left the window to be parked, and is sent again later. A full leader then refuses it, although it
		// has it. The next batch must not get its number.
		q.inDoubt = true
	case it.nextNumber() == q.numberer.next:
		q.inDoubt = false
	}
	for ; i >= 0; i-- {
		first := q.window[0]
		q.window = pop(q.window)
		if first.Acks == metadata.AcksAll && a.Acks != metadata.AcksAll {
			invariant.Replicated.Violated("%s: a batch with acks=all is confirmed by the answer to one with acks=%d, at offset %d", q.partition, a.Acks, offset)
		}
		switch {
		case first.next > 0: // read back from flash
			q.counts.HandedOver++
			q.pos, q.effects.Moved = first.next, true
		case first == it:
			q.answer(it, offset, nil)
		default:
			q.answer(first, -1, nil)
		}
	}
}

// handleError handles the error of an attempt.
func (q *Queue) handleError(now time.Time, a *Attempt, err error) {
	it := a.Item
	if !q.paused {
		q.paused, q.retryAt = true, now
	}
	q.inDoubt = q.inDoubt || !isNotTaken(err)
	switch {
	case isRefusal(err) && it.next == 0 && len(q.window) > 0 && q.window[0] == it:
		// The batch is answered with the error. A parked batch is sent again instead.
		q.window = pop(q.window)
		q.answer(it, -1, err)
		if q.freeNumber.ID == 0 {
			q.freeNumber = it.producer
		}
		return
	case a.first && it.producer.Sequence != 0 && isGap(err):
		// When this batch was sent, the leader had answered all earlier ones. So it has
		// forgotten the producer id.
		q.mustRenew = true
	case (a.first || q.stale > 0 || !isGap(err)) && !now.Before(q.retryAt):
		// A gap usually follows from the error of an earlier batch, which has set the backoff. But while a
		// former leader has not answered, the gap may last.
		q.backOff(now)
	}
	if q.cause == nil || !isGap(err) {
		q.cause = err
	}
}

// isRefusal reports whether the leader has refused the batch for good.
func isRefusal(err error) bool {
	return errors.Is(err, replica.ErrTooLarge) || errors.Is(err, replica.ErrCorrupt) ||
		errors.Is(err, replica.ErrFull) || errors.Is(err, replica.ErrUnknownPartition)
}

// isNotTaken reports whether the leader certainly does not have the batch. After other errors
// the leader may have it: for example, it replicated the batch and resigned.
func isNotTaken(err error) bool {
	return isGap(err) || isRefusal(err) || errors.Is(err, replica.ErrNoLeader)
}

// isGap reports whether the leader lacks batches before this one.
func isGap(err error) bool {
	return errors.Is(err, replica.ErrOutOfOrderSequence) || errors.Is(err, replica.ErrUnknownProducer)
}

// backOff delays the next attempt, longer after each error.
func (q *Queue) backOff(now time.Time) { q.retryAt = now.Add(q.backoff.NextExact()) }

// isBlocked reports whether sending has to wait for an event. Batches can't get new numbers while
// an attempt or the store reads their bytes, or while the last Remap is being saved.
func (q *Queue) isBlocked() bool {
	return q.saving || (q.mustRenew || q.freeNumber.ID != 0) && (q.stale > 0 || len(q.parking) > 0)
}

// resume ends a pause when all attempts have ended and the backoff is over, so that batches are
// sent again. They get new numbers only if the leader has refused the old ones.
func (q *Queue) resume(now time.Time) {
	if !q.paused || len(q.inFlight) > 0 || q.isBlocked() {
		return
	}
	if q.pos < q.end && (q.mustRenew || now.Before(q.retryAt)) {
		q.window = nil // free the memory for other partitions; the batches are read again later
	}
	if now.Before(q.retryAt) {
		return
	}
	switch {
	case q.mustRenew && q.pos < q.end:
		q.renewParked()
		return
	case q.mustRenew:
		q.counts.Renewed++
		q.numberer.renew()
		q.renumber()
	case q.freeNumber.ID != 0 && !q.inDoubt && q.isDirect(): // the next batch gets the number of the refused one
		q.numberer.next = q.freeNumber
		q.renumber()
	}
	q.mustRenew, q.freeNumber, q.paused = false, batch.Producer{}, false
	q.failedAt = now
	q.window = slices.DeleteFunc(q.window, func(it *Item) bool { return q.withdraw(now, it) })
	for _, it := range q.window {
		if it.sent {
			it.sent = false
			q.counts.Resent++
		}
	}
}

// renumber gives new numbers to the numbered batches in memory.
func (q *Queue) renumber() {
	q.inDoubt = false
	for _, list := range [][]*Item{q.window, q.fresh} {
		for _, it := range list {
			if it.numbered {
				_ = q.numberer.assign(it) // can't fail, since the batch was numbered before
			}
		}
	}
}

// renewParked gives all parked batches a new producer id. The id must be durable before the first
// batch is sent with it, since after a restart the batches need the same id.
func (q *Queue) renewParked() {
	q.counts.Renewed++
	q.numberer.renew()
	q.remap = Remap{From: q.pos, To: q.end, Producer: q.numberer.next.ID}
	q.numberer.next.Sequence = int32(q.end - q.pos)
	q.renumber() // the window is empty
	q.saving, q.effects.Save = true, true
}

// Saved handles the end of the last Effects.Save, which may have failed.
func (q *Queue) Saved(now time.Time, err error) *Effects {
	q.clearEffects()
	q.saving = false
	if err != nil {
		q.cause = err
		q.backOff(now)
	} else {
		q.mustRenew = false
	}
	return q.step(now)
}

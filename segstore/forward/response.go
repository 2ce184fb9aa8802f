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

// Responded handles the leader's response to an attempt.
func (q *Queue) Responded(now time.Time, a *Attempt, offset int64, err error) *Effects {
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
			q.lastErr, q.parkErr = nil, nil
		}
		q.handleAccepted(a, offset)
	case i >= 0:
		q.handleError(now, a, err)
	}
	return q.step(now)
}

// handleAccepted handles a batch that the leader has accepted. Since the leader accepts batches in order, it
// also has all earlier ones.
func (q *Queue) handleAccepted(a *Attempt, offset int64) {
	it := a.Item
	q.freeNumber = batch.Producer{}
	i := slices.Index(q.window, it)
	switch {
	case i < 0:
		// The batch has left the window to be parked and will be resent later. A leader with a full disk
		// would then reject it despite having it, so the next batch must not reuse its sequence number.
		q.inDoubt = true
	case it.nextNumber() == q.numberer.next:
		q.inDoubt = false
	}
	for ; i >= 0; i-- {
		first := q.window[0]
		q.window = pop(q.window)
		if first.Acks == metadata.AcksAll && a.Acks != metadata.AcksAll {
			invariant.Replicated.Violated("%s: a batch with acks=all is acknowledged by the response to one with acks=%d, at offset %d", q.partition, a.Acks, offset)
		}
		switch {
		case first.next > 0: // read back from the parked log
			q.counts.HandedOff++
			q.pos, q.effects.Moved = first.next, true
		case first == it:
			q.complete(it, offset, nil)
		default:
			q.complete(first, -1, nil)
		}
	}
}

// handleError handles a failed attempt.
func (q *Queue) handleError(now time.Time, a *Attempt, err error) {
	it := a.Item
	if !q.paused {
		q.paused, q.retryAt = true, now
	}
	q.inDoubt = q.inDoubt || !isNotAccepted(err)
	fromMemory := it.next == 0
	headOfWindow := len(q.window) > 0 && q.window[0] == it
	followOnGap := isGap(err) && !a.first && q.stale == 0
	switch {
	case isRejection(err) && fromMemory && headOfWindow:
		// Fail the batch with the error. This does not apply to parked batches, which are resent instead.
		q.window = pop(q.window)
		q.complete(it, -1, err)
		if q.freeNumber.ID == 0 {
			q.freeNumber = it.producer
		}
		return
	case a.first && it.producer.Sequence != 0 && isGap(err):
		// The leader had responded to all earlier batches when this one was sent, so it must have forgotten
		// the producer ID.
		q.mustRenew = true
	case !followOnGap && !now.Before(q.retryAt):
		// A gap usually results from an earlier batch's error, which has already set the backoff. But it can
		// persist while a previous leader has yet to respond.
		q.backOff(now)
	}
	if q.lastErr == nil || !isGap(err) {
		q.lastErr = err
	}
}

// isRejection reports whether the leader has permanently rejected the batch.
func isRejection(err error) bool {
	return errors.Is(err, replica.ErrTooLarge) || errors.Is(err, replica.ErrCorrupt) ||
		errors.Is(err, replica.ErrFull) || errors.Is(err, replica.ErrUnknownPartition)
}

// isNotAccepted reports whether the leader definitely does not have the batch. After any other error it might,
// for example if it replicated the batch and then resigned.
func isNotAccepted(err error) bool {
	return isGap(err) || isRejection(err) || errors.Is(err, replica.ErrNoLeader)
}

// isGap reports whether the leader is missing batches that precede this one.
func isGap(err error) bool {
	return errors.Is(err, replica.ErrOutOfOrderSequence) || errors.Is(err, replica.ErrUnknownProducer)
}

// backOff delays the next attempt, for longer after each consecutive error.
func (q *Queue) backOff(now time.Time) { q.retryAt = now.Add(q.backoff.NextExact()) }

// isBlocked reports whether sending has to wait for an event. Batches cannot be renumbered while an attempt
// or the store is reading their bytes, or while the last Remap is being saved.
func (q *Queue) isBlocked() bool {
	mustRenumber := q.mustRenew || q.freeNumber.ID != 0
	bytesInUse := q.stale > 0 || len(q.parking) > 0
	return q.saving || mustRenumber && bytesInUse
}

// resume unpauses the queue once all attempts have completed and the backoff has elapsed, so that batches are
// resent. They are renumbered only if the leader rejected the old numbers.
func (q *Queue) resume(now time.Time) {
	if !q.paused || len(q.inFlight) > 0 || q.isBlocked() {
		return
	}
	if q.pos < q.end && (q.mustRenew || now.Before(q.retryAt)) {
		q.window = nil // free the memory for other partitions; the batches will be reread later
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
	case q.freeNumber.ID != 0 && !q.inDoubt && q.isDirect(): // the next batch reuses the rejected batch's number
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

// renumber assigns new numbers to the in-memory batches that already have one.
func (q *Queue) renumber() {
	q.inDoubt = false
	for _, list := range [][]*Item{q.window, q.fresh} {
		for _, it := range list {
			if it.numbered {
				_ = q.numberer.assign(it) // cannot fail, since the batch has been numbered before
			}
		}
	}
}

// renewParked assigns a new producer ID to all parked batches. The ID must be durable before the first batch
// is sent with it, because the batches must have the same ID after a restart.
func (q *Queue) renewParked() {
	q.counts.Renewed++
	q.numberer.renew()
	q.remap = Remap{From: q.pos, To: q.end, Producer: q.numberer.next.ID}
	q.numberer.next.Sequence = int32(q.end - q.pos)
	q.renumber() // the window is empty
	q.saving, q.effects.Save = true, true
}

// Saved handles the completion, successful or not, of the last Effects.Save.
func (q *Queue) Saved(now time.Time, err error) *Effects {
	q.clearEffects()
	q.saving = false
	if err != nil {
		q.lastErr = err
		q.backOff(now)
	} else {
		q.mustRenew = false
	}
	return q.step(now)
}

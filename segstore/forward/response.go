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
			q.lastErr = nil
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
		// The batch has already left the window, perhaps as withdrawn or rejected. The leader has it anyway,
		// so the next batch must not reuse its sequence number.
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
		if first == it {
			q.complete(it, offset, nil)
		} else {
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
	headOfWindow := len(q.window) > 0 && q.window[0] == it
	followOnGap := isGap(err) && !a.first && q.stale == 0
	switch {
	case isRejection(err) && headOfWindow:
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

// canResume reports whether the queue is paused and waits only for its backoff. Batches cannot be renumbered
// while an attempt at a previous leader may be reading their bytes.
func (q *Queue) canResume() bool {
	mustRenumber := q.mustRenew || q.freeNumber.ID != 0
	if mustRenumber && q.stale > 0 {
		return false
	}
	return q.paused && len(q.inFlight) == 0
}

// resume unpauses the queue once all attempts have completed and the backoff has elapsed, so that batches are
// resent. They are renumbered only if the leader rejected the old numbers.
func (q *Queue) resume(now time.Time) {
	if !q.canResume() || now.Before(q.retryAt) {
		return
	}
	switch {
	case q.mustRenew:
		q.counts.Renewed++
		q.numberer.renew()
		q.renumber()
	case q.freeNumber.ID != 0 && !q.inDoubt: // the next batch reuses the rejected batch's number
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

// renumber assigns new numbers to the batches in the window.
func (q *Queue) renumber() {
	q.inDoubt = false
	for _, it := range q.window {
		_ = q.numberer.assign(it) // cannot fail, since the batch has been numbered before
	}
}

package forward

import (
	"errors"
	"slices"
	"time"

	"cistern/gossip/base/invariant"
	"cistern/gossip/metadata"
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
// also has all earlier ones in the window.
func (q *Queue) handleAccepted(a *Attempt, offset int64) {
	it := a.Item
	for i := slices.Index(q.window, it); i >= 0; i-- {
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
		q.paused = true
		q.retryAt = now
	}
	if errors.Is(err, replica.ErrUnreachable) {
		q.unreachableAt = now
	}
	it.inDoubt = it.inDoubt || !isNotAccepted(err)
	headOfWindow := len(q.window) > 0 && q.window[0] == it
	switch {
	case isRejection(err) && headOfWindow:
		q.window = pop(q.window)
		q.complete(it, -1, err)
		return
	case isGap(err) && !headOfWindow: // it results from an earlier batch's error, which sets the backoff
	case isGap(err) && !it.afterGap:
		it.markAfterGap()
		if it.inDoubt {
			q.counts.Unproven++
		}
	case !now.Before(q.retryAt):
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

// canResume reports whether the queue is paused and waits only for its backoff.
func (q *Queue) canResume() bool { return q.paused && len(q.inFlight) == 0 }

// resume unpauses the queue once all attempts have completed and the backoff has elapsed, so that batches are
// resent.
func (q *Queue) resume(now time.Time) {
	if !q.canResume() || now.Before(q.retryAt) {
		return
	}
	q.paused = false
	q.failedAt = now
	q.window = slices.DeleteFunc(q.window, func(it *Item) bool { return q.review(now, it, nil) })
	for _, it := range q.window {
		if it.sent {
			it.sent = false
			q.counts.Resent++
		}
	}
}

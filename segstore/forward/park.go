package forward

import (
	"errors"
	"slices"
	"time"

	"cistern/segstore"
	"cistern/segstore/replica"
)

var errLeaderTimeout = errors.New("its leader did not respond in time")

// park moves all in-memory batches to the parked log once the oldest has waited for ParkAfter. While earlier
// batches are parked and the leader is unresponsive, new ones are parked immediately. If parking would not
// allow any of them to be acknowledged, they stay in memory.
func (q *Queue) park(now time.Time) {
	pending := q.oldest()
	if len(*pending) == 0 || len(q.parking) > 0 || now.Before(q.parkAgain) {
		return
	}
	immediately := q.pos < q.end && q.lastErr != nil
	if !immediately && now.Before((*pending)[0].since.Add(q.parkAfter())) {
		return
	}
	if !slices.ContainsFunc(q.pending(), func(it *Item) bool { return q.canAckParked(it.Acks) }) {
		q.parkErr, q.parkAgain = nil, now.Add(parkRetry)
		return
	}
	if q.pos == q.end {
		q.parking, q.window = q.window, nil
		if q.lastErr == nil {
			q.lastErr = errLeaderTimeout
		}
		if !q.paused {
			q.paused, q.retryAt = true, now
		}
	}
	for _, it := range q.fresh {
		if q.assignNumber(it) {
			q.parking = append(q.parking, it)
		}
	}
	q.fresh = nil
	for _, it := range q.parking {
		it.needsReplicas = !q.canAckParked(it.Acks)
	}
	q.effects.Park = q.parking
}

// Parked is the result for one item of Effects.Park.
type Parked struct {
	Base int64 // offset of the item's first record in the parked log
	Err  error
}

// Parked handles the results of Effects.Park, one per item. If an item failed, all later ones must have
// failed too, unless it failed for being too large.
func (q *Queue) Parked(now time.Time, results []Parked) *Effects {
	q.clearEffects()
	q.parkErr = nil
	var failed []*Item
	for i, it := range q.parking {
		switch r := results[i]; {
		case r.Err == nil:
			if q.pos == q.end {
				q.pos, q.since = r.Base, now
			}
			q.end = r.Base + int64(it.Records)
			q.counts.Parked++
			q.completeParked(it)
		case errors.Is(r.Err, segstore.ErrTooLarge):
			q.complete(it, -1, r.Err)
		default:
			failed = append(failed, it)
			q.parkErr, q.parkAgain = r.Err, now.Add(parkRetry)
		}
	}
	q.parking, q.fresh = nil, append(failed, q.fresh...)
	return q.step(now)
}

// completeParked completes a batch that has been written to the parked log. A Kafka client may have asked for
// more replicas than the stream guarantees. Its batch occupies a place in the sequence, so it is stored, but
// it is not acknowledged.
func (q *Queue) completeParked(it *Item) {
	if it.needsReplicas {
		q.complete(it, -1, replica.ErrNotEnoughReplicas)
		return
	}
	q.counts.Acked += int64(it.Records)
	q.complete(it, -1, nil)
}

// reject fails the batches that cannot be parked and have waited for RejectAfter. The leader may have them,
// so their sequence numbers are not reused.
func (q *Queue) reject(now time.Time) {
	if q.parkErr == nil || len(q.parking) > 0 {
		return
	}
	for pending := q.oldest(); len(*pending) > 0; pending = q.oldest() {
		it := (*pending)[0]
		if now.Before(it.since.Add(RejectAfter)) {
			return
		}
		q.complete(it, -1, q.parkErr)
		*pending = pop(*pending)
	}
}

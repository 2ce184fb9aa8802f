package forward

import (
	"errors"
	"slices"
	"time"

	"cistern/segstore"
	"cistern/segstore/replica"
)

var errLeaderTimeout = errors.New("its leader has not answered in time")

// park moves all batches in memory to the parked log when the oldest has waited for ParkAfter.
// While other batches are parked and the leader does not answer, new ones are parked at once. If
// parking would confirm none of them, batches stay in memory.
func (q *Queue) park(now time.Time) {
	waiting := q.oldest()
	if len(*waiting) == 0 || len(q.parking) > 0 || now.Before(q.parkAgain) {
		return
	}
	atOnce := q.pos < q.end && q.cause != nil
	if !atOnce && now.Before((*waiting)[0].since.Add(q.parkAfter())) {
		return
	}
	if !slices.ContainsFunc(q.waiting(), func(it *Item) bool { return q.confirmsParked(it.Acks) }) {
		q.parkErr, q.parkAgain = nil, now.Add(parkRetry)
		return
	}
	if q.pos == q.end {
		q.parking, q.window = q.window, nil
		if q.cause == nil {
			q.cause = errLeaderTimeout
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
		it.needsReplicas = !q.confirmsParked(it.Acks)
	}
	q.effects.Park = q.parking
}

// Parked is the result for one item of Effects.Park.
type Parked struct {
	Base int64 // offset of the item's first record in the parked log
	Err  error
}

// Parked handles the results of Effects.Park, one for each item. After a failed item all later ones
// must have failed too, unless the failed one was too large.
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
			q.answerParked(it)
		case errors.Is(r.Err, segstore.ErrTooLarge):
			q.answer(it, -1, r.Err)
		default:
			failed = append(failed, it)
			q.parkErr, q.parkAgain = r.Err, now.Add(parkRetry)
		}
	}
	q.parking, q.fresh = nil, append(failed, q.fresh...)
	return q.step(now)
}

// answerParked answers a batch that is in the parked log. A Kafka client may have asked for more replicas than its stream
// promises. Its batch has its place among the others, so it is stored, but not confirmed.
func (q *Queue) answerParked(it *Item) {
	if it.needsReplicas {
		q.answer(it, -1, replica.ErrNotEnoughReplicas)
		return
	}
	q.counts.Confirmed += int64(it.Records)
	q.answer(it, -1, nil)
}

// refuse answers batches with an error if they can't be parked and have waited for RefuseAfter. The
// leader may have them, so their numbers are not used again.
func (q *Queue) refuse(now time.Time) {
	if q.parkErr == nil || len(q.parking) > 0 {
		return
	}
	for waiting := q.oldest(); len(*waiting) > 0; waiting = q.oldest() {
		it := (*waiting)[0]
		if now.Before(it.since.Add(RefuseAfter)) {
			return
		}
		q.answer(it, -1, q.parkErr)
		*waiting = pop(*waiting)
	}
}

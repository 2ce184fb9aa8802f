package forward

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// This file keeps a gateway that was out of touch from storing old messages after newer ones; see the package's
// documentation. A batch that has waited through an interruption is sent only after a check, which reads what other
// gateways have stored meanwhile.

// Check asks for the records that other gateways have stored. Report the result to [Queue.Checked].
type Check struct {
	Items []*Item // the batches that wait for it
	began time.Time
}

// Lapsed tells the queue when this gateway last noticed that it was out of touch with its site.
func (q *Queue) Lapsed(at time.Time) { q.lapsedAt = at }

// LeaderFailed tells the queue that the site has lost its leader too. So it was not this gateway that was out of touch,
// and no other one can have stored anything either.
func (q *Queue) LeaderFailed() { q.unreachableAt = time.Time{} }

// needsCheck reports whether a batch has to wait for a check.
func (q *Queue) needsCheck(now time.Time, it *Item) bool {
	if it.Review == nil || it.sent {
		return false
	}
	isInterrupted := it.CheckedAt.Before(q.lapsedAt) || it.CheckedAt.Before(q.unreachableAt)
	return isInterrupted && now.Sub(it.CheckedAt) >= replica.MaxGap
}

// awaitsCheck reports whether a check holds up the whole queue.
func (q *Queue) awaitsCheck(now time.Time) bool {
	return len(q.window) > 0 && q.needsCheck(now, q.window[0])
}

// startCheck requests one check for all batches that need it, unless one is under way.
func (q *Queue) startCheck(now time.Time) {
	if q.check == nil {
		items := slices.DeleteFunc(q.pending(), func(it *Item) bool { return !q.needsCheck(now, it) })
		q.check = &Check{Items: items, began: now}
		q.effects.Check = q.check
	}
}

// Checked handles the result of the last Check. latest is passed to Item.Review.
func (q *Queue) Checked(now time.Time, latest map[string]int64, err error) *Effects {
	q.clearEffects()
	check := q.check
	q.check = nil
	isWaiting := func(it *Item) bool { return it.Data != nil && q.needsCheck(now, it) }
	waiting := slices.DeleteFunc(check.Items, func(it *Item) bool { return !isWaiting(it) })
	switch {
	case len(waiting) == 0, errors.Is(err, context.Canceled):
	case err != nil:
		q.paused = true
		q.backOff(now)
		if q.lastErr == nil || errors.Is(err, replica.ErrNoLeader) {
			q.lastErr = err
		}
	default:
		for _, it := range waiting {
			it.CheckedAt = check.began
			q.review(now, it, latest)
		}
		// A withdrawal also takes its sender's later records, which may have entered the window during the check.
		isCompleted := func(it *Item) bool { return it.Data == nil }
		q.window = slices.DeleteFunc(q.window, func(it *Item) bool { return isCompleted(it) || (!it.sent && q.review(now, it, nil)) })
		q.fresh = slices.DeleteFunc(q.fresh, isCompleted)
	}
	return q.step(now)
}

// runCheck carries out a check in the background. r.mu must be held.
func (r *route) runCheck(c *Check) {
	latest := map[string]int64{}
	from := int64(math.MaxInt64)
	for _, it := range c.Items {
		for topic, offset := range it.Owner.(*ingest.Batch).Topics() {
			if offset >= 0 {
				latest[topic] = -1
				from = min(from, offset)
			}
		}
	}
	ownProducer := r.q.numberer.next.ID
	ctx, cancel := context.WithCancel(context.Background())
	r.cancelCheck = cancel
	r.f.checks.Go(func() {
		defer cancel()
		err := r.f.cfg.FindLatest(ctx, r.id, from, ownProducer, latest)
		if err != nil {
			err = fmt.Errorf("%s: catching up with the site: %w", r.id, cmp.Or(ctx.Err(), err))
		}
		r.handle(func(now time.Time) *Effects { return r.q.Checked(now, latest, err) })
	})
}

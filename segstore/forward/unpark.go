package forward

import (
	"fmt"
	"slices"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// readMore requests the next batches from the parked log once the leader has accepted all batches from the
// last read.
func (q *Queue) readMore() {
	if q.pos < q.end && len(q.window) == 0 && !q.reading {
		q.reading = true
		q.effects.Read = q.pos
	}
}

// ReadBack handles the result of Effects.Read, which is either whole batches starting at that offset or an
// error. The queue copies the batches.
func (q *Queue) ReadBack(now time.Time, batches []byte, err error) *Effects {
	q.clearEffects()
	q.reading = false
	if err == nil && !q.paused { // while paused, the batches are not needed and will be reread later
		err = q.addReadBack(batches)
	}
	if err != nil {
		q.window, q.paused, q.lastErr = nil, true, err
		q.backOff(now)
	}
	return q.step(now)
}

// addReadBack adds batches of the parked log to the window.
func (q *Queue) addReadBack(batches []byte) error {
	for len(batches) > 0 {
		h, encoded, rest, err := batch.Cut(batches)
		if err != nil {
			return fmt.Errorf("%s: parked log: %w", q.partition, err)
		}
		batches = rest
		if h.NextOffset() > q.end {
			break // Parked has not been called for this batch yet
		}
		it := &Item{Data: slices.Clone(encoded), Records: h.Count, Acks: metadata.AcksAll, producer: h.Producer, numbered: true, next: h.NextOffset()}
		batch.Stamp(it.Data, 0, -1)
		if q.remap.covers(h.BaseOffset) {
			if err := it.setProducer(q.remap.producer(h.BaseOffset)); err != nil {
				return fmt.Errorf("%s: %w", q.partition, err)
			}
		}
		q.window = append(q.window, it)
	}
	if len(q.window) == 0 {
		return fmt.Errorf("%s: the parked log ends at %d but has no batch at %d", q.partition, q.end, q.pos)
	}
	return nil
}

// Lost handles an Effects.Read that failed because the disk has lost the records up to next. The queue
// resumes at next.
func (q *Queue) Lost(now time.Time, next int64) *Effects {
	q.clearEffects()
	q.reading = false
	next = min(max(next, q.pos), q.end)
	q.counts.Lost += next - q.pos
	q.pos, q.effects.Moved = next, true
	return q.step(now)
}

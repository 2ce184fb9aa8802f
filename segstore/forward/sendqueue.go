package forward

import (
	"sync"

	"cistern/segstore/replica"
)

// sendQueue sends attempts to the leader in the order in which they were added. Only one goroutine sends at a
// time, and it also sends any attempts that others add in the meantime.
type sendQueue struct {
	deliver func([]*replica.Append)

	mu      sync.Mutex
	pending []*replica.Append
	spare   []*replica.Append // empty buffer to swap with pending
	busy    bool              // a goroutine is sending
}

func (q *sendQueue) add(a *replica.Append) {
	q.mu.Lock()
	q.pending = append(q.pending, a)
	q.mu.Unlock()
}

// flush sends all pending attempts. The caller must not hold a route's mutex, because responses may be
// delivered synchronously and need it.
func (q *sendQueue) flush() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.busy {
		return
	}
	q.busy = true
	for len(q.pending) > 0 {
		batches := q.pending
		q.pending = q.spare[:0]
		q.mu.Unlock()
		q.deliver(batches)
		clear(batches)
		q.mu.Lock()
		q.spare = batches
	}
	q.busy = false
}

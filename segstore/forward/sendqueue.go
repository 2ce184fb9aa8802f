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

func (o *sendQueue) add(a *replica.Append) {
	o.mu.Lock()
	o.pending = append(o.pending, a)
	o.mu.Unlock()
}

// flush sends all pending attempts. The caller must not hold a route's mutex, because responses may be
// delivered synchronously and need it.
func (o *sendQueue) flush() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.busy {
		return
	}
	o.busy = true
	for len(o.pending) > 0 {
		batches := o.pending
		o.pending = o.spare[:0]
		o.mu.Unlock()
		o.deliver(batches)
		clear(batches)
		o.mu.Lock()
		o.spare = batches
	}
	o.busy = false
}

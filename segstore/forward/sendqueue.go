package forward

import (
	"sync"

	"cistern/segstore/replica"
)

// outbox sends attempts to the leader in the order in which they were added. Only one goroutine sends at a
// time, and it also sends any attempts that others add in the meantime.
type outbox struct {
	deliver func([]*replica.Append)

	mu      sync.Mutex
	waiting []*replica.Append
	spare   []*replica.Append // empty buffer to swap with pending
	busy    bool              // a goroutine is sending
}

func (o *outbox) add(a *replica.Append) {
	o.mu.Lock()
	o.waiting = append(o.waiting, a)
	o.mu.Unlock()
}

// flush sends all pending attempts. The caller must not hold a route's mutex, because responses may be
// delivered synchronously and need it.
func (o *outbox) flush() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.busy {
		return
	}
	o.busy = true
	for len(o.waiting) > 0 {
		batches := o.waiting
		o.waiting = o.spare[:0]
		o.mu.Unlock()
		o.deliver(batches)
		clear(batches)
		o.mu.Lock()
		o.spare = batches
	}
	o.busy = false
}

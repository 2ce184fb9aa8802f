package drain

import (
	"slices"
	"sync"

	"cistern/gossip/base/retry"
)

// budget limits the memory of all read buffers. Tickets are granted in the order of requests, so that
// partitions take turns. Ranges can't use the reserve, so that new records never wait for the memory of a
// backlog.
type budget struct {
	mu       sync.Mutex
	max      int
	reserve  int // the part of max that only live flows may use
	used     int
	waiting  []*ticket // for the live flows
	backfill []*ticket
}

// ticket is a request for memory. granted is closed when the owner may use size bytes.
type ticket struct {
	budget  *budget
	granted chan struct{}
	flow    Flow
	size    int  // guarded by budget.mu
	done    bool // released
}

// request returns a ticket for n bytes. n must not exceed the budget without its reserve.
func (b *budget) request(flow Flow, n int) *ticket {
	t := &ticket{budget: b, flow: flow, granted: make(chan struct{}), size: n}
	b.mu.Lock()
	defer b.mu.Unlock()
	queue := b.queue(flow)
	*queue = append(*queue, t)
	b.grant()
	return t
}

// take returns a granted ticket for n bytes that are in use already. If that exceeds the budget, no other ticket
// is granted until enough memory is released.
func (b *budget) take(n int) *ticket {
	t := &ticket{budget: b, granted: make(chan struct{}), size: n}
	close(t.granted)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.used += n
	return t
}

// exceeded reports whether more bytes are in use than the budget allows.
func (b *budget) exceeded() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used > b.max
}

func (b *budget) queue(flow Flow) *[]*ticket {
	if flow == Backfill {
		return &b.backfill
	}
	return &b.waiting
}

// grant grants the tickets that there is room for. The caller holds b.mu.
func (b *budget) grant() {
	b.grantUpTo(&b.waiting, b.max)
	if len(b.waiting) == 0 {
		b.grantUpTo(&b.backfill, b.max-b.reserve)
	}
}

func (b *budget) grantUpTo(queue *[]*ticket, most int) {
	for w := *queue; len(w) > 0 && b.used+w[0].size <= most; w = *queue {
		b.used += w[0].size
		close(w[0].granted)
		w[0] = nil
		*queue = w[1:]
	}
}

// isGranted reports whether the owner may use the bytes.
func (t *ticket) isGranted() bool { return retry.IsReady(t.granted) }

// keep reduces a granted ticket to n bytes.
func (t *ticket) keep(n int) {
	t.budget.mu.Lock()
	defer t.budget.mu.Unlock()
	t.budget.used += n - t.size
	t.size = n
	t.budget.grant()
}

// release returns the memory, or withdraws the request. It may be called more than once.
func (t *ticket) release() {
	b := t.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if t.done {
		return
	}
	t.done = true
	if t.isGranted() {
		b.used -= t.size
	} else {
		queue := b.queue(t.flow)
		*queue = slices.DeleteFunc(*queue, func(w *ticket) bool { return w == t })
	}
	b.grant()
}

// inUse returns the number of bytes in use.
func (b *budget) inUse() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

package forward

import (
	"context"
	"slices"
	"sync"

	"cistern/gossip/base/retry"
)

// readers limits how many partitions read their parked logs at the same time. The others wait in a queue.
type readers struct {
	mu      sync.Mutex
	active  int // ReadersMax at most
	waiting []*route
}

// request queues a read of r's parked log. It begins when fewer than ReadersMax partitions are active.
func (r *readers) request(route *route) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waiting = append(r.waiting, route)
	r.admit()
}

// release removes one partition from the active ones. Call it when the partition has no batches of its
// parked log in memory.
func (r *readers) release() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.active--
	r.admit()
}

func (r *readers) admit() {
	for len(r.waiting) > 0 && r.active < ReadersMax {
		route := r.waiting[0]
		r.waiting = slices.Delete(r.waiting, 0, 1)
		r.active++
		route.f.jobs.addRead(route)
	}
}

// jobs is a queue of functions that read or write parked logs. One goroutine runs them in order, since
// they may take long. Each route has only a few in the queue.
type jobs struct {
	mu     sync.Mutex
	list   []func()
	signal chan struct{}
	buf    []byte // for reads; only the goroutine uses it
}

func (j *jobs) init() { j.signal = make(chan struct{}, 1) }

func (j *jobs) add(job func()) {
	j.mu.Lock()
	j.list = append(j.list, job)
	j.mu.Unlock()
	retry.Wake(j.signal)
}

func (j *jobs) addRead(r *route) { j.add(func() { j.buf = r.readBack(j.buf) }) }

func (j *jobs) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-j.signal:
		}
		j.mu.Lock()
		list := j.list
		j.list = nil
		j.mu.Unlock()
		for _, job := range list {
			job()
		}
	}
}

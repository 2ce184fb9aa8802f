package forward

import (
	"context"
	"slices"
	"sync"

	"cistern/gossip/base/retry"
)

// readers limits how many partitions read their parked logs concurrently. The others wait in a queue.
type readers struct {
	mu      sync.Mutex
	active  int // at most MaxReaders
	waiting []*route
}

// request queues a read of the route's parked log. The read starts once fewer than MaxReaders partitions are
// active.
func (r *readers) request(route *route) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waiting = append(r.waiting, route)
	r.admit()
}

// release marks one partition as no longer active. Call it when the partition has no more batches from its
// parked log in memory.
func (r *readers) release() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.active--
	r.admit()
}

func (r *readers) admit() {
	for len(r.waiting) > 0 && r.active < MaxReaders {
		route := r.waiting[0]
		r.waiting = slices.Delete(r.waiting, 0, 1)
		r.active++
		route.f.jobs.addRead(route)
	}
}

// jobs is a queue of functions that read or write parked logs. They can be slow, so a dedicated goroutine
// runs them in order. Each route has only a few jobs queued at a time.
type jobs struct {
	mu     sync.Mutex
	list   []func()
	signal chan struct{}
	buf    []byte // read buffer; only used by that goroutine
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

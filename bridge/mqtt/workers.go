package mqtt

import (
	"sync"
	"time"
)

// workers run the tasks of connections in the order of their arrival, on few goroutines. With a goroutine for each task,
// 10,000 clients that send at once would have 10,000 stacks, which all wait for a processor.
//
// A task may block for any time. While tasks are queued, spare workers are ready to run, and the Go scheduler gives them the
// processor of a blocked one. So a slow client delays no other, and no timeout is needed to detect it.
type workers struct {
	running *sync.WaitGroup

	// pause delays spare workers while maxSpares tasks run. It is for tasks that contend for one lock: they block too, but more
	// workers would only wait for it as well. If all tasks block for long, maxSpares of them begin in each pause.
	pause time.Duration

	mu     sync.Mutex
	queue  []func()
	spares int  // goroutines that were started, and have not run yet
	busy   int  // tasks that run
	newest uint // number of the last worker that has begun to run
}

// maxSpares is the number of tasks that begin in one round of the scheduler, also if all of them block. It is also the
// number of workers that continue with another task.
const maxSpares = 16

// Go queues a task. It never blocks.
func (w *workers) Go(task func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.queue = append(w.queue, task)
	w.addSpare()
}

// addSpare starts a worker if one is needed. mu is held.
func (w *workers) addSpare() {
	if w.spares < min(len(w.queue), maxSpares) {
		w.spares++
		w.running.Go(w.run)
	}
}

// run runs tasks until the queue is empty, or until newer workers have replaced this one.
func (w *workers) run() {
	w.mu.Lock()
	if w.pause > 0 && w.busy >= maxSpares {
		w.mu.Unlock()
		time.Sleep(w.pause)
		w.mu.Lock()
	}
	w.spares--
	w.newest++
	for own := w.newest; len(w.queue) > 0 && w.newest-own < maxSpares; {
		task := w.queue[0]
		w.queue[0] = nil
		w.queue = w.queue[1:]
		w.addSpare()
		w.busy++
		w.mu.Unlock()
		task()
		w.mu.Lock()
		w.busy--
	}
	w.mu.Unlock()
}

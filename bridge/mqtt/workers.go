package mqtt

import (
	"sync"
	"time"
)

// workers runs connection tasks in FIFO order on a small number of goroutines. With one goroutine per task,
// 10,000 clients sending at the same time would need 10,000 stacks, all waiting for a CPU.
//
// A task may block indefinitely. While tasks are queued, spare workers are kept runnable, and the Go
// scheduler gives them the CPU when a task blocks. A slow client therefore delays no other client, and no
// timeout is needed to detect it.
type workers struct {
	running *sync.WaitGroup

	// spareDelay delays spare workers while maxSpares tasks are running. It is meant for tasks that contend for a
	// single lock: they block too, but extra workers would only wait for the same lock. If all tasks block
	// for a long time, maxSpares more are started after each delay.
	spareDelay time.Duration

	mu     sync.Mutex
	queue  []func()
	spares int  // goroutines that have been started but have not run yet
	busy   int  // number of running tasks
	newest uint // sequence number of the worker that started running most recently
}

// maxSpares is the number of tasks that start in one scheduler round, even if all of them block. It is also
// the number of workers that go on to another task.
const maxSpares = 16

// Go queues a task. It never blocks.
func (w *workers) Go(task func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.queue = append(w.queue, task)
	w.addSpare()
}

// addSpare starts a worker if one is needed. mu must be held.
func (w *workers) addSpare() {
	if w.spares < min(len(w.queue), maxSpares) {
		w.spares++
		w.running.Go(w.run)
	}
}

// run runs tasks until the queue is empty, or until newer workers have replaced this one.
func (w *workers) run() {
	w.mu.Lock()
	if w.spareDelay > 0 && w.busy >= maxSpares {
		w.mu.Unlock()
		time.Sleep(w.spareDelay)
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

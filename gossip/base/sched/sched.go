// Package sched keeps a long computation from delaying other goroutines.
package sched

import (
	"runtime"
	"time"
)

// yieldInterval is how long a computation may keep other goroutines waiting.
const yieldInterval = 250 * time.Microsecond

// Yielder lets a long computation yield to other goroutines on a single-core board. Go would preempt it only
// every 10 ms, and a device's message would wait that long at every goroutine it passes through. The zero
// value is ready to use.
type Yielder struct{ since time.Time }

// Yield lets other goroutines run if yieldInterval has passed since it last did. Call it between short steps.
func (y *Yielder) Yield() {
	switch {
	case y.since.IsZero():
	case time.Since(y.since) < yieldInterval:
		return
	case runtime.GOMAXPROCS(0) == 1:
		time.Sleep(time.Microsecond) // unlike runtime.Gosched, this makes the scheduler poll the network
	}
	y.since = time.Now()
}

package sim

import (
	"container/heap"
	"math/rand/v2"
	"time"
)

// loop runs events in order on a simulated clock. It is the only source of time and randomness, so the same
// seed always produces the same run.
type loop struct {
	now    time.Duration
	due    events
	count  int // number of events so far
	random *rand.Rand
}

type event struct {
	at time.Duration
	n  int // sequence number, which orders events that have the same time
	do func()
}

type events []event

func (e events) Len() int { return len(e) }
func (e events) Less(i, j int) bool {
	return e[i].at < e[j].at || (e[i].at == e[j].at && e[i].n < e[j].n)
}
func (e events) Swap(i, j int) { e[i], e[j] = e[j], e[i] }
func (e *events) Push(x any)   { *e = append(*e, x.(event)) }
func (e *events) Pop() any {
	last := len(*e) - 1
	x := (*e)[last]
	(*e)[last] = event{}
	*e = (*e)[:last]
	return x
}

// after schedules do to run after d.
func (l *loop) after(d time.Duration, do func()) {
	l.count++
	heap.Push(&l.due, event{l.now + max(d, 0), l.count, do})
}

// until runs all events up to end. It checks stop every 10 ms of simulated time and returns early if stop
// returns true. It returns the last result of stop.
func (l *loop) until(end time.Duration, stop func() bool) bool {
	nextCheck := l.now
	for len(l.due) > 0 && l.due[0].at <= end {
		if l.now >= nextCheck {
			if stop() {
				return true
			}
			nextCheck = l.now + 10*time.Millisecond
		}
		e := heap.Pop(&l.due).(event)
		l.now = e.at
		e.do()
	}
	l.now = max(l.now, end)
	return stop()
}

// chance returns true with probability p.
func (l *loop) chance(p float64) bool { return p > 0 && l.random.Float64() < p }

// randomTime returns an exponentially distributed duration, capped at ten times the mean.
func (l *loop) randomTime(mean time.Duration) time.Duration {
	return min(time.Duration(l.random.ExpFloat64()*float64(mean)), 10*mean)
}

// randomBetween returns a uniformly distributed duration.
func (l *loop) randomBetween(low, high time.Duration) time.Duration {
	return low + time.Duration(l.random.Int64N(int64(high-low)+1))
}

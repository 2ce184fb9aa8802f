package mqtt

import (
	"sync"
	"sync/atomic"
)

// memory enforces the memory limit that all clients share.
type memory struct {
	max       int64
	used      atomic.Int64 // excluding longLived
	longLived longLivedMemory
	queues    quarter // for subscribers' queues, outputs and topic aliases
	large     quarter // for Server.large

	waiting  atomic.Bool // a client is waiting for memory
	mu       sync.Mutex
	released chan struct{} // closed by the next Release; nil if no client is waiting
}

// Reserve reserves n bytes. It returns false if that would exceed the limit. A negative n always succeeds.
// Any excess in the quarters is not counted, because slow subscribers could hold it for a long time.
func (m *memory) Reserve(n int) bool {
	return m.reserve(n, m.available()+m.queues.excess()+m.large.excess())
}

// quarter is a budget for messages being sent to subscribers. It covers a quarter of the memory that is not
// used by long-lived data. There are two of them, which leaves half for incoming packets.
type quarter struct {
	parent *memory
	used   atomic.Int64
}

// Reserve implements packet.Budget.
func (q *quarter) Reserve(n int) bool {
	if q.used.Add(int64(n)) <= q.parent.available()/4 && q.parent.Reserve(n) {
		return true
	}
	q.used.Add(-int64(n))
	return false
}

// Release implements packet.Budget.
func (q *quarter) Release(n int) {
	q.used.Add(-int64(n))
	q.parent.Release(n)
}

// excess returns the number of bytes over the limit. It is nonzero if long-lived data has grown since they
// were reserved.
func (q *quarter) excess() int64 { return max(0, q.used.Load()-q.parent.available()/4) }

// available returns the amount of memory that is not used by long-lived data.
func (m *memory) available() int64 { return m.max - m.longLived.used.Load() }

// fanoutMemory is the budget for QoS 0 messages that are waiting for their commit. It leaves a quarter for
// incoming packets.
type fanoutMemory memory

// Reserve implements packet.Budget.
func (f *fanoutMemory) Reserve(n int) bool {
	m := (*memory)(f)
	return m.reserve(n, m.available()/4*3)
}

// Release implements packet.Budget.
func (f *fanoutMemory) Release(n int) { (*memory)(f).Release(n) }

func (m *memory) reserve(n int, limit int64) bool {
	if m.used.Add(int64(n)) <= limit || n <= 0 {
		return true
	}
	m.used.Add(-int64(n))
	return false
}

// Release releases n bytes.
func (m *memory) Release(n int) {
	m.used.Add(-int64(n))
	if m.waiting.Load() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.waiting.Store(false)
		if m.released != nil { // nil if another Release has already closed it
			close(m.released)
			m.released = nil
		}
	}
}

// freed returns a channel that is closed when memory is released.
func (m *memory) freed() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.released == nil {
		m.released = make(chan struct{})
	}
	m.waiting.Store(true)
	return m.released
}

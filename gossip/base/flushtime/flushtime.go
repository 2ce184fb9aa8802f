// Package flushtime measures how long a card takes to flush, and detects cards that are too slow.
//
// A good card takes some milliseconds, and sometimes a few seconds for its garbage collection. A card
// that takes seconds for each flush delays the whole site.
package flushtime

import (
	"slices"
	"sync"
	"time"
)

const (
	stallMin    = time.Second      // a flush of this time is a stall
	stallMemory = 2 * time.Minute  // a card counts as stalling for this time after a stall
	samples     = 3                // Typical is the median of these last flushes
	hangMin     = 20 * time.Second // a running flush of this time is the typical one: garbage collection is shorter
	sampleAge   = 5 * time.Minute  // older flushes don't count
)

// Meter measures the flushes of one file. The zero value is ready to use. Its methods are safe for
// concurrent use.
type Meter struct {
	mu      sync.Mutex
	running int                    // number of running flushes
	last    time.Time              // end of the last flush, or start of the first running one
	took    [samples]time.Duration // the latest first
	overdue int                    // consecutive calls of Stalls during one stall
	stalled time.Time              // last stall
	failed  bool                   // the last flush
}

// Measure runs flush and returns its error. An error counts as a stall.
func (m *Meter) Measure(flush func() error) error {
	began := time.Now()
	m.mu.Lock()
	if m.running == 0 {
		m.last = began
	}
	m.running++
	m.mu.Unlock()
	err := flush()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.running--
	m.last = time.Now()
	copy(m.took[1:], m.took[:])
	m.took[0] = m.last.Sub(began)
	if m.failed = err != nil; m.failed {
		m.stalled = m.last
	}
	return err
}

// Stalls reports whether the card stalls, or has stalled or failed in the last two minutes. Call it several times a
// second. A stall counts after two consecutive calls: after one, the whole process may have been suspended.
func (m *Meter) Stalls() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.running == 0 || time.Since(m.last) < stallMin {
		m.overdue = 0
	} else {
		m.overdue++
	}
	if m.overdue > 1 {
		m.stalled = time.Now()
	}
	return !m.stalled.IsZero() && time.Since(m.stalled) < stallMemory
}

// Pending returns how long flushes have been running without one of them ending, or 0 if none runs.
func (m *Meter) Pending() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.running == 0 {
		return 0
	}
	return time.Since(m.last)
}

// Fails reports whether the last flush has failed, within the last two minutes.
func (m *Meter) Fails() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.failed && time.Since(m.stalled) < stallMemory
}

// Typical returns the duration of a flush in the last minutes, or 0 if there was none.
func (m *Meter) Typical() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	elapsed := time.Since(m.last)
	switch {
	case m.running > 0 && elapsed >= hangMin:
		return elapsed
	case elapsed > sampleAge:
		return 0
	}
	took := slices.Clone(m.took[:])
	if m.running > 0 && elapsed >= stallMin { // the running flush counts
		copy(took[1:], m.took[:])
		took[0] = elapsed
	}
	slices.Sort(took)
	return took[samples/2]
}

// Package flushtime measures how long a disk takes to flush, and detects disks that are too slow.
//
// A healthy SD card takes a few milliseconds, and occasionally a few seconds when it collects garbage. A disk
// that takes half a second or more for every flush slows down the whole site.
package flushtime

import (
	"slices"
	"sync"
	"time"
)

// Slow is the typical flush at which a disk counts as slow. It is the shortest one that rounds to a second, the unit
// in which gateways report their flushes to each other.
const Slow = 500 * time.Millisecond

const (
	minStall    = time.Second      // a flush that takes this long is a stall
	stallMemory = 2 * time.Minute  // how long after a stall the disk is still reported as stalling
	samples     = 3                // Typical is the median of this many recent flushes
	minHang     = 20 * time.Second // a flush pending this long counts as typical; garbage collection is shorter
	sampleAge   = 5 * time.Minute  // older flushes are ignored

	slowResample = 30 * time.Second // how often an idle disk is flushed while it is slow: 2,880 times a day
	fastResample = 2 * time.Second  // the same after a fast flush, since one more decides
)

// Meter measures the flushes of one file. The zero value is ready to use. Its methods are safe for
// concurrent use.
type Meter struct {
	mu      sync.Mutex
	running int                    // number of flushes in progress
	last    time.Time              // when the last flush finished, or the first pending one started
	took    [samples]time.Duration // most recent first
	overdue int                    // consecutive calls to Stalls during one stall
	stalled time.Time              // time of the last stall
	failed  bool                   // the last flush failed

	turnedSlow time.Time // when the median last rose to Slow
	relapsed   time.Time // when it last did so for the second time within stallMemory
}

// Measure runs flush and returns its error. An error counts as a stall.
func (m *Meter) Measure(flush func() error) error { return m.MeasureEach(1, flush) }

// MeasureEach is like Measure, for a function that flushes n times.
func (m *Meter) MeasureEach(n int, flush func() error) error {
	start := time.Now()
	m.mu.Lock()
	if m.running == 0 {
		m.last = start
	}
	m.running++
	m.mu.Unlock()
	err := flush()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.running--
	if m.last.After(start) { // until then, it was waiting for another flush
		start = m.last
	}
	m.last = time.Now()
	wasSlow := median(m.took) >= Slow
	copy(m.took[1:], m.took[:])
	m.took[0] = m.last.Sub(start) / time.Duration(n)
	if !wasSlow && median(m.took) >= Slow {
		if time.Since(m.turnedSlow) < stallMemory {
			m.relapsed = m.last
		}
		m.turnedSlow = m.last
	}
	if m.failed = err != nil; m.failed {
		m.stalled = m.last
	}
	return err
}

// Stalls reports whether the disk is stalling, or has stalled or failed in the last two minutes. Call it
// several times a second. A stall must be seen by two consecutive calls, because a single one may only mean
// that the whole process was suspended.
func (m *Meter) Stalls() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.running == 0 || time.Since(m.last) < minStall {
		m.overdue = 0
	} else {
		m.overdue++
	}
	if m.overdue > 1 {
		m.stalled = time.Now()
	}
	return !m.stalled.IsZero() && time.Since(m.stalled) < stallMemory
}

// Pending returns how long flushes have been in progress without any of them finishing, or 0 if none is in
// progress.
func (m *Meter) Pending() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.running == 0 {
		return 0
	}
	return time.Since(m.last)
}

// Failing reports whether the most recent flush failed, and did so within the last two minutes.
func (m *Meter) Failing() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.failed && time.Since(m.stalled) < stallMemory
}

// Typical returns the typical duration of a flush over the last few minutes, or 0 if there was none.
func (m *Meter) Typical() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	elapsed := time.Since(m.last)
	switch {
	case m.running > 0 && elapsed >= minHang:
		return elapsed
	case elapsed > sampleAge:
		return 0
	}
	took := m.took
	if m.running > 0 && elapsed >= minStall { // include the flush in progress
		copy(took[1:], m.took[:])
		took[0] = elapsed
	}
	return median(took)
}

// Damped is like Typical, but stays at Slow or more for a disk that keeps turning slow, until that has not
// happened for two minutes. Leadership follows this value, and would otherwise move every few flushes.
func (m *Meter) Damped() time.Duration {
	typical := m.Typical()
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.relapsed) < stallMemory {
		return max(typical, Slow)
	}
	return typical
}

// NeedsSample reports whether the disk counts as slow, and has been idle for a while. The caller should then measure a
// flush of its own. Otherwise a disk that has recovered would stay slow, and one that has not would be forgotten.
// A healthy disk never needs a sample.
func (m *Meter) NeedsSample() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	pause := slowResample
	if m.took[0] < Slow {
		pause = fastResample
	}
	return m.running == 0 && median(m.took) >= Slow && time.Since(m.last) >= pause
}

func median(took [samples]time.Duration) time.Duration {
	slices.Sort(took[:])
	return took[samples/2]
}

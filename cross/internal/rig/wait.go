package rig

import (
	"sync"
	"time"
)

// waitMeter measures the time between consecutive acknowledgments.
type waitMeter struct {
	mu   sync.Mutex
	last time.Time // time of the last acknowledgment or of start; zero before either
	max  time.Duration
}

// start begins the first wait.
func (w *waitMeter) start() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.last = time.Now()
	w.max = 0
}

func (w *waitMeter) acked() {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	if !w.last.IsZero() {
		w.max = max(w.max, now.Sub(w.last))
	}
	w.last = now
}

// reset discards the longest wait, but not the current one.
func (w *waitMeter) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.max = 0
}

// longest returns the longest wait so far, including the current one.
func (w *waitMeter) longest() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.last.IsZero() {
		return 0
	}
	return max(w.max, time.Since(w.last))
}

func (w *waitMeter) current() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.last.IsZero() {
		return 0
	}
	return time.Since(w.last)
}

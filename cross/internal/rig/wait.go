package rig

import (
	"sync"
	"time"
)

// waitMeter measures the time from one confirmation to the next.
type waitMeter struct {
	mu   sync.Mutex
	last time.Time // last confirmation, or the start; zero before that
	max  time.Duration
}

// start begins the first wait.
func (w *waitMeter) start() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.last, w.max = time.Now(), 0
}

func (w *waitMeter) confirmed() {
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

// longest includes the current wait.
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

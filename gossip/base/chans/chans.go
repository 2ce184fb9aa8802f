// Package chans wakes goroutines through channels, and waits on them.
package chans

import (
	"context"
	"sync"
)

// Wake signals the goroutine that receives from ch. It never blocks. The channel should have a capacity of
// one, so several calls may be coalesced into one signal.
func Wake(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// IsReady reports whether ch is closed or has a value, which it consumes. It never blocks.
func IsReady(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// Watchers notifies goroutines of changes. The zero value has no watchers. Its methods may be called with any
// mutex held.
type Watchers struct {
	mu  sync.Mutex
	set map[chan struct{}]struct{}
}

// Watch returns a channel that is signaled after each change, and a function that stops the watch. Several
// changes may be coalesced into one signal.
func (w *Watchers) Watch() (<-chan struct{}, func()) {
	ch := make(chan struct{}, 1)
	return ch, w.Notify(ch)
}

// Notify is like Watch but uses an existing channel, which must have a buffer for one value.
func (w *Watchers) Notify(ch chan struct{}) (stop func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.set == nil {
		w.set = map[chan struct{}]struct{}{}
	}
	w.set[ch] = struct{}{}
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.set, ch)
	}
}

// Wake notifies all watchers of a change.
func (w *Watchers) Wake() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ch := range w.set {
		Wake(ch)
	}
}

// Await waits until ch delivers a value or is closed. It returns ctx.Err() if ctx is done first.
func Await[T any](ctx context.Context, ch <-chan T) error {
	select {
	case <-ch:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

package retry

import (
	"context"
	"sync"
)

// Wake ends the pause of the goroutine that receives from ch. It never blocks. The channel buffers one
// value, so several calls may arrive as one.
func Wake(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// IsReady reports whether ch is closed or has a value, and takes that value. It never blocks.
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

// Watch returns a channel that gets a value after a change, and a function that ends the watch. Several
// changes may arrive as one value.
func (w *Watchers) Watch() (<-chan struct{}, func()) {
	ch := make(chan struct{}, 1)
	return ch, w.Notify(ch)
}

// Notify is like Watch for an existing channel. The channel needs a buffer for one value.
func (w *Watchers) Notify(ch chan struct{}) (end func()) {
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

// Wake reports a change to all watchers.
func (w *Watchers) Wake() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ch := range w.set {
		Wake(ch)
	}
}

// Await waits for a value from ch, or until ch is closed. If ctx ends before, it returns the error of ctx.
func Await[T any](ctx context.Context, ch <-chan T) error {
	select {
	case <-ch:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

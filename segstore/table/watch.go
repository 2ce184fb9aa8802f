package table

import (
	"context"
	"iter"

	"cistern/gossip/base/retry"
)

// watcher collects the changed keys for one call of Changes. So a slow caller delays nothing, and needs no more
// memory than the keys of the table.
type watcher struct {
	keys map[string]struct{}
	wake chan struct{} // has a value when there are keys
}

// notify adds a changed key to all watchers. The mutex is held.
func (t *Table) notify(key string) {
	for w := range t.watchers {
		w.keys[key] = struct{}{}
		retry.Wake(w.wake)
	}
}

// Changes yields all keys of the table, and then each key whose value is set, replaced or deleted, until ctx
// ends. Get returns the value. A key that has changed several times may come once.
func (t *Table) Changes(ctx context.Context) iter.Seq[string] {
	return func(yield func(string) bool) {
		w := &watcher{keys: map[string]struct{}{}, wake: make(chan struct{}, 1)}
		t.mu.Lock()
		t.watchers[w] = struct{}{}
		for key := range t.values.byKey {
			w.keys[key] = struct{}{}
		}
		t.mu.Unlock()
		defer func() {
			t.mu.Lock()
			delete(t.watchers, w)
			t.mu.Unlock()
		}()
		for {
			t.mu.Lock()
			keys := w.keys
			w.keys = map[string]struct{}{}
			t.mu.Unlock()
			for key := range keys {
				if ctx.Err() != nil || !yield(key) {
					return
				}
			}
			select {
			case <-ctx.Done():
				return
			case <-w.wake:
			}
		}
	}
}

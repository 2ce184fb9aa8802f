package table

import (
	"context"
	"iter"

	"cistern/gossip/base/chans"
)

// watcher collects the changed keys for one call to Changes. Because it is a set, a slow caller delays
// nothing and needs no more memory than the table's keys.
type watcher struct {
	keys map[string]struct{}
	wake chan struct{} // signaled when keys is not empty
}

// notify adds a changed key to all watchers. t.mu must be held.
func (t *Table) notify(key string) {
	for w := range t.watchers {
		w.keys[key] = struct{}{}
		chans.Wake(w.wake)
	}
}

// Changes yields every key in the table, followed by each key whose value is set, replaced or deleted, until
// ctx is canceled. Use Get to read the value. Several changes to a key may be coalesced into one.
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
			if chans.Await(ctx, w.wake) != nil {
				return
			}
		}
	}
}

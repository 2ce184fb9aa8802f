package drain

import (
	"slices"
	"testing"
	"testing/synctest"

	"cistern/gossip/base/invariant"
)

// TestAssertions: without its fork, a leader with a short log makes the next one send records again. Both assertions fail. The
// other tests show that they hold after losses, skips and unclean elections: a violation is a panic there.
func TestAssertions(t *testing.T) {
	for _, isLazy := range []bool{false, true} {
		var failed []invariant.Rule
		restore := invariant.Catch(func(r invariant.Rule, _ string) { failed = append(failed, r) })
		synctest.Test(t, func(t *testing.T) {
			whole, sink := newFakeLog(t, 0, 6), &fakeSink{ownIDs: true}
			b := startDrainWith(t, whole, nil, Session{Seed: 7}, Config{Sink: sink})
			synctest.Wait()
			first := b.state.Get(StateKey(testPartition))
			b.drainAll()
			b.stop()
			if isLazy { // only the centre knows how far the drain has come
				b.state.Put(StateKey(testPartition), first)
				sink.at = 60
			}
			b = startDrainWith(t, whole.prefix(4), b.state, Session{Epoch: 1, Seed: 7}, Config{Sink: sink})
			synctest.Wait()
			b.stop()
			r := b.state.record(t)
			r.Fork = nil
			b.state.Put(StateKey(testPartition), r.encode())
			startDrainWith(t, whole, b.state, Session{Epoch: 2, Seed: 7}, Config{Sink: sink})
			synctest.Wait()
		})
		restore()
		if want := []invariant.Rule{invariant.Cursor, invariant.OneProducer}; !slices.Equal(failed, want) {
			t.Errorf("lazy cursor: %v: the assertions %v have failed, want %v", isLazy, failed, want)
		}
	}
}

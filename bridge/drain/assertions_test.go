package drain

import (
	"slices"
	"testing"
	"testing/synctest"

	"cistern/gossip/base/invariant"
)

// TestAssertions removes the fork from a checkpoint, so that a leader with a short log causes the next leader
// to resend records, and checks that both assertions fire. The other tests, in which a violation panics, show
// that the assertions hold after data loss, skips and unclean elections.
func TestAssertions(t *testing.T) {
	for _, lazy := range []bool{false, true} {
		var failed []invariant.Rule
		restore := invariant.Catch(func(r invariant.Rule, _ string) { failed = append(failed, r) })
		synctest.Test(t, func(t *testing.T) {
			whole, sink := newFakeLog(t, 0, 6), &fakeSink{ownIDs: true}
			b := startDrainWith(t, whole, nil, ProducerSession{Seed: 7}, Config{Sink: sink})
			synctest.Wait()
			first := b.state.Get(StateKey(testPartition))
			b.drainAll()
			b.stop()
			if lazy { // only the upstream knows how far the drain got
				b.state.Put(StateKey(testPartition), first)
				sink.at = 60
			}
			b = startDrainWith(t, whole.prefix(4), b.state, ProducerSession{Epoch: 1, Seed: 7}, Config{Sink: sink})
			synctest.Wait()
			b.stop()
			r := b.state.checkpoint(t)
			r.Fork = nil
			b.state.Put(StateKey(testPartition), r.encode())
			startDrainWith(t, whole, b.state, ProducerSession{Epoch: 2, Seed: 7}, Config{Sink: sink})
			synctest.Wait()
		})
		restore()
		if want := []invariant.Rule{invariant.Cursor, invariant.OneProducer}; !slices.Equal(failed, want) {
			t.Errorf("lazy cursor: %v: assertions %v failed, want %v", lazy, failed, want)
		}
	}
}

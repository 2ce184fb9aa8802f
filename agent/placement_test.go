//go:build e2e

package agent

import (
	"slices"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// The backlog of a stream that has lost its routes counts when its topic is created, and when it is about to start.
func TestUnroutedBacklogIsPlaced(t *testing.T) {
	t.Parallel()
	start := func(t *testing.T, k *managedKafka) *editedGateway {
		g := newEditedGateway(t, routedStream("four", 4))
		g.fill(t, "four", "1")
		g.restart(k.uplink() + "[[stream]]\nname = 'four'\ntopic = 'mqtt'\npartitions = 4\n" + routedStream("six", 6))
		return g
	}
	t.Run("new topic", func(t *testing.T) {
		k := newManagedKafka(t, "a")
		start(t, k)
		k.awaitRecords("mqtt", 4)
		if got, want := k.ends("mqtt"), []int64{2, 2}; !slices.Equal(got, want) {
			t.Errorf("got end offsets %d, want %d", got, want)
		}
	})
	t.Run("existing topic", func(t *testing.T) {
		k := newManagedKafka(t, "a")
		k.create("mqtt", 6)
		g := start(t, k)
		await.True(t, func() bool { return strings.Contains(g.details(api.DrainStopped), `"four" has 4 partitions`) }, "the drain to stop")
		g.fill(t, "six", "1")
		k.awaitRecords("mqtt", 6)
	})
}

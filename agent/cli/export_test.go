package cli

import (
	"slices"
	"testing"

	"cistern/agent/api"
	"cistern/gossip/metadata"
)

// A move names each partition that it has left out, unless this gateway knows that it has no backlog.
func TestOtherDrainers(t *testing.T) {
	partition := func(n int32, drainer string, backlog int64, isr ...string) api.Partition {
		return api.Partition{Partition: n, Backlog: api.Backlog{Records: backlog}, Replication: api.Replication{Drainer: drainer, ISR: isr}}
	}
	d := &api.Document{Gateway: api.Gateway{Name: "a"}, Streams: []api.Stream{
		{Name: "mqtt", Partitions: []api.Partition{partition(0, "a", 5, "a"), partition(1, "b", 0, "a", "b"), partition(2, "c", 0, "c")}},
		{Name: metadata.AdoptedName(0, 1, "mqtt"), Origin: "mqtt", Partitions: []api.Partition{partition(0, "b", 5, "a", "b")}},
		{Name: "alarms", Partitions: []api.Partition{partition(0, "b", 5, "a", "b")}},
	}}
	want := []string{"mqtt/2 is drained by c", "mqtt/0 (orphaned) is drained by b"}
	if got := otherDrainers(d, "mqtt"); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

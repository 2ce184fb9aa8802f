package agent

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/metadata"
)

// Sessions need positions in streams that have no route yet, but must not read the gateway's own streams.
func TestRoutablePartitions(t *testing.T) {
	a := open(t, "[[stream]]\nname = 'spare'\npartitions = 2\n")
	want := []metadata.PartitionID{{Stream: "mqtt"}, {Stream: "spare"}, {Stream: "spare", Partition: 1}}
	if diff := cmp.Diff(want, a.routes.Routable()); diff != "" {
		t.Errorf("partitions (-want +got):\n%s", diff)
	}
}

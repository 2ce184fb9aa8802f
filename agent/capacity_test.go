package agent

import (
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest/ingesttest"
)

// The status counts space only up to the first rejected record. Streams that drop their oldest records reject none.
func TestCapacityEndsAtFirstRejection(t *testing.T) {
	for whenFull, reserve := range map[string]int64{"reject": 8 << 20, "drop_oldest": 0} {
		t.Run(whenFull, func(t *testing.T) {
			next := fakeManager(t)
			a := newAgent(t, "[storage]\nmax_bytes = '64MiB'\n[[stream]]\nname = 'mqtt'\nwhen_full = '"+whenFull+"'")
			defer run(t, a)()
			next() // the gateway is ready
			await.NoError(t, ingesttest.Append(t.Context(), a.ingest, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Value: []byte("21.5")}))
			s := a.Status().Storage
			if want := a.store.Usage().CapacityBytes - reserve; s.CapacityBytes != want || s.BacklogBytes == 0 {
				t.Errorf("got a backlog of %d in %d bytes, want more than 0 in %d", s.BacklogBytes, s.CapacityBytes, want)
			}
		})
	}
}

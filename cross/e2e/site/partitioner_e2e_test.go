//go:build e2e && verify

package site

import (
	"encoding/json"
	"testing"

	"cistern/cross/internal/fakekafka"
	"cistern/gossip/base/await"
)

// With partitioner = "gateway", the records of a device go to partitions that prefer its
// gateway as their leader, even while other gateways lead them.
func TestPartitionerGatewayKeepsDevicesTogether(t *testing.T) {
	t.Parallel()
	s := startWithLongTimeouts(t, 3, Stream(3, 2)+"partitioner = \"gateway\"\n")
	f := s.StartFleet(t.Context(), 9, slowInterval, devicesStay, s.Gateways...)
	awaitAcked(t, s, 100)
	restarted := s.Gateways[0]
	led := ledBy(t, s, restarted)
	if len(led) != partitions/3 {
		t.Fatalf("%s leads %v, want %d partitions", restarted.Gateway.Name, led, partitions/3)
	}
	restarted.Kill()
	must(t, restarted.Start(t.Context()))
	awaitEpochs(t, s, led)
	must(t, s.AwaitInSync(t.Context()))
	awaitAcked(t, s, 100)
	seen := allPartitions(t, s)
	finishAndCheck(t, s, f)

	records := 0
	must(t, fakekafka.NewReader(s.Upstream.Address()).Each(await.Context(t), stream, func(r fakekafka.Record) {
		var m struct{ By string }
		must(t, json.Unmarshal(r.Value, &m))
		if owner := s.byName(seen[r.Partition].Replicas[0]); m.By != owner.Address {
			t.Errorf("partition %d of %s has a record that was sent to %s: %s", r.Partition, owner.Gateway.Name, m.By, r.Value)
		}
		records++
	}))
	if records < 200 {
		t.Errorf("%d records upstream, want 200 or more", records)
	}
}

//go:build e2e

package agent

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

// TestKafkaSameView checks that consumers on site and upstream read the same records in the same order,
// whether devices or Kafka clients wrote them.
func TestKafkaSameView(t *testing.T) {
	t.Parallel()
	const partitions, rounds = 3, 20
	upstream := newUpstream(t, partitions)
	a := newAgent(t, fmt.Sprintf("[[stream]]\nname = 'mqtt'\npartitions = %d\n[uplink.kafka]\nbrokers = [%q]\n[kafka]\nlisten = '127.0.0.1:%d'",
		partitions, upstream.ListenAddrs()[0], porttest.Number(t)))
	run(t, a)
	ctx := await.Context(t)
	producer := clientFor(t, a, kgo.DefaultProduceTopic("mqtt"))
	device := connect(t, a.servers.MQTTAddresses(), "device")
	defer device.Disconnect(0)
	for i := range rounds {
		key := fmt.Sprintf("plant/line%d", i%7)
		if token := device.Publish(key, 1, false, fmt.Sprint("device ", i)); !token.WaitTimeout(await.Limit) || token.Error() != nil {
			t.Fatal(token.Error())
		}
		r := &kgo.Record{Key: []byte(key), Value: fmt.Append(nil, "client ", i), Timestamp: time.Now().Add(-time.Minute),
			Headers: []kgo.RecordHeader{{Key: "unit", Value: []byte("°C")}}}
		if err := producer.ProduceSync(ctx, r).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	onSite, atUpstream := readView(t, a.config.Kafka.Address, 2*rounds), readView(t, upstream.ListenAddrs()[0], 2*rounds)
	for partition := range int32(partitions) {
		if !slices.Equal(onSite[partition], atUpstream[partition]) {
			t.Errorf("partition %d on site, compared with the upstream (-want +got):\n%s", partition, cmp.Diff(atUpstream[partition], onSite[partition]))
		}
	}
}

// readView returns the first n records of a cluster as text, by partition and without their offsets and IDs.
func readView(t *testing.T, address string, n int) map[int32][]string {
	view := map[int32][]string{}
	for _, r := range consume(t, address, n) {
		r.Headers = slices.DeleteFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key == "cistern.id" })
		view[r.Partition] = append(view[r.Partition], fmt.Sprintf("%s %s %d %q", r.Key, r.Value, r.Timestamp.UnixMilli(), r.Headers))
	}
	return view
}

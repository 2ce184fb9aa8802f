//go:build e2e

package agent

import (
	"fmt"
	"path"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// One gateway searches and skips the backlogs of the whole site. The other records arrive unchanged.
func TestSkipMatchingOnSite(t *testing.T) {
	t.Parallel()
	broker := newUpstream(t, 4).ListenAddrs()[0]
	uplink := newAgent(t, fmt.Sprintf("[uplink.kafka]\nbrokers = ['%s']", broker)).config.Uplink
	gateways := runTwo(t, func(_ int, c *config.Config) { c.Uplink = uplink })
	for _, a := range gateways {
		a.awaitMQTT(t)
	}
	g0 := gateways[0]
	pause := func(on bool) {
		await.True(t, func() bool {
			r, err := g0.upstream.PauseDrain(t.Context(), api.PauseRequest{Stream: "mqtt", Partition: api.AllPartitions, On: on})
			return err == nil && len(r.Done) == 4
		}, "all partitions to be paused or resumed")
	}
	pause(true)
	for p := range int32(4) {
		for _, topic := range []string{"test/0", "plant/1", "test/2", "plant/3"} {
			g0.append(t, metadata.PartitionID{Stream: "mqtt", Partition: p}, batch.Record{Key: []byte(topic), Value: fmt.Append(nil, p), Timestamp: time.Now().UnixMilli()})
		}
	}
	q := api.BacklogQuery{Partition: api.AllPartitions, Topic: "test/#"}
	for at := new(api.BacklogPosition); at != nil; {
		q.At = *at
		page, err := g0.upstream.SearchBacklog(t.Context(), q)
		await.NoError(t, err)
		_, err = g0.upstream.SkipMatching(t.Context(), api.SkipMatchingRequest{Partition: page.Partition, Filter: status.SkipFilter{Topic: q.Topic, Ranges: page.Matches.Ranges}})
		await.NoError(t, err)
		at = page.Next
	}
	pause(false)
	awaitDrained(t, 16, gateways[:]...)

	got, want := map[string][]string{}, map[string][]string{}
	for p := range 4 {
		want[fmt.Sprint(p)] = []string{"plant/1 1", "plant/3 3"}
	}
	for _, r := range consume(t, broker, 8) {
		got[string(r.Value)] = append(got[string(r.Value)], fmt.Sprintf("%s %s", r.Key, path.Base(string(r.Headers[0].Value))))
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("keys and the offsets in their IDs, by partition (-want +got):\n%s", diff)
	}
}

package agent

import (
	"context"
	"slices"
	"testing"
	"time"

	"cistern/agent/config"
	"cistern/agent/part"
	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore/batch"
)

// A gateway that stops hands over its partitions and its last cursors while it still gossips, so the site need not
// notice that it has left.
func TestHandOver(t *testing.T) {
	t.Parallel()
	upstream := newUpstream(t, 4)
	configs := twoNodeConfigs(t)
	for i := range configs {
		configs[i].Uplink.Kafka.Brokers = upstream.ListenAddrs()
		configs[i].Uplink.Linger = 0
	}
	start := func(c config.Config) (*Agent, *part.Supervisor) {
		a := New(c, "test", testLog(t))
		await.NoError(t, a.open())
		parts := part.NewSupervisor(a.log)
		a.start(parts)
		t.Cleanup(func() { await.NoError(t, a.stop(parts, context.Canceled)) })
		return a, parts
	}
	g0, _ := start(configs[0])
	g1, parts := start(configs[1])
	await.True(t, func() bool {
		g0.site.Quorum.(*quorum.Quorum).Suspect("unknown") // instead of waiting for the heartbeat timeout
		_, leads := g0.site.Quorum.Leader()
		return leads
	}, "g0 to lead")
	await.NoError(t, g1.serve(await.Context(t), parts))

	self, _ := g1.site.Registration()
	isLedHere := func(s metadata.PartitionState) bool { return s.Leader == self }
	p := metadata.PartitionID{Stream: "mqtt", Partition: int32(slices.IndexFunc(g1.site.Image().Streams["mqtt"].Partitions, isLedHere))}
	record := batch.Record{Timestamp: time.Now().UnixMilli(), Value: []byte("21.5")}
	g1.append(t, p, record)
	await.True(t, func() bool { next, _ := g1.upstream.Drain.Cursor(p); return next == 1 }, "the first record to be drained")
	// A drain that has no connection does not save its cursor when it stops.
	upstream.Close()
	g1.append(t, p, record)
	await.True(t, func() bool { return g1.upstream.UplinkState() == status.UplinkDown }, "the uplink to be down")

	await.NoError(t, g1.handOver(parts, &normalStop))
	if backlog, err := drain.Backlog(g0.site.Agreed().Drains[p].Cursor, 2); err != nil || backlog != 1 {
		t.Errorf("the site's cursor leaves a backlog of %d records, want 1 (%v)", backlog, err)
	}
	if slices.ContainsFunc(g0.site.Agreed().Streams["mqtt"].Partitions, isLedHere) {
		t.Error("the gateway still leads a partition")
	}
}

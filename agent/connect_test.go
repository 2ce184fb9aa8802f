//go:build e2e

package agent

import (
	"fmt"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// These tests cover the statements of Agent.connect without which a gateway would still start and serve devices.
// TestRecordsExpireWithoutPower covers Store.UseTime. Without any of the others, tests of the feature panic.

// Cursors.UpdateReleased: no leader tells a gateway that is no longer a replica how far its records are drained.
func TestPreviousReplicaReleasesDrainedRecords(t *testing.T) {
	t.Parallel()
	port := porttest.Number(t)
	gateways := runTwo(t, func(_ int, c *config.Config) {
		c.Uplink.Kafka.Brokers = []string{fmt.Sprint("127.0.0.1:", port)}
		c.Streams[0].Topic = "mqtt"
		c.Streams[0].Partitions = 1
		c.Streams[0].Replicas = 1
	})
	g0, g1 := gateways[0], gateways[1]
	id := metadata.PartitionID{Stream: "mqtt"}
	g0.moveReplica(t, id, g1)
	device := dialMQTT(g0.awaitMQTT(t), "", "press", true)
	device.publish("plant/press", []byte("1"), false)
	await.NoError(t, device.leave())
	g0.moveReplica(t, id, g0)

	newUpstream(t, 1, kfake.Ports(port))
	g0.upstream.Drain.RetryNow()
	await.True(t, func() bool { return g1.store.Log(id).Released() == 1 }, "g1 to release its copy")
}

// moveReplica moves the only replica of a partition to another gateway, and waits until that leads.
func (a *Agent) moveReplica(t *testing.T, id metadata.PartitionID, to *Agent) {
	t.Helper()
	to.awaitMQTT(t)
	node, _ := to.site.Registration()
	move := metadata.Reassign{Partition: id, PartitionEpoch: controller.AnyEpoch, Replicas: []metadata.NodeID{node}}
	_, err := a.site.Propose(await.Context(t), metadata.Change{Reassign: &move})
	await.NoError(t, err)
	await.True(t, func() bool { return slices.Equal(a.site.Image().Partition(id).Replicas, move.Replicas) }, "the move")
}

// Servers.ReconnectDevices
func TestEvacuationDisconnectsDevices(t *testing.T) {
	t.Parallel()
	gateways := runTwo(t, func(int, *config.Config) {})
	staying := connect(t, gateways[0].awaitMQTT(t), "staying")
	defer staying.Disconnect(0)
	moving := connect(t, gateways[1].awaitMQTT(t), "moving")
	defer moving.Disconnect(0)

	await.NoError(t, gateways[0].site.Replicated.Evacuate(await.Context(t), api.MemberRequest{Name: "g1", On: true}))
	await.True(t, func() bool { return !moving.IsConnectionOpen() }, "g1 to disconnect its device")
	if !staying.IsConnectionOpen() {
		t.Error("g0 has disconnected its device too")
	}
}

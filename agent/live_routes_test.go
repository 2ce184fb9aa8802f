//go:build e2e

package agent

import (
	"testing"

	"cistern/agent/config"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// A retained message that the table does not have yet is still found after its topic has moved, and can be deleted there.
func TestRetainedMessageOfMovedTopic(t *testing.T) {
	t.Parallel()
	a := newAgent(t, "")
	run(t, a)
	device := dialMQTT(a.awaitMQTT(t), "", "device", true)
	defer device.close()
	device.publish("valve", []byte("open"), true)
	moved := newAgent(t, "[[stream]]\nname = 'local'\ndrain = false\n[[mqtt.route]]\nfilter = 'valve'\nstream = 'local'").config
	a.reload(t, func(c *config.Config) { c.Streams, c.MQTT.Routes = moved.Streams, moved.MQTT.Routes })
	if !a.retained.IsCurrent("valve", []byte("open")) {
		t.Error("the message from before the move is not found")
	}
	device.publish("valve", nil, true)
	await.NoError(t, device.err)
	if !a.retained.IsCurrent("valve", nil) {
		t.Error("the message from before the move is not deleted")
	}
	if !a.routes.IsSplit("valve") {
		t.Error("the table would not keep the deletion until the previous partition has been written to it")
	}
	if n := a.store.Log(metadata.PartitionID{Stream: "local"}).HighWatermark(); n != 1 {
		t.Errorf("the new stream has %d records, want the deletion", n)
	}
}

//go:build e2e

package agent

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/config"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// Subscribers on both gateways receive messages that are not stored yet, and don't receive them again.
func TestLiveDeliveryOnSite(t *testing.T) {
	gateways := runTwo(t, func(_ int, c *config.Config) {
		c.Streams[0].Partitions = 1
		c.Streams[0].CommitWindow = time.Minute
	})
	button := dialMQTT(gateways[0].awaitMQTT(t), "", "button", true)
	var lamps []*rawClient
	for n, g := range gateways {
		lamps = append(lamps, dialMQTT(g.awaitMQTT(t), "", fmt.Sprint("lamp-", n), true))
		lamps[n].subscribe("lamp")
	}
	gateways[0].awaitWanted(t, "lamp", false, "the gateways to follow each other")
	press := func(n int) {
		p := packet.Publish{Topic: []byte("lamp"), Payload: fmt.Append(nil, n), QoS: byte(n % 2), PacketID: uint16(1 + n)}
		button.send(p.AppendTo(nil, packet.V311))
		for _, lamp := range lamps {
			lamp.wantMessage(t, fmt.Sprint("lamp=", n))
		}
	}
	for n := range 10 {
		press(n)
	}
	if stored := gateways[0].storedIn(t, metadata.DefaultStream); len(stored) > 0 {
		t.Errorf("the lamps have waited for the commit of %q", stored)
	}
	gateways[0].ingest.StopWaiting()
	button.next(packet.TypePuback)
	press(10)
	for _, c := range append(lamps, button) {
		await.NoError(t, c.leave())
	}
}

// A subscriber that replaces a retained message as soon as it arrives has the last word, although it uses another gateway.
func TestRetainedResponseFollowsItsCause(t *testing.T) {
	gateways := runTwo(t, func(_ int, c *config.Config) {
		c.Storage.DailyWriteBudget = 8e9
		c.Streams[0].Partitions = 1
	})
	for n := range gateways {
		panel := dialMQTT(gateways[n].awaitMQTT(t), "", "panel", true)
		door := dialMQTT(gateways[1-n].awaitMQTT(t), "", "door", true)
		topic := fmt.Sprint("door/", n)
		door.subscribe(topic)
		var want []string
		for round := range 40 {
			panel.send((&packet.Publish{Topic: []byte(topic), Payload: fmt.Append(nil, round), Retain: true}).AppendTo(nil, packet.V311))
			door.wantMessage(t, fmt.Sprint(topic, "=", round))
			door.send((&packet.Publish{Topic: []byte(topic), Payload: []byte("done"), Retain: true}).AppendTo(nil, packet.V311))
			door.wantMessage(t, topic+"=done")
			want = append(want, fmt.Sprint(topic, "=", round), topic+"=done")
			door.publish("other", nil, false) // its response is stored too
		}
		stored := slices.DeleteFunc(gateways[1-n].storedIn(t, metadata.DefaultStream), func(r string) bool { return !strings.HasPrefix(r, topic) })
		if diff := cmp.Diff(want[:len(stored)], stored); diff != "" || len(stored) < len(want)-2 {
			t.Errorf("%d of %d records (-want +got):\n%s", len(stored), len(want), diff)
		}
		await.NoError(t, panel.leave())
		await.NoError(t, door.leave())
	}
}

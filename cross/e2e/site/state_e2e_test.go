//go:build e2e

package site

import (
	"maps"
	"slices"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// A gateway is out of touch while its devices publish their state. Two of them move on, without closing their connections,
// and one stays. When the gateway is back, Kafka and the retained messages have each device's latest state. (20 s)
func TestOldStateDoesNotReturn(t *testing.T) {
	t.Parallel()
	for name, begin := range map[string]func(*Site, *Gateway) error{
		"cut":    func(s *Site, g *Gateway) error { return s.Net.CutOff(g.Host, s.Others(g)[0].Host, s.Others(g)[1].Host) },
		"freeze": func(_ *Site, g *Gateway) error { return g.Pause() },
	} {
		t.Run(name, func(t *testing.T) {
			s := startSite(t, 3, Stream(3, 2))
			victim, other := s.Gateways[0], s.Gateways[1]
			connect := func(g *Gateway, id string) mqtt.Client {
				c := s.connect(t, g, id, func(o *mqtt.ClientOptions) { o.SetWill(id+"/status", "offline", 1, true).SetKeepAlive(0) })
				t.Cleanup(func() { c.Disconnect(0) })
				awaitToken(t, c.Publish(id+"/status", 1, true, "online"))
				return c
			}
			press, meter, lathe := connect(victim, "press"), connect(victim, "meter"), s.connect(t, victim, "lathe")
			defer lathe.Disconnect(0)
			awaitIdle(t, s)

			must(t, begin(s, victim))
			press.Publish("press/state", 1, true, "running")
			meter.Publish("meter/state", 0, true, "old")
			want := map[string]string{"press/state": "stopped", "meter/state": "new", "lathe/state": "turning",
				"press/status": "online", "meter/status": "online"}
			wantUpstream := maps.Clone(want)
			if name == "cut" { // a frozen gateway may close the connection without reading it
				meter.Publish("meter/reading", 0, false, "only")
				wantUpstream["meter/reading"] = "only"
			}
			stays := lathe.Publish("lathe/state", 1, true, "turning")
			awaitState(t, other, "the gateway in no ISR", func(d *api.Document) bool {
				return !slices.ContainsFunc(Partitions(d), func(p api.Partition) bool { return slices.Contains(p.ISR, victim.Gateway.Name) })
			})
			awaitToken(t, connect(other, "press").Publish("press/state", 1, true, "stopped"))
			moved := connect(other, "meter")
			moved.Publish("meter/state", 0, true, "new")
			s.expectRetained(t, other, "meter/state", map[string]string{"meter/state": "new"})
			endFaults(t, s)

			await.True(t, func() bool { return !press.IsConnectionOpen() && !meter.IsConnectionOpen() }, "the old connections to be closed")
			awaitToken(t, stays)
			poll(t, func() bool { return len(lastUpstream(t, s)) == len(wantUpstream) }, "each topic to reach Kafka")
			awaitIdle(t, s)
			for _, g := range s.Gateways {
				s.expectRetained(t, g, "#", want)
			}
			if diff := cmp.Diff(wantUpstream, lastUpstream(t, s)); diff != "" {
				t.Errorf("the last record of each topic in Kafka (-want +got):\n%s", diff)
			}
		})
	}
}

// lastUpstream returns the payload of each MQTT topic's last record in Kafka.
func lastUpstream(t *testing.T, s *Site) map[string]string {
	last := map[string]string{}
	for _, r := range readUpstream(t, s) {
		last[r.Topic] = string(r.Payload)
	}
	return last
}

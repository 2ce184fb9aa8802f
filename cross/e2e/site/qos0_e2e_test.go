//go:build e2e

package site

import (
	"strconv"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/gossip/base/await"
)

// Messages at QoS 0 wait for a new leader, and none is lost: see docs/reference/mqtt.md. Each gateway is killed once, so
// one of them is the leader. A subscriber at the third gateway gets only stored messages. (2 s)
func TestQoS0SurvivesOtherGateways(t *testing.T) {
	t.Parallel()
	const count = 1000
	s := startSite(t, 3, Stream(3, 2))
	for _, g := range s.Gateways {
		others, received := s.Others(g), make(chan string, 2*count)
		device, panel := s.connect(t, others[0], "device"), s.connect(t, others[1], "panel")
		awaitToken(t, panel.Subscribe("plant/#", 0, func(_ mqtt.Client, m mqtt.Message) { received <- string(m.Payload()) }))
		for n := range count {
			if n == count/2 {
				g.Kill()
			}
			awaitToken(t, device.Publish("plant/a", 0, false, strconv.Itoa(n)))
		}
		for n := range count {
			if got := await.Value(t, received, "message %d after the end of %s", n, g.Gateway.Name); got != strconv.Itoa(n) {
				t.Fatalf("%s was killed: got message %s, want %d", g.Gateway.Name, got, n)
			}
		}
		device.Disconnect(0)
		panel.Disconnect(0)
		must(t, g.Start(t.Context()))
		must(t, s.AwaitInSync(t.Context()))
	}
}

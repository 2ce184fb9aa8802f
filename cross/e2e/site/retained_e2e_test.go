//go:build e2e

package site

import (
	"fmt"
	"maps"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/gossip/base/await"
)

// A new subscriber on any gateway gets the site's retained messages: right after they are acknowledged, after
// the gateway that received them crashes, right after it restarts, and after all gateways crash. (20 s)
func TestRetainedMessagesSurviveCrashes(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(2, 1))
	want := map[string]string{}
	for n := range 12 {
		g := s.Gateways[n%3]
		topic := fmt.Sprint("lamp/", n)
		want[topic] = g.Gateway.Name
		c := s.connect(t, g, "lamp")
		awaitToken(t, c.Publish(topic, 1, true, want[topic]))
		c.Disconnect(0)
		s.expectRetained(t, s.Others(g)[n%2], topic, map[string]string{topic: want[topic]})
	}
	first := s.Gateways[0]
	first.Kill()
	for _, g := range s.Others(first) {
		s.expectRetained(t, g, "#", want)
	}
	want["lamp/0"] = "changed while its gateway was down"
	c := s.connect(t, s.Gateways[1], "lamp")
	awaitToken(t, c.Publish("lamp/0", 1, true, want["lamp/0"]))
	c.Disconnect(0)
	must(t, first.Start(t.Context()))
	s.expectRetained(t, first, "lamp/+", want)
	for _, g := range s.Gateways {
		g.Kill()
	}
	for _, g := range s.Gateways {
		must(t, g.Start(t.Context()))
	}
	must(t, s.AwaitInSync(t.Context()))
	for _, g := range s.Gateways {
		s.expectRetained(t, g, "lamp/+", want)
	}
}

// connect connects a client to a gateway.
func (s *Site) connect(t *testing.T, g *Gateway, name string, changes ...func(*mqtt.ClientOptions)) mqtt.Client {
	t.Helper()
	dial := (&Subscriber{site: s}).dial // from the host of the devices
	o := mqtt.NewClientOptions().AddBroker("tcp://" + g.Address).SetClientID(name).SetAutoReconnect(false).SetCustomOpenConnectionFn(dial)
	for _, change := range changes {
		change(o)
	}
	var c mqtt.Client
	await.True(t, func() bool {
		c = mqtt.NewClient(o)
		token := c.Connect()
		return token.Wait() && token.Error() == nil
	}, "a connection to %s", g.Gateway.Name)
	return c
}

func awaitToken(t *testing.T, token mqtt.Token) {
	t.Helper()
	await.Value(t, token.Done(), "the gateway's response")
	must(t, token.Error())
}

// expectRetained subscribes at g and waits for these messages.
func (s *Site) expectRetained(t *testing.T, g *Gateway, filter string, want map[string]string) {
	t.Helper()
	received := make(chan mqtt.Message, 100)
	c := s.connect(t, g, "panel")
	defer c.Disconnect(0)
	awaitToken(t, c.Subscribe(filter, 1, func(_ mqtt.Client, m mqtt.Message) { received <- m }))
	got := map[string]string{}
	for !maps.Equal(got, want) {
		m := await.Value(t, received, "the retained messages of %s: got %v, want %v", g.Gateway.Name, got, want)
		got[m.Topic()] = string(m.Payload())
	}
}

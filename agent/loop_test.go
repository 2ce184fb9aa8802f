//go:build e2e

package agent

import (
	"bufio"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/api"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

// observer is an MQTT client that subscribes to plant/#.
type observer struct {
	t        *testing.T
	client   mqtt.Client
	received chan string
}

func observe(t *testing.T, address string) *observer {
	o := &observer{t: t, received: make(chan string, 1000)}
	o.client = mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + address).SetClientID(rand.Text()).SetConnectTimeout(await.Limit))
	o.wait(o.client.Connect())
	t.Cleanup(func() { o.client.Disconnect(0) })
	o.wait(o.client.Subscribe("plant/#", 1, func(_ mqtt.Client, m mqtt.Message) {
		select {
		case o.received <- string(m.Payload()):
		default: // a loop
		}
	}))
	return o
}

func (o *observer) wait(token mqtt.Token) {
	o.t.Helper()
	await.Value(o.t, token.Done(), "the broker's response")
	if err := token.Error(); err != nil {
		o.t.Fatal(err)
	}
}

func (o *observer) publish(payloads ...string) {
	o.t.Helper()
	for _, p := range payloads {
		o.wait(o.client.Publish("plant/a", 1, false, p))
	}
}

// until returns, sorted, the payloads received before the first one equal to last.
func (o *observer) until(last string) string {
	o.t.Helper()
	var all []string
	for {
		p := await.Value(o.t, o.received, "the message %s", last)
		if p == last {
			slices.Sort(all)
			return strings.Join(all, " ")
		}
		all = append(all, p)
	}
}

// proxyTo returns a second address for a broker. With isV311 it rejects MQTT 5, as an old broker would.
func proxyTo(t *testing.T, broker string, isV311 bool) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	pass := func(c net.Conn) {
		defer c.Close()
		in := bufio.NewReader(c)
		if head, _ := in.Peek(10); isV311 && strings.Contains(string(head), "MQTT\x05") {
			c.Write([]byte{0x20, 2, 0, 1})
			io.Copy(io.Discard, in)
		} else if b, err := net.Dial("tcp", broker); err == nil {
			go func() { io.Copy(b, in); b.Close() }()
			io.Copy(c, b)
		}
	}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go pass(c)
		}
	}()
	return l.Addr().String()
}

// startReading runs a gateway that reads plant/# from a broker, and returns its address too.
func startReading(t *testing.T, broker, more string) (*Agent, string) {
	next := fakeManager(t)
	a := newAgent(t, bridgeConfig(broker, "topics = [{ filter = 'plant/#', direction = 'in' }]\n"+more))
	run(t, a)
	next() // the gateway is ready
	a.awaitInbound(t, func(s *status.BridgeInbound) bool { return len(s.Subscriptions) > 0 })
	return a, a.Status().MQTT.Listeners[0].Address
}

func (a *Agent) awaitInbound(t *testing.T, is func(*status.BridgeInbound) bool) {
	t.Helper()
	a.awaitMQTT(t)
	await.True(t, func() bool {
		in := a.bridges.Status()[0].Inbound
		return in != nil && is(in)
	}, "the state of the bridge")
}

func (a *Agent) hasWarning(code api.Code) bool {
	return slices.ContainsFunc(a.Status().Health, func(w api.ActiveWarning) bool { return w.Code == code })
}

// The uplink's broker is also a source. Both sides send the same payload, and repeat it.
func TestUpstreamIsAlsoSource(t *testing.T) {
	localhost := func(address string) string { return strings.Replace(address, "127.0.0.1", "localhost", 1) }
	for name, c := range map[string]struct {
		isV311, hasOtherPort bool
		returned             int64
		atUpstream, onSite   string
	}{
		"MQTT 5":       {returned: 2, atUpstream: "open x x x", onSite: "open x x x"},
		"another port": {hasOtherPort: true, returned: 4, atUpstream: "open open x x x x", onSite: "open x x x"},
		"MQTT 3.1.1":   {isV311: true, atUpstream: "open x x x", onSite: "open x x x x x"},
	} {
		t.Run(name, func(t *testing.T) {
			broker := mosquittotest.Start(t, "").Address
			uplink := proxyTo(t, broker, c.isV311)
			source := localhost(uplink)
			if c.hasOtherPort {
				source = broker
			}
			a, address := startReading(t, source, fmt.Sprintf("[internal]\nramp_up = false\n[uplink.mqtt]\nurl = 'mqtt://%s'", uplink))
			upstream, device := observe(t, broker), observe(t, address)
			device.publish("x", "x")
			upstream.publish("open", "x")
			a.awaitInbound(t, func(s *status.BridgeInbound) bool {
				return s.LoopedBack == c.returned && s.Committed == int64(len(strings.Fields(c.onSite))-2)
			})
			device.publish("end")
			if got := upstream.until("end"); got != c.atUpstream {
				t.Errorf("upstream: got %q, want %q", got, c.atUpstream)
			}
			if got := device.until("end"); got != c.onSite {
				t.Errorf("on site: got %q, want %q", got, c.onSite)
			}
			if got := a.hasWarning(api.ConfigInvalid); got != c.isV311 {
				t.Errorf("%s is active: %v", api.ConfigInvalid, got)
			}
		})
	}
}

// A bridge on the uplink's broker sends the site's own records back over MQTT 5. They are not stored again.
func TestBridgeBringsRecordsBack(t *testing.T) {
	address := porttest.Reserve(t)
	broker := mosquittotest.Start(t, bridgeTo(address, "topic plant/# out 1\nbridge_protocol_version mqttv50"))
	broker.Stop(syscall.SIGKILL) // until the gateway listens: a bridge waits for seconds after a failure
	next := fakeManager(t)
	a := newAgent(t, fmt.Sprintf("[[mqtt.listener]]\naddress = '%s'\n[internal]\nramp_up = false\n[uplink.mqtt]\nurl = 'mqtt://%s'", address, broker.Address))
	run(t, a)
	next()
	broker.Restart()
	await.True(t, func() bool { return a.Status().MQTT.Clients > 0 }, "the bridge")
	upstream, device := observe(t, broker.Address), observe(t, address)
	device.publish("x")
	upstream.until("x")
	upstream.publish("end")
	if got := device.until("end"); got != "x" {
		t.Errorf("on site: got %q, want x once", got)
	}
}

func bridgeTo(address, more string) string {
	return fmt.Sprintf("connection gateway\naddress %s\n%s", address, more)
}

// A two-way bridge from a source's broker is rejected. A bridge from another broker on the same host is not.
func TestBridgeOfSource(t *testing.T) {
	for name, options := range map[string]string{"MQTT 3.1.1": "", "MQTT 5": "bridge_protocol_version mqttv50", "no notices": "notifications false"} {
		t.Run(name, func(t *testing.T) {
			address := porttest.Reserve(t)
			broker := mosquittotest.Start(t, bridgeTo(address, "topic # both 1\n"+options))
			a, _ := startReading(t, broker.Address, fmt.Sprintf("[[mqtt.listener]]\naddress = '%s'", address))
			broker.Stop(syscall.SIGKILL) // its bridge connected too early, and may back off for seconds
			broker.Restart()
			a.awaitInbound(t, func(s *status.BridgeInbound) bool { return s.SessionsLost == 1 && len(s.Subscriptions) > 0 })
			await.True(t, func() bool { return a.hasWarning(api.ConfigInvalid) }, "the warning")
			there, device := observe(t, broker.Address), observe(t, address)
			there.publish("x", "end")
			if got := device.until("end"); got != "x" {
				t.Errorf("on site: got %q, want x once", got)
			}
		})
	}
	t.Run("another broker", func(t *testing.T) {
		broker := mosquittotest.Start(t, "").Address
		_, address := startReading(t, broker, "")
		other := observe(t, mosquittotest.Start(t, bridgeTo(address, "topic # in 1")).Address)
		device := observe(t, address)
		device.wait(device.client.Publish("plant/a", 1, true, "x")) // retained: the bridge may subscribe later
		other.until("x")
	})
}

// The retained messages of a source's broker stay retained on the gateway, even after the source is removed.
func TestRetainedMessagesAreImportedFromSource(t *testing.T) {
	t.Parallel()
	broker := mosquittotest.Start(t, "").Address
	old, picture := observe(t, broker), newLargePayload()
	old.wait(old.client.Publish("plant/discovery", 0, true, "config"))
	old.wait(old.client.Publish("plant/door", 1, true, picture))
	old.wait(old.client.Publish("plant/setpoint", 1, true, "21"))
	a := newAgent(t, localStream+bridgeConfig(broker, "topics = [{ filter = '#', direction = 'in' }]"))
	stop := run(t, a)
	a.awaitMQTT(t)
	a.awaitInbound(t, func(s *status.BridgeInbound) bool { return s.Committed == 3 })
	stop()
	c := a.config
	c.Bridges = nil
	a = New(c, "test", testLog(t))
	run(t, a)
	device := observe(t, a.awaitMQTT(t))
	for _, want := range []string{"config", picture, "21"} {
		device.expect(want)
	}
}

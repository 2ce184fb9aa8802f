//go:build e2e

package agent

import (
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// peer is an MQTT 5 client that receives other clients' messages as published. It formats each as
// "TOPIC=PAYLOAD", followed by " retained" and its user properties, if any.
type peer struct {
	t        *testing.T
	link     *client.Link
	acks     chan struct{}
	received chan string
}

func connectPeer(t *testing.T, address string, filters ...string) *peer {
	t.Helper()
	c := client.Config{Address: address, ClientID: rand.Text(), Timeout: await.Limit}
	conn, err := c.Connect(t.Context(), client.V5, client.Session{})
	await.NoError(t, err)
	p := &peer{t, conn.Link(await.Limit, await.Limit), make(chan struct{}, 1), make(chan string, 1000)}
	t.Cleanup(p.link.Close)
	go p.read()
	for _, filter := range filters {
		subscribe := packet.Subscribe{PacketID: 1}
		subscribe.Add(filter, packet.BridgeOptions)
		p.request(subscribe.AppendTo(nil, packet.V5))
	}
	return p
}

func (p *peer) read() {
	for h, body, err := p.link.Next(); err == nil; h, body, err = p.link.Next() {
		var m packet.Publish
		if h.Type != packet.TypePublish || m.Decode(packet.V5, h.Flags, body) != nil {
			p.acks <- struct{}{}
			continue
		}
		text := fmt.Sprintf("%s=%s", m.Topic, m.Payload)
		if m.Retain {
			text += " retained"
		}
		for name, value := range m.Properties.UserProperties() {
			text += fmt.Sprintf(" %s:%s", name, value)
		}
		p.received <- text
	}
}

func (p *peer) request(b []byte) {
	p.t.Helper()
	await.NoError(p.t, p.link.Send(b))
	await.Value(p.t, p.acks, "the broker's response")
}

// publish publishes messages given in the format that peer uses.
func (p *peer) publish(messages ...string) {
	p.t.Helper()
	for _, text := range messages {
		words := strings.Split(text, " ")
		topic, payload, _ := strings.Cut(words[0], "=")
		m := packet.Publish{QoS: 1, PacketID: 1, Topic: []byte(topic), Payload: []byte(payload), Retain: slices.Contains(words, "retained")}
		for _, word := range words[1:] {
			if name, value, isProperty := strings.Cut(word, ":"); isProperty {
				m.Properties.AddUserProperty(name, value)
			}
		}
		p.request(m.AppendTo(nil, packet.V5))
	}
}

// expect checks the next messages. Messages on different topics may arrive in any order, since they may be in
// different streams.
func (p *peer) expect(want ...string) {
	p.t.Helper()
	var got []string
	for range want {
		got = append(got, await.Value(p.t, p.received, "the messages %q, after %q", want, got))
	}
	byTopic := func(a, b string) int { return strings.Compare(a[:strings.Index(a, "=")], b[:strings.Index(b, "=")]) }
	slices.SortStableFunc(got, byTopic)
	if want = slices.SortedStableFunc(slices.Values(want), byTopic); !slices.Equal(got, want) {
		p.t.Fatalf("messages (-want +got):\n%s", cmp.Diff(want, got))
	}
}

func bridgeConfig(broker, options string) string {
	return fmt.Sprintf("[internal]\nramp_up = false\n[uplink.mqtt]\nurl = 'mqtt://%s'\nclient_id = 'bridge'\n%s\n", broker, options)
}

// startBridge runs a gateway until its bridge is connected and has subscribed, and returns the address for devices.
func startBridge(t *testing.T, a *Agent) (address string, stop func()) {
	t.Helper()
	stop = run(t, a)
	address = a.awaitMQTT(t)
	await.True(t, a.isBridged, "the bridge")
	return address, stop
}

func (a *Agent) isBridged() bool {
	subscribing := slices.ContainsFunc(a.sourceStatus(), func(s api.Source) bool { return len(s.Subscriptions) == 0 })
	return a.upstream.UplinkState() == status.UplinkUp && !subscribing
}

// storedIn returns the records of a stream as "TOPIC=PAYLOAD", followed by " snapshot" for those with that header.
func (a *Agent) storedIn(t *testing.T, stream string) (all []string) {
	t.Helper()
	log := a.store.Log(metadata.PartitionID{Stream: stream})
	for next := int64(0); next < log.HighWatermark(); {
		raw, err := log.Read(next, nil, 1)
		await.NoError(t, err)
		one, _, err := batch.Next(raw)
		await.NoError(t, err)
		for r, err := range batch.Records(one, batch.MaxDecodedBytes) {
			await.NoError(t, err)
			text := fmt.Sprintf("%s=%s", record.TopicOf(&r), r.Value)
			if slices.ContainsFunc(r.Headers, func(h batch.RecordHeader) bool { return h.Key == record.HeaderSnapshot }) {
				text += " snapshot"
			}
			all, next = append(all, text), r.Offset+1
		}
	}
	return all
}

// Each kind of rule works with each protocol, and no message crosses twice, comes back, or leaves the site
// without a rule.
func TestBridgeRules(t *testing.T) {
	t.Parallel()
	const rules = `topics = [
		{ filter = "up/#", local_prefix = "here/", remote_prefix = "there/" },
		{ local_prefix = "one", remote_prefix = "other", direction = "both" },
		{ filter = "down/+", direction = "in", remote_prefix = "there/" },
		{ filter = "down/a", direction = "in", remote_prefix = "there/", local_prefix = "never/" },
		{ filter = "both/#", direction = "both", qos = 2 },
		"both/x",
	]`
	for name, c := range map[string]struct {
		option             string
		isV311             bool // the broker
		protocol           client.Protocol
		property, retained string // as they cross; the flag only inbound
	}{
		"MQTT 5":      {protocol: client.V5, property: " unit:bar", retained: " retained"},
		"old broker":  {isV311: true, protocol: client.V311Bridge, retained: " retained"},
		"plain 3.1.1": {option: "protocol = '3.1.1'", protocol: client.V311},
	} {
		t.Run(name, func(t *testing.T) {
			broker := mosquittotest.Start(t, "").Address
			remote := connectPeer(t, broker, "#")
			a := newAgent(t, bridgeConfig(proxyTo(t, broker, c.isV311), c.option+"\n"+rules))
			address, _ := startBridge(t, a)
			device := connectPeer(t, address, "#")
			if got := a.sourceStatus()[0].Protocol; got != string(c.protocol) {
				t.Errorf("got the protocol %s, want %s", got, c.protocol)
			}

			device.publish("secret=1", "here/up/t=2 unit:bar", "here/up/r=3 retained", "here/up/r= retained", "one=4", "both/x=5", "both/x=5", "down/a=6")
			remote.expect("there/up/t=2"+c.property, "there/up/r=3 retained", "there/up/r= retained", "other=4", "both/x=5", "both/x=5")
			remote.publish("there/up/t=7", "there/down/a=8 unit:bar", "there/down/r=9 retained", "there/down/r= retained", "other=4", "both/x=5")
			device.expect("down/a=8"+c.property, "down/r=9"+c.retained, "down/r="+c.retained, "one=4", "both/x=5")

			// Any duplicate would arrive before these.
			device.publish("both/x=end")
			remote.expect("both/x=end")
			remote.publish("both/x=last", "there/down/a=last")
			device.expect("both/x=last", "down/a=last")
			for _, record := range a.storedIn(t, metadata.DefaultStream) {
				if strings.HasPrefix(record, "secret") || strings.HasPrefix(record, "down") {
					t.Errorf("%s is in the drained stream", record)
				}
			}
			if a.upstream.Poster() != nil {
				t.Error("the gateway sends reports")
			}
		})
	}
}

// The broker's retained values are stored once, and again only if they change. Repeated live messages are
// always stored.
func TestRetainedValuesOfSource(t *testing.T) {
	t.Parallel()
	broker := mosquittotest.Start(t, "").Address
	remote := connectPeer(t, broker)
	remote.publish("a=1 retained", "b=1 retained")
	a := newAgent(t, fmt.Sprintf("[[mqtt.source]]\nurl = 'mqtt://%s'\nclient_id = 'in'\nqos = 0\ntopics = ['a', 'b']", broker))
	stop := run(t, a)
	a.awaitSource(t, func(s *api.Source) bool { return s.Committed == 2 })
	remote.publish("a=1 retained", "a=1 retained")
	a.awaitSource(t, func(s *api.Source) bool { return s.Committed == 4 })
	stop()

	remote.publish("b=2 retained") // with QoS 0, the broker does not queue it
	a = New(a.config, "test", testLog(t))
	run(t, a)
	a.awaitSource(t, func(s *api.Source) bool { return s.Committed == 1 && s.SkippedRetained == 1 })
	remote.publish("a=1 retained")
	a.awaitSource(t, func(s *api.Source) bool { return s.Committed == 2 })
	got := a.storedIn(t, metadata.DefaultStream)
	slices.Sort(got[:2])
	if want := []string{"a=1 snapshot", "b=1 snapshot", "a=1", "a=1", "b=2 snapshot", "a=1"}; !slices.Equal(got, want) {
		t.Errorf("records:\n got %q\nwant %q", got, want)
	}
	connectPeer(t, a.awaitMQTT(t), "#").expect("a=1 retained", "b=2 retained")
}

// After an outage, the broker is sent the retained values that it lost. A value from the backlog wins over
// the broker's older one. Both sides see the bridge's state.
func TestRetainedValuesAfterOutage(t *testing.T) {
	t.Parallel()
	broker := mosquittotest.Start(t, "")
	a := newAgent(t, bridgeConfig(broker.Address, "local_state_topic = 'link'\nremote_state_topic = 'site'\ntopics = ['up/#', { filter = 'set', direction = 'both' }]"))
	address, stop := startBridge(t, a)
	connectPeer(t, address).publish("up/door=open retained", "set=old retained", "private=1 retained")
	remote := connectPeer(t, broker.Address, "#")
	remote.expect("site=1 retained", "up/door=open retained", "set=old retained")
	await.True(t, func() bool { return a.Status().BacklogTotal().Records == 0 }, "the end of the backlog")
	stop()
	remote.expect("site=0 retained")
	broker.Stop(syscall.SIGKILL)

	a = New(a.config, "test", testLog(t))
	a.config.Uplink.MQTT.RemoteStateTopic = ""
	stop = run(t, a)
	device := connectPeer(t, a.awaitMQTT(t), "link")
	device.expect("link=0 retained")
	device.publish("set=new retained")
	stop()
	broker.Restart()
	remote = connectPeer(t, broker.Address, "#")
	remote.publish("set=old retained")

	a = New(a.config, "test", testLog(t))
	address, _ = startBridge(t, a)
	remote.expect("up/door=open retained", "set=new retained")
	a.awaitSource(t, func(s *api.Source) bool { return s.SkippedRetained == 1 })
	await.True(t, func() bool { return strings.HasSuffix(strings.Join(a.storedIn(t, config.LocalStream), " "), "link=1") }, "the state on site")
	connectPeer(t, address, "set", "link").expect("set=new retained", "link=1 retained")
}

// Old records don't replace values that the broker has received since. The sink cannot distinguish this
// backlog from one that is resent after a crash.
func TestBacklogKeepsNewerValuesOfBroker(t *testing.T) {
	t.Parallel()
	broker := mosquittotest.Start(t, "").Address
	remote := connectPeer(t, broker, "#")
	a := newAgent(t, bridgeConfig(broker, "topics = [{ filter = '#', direction = 'both' }]"))
	remote.publish("old=1 retained")
	_, stop := startBridge(t, a) // leaves a session
	a.awaitSource(t, func(s *api.Source) bool { return s.Committed == 1 })
	stop()

	offline := a.config
	offline.Uplink.MQTT.ClientID, offline.Uplink.MQTT.TLS.Enabled = "offline", true
	offline.Uplink.MQTT.URL = "mqtts://" + broker // the handshake fails
	b := New(offline, "test", testLog(t))
	stop = run(t, b)
	connectPeer(t, b.awaitMQTT(t)).publish("lamp=on retained", "gone=x retained", "door=open retained", "old= retained")
	stop()
	remote.publish("lamp=off retained", "gone= retained")

	address, _ := startBridge(t, New(a.config, "test", testLog(t)))
	remote.expect("lamp=on", "gone=x", "door=open retained", "old= retained") // a deletion wins over an unchanged value
	connectPeer(t, address, "gone", "old", "lamp", "door").expect("lamp=off retained", "door=open retained")
}

// After a rule changes from "both" to "out", the session no longer delivers its messages, unless unsubscribe
// is false.
func TestBridgeUnsubscribesFromOutboundTopics(t *testing.T) {
	t.Parallel()
	broker := mosquittotest.Start(t, "").Address
	remote := connectPeer(t, broker)
	a := newAgent(t, bridgeConfig(broker, "topics = [{ filter = 'cmd/#', direction = 'both' }, { filter = 'in', direction = 'in' }]"))
	_, stop := startBridge(t, a)
	stop()
	c := a.config
	c.Uplink.MQTT.Topics[0].Direction = topicmap.Out
	for _, step := range []struct {
		unsubscribe bool
		want        int64
	}{{false, 2}, {true, 1}} {
		c.Uplink.MQTT.Unsubscribe = step.unsubscribe
		a = New(c, "test", testLog(t))
		address, stop := startBridge(t, a)
		device := connectPeer(t, address, "in")
		remote.publish("cmd/open=1", "in=1")
		device.expect("in=1")
		if got := a.sourceStatus()[0].Received; got != step.want {
			t.Errorf("unsubscribe = %t: got %d messages, want %d", step.unsubscribe, got, step.want)
		}
		stop()
	}
}

// A source's messages are forwarded through the bridge to another broker.
func TestSourceFeedsBridge(t *testing.T) {
	t.Parallel()
	hall, upstream := mosquittotest.Start(t, "").Address, mosquittotest.Start(t, "").Address
	remote := connectPeer(t, upstream, "#")
	startBridge(t, newAgent(t, bridgeConfig(upstream, fmt.Sprintf(`topics = [{ filter = "hall/#", direction = "both" }]
		[[mqtt.source]]
		url = 'mqtt://%s'
		client_id = 'in'
		topics = [{ filter = "#", local_prefix = "hall/" }]`, hall))))
	connectPeer(t, hall).publish("t=1 retained unit:bar", "t=2")
	remote.expect("hall/t=1 retained unit:bar", "hall/t=2")
}

// In a two-node site, one gateway connects on behalf of both.
func TestBridgeOnSite(t *testing.T) {
	t.Parallel()
	const state = "$SYS/broker/connection/bridge/state"
	broker := mosquittotest.Start(t, "")
	remote := connectPeer(t, broker.Address, "#")
	bridged := newAgent(t, bridgeConfig(broker.Address, "local_state_topic = '"+state+"'\ntopics = [{ filter = '#', direction = 'both' }]")).config
	gateways := runTwo(t, func(_ int, c *config.Config) {
		c.Uplink, c.Streams[0].Partitions, c.Internal.RampUp = bridged.Uplink, 1, false
		c.Internal.RebalanceAfter = await.Limit
	})
	devices := []*peer{connectPeer(t, gateways[0].awaitMQTT(t), "down"), connectPeer(t, gateways[1].awaitMQTT(t), "down")}
	isStandby := func(a *Agent) bool { return a.upstream.UplinkState() == status.UplinkStandby }
	await.True(t, func() bool {
		return slices.ContainsFunc(gateways[:], (*Agent).isBridged) && slices.ContainsFunc(gateways[:], isStandby)
	}, "one gateway with the bridge, and one on standby")
	remote.publish("down=1")
	for i, device := range devices {
		device.expect("down=1")
		device.publish(fmt.Sprint("up=", i))
	}
	remote.expect("up=0", "up=1")

	// Each gateway shows the state of the site's bridge.
	var monitors []*peer
	awaitState := func(monitor *peer, want string) {
		t.Helper()
		for await.Value(t, monitor.received, "the state %s", want) != state+"="+want+" retained" {
		}
	}
	for i, a := range gateways {
		monitors = append(monitors, connectPeer(t, a.awaitMQTT(t), "$SYS/broker/connection/#"))
		awaitState(monitors[i], "1")
	}
	broker.Stop(syscall.SIGKILL)
	for _, monitor := range monitors {
		awaitState(monitor, "0")
	}
}

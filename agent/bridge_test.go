//go:build e2e

package agent

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/bridges"
	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/streams"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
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
	return fmt.Sprintf("[[bridge]]\nname = 'cloud'\nurl = 'mqtt://%s'\nclient_id = 'bridge'\n%s\n", broker, options)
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
	return !slices.ContainsFunc(a.bridges.Status(), func(b api.Bridge) bool {
		return !b.Connected || (b.Inbound != nil && len(b.Inbound.Subscriptions) == 0)
	})
}

// storedIn returns the records of a stream as "TOPIC=PAYLOAD", followed by " snapshot" for those with that header.
func (a *Agent) storedIn(t *testing.T, stream string) (all []string) {
	t.Helper()
	log := a.store.Log(metadata.PartitionID{Stream: stream})
	for next := int64(0); next < log.HighWatermark(); {
		raw, err := log.Read(next, nil, 1)
		await.NoError(t, err)
		_, one, _, err := batch.Cut(raw)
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
			if got := a.bridges.Status()[0].Inbound.Protocol; got != string(c.protocol) {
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
	a := newAgent(t, bridgeConfig(broker, "topics = [{ filter = '+', direction = 'in', qos = 0 }]"))
	stop := run(t, a)
	a.awaitInbound(t, func(s *status.BridgeInbound) bool { return s.Committed == 2 })
	remote.publish("a=1 retained", "a=1 retained")
	a.awaitInbound(t, func(s *status.BridgeInbound) bool { return s.Committed == 4 })
	stop()

	remote.publish("b=2 retained") // with QoS 0, the broker does not queue it
	a = New(a.config, "test", testLog(t))
	run(t, a)
	a.awaitInbound(t, func(s *status.BridgeInbound) bool { return s.Committed == 1 && s.SkippedRetained == 1 })
	remote.publish("a=1 retained")
	a.awaitInbound(t, func(s *status.BridgeInbound) bool { return s.Committed == 2 })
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
	await.True(t, func() bool { return a.bridges.Status()[0].Outbound.Lag == 0 }, "the end of the backlog")
	stop()
	remote.expect("site=0 retained")
	broker.Stop(syscall.SIGKILL)

	a = New(a.config, "test", testLog(t))
	a.config.Bridges[0].RemoteStateTopic = ""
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
	a.awaitInbound(t, func(s *status.BridgeInbound) bool { return s.SkippedRetained == 1 })
	await.True(t, func() bool {
		return strings.HasSuffix(strings.Join(a.storedIn(t, metadata.DefaultStream), " "), "link=1")
	}, "the state on site")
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
	a.awaitInbound(t, func(s *status.BridgeInbound) bool { return s.Committed == 1 })
	stop()

	offline := a.config
	offline.Bridges = slices.Clone(offline.Bridges)
	offline.Bridges[0].ClientID, offline.Bridges[0].TLS.Enabled = "offline", true
	offline.Bridges[0].URL = "mqtts://" + broker // the handshake fails
	b := New(offline, "test", testLog(t))
	stop = run(t, b)
	connectPeer(t, b.awaitMQTT(t)).publish("lamp=on retained", "gone=x retained", "door=open retained", "old= retained")
	stop()
	remote.publish("lamp=off retained", "gone= retained")

	address, _ := startBridge(t, New(a.config, "test", testLog(t)))
	remote.expect("lamp=on", "gone=x", "door=open retained", "old= retained") // a deletion wins over an unchanged value
	connectPeer(t, address, "gone", "old", "lamp", "door").expect("lamp=off retained", "door=open retained")
}

// After a rule changes from "both" to "out", the session still delivers its messages, but they don't get in.
func TestBridgeDropsMessagesOfRemovedRule(t *testing.T) {
	t.Parallel()
	broker := mosquittotest.Start(t, "").Address
	a := newAgent(t, bridgeConfig(broker, "topics = [{ filter = 'cmd/#', direction = 'both' }, { filter = 'in', direction = 'in' }]"))
	_, stop := startBridge(t, a)
	stop()
	a.config.Bridges[0].Topics[0].Direction = topicmap.Out
	address, _ := startBridge(t, New(a.config, "test", testLog(t)))
	device := connectPeer(t, address, "#")
	connectPeer(t, broker).publish("cmd/open=1", "in=1")
	device.expect("in=1")
}

func secondBridge(broker, options string) string {
	return strings.NewReplacer("'cloud'", "'hall'", "'bridge'", "'second'").Replace(bridgeConfig(broker, options))
}

// The messages of one broker are forwarded to another.
func TestBridgeFeedsBridge(t *testing.T) {
	t.Parallel()
	hall, cloud := mosquittotest.Start(t, "").Address, mosquittotest.Start(t, "").Address
	remote := connectPeer(t, cloud, "#")
	startBridge(t, newAgent(t, bridgeConfig(cloud, "topics = ['hall/#']")+secondBridge(hall, "topics = [{ filter = 't', direction = 'in', local_prefix = 'hall/' }]")))
	connectPeer(t, hall).publish("t=1 retained unit:bar", "t=2")
	remote.expect("hall/t=1 retained unit:bar", "hall/t=2")
}

// One bridge sends to a broker, and another reads the same topics from it.
func TestTwoBridgesDoNotLoop(t *testing.T) {
	t.Parallel()
	for name, isV311 := range map[string]bool{"MQTT 5, two addresses": false, "MQTT 3.1.1, one address": true} {
		t.Run(name, func(t *testing.T) {
			broker := mosquittotest.Start(t, "").Address
			out, in := proxyTo(t, broker, isV311), broker
			if isV311 {
				in = out
			}
			a := newAgent(t, bridgeConfig(out, "topics = ['#']")+secondBridge(in, "topics = [{ filter = '#', direction = 'in' }]"))
			address, _ := startBridge(t, a)
			remote, device := observe(t, broker), observe(t, address)
			device.publish("x")
			await.True(t, func() bool { s := a.bridges.Status()[1].Inbound; return s.LoopedBack+s.Committed > 0 }, "the echo")
			device.publish("end")
			if got := remote.until("end"); got != "x" {
				t.Errorf("at the broker: got %q, want x once", got)
			}
		})
	}
}

// A new bridge leaves out the past, but not what is published before it first connects. Of the QoS 0 messages,
// the broker gets the retained values, which win over its own older ones.
func TestBridgeStartsAtEndOfLog(t *testing.T) {
	t.Parallel()
	broker := mosquittotest.Start(t, "").Address
	remote := connectPeer(t, broker, "#")
	remote.publish("state=old retained")
	a := newAgent(t, bridgeConfig(broker, "topics = ['up', { filter = 'state', direction = 'both', qos = 0 }]"))
	publishWith := func(bridges []config.Bridge, messages ...string) {
		c := a.config
		c.Bridges = bridges
		b := New(c, "test", testLog(t))
		defer run(t, b)()
		connectPeer(t, b.awaitMQTT(t)).publish(messages...)
	}
	mistyped := slices.Clone(a.config.Bridges)
	mistyped[0].URL = "mqtt://" + porttest.Reserve(t)
	publishWith(nil, "up=past")
	publishWith(mistyped, "state=stale", "state=new retained", "up=queued")
	address, _ := startBridge(t, a)
	remote.expect("state=new retained", "up=queued")
	a.awaitInbound(t, func(s *status.BridgeInbound) bool { return s.SkippedRetained == 1 })
	connectPeer(t, address, "state").expect("state=new retained")
}

// A bridge goes through the proxy and uses up the daily budget, unless its broker is on site.
func TestBridgeUsesUplink(t *testing.T) {
	t.Parallel()
	broker := mosquittotest.Start(t, "").Address
	near := secondBridge(broker, "on_site = true\ntopics = ['near']")
	a := newAgent(t, bridgeConfig(broker, "topics = ['far']")+near+fmt.Sprintf("[uplink.proxy]\nurl = 'http://%s'", porttest.Reserve(t)))
	stop := run(t, a)
	a.awaitMQTT(t)
	await.True(t, func() bool { s := a.bridges.Status(); return strings.Contains(s[0].Error, "proxy") && s[1].Connected }, "one bridge at the proxy")
	stop()

	const hidden = "broker.invalid:1883"
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		gateway, _, err := http.NewResponseController(w).Hijack()
		if err != nil || r.Host != hidden {
			t.Errorf("the proxy got a request for %s: %v", r.Host, err)
			return
		}
		fmt.Fprint(gateway, "HTTP/1.1 200 OK\r\n\r\n")
		proxyConn(gateway, broker)
	}))
	t.Cleanup(proxy.Close)
	remote := connectPeer(t, broker, "#")
	a = newAgent(t, bridgeConfig(hidden, "topics = ['far']")+near+fmt.Sprintf("[uplink]\ndaily_bytes = '64KiB'\n[uplink.proxy]\nurl = %q", proxy.URL))
	address, _ := startBridge(t, a)
	device, large := connectPeer(t, address), strings.Repeat("x", 32<<10) // two use up the budget without their packet headers, which are charged later
	device.publish("near="+large, "other="+large)
	remote.expect("near=" + large)
	device.publish("far="+large, "far="+large)
	remote.expect("far="+large, "far="+large)
	device.publish("far=late")
	await.True(t, func() bool { return a.hasWarning(api.BridgeDown) }, "the end of the budget")
	device.publish("near=1")
	remote.expect("near=1")
}

// offlineRoutes leads to a partition that can't be read.
type offlineRoutes struct{ *streams.Routes }

func (offlineRoutes) Routable() []metadata.PartitionID {
	return []metadata.PartitionID{{Stream: "offline"}}
}

// A new bridge that can't find the end of a log says why it does not connect.
func TestBridgeReportsMissingPosition(t *testing.T) {
	t.Parallel()
	a := newAgent(t, "")
	run(t, a)
	a.awaitMQTT(t)
	conf := newAgent(t, bridgeConfig(porttest.Reserve(t), "topics = ['#']")).config
	waiting, err := bridges.New(bridges.Config{File: &conf, Live: a.live.Load, Credentials: &a.credentials, Uplink: a.upstream, Site: a.site,
		Table: a.sessions, Logs: a.site.Logs, Routes: offlineRoutes{a.routes}, Records: a.ingest, Logger: a.log})
	await.NoError(t, err)
	var running sync.WaitGroup
	running.Go(func() { waiting.Run(t.Context(), a.servers.MQTT()) })
	t.Cleanup(running.Wait)
	await.True(t, func() bool {
		out := waiting.Status()[0].Outbound
		return out != nil && strings.Contains(out.Stalled, "position")
	}, "the reason")
}

// With only bridges there is no backlog, but one that an upstream has left behind is kept.
func TestBridgeWithoutUpstream(t *testing.T) {
	t.Parallel()
	c := newAgent(t, bridgeConfig(porttest.Reserve(t), "topics = ['#']")).config
	for i, step := range []struct {
		brokers []string
		isKept  bool
	}{{nil, false}, {[]string{porttest.Reserve(t)}, true}, {nil, true}} {
		c.Uplink.Kafka.Brokers = step.brokers
		a := New(c, "test", testLog(t))
		stop := run(t, a)
		connectPeer(t, a.awaitMQTT(t)).publish("a=1")
		log := a.store.Log(metadata.PartitionID{Stream: metadata.DefaultStream})
		if isKept := log.Released() < log.HighWatermark(); isKept != step.isKept {
			t.Errorf("step %d: the record is kept for the upstream: %t", i, isKept)
		}
		if got, want := a.hasWarning(api.NoUplinkConfigured), step.isKept && step.brokers == nil; got != want {
			t.Errorf("step %d: %s is active: %t", i, api.NoUplinkConfigured, got)
		}
		stop()
	}
}

// The first bridge does not delete records that have waited for an upstream beyond their retention. Neither a short trial nor
// a pause of the bridge makes the disk fill up.
func TestBridgeIsAddedToBacklog(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		retention string
		hasBridge []bool // at each start
		isKept    bool
	}{
		"old backlog":      {"retention = '1s'", []bool{false, true, true}, true},
		"large backlog":    {"retention_bytes = '1MiB'", []bool{false, true}, true},
		"recent backlog":   {"", []bool{false, true}, false},
		"bridge is paused": {"retention = '1s'", []bool{true, false, true}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bridged := newAgent(t, bridgeConfig(porttest.Reserve(t), "topics = ['#']")+"[[stream]]\nname = 'mqtt'\n"+c.retention).config
			for i, hasBridge := range c.hasBridge {
				conf := bridged
				if !hasBridge {
					conf.Bridges = nil
				}
				a := New(conf, "test", testLog(t))
				stop := run(t, a)
				device := connectPeer(t, a.awaitMQTT(t))
				for range 4 {
					noise := make([]byte, 400_000)
					rand.Read(noise)
					device.publish(fmt.Sprintf("a=%x", noise))
				}
				log := a.store.Log(metadata.PartitionID{Stream: metadata.DefaultStream})
				if !hasBridge && c.retention != "" {
					await.True(t, log.BacklogExceedsRetention, "a backlog beyond its retention")
				}
				a.site.UpdateBacklogPolicy(true) // rather than wait for watchInterval
				if c.isKept {
					await.True(t, func() bool {
						effects, err := check.SideEffects(bridged) // sees only what would survive a crash
						return err == nil && len(effects) == 0
					}, "the policy on disk")
				}
				if isKept := log.Released() == 0; hasBridge && isKept != c.isKept {
					t.Errorf("start %d: the records are kept for an upstream: %t", i, isKept)
				}
				stop()
			}
		})
	}
}

// A gateway without an upstream learns that its site has one, so that the backlog survives the other gateway's disk.
func TestBridgedGatewayInheritsBacklogPolicy(t *testing.T) {
	t.Parallel()
	bridged := newAgent(t, bridgeConfig(porttest.Reserve(t), "topics = ['#']")).config
	gateways := runTwo(t, func(i int, c *config.Config) {
		c.Bridges = bridged.Bridges
		if i == 0 {
			c.Uplink.Kafka.Brokers = []string{porttest.Reserve(t)}
		}
	})
	await.True(t, func() bool {
		m, _ := gateways[0].site.Image().Member("g1")
		return m.Backlog == metadata.BacklogKept
	}, "g1 to keep the backlog")
}

// In a two-node site, one gateway connects on behalf of both.
func TestBridgeOnSite(t *testing.T) {
	t.Parallel()
	const state = "$SYS/broker/connection/bridge/state"
	broker := mosquittotest.Start(t, "")
	remote := connectPeer(t, broker.Address, "#")
	bridged := newAgent(t, bridgeConfig(broker.Address, "local_state_topic = '"+state+"'\ntopics = [{ filter = '#', direction = 'both' }]")).config
	gateways := runTwo(t, func(_ int, c *config.Config) {
		c.Bridges = bridged.Bridges
		c.Internal.RebalanceAfter = await.Limit
	})
	devices := []*peer{connectPeer(t, gateways[0].awaitMQTT(t), "down"), connectPeer(t, gateways[1].awaitMQTT(t), "down")}
	for _, a := range gateways {
		await.True(t, a.isBridged, "the bridge")
	}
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

// A message that the broker denies is reported, also after a restart, and does not hold up the next.
func TestBridgeReportsDeniedMessage(t *testing.T) {
	t.Parallel()
	broker := mosquittotest.Start(t, "message_size_limit 5").Address
	remote := connectPeer(t, broker, "#")
	a := newAgent(t, bridgeConfig(broker, "topics = ['#']"))
	address, stop := startBridge(t, a)
	connectPeer(t, address).publish("a=too-long", "a=1")
	remote.expect("a=1")
	await.True(t, func() bool { return a.hasWarning(api.StateLost) }, "the warning")
	a.reporter.Poll()
	stop()
	a = New(a.config, "test", testLog(t))
	startBridge(t, a)
	if !a.hasWarning(api.StateLost) {
		t.Error("the restart has ended the warning")
	}
}

// After a route change, a topic has a backlog in two streams. Only its current value is retained at the broker.
func TestBridgeBacklogInTwoStreams(t *testing.T) {
	t.Parallel()
	broker := mosquittotest.Start(t, "").Address
	remote := connectPeer(t, broker, "#")
	c := newAgent(t, bridgeConfig(porttest.Reserve(t), "topics = ['#']\n[[stream]]\nname = 'other'")).config
	for _, stream := range []string{"mqtt", "other"} {
		c.MQTT.Routes = []record.Route{{Filter: "#", Stream: stream}}
		a := New(c, "test", testLog(t))
		stop := run(t, a)
		connectPeer(t, a.awaitMQTT(t)).publish("a=" + stream + " retained")
		stop()
	}
	c.Bridges[0].URL = "mqtt://" + broker
	startBridge(t, New(c, "test", testLog(t)))
	got := []string{await.Value(t, remote.received, "a message"), await.Value(t, remote.received, "a message")}
	if slices.Sort(got); !slices.Equal(got, []string{"a=mqtt", "a=other retained"}) {
		t.Errorf("got %q, want only the second value retained", got)
	}
}

// As with Mosquitto, a bridge to the gateway itself renames topics, even if its messages are marked.
func TestBridgeToItself(t *testing.T) {
	t.Parallel()
	own := porttest.Reserve(t)
	startBridge(t, newAgent(t, bridgeConfig(own, "topics = [{ filter = '#', local_prefix = 'a/', remote_prefix = 'b/' }]")+
		secondBridge(mosquittotest.Start(t, "").Address, "topics = [{ filter = '#', direction = 'in' }]\n[[mqtt.listener]]\naddress = '"+own+"'")))
	device := connectPeer(t, own, "b/#")
	device.publish("a/x=1")
	device.expect("b/x=1")
}

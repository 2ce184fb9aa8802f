package mqtt

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
)

// These tests send the same packets as popular MQTT devices and applications, with the same options and
// timing. They are based on those projects' source code.

// runInBubble runs a test with a gateway in a synctest bubble.
func runInBubble(t *testing.T, test func(g *gateway), change ...func(*setup)) {
	synctest.Test(t, func(t *testing.T) {
		g := autoCommit(start(t, append([]func(*setup){inMemory, withRetained}, change...)...))
		defer g.stop()
		test(g)
	})
}

func withWill(topic, payload string, qos byte, retain bool) func(*packet.Connect) {
	return func(p *packet.Connect) {
		p.HasWill = true
		p.Will.Topic, p.Will.Payload, p.Will.QoS, p.Will.Retain = []byte(topic), []byte(payload), qos, retain
	}
}

func withKeepAlive(seconds uint16) func(*packet.Connect) {
	return func(p *packet.Connect) { p.KeepAlive = seconds }
}

// send publishes a message with QoS 0.
func (c *client) send(topic, payload string, retain bool) {
	c.t.Helper()
	c.publish(topic, 0, 0, func(p *packet.Publish) { p.Payload, p.Retain = []byte(payload), retain })
}

// subscribeAll subscribes to filters with a QoS. Messages that arrive before the SUBACK are returned by messages.
func (c *client) subscribeAll(qos byte, filters ...string) {
	c.t.Helper()
	synctest.Wait() // for messages that were sent earlier
	c.sendSubscribe(packet.Options(qos), filters...)
	c.collect(packet.TypeSuback)
}

// messages returns the received messages in alphabetical order, formatted as "topic payload", or as "retained
// topic payload" if the retain flag is set.
func (c *client) messages() []string {
	c.t.Helper()
	for before := -1; before < len(c.received); { // until no more messages arrive
		before = len(c.received)
		synctest.Wait()
		c.write(packet.AppendPingreq(nil))
		c.collect(packet.TypePingresp)
	}
	all := c.received
	c.received = nil
	slices.Sort(all)
	return all
}

// collect gathers messages until a packet of type until arrives.
func (c *client) collect(until packet.Type) {
	c.t.Helper()
	for {
		h, body, err := c.next()
		c.check(err)
		if h.Type == until {
			return
		}
		var p packet.Publish
		c.check(p.Decode(c.v, h.Flags, body))
		text := string(p.Topic) + " " + string(p.Payload)
		if p.Retain {
			text = "retained " + text
		}
		c.received = append(c.received, text)
		if p.QoS == 1 {
			c.sendAck(packet.TypePuback, p.PacketID)
		}
	}
}

// expectMessages checks the result of messages. want may be in any order.
func (c *client) expectMessages(want ...string) {
	c.t.Helper()
	slices.Sort(want)
	if got := c.messages(); !slices.Equal(got, want) {
		c.t.Errorf("messages (-want +got):\n%s", cmp.Diff(want, got))
	}
}

// cut drops the connection without a DISCONNECT.
func (c *client) cut() {
	c.nc.Close()
	synctest.Wait()
}

// Zigbee2MQTT publishes its state and its devices as retained messages. After reconnecting, it expects to
// receive its own bridge/info within two seconds, and otherwise republishes everything.
func TestZigbee2MQTT(t *testing.T) {
	runInBubble(t, func(g *gateway) {
		connect := func() *client {
			z := g.connect(packet.V311, "mqttjs_1a2b3c4d", withWill("zigbee2mqtt/bridge/state", `{"state":"offline"}`, 1, true), withKeepAlive(60))
			z.send("zigbee2mqtt/bridge/state", `{"state":"online"}`, true)
			z.subscribeAll(0, "zigbee2mqtt/#")
			return z
		}
		z := connect()
		z.send("zigbee2mqtt/bridge/info", "{}", true)
		z.send("zigbee2mqtt/lamp", `{"state":"ON"}`, false)
		panel := g.connect(packet.V5, "panel")
		panel.subscribeAll(0, "zigbee2mqtt/#")
		panel.expectMessages(`retained zigbee2mqtt/bridge/info {}`, `retained zigbee2mqtt/bridge/state {"state":"online"}`)
		panel.send("zigbee2mqtt/lamp/set", `{"state":"OFF"}`, false)
		if got := z.messages(); !slices.Contains(got, `zigbee2mqtt/lamp/set {"state":"OFF"}`) {
			t.Errorf("got %q, want the command for the lamp", got)
		}
		z.cut()
		panel.expectMessages(`zigbee2mqtt/bridge/state {"state":"offline"}`, `zigbee2mqtt/lamp/set {"state":"OFF"}`)
		z = connect()
		if got := z.messages(); !slices.Contains(got, "retained zigbee2mqtt/bridge/info {}") {
			t.Errorf("got %q, want the retained bridge/info", got)
		}
	})
}

// Tasmota has a retained will, sends an empty command to itself, and can publish to AWS topics.
func TestTasmota(t *testing.T) {
	runInBubble(t, func(g *gateway) {
		control := g.connect(packet.V311, "control")
		control.subscribeAll(0, "tele/#")
		control.subscribeAll(0, "stat/#")
		control.publishAcked("cmnd/plug/POWER", 1, retain, withPayload([]byte("ON")))
		plug := g.connect(packet.V311, "DVES_A1B2C3", withWill("tele/plug/LWT", "Offline", 1, true), withKeepAlive(30))
		plug.send("tele/plug/LWT", "Online", true)
		plug.send("cmnd/plug/POWER", "", false) // deletes nothing, since it is not retained
		for _, filter := range []string{"cmnd/plug/#", "cmnd/tasmotas/#", "cmnd/DVES_A1B2C3_fb/#"} {
			plug.subscribeAll(0, filter)
		}
		plug.expectMessages("retained cmnd/plug/POWER ON")
		plug.send("$aws/things/plug/shadow/update", "{}", false)
		plug.send("stat/plug/RESULT", `{"POWER":"ON"}`, false)
		plug.send("stat/plug/POWER", "ON", true)
		control.expectMessages("tele/plug/LWT Online", `stat/plug/RESULT {"POWER":"ON"}`, "stat/plug/POWER ON")
		time.Sleep(50 * time.Second) // its power is cut
		control.expectMessages("tele/plug/LWT Offline")
		late := g.connect(packet.V311, "late")
		late.subscribeAll(0, "+/plug/+")
		late.expectMessages("retained cmnd/plug/POWER ON", "retained stat/plug/POWER ON", "retained tele/plug/LWT Offline")
	})
}

// ESPHome resumes its session, and publishes its log lines as retained messages. It subscribes to commands at
// QoS 0, so a missed command is not delivered when it reconnects.
func TestESPHome(t *testing.T) {
	runInBubble(t, func(g *gateway) {
		connect := func() *client {
			door := g.dial(packet.V311)
			door.sendConnect("door-a1b2c3", keepSession, withWill("door/status", "offline", 0, true), withKeepAlive(15))
			door.send("door/status", "online", true)
			door.subscribeAll(0, "door/switch/relay/command")
			return door
		}
		door := connect()
		door.send("homeassistant/switch/door/relay/config", "{}", true)
		for n := range 20 {
			door.send("door/debug", fmt.Sprint("line ", n), true)
		}
		assistant := g.connect(packet.V311, "assistant")
		assistant.subscribeAll(0, "homeassistant/+/+/+/config")
		assistant.subscribeAll(0, "door/#")
		assistant.expectMessages("retained door/debug line 19", "retained door/status online", "retained homeassistant/switch/door/relay/config {}")
		assistant.send("door/switch/relay/command", "ON", false)
		door.expectMessages("door/switch/relay/command ON")
		door.cut()
		assistant.send("door/switch/relay/command", "OFF", false)
		assistant.expectMessages("door/status offline", "door/switch/relay/command OFF", "door/switch/relay/command ON")
		time.Sleep(time.Hour)
		door = connect()
		door.expectMessages()
	})
}

// First-generation Shelly devices respond to the "announce" command. Second-generation devices send their
// responses to the topic named in the request.
func TestShelly(t *testing.T) {
	runInBubble(t, func(g *gateway) {
		first := g.connect(packet.V311, "shelly1-A1B2C3", withWill("shellies/shelly1-A1B2C3/online", "false", 0, true), withKeepAlive(60))
		first.send("shellies/shelly1-A1B2C3/online", "true", true)
		first.subscribeAll(0, "shellies/command")
		first.subscribeAll(0, "shellies/shelly1-A1B2C3/relay/0/command")
		second := g.connect(packet.V311, "shellyplus1-d4e5f6", withWill("shellyplus1-d4e5f6/online", "false", 0, true), withKeepAlive(60))
		second.send("shellyplus1-d4e5f6/online", "true", true)
		second.subscribeAll(1, "shellyplus1-d4e5f6/rpc")
		app := g.connect(packet.V311, "app")
		app.subscribeAll(0, "shellies/announce")
		app.subscribeAll(0, "app/rpc")
		app.subscribeAll(0, "+/online")
		app.subscribeAll(0, "shellies/+/online")
		app.expectMessages("retained shellies/shelly1-A1B2C3/online true", "retained shellyplus1-d4e5f6/online true")
		app.send("shellies/command", "announce", false)
		first.expectMessages("shellies/command announce")
		first.send("shellies/announce", `{"id":"shelly1-A1B2C3"}`, false)
		app.send("shellyplus1-d4e5f6/rpc", `{"id":1,"src":"app","method":"Switch.Set"}`, false)
		second.expectMessages(`shellyplus1-d4e5f6/rpc {"id":1,"src":"app","method":"Switch.Set"}`)
		second.send("app/rpc", `{"id":1}`, false)
		second.cut()
		app.expectMessages(`shellies/announce {"id":"shelly1-A1B2C3"}`, `app/rpc {"id":1}`, "shellyplus1-d4e5f6/online false")
	})
}

// Home Assistant subscribes to the topics of all entities in one packet, and waits ten seconds for the
// SUBACK. It expects all retained messages every time it starts.
func TestHomeAssistant(t *testing.T) {
	const entities = 1000
	runInBubble(t, func(g *gateway) {
		devices := g.connect(packet.V311, "devices")
		for n := range entities {
			devices.send(fmt.Sprintf("homeassistant/sensor/%d/config", n), "{}", true)
			devices.send(fmt.Sprintf("device/%d/availability", n), "online", true)
		}
		devices.subscribeAll(0, "homeassistant/status")
		for range 2 {
			assistant := g.connect(packet.V311, "7Gm2dbGoqVbCXTcHSXnFlg", withWill("homeassistant/status", "offline", 0, false), withKeepAlive(60))
			assistant.subscribeAll(0, "homeassistant/+/+/config")
			if n := len(assistant.messages()); n != entities {
				t.Fatalf("%d discovery messages, want %d", n, entities)
			}
			p := packet.Subscribe{PacketID: 7}
			for n := range entities {
				p.Add(fmt.Sprintf("device/%d/availability", n), 0)
				p.Add(fmt.Sprintf("device/%d/state", n), 0)
			}
			began := time.Now()
			go assistant.write(p.AppendTo(nil, packet.V311))
			online := 0
			for suback := false; !suback || online < entities; {
				kind, body, err := assistant.next()
				switch {
				case err != nil:
					t.Fatal(err)
				case kind.Type == packet.TypePublish:
					online++
				case kind.Type == packet.TypeSuback:
					suback = true
					if slices.ContainsFunc(body[2:], func(code byte) bool { return code != 0 }) {
						t.Fatalf("subscriptions were rejected: % x", body[2:])
					}
				}
			}
			if took := time.Since(began); took > 10*time.Second {
				t.Errorf("the SUBACK took %s, want at most 10s", took)
			}
			assistant.send("homeassistant/status", "online", false)
			devices.expectMessages("homeassistant/status online")
			assistant.cut()
			devices.expectMessages("homeassistant/status offline")
		}
	})
}

// A Sparkplug host application receives an edge node's birth, data and death messages in order. An edge node
// receives the state of its host application.
func TestSparkplug(t *testing.T) {
	const state = "spBv1.0/STATE/scada"
	runInBubble(t, func(g *gateway) {
		connectHost := func(at string) *client {
			host := g.connect(packet.V311, "scada", withWill(state, `{"online":false,"timestamp":`+at+`}`, 1, true), withKeepAlive(30))
			host.subscribeAll(0, "spBv1.0/#")
			host.send(state, `{"online":true,"timestamp":`+at+`}`, true)
			host.messages()
			return host
		}
		host := connectHost("1")
		for birth := range 3 {
			edge := g.connect(packet.V311, "edge", withWill("spBv1.0/plant/NDEATH/press", fmt.Sprint("bdSeq ", birth), 1, false), withKeepAlive(30))
			edge.subscribeAll(1, "spBv1.0/plant/NCMD/press/#")
			edge.subscribeAll(1, state)
			edge.expectMessages("retained " + state + ` {"online":true,"timestamp":1}`)
			edge.send("spBv1.0/plant/NBIRTH/press", fmt.Sprint("bdSeq ", birth), false)
			edge.send("spBv1.0/plant/DBIRTH/press/motor", "", false)
			for range 3 {
				edge.send("spBv1.0/plant/NDATA/press", "", false)
			}
			edge.cut()
			var got []string
			for range 6 {
				p := host.expectPublish()
				got = append(got, strings.Split(string(p.Topic), "/")[2])
			}
			const want = "NBIRTH DBIRTH NDATA NDATA NDATA NDEATH"
			if text := strings.Join(got, " "); text != want {
				t.Errorf("got %s, want %s", text, want)
			}
		}
		host.cut()
		edge := g.connect(packet.V311, "edge")
		edge.subscribeAll(1, state)
		edge.expectMessages("retained " + state + ` {"online":false,"timestamp":1}`)
		connectHost("2")
		edge.expectMessages(state + ` {"online":true,"timestamp":2}`)
	}, func(c *setup) {
		c.RouteList = []record.Route{{Filter: "spBv1.0/#", Stream: "mqtt", Key: "{sparkplug}"}}
	})
}

// Node-RED connects without a client ID. It publishes messages when it connects and when it disconnects, and
// has a will.
func TestNodeRED(t *testing.T) {
	for _, v := range versions {
		runInBubble(t, func(g *gateway) {
			watcher := g.connect(v, "watcher")
			watcher.subscribeAll(1, "nodered/#")
			for _, leaves := range []bool{true, false} {
				flow := g.connect(v, "", withWill("nodered/status", "lost", 0, true), withKeepAlive(60))
				flow.send("nodered/status", "born", true)
				flow.subscribeAll(2, "#")
				flow.send("nodered/in", "1", false)
				want := "nodered/status lost"
				if leaves {
					want = "nodered/status closed"
					flow.send("nodered/status", "closed", true)
					synctest.Wait()
					flow.write((&packet.Disconnect{}).AppendTo(nil, v))
				}
				flow.cut()
				watcher.expectMessages("nodered/status born", "nodered/in 1", want)
			}
		})
	}
}

// A Mosquitto bridge has a will and publishes notifications under $SYS. Those are acknowledged, and its other
// messages are stored.
func TestMosquittoBridge(t *testing.T) {
	const notice = "$SYS/broker/connection/site.gateway/state"
	runInBubble(t, func(g *gateway) {
		bridge := g.connect(packet.V311, "site.gateway", withWill(notice, "0", 1, true), withKeepAlive(60),
			func(p *packet.Connect) { p.Bridge, p.CleanStart = true, false })
		bridge.publishAcked(notice, 1, retain)
		bridge.publishAcked("plant/a", 2, retain)
		bridge.cut()
		other := g.connect(packet.V311, "other")
		other.subscribeAll(0, "#")
		other.expectMessages("retained plant/a x")
	})
}

// Two ChirpStack servers share the messages of a LoRaWAN gateway. One of them sends a command to it.
func TestChirpStack(t *testing.T) {
	runInBubble(t, func(g *gateway) {
		var servers []*client
		for n := range 2 {
			s := g.dial(packet.V5)
			s.sendConnect(fmt.Sprint("chirpstack-", n), func(p *packet.Connect) { p.CleanStart = false }, withKeepAlive(30))
			s.subscribeAll(0, "$share/chirpstack/eu868/gateway/+/event/+", "$share/chirpstack/application/+/device/+/command/+")
			servers = append(servers, s)
		}
		forwarder := g.connect(packet.V311, "0016c001f153a14c", withWill("eu868/gateway/0016c001f153a14c/state/conn", "OFFLINE", 0, true), withKeepAlive(30))
		forwarder.send("eu868/gateway/0016c001f153a14c/state/conn", "ONLINE", true)
		forwarder.subscribeAll(0, "eu868/gateway/0016c001f153a14c/command/+")
		for n := range 20 {
			forwarder.send("eu868/gateway/0016c001f153a14c/event/up", fmt.Sprint(n), false)
		}
		all := append(servers[0].messages(), servers[1].messages()...)
		slices.Sort(all)
		if n := len(slices.Compact(slices.Clone(all))); len(all) != 20 || n != 20 {
			t.Errorf("got %d messages, %d distinct, want 20: %q", len(all), n, all)
		}
		servers[1].send("eu868/gateway/0016c001f153a14c/command/down", "ack", false)
		forwarder.expectMessages("eu868/gateway/0016c001f153a14c/command/down ack")
	})
}

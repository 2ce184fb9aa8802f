package mqtt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
)

// These tests cover normative statements of the MQTT specification. STANDARD.md lists the statements for each
// test.

func TestMQTT31(t *testing.T) {
	g := autoCommit(start(t))
	c, _ := g.resume(packet.V31, "plc")
	c.subscribe("cmd", 1)
	c.leave(packet.Disconnect{})
	c, present := g.resume(packet.V31, "plc")
	if present {
		t.Error("Session Present in MQTT 3.1")
	}
	c.publish("cmd", 1, 7)
	c.expectPubackAndDelivery()
	c.write([]byte{0x6A, 2, 0, 9}) // PUBREL with DUP
	c.expect(packet.TypePubcomp)

	c = g.connect(packet.V311, "newer")
	c.write([]byte{0x6A, 2, 0, 9})
	c.expectClosed()
}

// A Mosquitto bridge must not receive its own messages. It receives other messages with their retain flag
// intact.
func TestBridge(t *testing.T) {
	for _, v := range []packet.Version{packet.V31, packet.V311} {
		t.Run(v.String(), func(t *testing.T) {
			g := autoCommit(start(t))
			bridge := g.connect(v, "bridge", func(p *packet.Connect) { p.Bridge = true })
			bridge.subscribe("#", 1)
			bridge.publishAcked("a", 1)
			g.connect(packet.V311, "device").publish("b", 0, 0, func(p *packet.Publish) { p.Retain = true })
			if p := bridge.expectPublish(); string(p.Topic) != "b" || !p.Retain {
				t.Errorf("got %s, retain %t; want b, true", p.Topic, p.Retain)
			}
		})
	}
}

func TestOutgoingTopicAliases(t *testing.T) {
	g := autoCommit(start(t))
	for _, maximum := range []uint32{0, 2} {
		sub := g.connect(packet.V5, "sub", withNumber(packet.TopicAliasMaximum, maximum))
		sub.subscribe("#", 0)
		topics := map[uint32]string{} // by alias
		known := map[string]bool{}    // topics that have already been sent
		for _, topic := range []string{"a", "b", "a", "c", "b", "a"} {
			sub.publish(topic, 0, 0)
			p := sub.expectDelivery()
			alias := p.Properties.Number(packet.TopicAlias, 0)
			if alias > maximum {
				t.Fatalf("got alias %d, the Topic Alias Maximum is %d", alias, maximum)
			}
			if len(p.Topic) > 0 {
				topics[alias] = string(p.Topic)
			}
			if got := topics[alias]; got != topic {
				t.Errorf("got %q, want %q", got, topic)
			}
			// With two aliases, the third topic c gets none.
			wantTopic := topic == "c" || maximum == 0 || !known[topic]
			if hasTopic := len(p.Topic) > 0; hasTopic != wantTopic {
				t.Errorf("maximum %d: a delivery has topic %q: %t, want %t", maximum, topic, hasTopic, wantTopic)
			}
			known[topic] = true
		}
	}
}

func TestServerKeepAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory, func(c *setup) { c.Limits.KeepAlive = time.Minute })
		for _, test := range []struct {
			v          packet.Version
			own        uint16
			sent, used uint32 // in CONNACK, and for the timeout; 0 for none
		}{{packet.V5, 0, 60, 60}, {packet.V5, 120, 60, 60}, {packet.V5, 30, 0, 30}, {packet.V311, 70, 0, 70}} {
			c := g.dial(test.v)
			ack := c.sendConnect("dev", withKeepAlive(test.own))
			if sent := ack.Properties.Number(packet.ServerKeepAlive, 0); sent != test.sent {
				t.Errorf("%s, keep alive %d: got Server Keep Alive %d, want %d", test.v, test.own, sent, test.sent)
			}
			c.expectEndAfter(packet.KeepAliveTimeout, time.Duration(test.used)*1500*time.Millisecond)
		}
	})
}

func TestSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory)
		connect := func(want bool, situation string, change ...func(*packet.Connect)) *client {
			t.Helper()
			c, present := g.resume(packet.V5, "dev", change...)
			if present != want {
				t.Errorf("%s: got Session Present %t, want %t", situation, present, want)
			}
			return c
		}
		expiry := func(seconds uint32) (p packet.Disconnect) {
			p.Properties.SetNumber(packet.SessionExpiryInterval, seconds)
			return p
		}
		connect(false, "unknown client").leave(packet.Disconnect{})
		time.Sleep(3599 * time.Second)
		connect(true, "before the expiry").leave(expiry(10))
		time.Sleep(11 * time.Second)
		connect(false, "after the expiry in DISCONNECT").leave(packet.Disconnect{})
		connect(false, "clean start", func(p *packet.Connect) { p.CleanStart = true }).leave(expiry(0))
		connect(false, "expiry 0 in DISCONNECT").leave(packet.Disconnect{})

		c := g.connect(packet.V5, "short")
		p := expiry(5)
		c.write(p.AppendTo(nil, packet.V5))
		c.expectEnd(packet.ProtocolError)
	})
}

// withDelayedWill adds a will with a delay in seconds to a CONNECT.
func withDelayedWill(delay uint32) func(*packet.Connect) {
	return func(p *packet.Connect) {
		p.HasWill = true
		p.Will = packet.Will{Topic: []byte("gone"), Payload: p.ClientID, QoS: 1, Retain: delay > 0}
		if p.Version == packet.V5 {
			p.Will.Properties.SetNumber(packet.WillDelayInterval, delay)
			p.Will.Properties.SetField(packet.ContentType, []byte("text/plain"))
			p.Will.Properties.AddUserProperty("k", "v")
		}
	}
}

func TestWills(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := autoCommit(start(t, inMemory))
		sub := g.connect(packet.V5, "sub")
		sub.subscribe("gone", 1|8)
		expect := func(id string, after time.Duration) {
			t.Helper()
			before := time.Now()
			p := sub.expectPublish()
			type summary struct {
				Payload           string
				Retain            bool
				ContentType       string
				UserPropertyCount int
			}
			got := summary{
				string(p.Payload),
				p.Retain,
				string(p.Properties.Field(packet.ContentType)),
				p.Properties.UserPropertyCount(),
			}
			want := summary{Payload: id, Retain: id != "disconnects with will", ContentType: "text/plain", UserPropertyCount: 1}
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("will (-want +got):\n%s", diff)
			}
			if took := time.Since(before); took != after {
				t.Errorf("the will of %s arrived after %s, want %s", id, took, after)
			}
		}
		g.connect(packet.V5, "without will", withDelayedWill(0)).leave(packet.Disconnect{})
		g.connect(packet.V5, "disconnects with will", withDelayedWill(0)).leave(packet.Disconnect{Reason: packet.DisconnectWithWill})
		expect("disconnects with will", 0)
		g.connect(packet.V5, "ends with its session", withDelayedWill(30)).nc.Close()
		expect("ends with its session", 0)

		c, _ := g.resume(packet.V5, "late", withDelayedWill(30))
		c.nc.Close()
		synctest.Wait()
		expect("late", 30*time.Second)

		for _, clean := range []bool{false, true} {
			c, _ = g.resume(packet.V5, "returns", withDelayedWill(30))
			c.nc.Close()
			time.Sleep(29 * time.Second)
			c, _ = g.resume(packet.V5, "returns", func(p *packet.Connect) { p.CleanStart = clean })
			time.Sleep(time.Minute)
			sub.ping() // no will arrived
			c.leave(packet.Disconnect{})
		}
	})
}

func TestMaximumPacketSizeOfClient(t *testing.T) {
	g := autoCommit(start(t))
	long := func(p *packet.Connect) { p.ClientID = bytes.Repeat([]byte("x"), maxClientID+1) }
	if ack := g.dial(packet.V5).sendConnect("", long); len(ack.Properties.Field(packet.ReasonString)) == 0 {
		t.Error("no Reason String for a rejected client")
	}
	if ack := g.dial(packet.V5).sendConnect("", long, withNumber(packet.MaximumPacketSize, 20)); ack.Properties.Has(packet.ReasonString) {
		t.Error("a Reason String for a client with a small Maximum Packet Size")
	}
	c := g.connect(packet.V5, "dev", withNumber(packet.MaximumPacketSize, 40))
	c.subscribe("#", 2)
	c.publish("large", 0, 0, withPayload(make([]byte, 40)))
	c.publish("small", 0, 0)
	c.expectTopic("small")
	c.sendSubscribe(0, slices.Repeat([]string{"a"}, 50)...)
	c.expectClosed() // its SUBACK would be too large
}

// failingSessions is a Store that cannot save sessions, and keeps them only in memory.
type failingSessions struct {
	session.Memory
	noSessionSpace bool // sessions end with their connection
}

func (s *failingSessions) Open(ctx context.Context, c *session.Client) (*session.State, error) {
	if s.noSessionSpace {
		c.Expiry = 0
	}
	state, err := s.Memory.Open(ctx, c)
	if state != nil {
		state.Unsaved = true
	}
	return state, err
}

func (*failingSessions) Save(context.Context, string, func() *session.State) error {
	return errors.New("no space")
}

// A subscription that cannot be saved works, but is reported as failed. The same goes for a second attempt,
// and for the client's next connection.
func TestUnsavedSubscription(t *testing.T) {
	g := autoCommit(start(t, func(c *setup) { c.Sessions = &failingSessions{} }))
	for _, problems := range []uint32{0, 1} {
		c, _ := g.resume(packet.V5, "dev", withNumber(packet.RequestProblemInfo, problems))
		for range 2 {
			c.sendSubscribe(1, "a")
			ack := c.expectSuback(packet.TypeSuback)
			if packet.Reason(ack.Reasons[0]) != packet.UnspecifiedError || ack.Properties.Has(packet.ReasonString) != (problems == 1) {
				t.Errorf("problem information %d: got % x, %q", problems, ack.Reasons, ack.Properties.Field(packet.ReasonString))
			}
		}
		c.publish("a", 0, 0)
		c.expectTopic("a")
		c.leave(packet.Disconnect{})
	}
}

// A client can connect even if there is no space for its session. MQTT 5 reports that in the CONNACK, and
// MQTT 3.1.1 in the SUBACK.
func TestSessionWithoutSpace(t *testing.T) {
	g := start(t, func(c *setup) { c.Sessions = &failingSessions{noSessionSpace: true} })
	old, _ := g.resume(packet.V311, "old")
	c := g.dial(packet.V5)
	ack := c.sendConnect("valve", keepSession)
	if expiry := ack.Properties.Number(packet.SessionExpiryInterval, 1); ack.Reason != packet.Success || expiry != 0 {
		t.Errorf("got %s, session expiry %d; want success, 0", ack.Reason, expiry)
	}
	if r3, r5 := old.subscribe("a", 1), c.subscribe("a", 1); !r3.Failed() || r5.Failed() {
		t.Errorf("got SUBACKs %s and %s, want an error only in MQTT 3.1.1", r3, r5)
	}
	var p packet.Disconnect
	p.Properties.SetNumber(packet.SessionExpiryInterval, 3600) // allowed, since the CONNECT requested a session
	c.write(p.AppendTo(nil, packet.V5))
	c.expectClosed()
}

// blockedSessions is a Store whose Save sends on saving, and then blocks until the test sends on saved.
type blockedSessions struct {
	session.Memory
	saving, saved chan struct{}
}

func (s *blockedSessions) Save(context.Context, string, func() *session.State) error {
	s.saving <- struct{}{}
	<-s.saved
	return nil
}

func TestSubackAfterSave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &blockedSessions{saving: make(chan struct{}), saved: make(chan struct{})}
		g := start(t, inMemory, func(c *setup) { c.Sessions = s })
		c, _ := g.resume(packet.V311, "dev")
		c.sendSubscribe(1, "a")
		<-s.saving
		synctest.Wait()
		c.nc.SetReadDeadline(time.Now().Add(time.Second))
		if h, _, err := c.in.Next(); err == nil {
			t.Fatalf("got %s before the session was saved", h.Type)
		}
		s.saved <- struct{}{}
		c.expect(packet.TypeSuback)
		c.subscribe("a", 1) // not saved again, since nothing changed
	})
}

// A client reconnects with unfinished deliveries. They are resent in order, with DUP and the same packet IDs,
// ahead of new messages and within the client's Receive Maximum.
func TestUnfinishedDeliveriesAreResent(t *testing.T) {
	forVersions(t, func(t *testing.T, v packet.Version) {
		g := autoCommit(start(t))
		c, _ := g.resume(v, "sub")
		c.subscribe("#", 2)
		pub := g.connect(packet.V311, "pub")
		for id := range uint16(6) {
			pub.publish(fmt.Sprint(id), 1+byte(id%2), id+1)
			pub.next()
		}
		ids := make([]uint16, 6)
		for i := range ids {
			ids[i] = c.expectDelivery().PacketID
		}
		c.sendAck(packet.TypePubrec, ids[1])
		c.expect(packet.TypePubrel)
		c.sendAck(packet.TypePuback, ids[2])
		c.ping()
		c.nc.Close()
		g.awaitConnections(1)
		pub.publish("new", 1, 9)
		pub.next()

		window := 5
		if v == packet.V5 {
			window = 2
		}
		c, present := g.resume(v, "sub", withNumber(packet.ReceiveMaximum, uint32(window)))
		if !present {
			t.Fatal("no session present")
		}
		var open []packet.Publish
		finish := func() {
			p := open[0]
			open = open[1:]
			response := packet.TypePuback
			if p.QoS == 2 {
				c.sendAck(packet.TypePubrec, p.PacketID)
				response = packet.TypePubcomp
			}
			c.sendAck(response, p.PacketID)
		}
		// Delivery 1 continues with its PUBREL. Delivery 2 is finished. Message 6 is the new one.
		for _, i := range []int{0, 1, 3, 4, 5, 6} {
			if len(open) == window {
				finish()
			}
			h, body, err := c.next()
			for ; h.Type == packet.TypePubrel && i != 1; h, body, err = c.next() {
			}
			c.check(err)
			if i == 1 {
				if h.Type != packet.TypePubrel || body[1] != byte(ids[1]) {
					t.Fatalf("got %s % x, want the PUBREL of %d", h.Type, body, ids[1])
				}
				c.sendAck(packet.TypePubcomp, ids[1])
				continue
			}
			var p packet.Publish
			c.check(p.Decode(v, h.Flags, body))
			if i == 6 {
				if string(p.Topic) != "new" || p.Dup {
					t.Errorf("got %s, DUP %t; want new, false", p.Topic, p.Dup)
				}
				break
			}
			if string(p.Topic) != fmt.Sprint(i) || !p.Dup || p.PacketID != ids[i] {
				t.Errorf("got %s, DUP %t, packet id %d; want %d, %d", p.Topic, p.Dup, p.PacketID, i, ids[i])
			}
			open = append(open, packet.Publish{QoS: p.QoS, PacketID: p.PacketID})
		}
	})
}

// A client acknowledges a QoS 2 delivery only after reconnecting. The message is not redelivered.
func TestLatePubrec(t *testing.T) {
	g := autoCommit(start(t))
	c, _ := g.resume(packet.V5, "sub")
	c.subscribe("#", 2)
	pub := g.connect(packet.V311, "pub")
	pub.publish("a", 2, 1)
	pub.publish("b", 2, 2)
	first, second := c.expectDelivery().PacketID, c.expectDelivery().PacketID
	c.nc.Close()
	g.awaitConnections(1)

	c, _ = g.resume(packet.V5, "sub", withNumber(packet.ReceiveMaximum, 1))
	c.expectDelivery()
	c.sendAck(packet.TypePubrec, second)
	c.ping()
	c.sendAck(packet.TypePubrec, first)
	c.expectAck(packet.TypePubrel)
	c.sendAck(packet.TypePubcomp, first)
	c.expectAckOf(packet.TypePubrel, second)
}

func TestResponsesToDeliveries(t *testing.T) {
	g := autoCommit(start(t))
	one := withNumber(packet.ReceiveMaximum, 1)
	c := g.connect(packet.V5, "dev", one)
	c.subscribe("#", 2)
	pub := g.connect(packet.V311, "pub")
	pub.publish("a", 2, 1)
	pub.publish("b", 2, 2)
	p := c.expectDelivery()
	c.write(packet.AppendAck(nil, packet.V5, packet.TypePubrec, p.PacketID, packet.QuotaExceeded)) // rejected, which ends the delivery
	p = c.expectDelivery()
	if string(p.Topic) != "b" {
		t.Errorf("got %s, want b", p.Topic)
	}
	c.ping() // a full window does not delay other packets
	c.sendAck(packet.TypePubrec, 999)
	if ack := c.expectAck(packet.TypePubrel); ack.Reason != packet.PacketIdentifierNotFound {
		t.Errorf("PUBREL for an unknown packet id: got %s, want %s", ack.Reason, packet.PacketIdentifierNotFound)
	}
	c.sendAck(packet.TypePuback, p.PacketID)
	c.expectEnd(packet.ProtocolError)
}

func TestUnsubscribeFinishesDeliveries(t *testing.T) {
	g := autoCommit(start(t))
	c := g.connect(packet.V311, "dev")
	c.subscribe("a", 2)
	g.connect(packet.V311, "pub").publish("a", 2, 1)
	p := c.expectDelivery()
	c.unsubscribe("a")
	c.publish("a", 0, 0)
	c.sendAck(packet.TypePubrec, p.PacketID)
	c.expect(packet.TypePubrel)
}

// Topics are compared byte by byte.
func TestTopicsAreNotChanged(t *testing.T) {
	g := autoCommit(start(t))
	c := g.connect(packet.V311, "dev")
	for _, topic := range []string{"\ufeffa", "a//b/", "/", "A", "e\u0301", " a "} {
		c.subscribe(topic, 0)
	}
	for _, topic := range []string{"a", "a/b", "\u00e9", "//"} { // similar topics
		c.publish(topic, 0, 0)
	}
	for _, topic := range []string{"\ufeffa", "a//b/", "/", "A", "e\u0301", " a "} {
		c.publish(topic, 0, 0)
		c.expectTopic(topic)
	}
}

// A client publishes a retained QoS 0 message and then subscribes to its topic. It receives the message as a
// retained message.
func TestSubscribeAfterOwnRetainedMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // in a bubble, since SUBSCRIBE waits only for commitWait
		g := start(t, inMemory, withRetained)
		c := g.connect(packet.V311, "dev")
		c.publish("a", 0, 0, func(p *packet.Publish) { p.Retain = true })
		c.sendSubscribe(0, "a")
		synctest.Wait()
		g.store.commit(-1)
		c.expect(packet.TypeSuback)
		if p := c.expectPublish(); !p.Retain {
			t.Error("got the message without the retain flag")
		}
		c.ping()
	})
}

func TestRetainHandling(t *testing.T) {
	g := autoCommit(start(t, withRetained))
	c := g.connect(packet.V5, "dev")
	for id, payload := range []string{"kept", "not retained"} {
		c.publishAcked("a", uint16(id+1), func(p *packet.Publish) { p.Retain, p.Payload = payload == "kept", []byte(payload) })
	}
	expect := func(o packet.Options, want bool) {
		t.Helper()
		c.subscribe("a", o)
		if want {
			if p := c.expectPublish(); string(p.Payload) != "kept" {
				t.Errorf("got %s, want kept", p.Payload)
			}
		}
		c.ping()
	}
	const always, ifNew, never = 0, 1 << 4, 2 << 4
	expect(never, false)
	expect(ifNew, false) // replaces the subscription
	expect(always, true)
	expect(always, true)
	c.unsubscribe("a")
	expect(ifNew, true)
}

// A delivery carries the identifiers of all matching subscriptions, but not the publisher's DUP flag. Expired
// messages are not delivered.
func TestForwarding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := autoCommit(start(t, inMemory))
		c, _ := g.resume(packet.V5, "dev")
		for id, filter := range []string{"a/#", "a/+", "b"} {
			p := packet.Subscribe{PacketID: uint16(id + 1)}
			p.Properties.SetNumber(packet.SubscriptionIdentifier, uint32(id+1))
			p.Add(filter, 1)
			c.write(p.AppendTo(nil, packet.V5))
			var ack packet.Suback
			if c.check(ack.Decode(packet.V5, c.expect(packet.TypeSuback))); ack.PacketID != p.PacketID {
				t.Errorf("SUBACK %d for SUBSCRIBE %d", ack.PacketID, p.PacketID)
			}
		}
		pub := g.connect(packet.V5, "pub")
		pub.publishAcked("a/b", 1, func(p *packet.Publish) { p.Dup = true })
		p := c.expectPublish()
		ids := p.Properties.Subscriptions()
		slices.Sort(ids)
		if p.Dup || !slices.Equal(ids, []uint32{1, 2}) {
			t.Errorf("got DUP %t, subscriptions %v; want false, [1 2]", p.Dup, ids)
		}
		c.leave(packet.Disconnect{})
		for id, seconds := range []uint32{5, 20} {
			pub.publishAcked("b", uint16(id+1), func(p *packet.Publish) { p.Properties.SetNumber(packet.MessageExpiryInterval, seconds) })
		}
		time.Sleep(8 * time.Second)
		c, _ = g.resume(packet.V5, "dev")
		if p := c.expectPublish(); p.Properties.Number(packet.MessageExpiryInterval, 0) != 12 {
			t.Errorf("got %+v, want an expiry of 12 s", p.Properties)
		}
		c.ping()
	})
}

// A message expires between its delivery and the ack. The delivery is still resent and completed.
func TestExpiredMessageIsFinished(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := autoCommit(start(t, inMemory))
		c, _ := g.resume(packet.V5, "dev")
		c.subscribe("a", 2)
		g.connect(packet.V5, "pub").publish("a", 2, 1, func(p *packet.Publish) { p.Properties.SetNumber(packet.MessageExpiryInterval, 1) })
		id := c.expectDelivery().PacketID
		c.nc.Close()
		time.Sleep(time.Minute)
		c, _ = g.resume(packet.V5, "dev")
		if p := c.expectDelivery(); p.PacketID != id || !p.Dup {
			t.Errorf("got packet id %d, DUP %t; want %d, true", p.PacketID, p.Dup, id)
		}
		c.sendAck(packet.TypePubrec, id)
		c.expect(packet.TypePubrel)
	})
}

func TestPublishAfterRejectedConnect(t *testing.T) {
	for _, v := range versions {
		g := start(t, func(c *setup) { c.Auth = fakeUsers{} })
		c := g.dial(v)
		connect := packet.Connect{Version: v, CleanStart: true, ClientID: []byte("dev")}
		c.write((&packet.Publish{Topic: []byte("a")}).AppendTo(connect.AppendTo(nil), v))
		c.expect(packet.TypeConnack)
		c.expectClosed()
		c.nc.Close()
		g.stop()
		if n := len(g.store.pending); n != 0 {
			t.Errorf("%s: %d messages were stored, want 0", v, n)
		}
	}
}

// A client disconnects and immediately reconnects, and the gateway reads the CONNECT before the DISCONNECT.
// The will is not published.
func TestDisconnectReadAfterReconnect(t *testing.T) {
	g := autoCommit(start(t, func(c *setup) { c.Limits.ReceiveMaximum = 1 }))
	sub := g.connect(packet.V5, "sub")
	sub.subscribe("gone", 1)
	g.store.auto.Store(false)
	old := g.connect(packet.V311, "dev", withDelayedWill(0))
	old.publish("a", 1, 1)
	old.publish("a", 1, 2) // the gateway stops reading, since the window is full
	g.store.await(1)
	old.write((&packet.Disconnect{}).AppendTo(nil, packet.V311))
	old.nc.Close()
	g.store.auto.Store(true)
	g.connect(packet.V311, "dev").ping()
	g.store.commit(-1)
	sub.ping()
}

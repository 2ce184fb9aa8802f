package mqtt

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/segstore/ingest"
)

// A message at QoS 0 or 1 reaches the subscriber before it is stored, and its publisher's ack still waits for the commit.
func TestDeliveryPrecedesCommit(t *testing.T) {
	forVersions(t, func(t *testing.T, v packet.Version) {
		synctest.Test(t, func(t *testing.T) {
			g := start(t, inMemory)
			valve, panel := g.connect(v, "valve"), g.connect(v, "panel")
			valve.subscribe("valve", 2)
			large := strings.Repeat("x", 2*maxCopiedBytes)
			panel.publish("valve", 0, 0, payload("open"))
			panel.publish("valve", 1, 1, payload("close"))
			panel.publish("valve", 1, 2, payload(large))
			valve.wantOnly("open 0", "close 1", large+" 1")
			panel.wantOnly()
			g.store.commit(-1)
			panel.expectAckOf(packet.TypePuback, 1)
			panel.expectAckOf(packet.TypePuback, 2)
			valve.wantOnly()
		})
	})
}

// commandTopics is a Commands that admits every message.
type commandTopics struct{ CommandGate }

func (commandTopics) Allows(topic string) bool                { return strings.HasPrefix(topic, "cmd/") }
func (c commandTopics) NewGate(CommandSubscriber) CommandGate { return c }
func (commandTopics) Close()                                  {}

func (commandTopics) Admit(m *record.Message, _ fanout.Delivery) Admission {
	return Admission{Message: m}
}

// A message that comes from the log does not wait to share its commit, and its publisher's later ones don't overtake it.
func TestMessagesThatComeFromTheLog(t *testing.T) {
	for name, test := range map[string]struct {
		topic  string
		qos    byte
		change func(*packet.Publish)
	}{
		"QoS 2":           {"valve", 2, payload("first")},
		"a resend":        {"valve", 1, func(p *packet.Publish) { p.Payload, p.Dup = []byte("first"), true }},
		"a command topic": {"cmd/valve", 1, payload("first")},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := start(t, inMemory, func(s *setup) { s.Commands = commandTopics{} })
				valve, panel, other := g.connect(packet.V311, "valve"), g.connect(packet.V311, "panel"), g.connect(packet.V311, "other")
				valve.subscribe("#", 2)
				for id := range uint16(shortVisit) {
					panel.publish("valve", 1, 1+id)
					g.store.commitNext(1)
					panel.expectAckOf(packet.TypePuback, 1+id)
					valve.wantOnly("x 1")
					time.Sleep(time.Second)
				}
				panel.publish("valve", 1, 3)
				if g.store.lastSender().Patience == 0 {
					t.Error("a live message does not wait to share its commit")
				}
				valve.wantOnly("x 1")
				time.Sleep(time.Second)

				panel.publish(test.topic, test.qos, 9, test.change)
				if got := g.store.lastSender(); got.Patience != 0 {
					t.Errorf("its record may wait for %s", got.Patience)
				}
				panel.publish("valve", 0, 0, payload("second"))
				synctest.Wait()
				other.publish("valve", 0, 0, payload("another's"))
				valve.wantOnly("another's 0")
				g.store.commit(2)
				valve.wantOnly(fmt.Sprint("first ", test.qos), "second 0")
				autoCommit(g).store.commit(-1)
				valve.wantOnly()
			})
		})
	}
}

// A session misses nothing and repeats only what it has not acknowledged, whenever its connection breaks.
func TestSessionAndLiveMessages(t *testing.T) {
	for _, size := range []int{1, 2 * maxCopiedBytes} {
		for _, commitAt := range []string{"connected", "offline", "resumed"} {
			t.Run(fmt.Sprintf("%d bytes, committed while %s", size, commitAt), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					g := start(t, inMemory)
					commitIf := func(when string) {
						time.Sleep(time.Millisecond)
						if when == commitAt {
							g.store.commit(-1)
						}
						synctest.Wait()
					}
					text := func(name string) string { return name + strings.Repeat(".", size) }
					lamp, _ := g.resume(packet.V5, "lamp", withNumber(packet.ReceiveMaximum, 2))
					lamp.subscribe("lamp", 1)
					button := g.connect(packet.V5, "button")
					for i, name := range []string{"unacknowledged", "acknowledged", "sent later", "queued"} {
						button.publish("lamp", 1, uint16(1+i), payload(text(name)))
					}
					unacked, acked := lamp.expectDelivery(), lamp.expectDelivery()
					lamp.sendAck(packet.TypePuback, acked.PacketID)
					later := lamp.expectDelivery()
					commitIf("connected")
					lamp.cut()
					commitIf("offline")
					lamp, _ = g.resume(packet.V5, "lamp")
					commitIf("resumed")

					for _, want := range []struct {
						name string
						id   uint16
					}{{"unacknowledged", unacked.PacketID}, {"sent later", later.PacketID}, {"queued", 0}} {
						p := lamp.expectPublish()
						if string(p.Payload) != text(want.name) {
							t.Fatalf("got %.20s, want %s", p.Payload, want.name)
						}
						if isResend := want.id != 0; p.Dup != isResend || (isResend && p.PacketID != want.id) {
							t.Errorf("%s has packet ID %d and DUP %t, want ID %d and DUP %t", want.name, p.PacketID, p.Dup, want.id, isResend)
						}
					}
					lamp.wantOnly()
					button.cut()
				})
			})
		}
	}
}

// A client counts as quiet unless it sends back to back.
func TestQuietClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory)
		c := g.connect(packet.V311, "c")
		check := func(what string, want bool) {
			t.Helper()
			if got := g.store.lastSender().IsQuiet; got != want {
				t.Errorf("%s: IsQuiet is %t, want %t", what, got, want)
			}
		}
		one := (&packet.Publish{Topic: []byte("a")}).AppendTo(nil, packet.V311)
		c.write(slices.Concat(one, one))
		check("two messages in one segment", false)
		c.write(one)
		check("one message", true)
		for id, want := range []bool{true, false} {
			time.Sleep(time.Millisecond)
			c.publish("a", 1, uint16(1+id))
			check(fmt.Sprint("QoS 1 message ", 1+id), want)
			g.store.commit(-1)
			c.expectAck(packet.TypePuback)
		}
	})
}

// A will goes live, unless it may have to wait and be withdrawn. The device's next message then follows it.
func TestLiveWill(t *testing.T) {
	for _, site := range []fakeSite{{}, {wasDisconnected: true}, {isCutOff: true}} {
		synctest.Test(t, func(t *testing.T) {
			g := start(t, inMemory, func(s *setup) { s.Site = site })
			panel := g.connect(packet.V311, "panel")
			panel.subscribe("state", 1)
			g.connect(packet.V311, "device", withWill("state", "offline", 1, false)).cut()
			g.store.await(1)
			g.connect(packet.V311, "device").publish("state", 0, 0, payload("online"))
			g.store.await(1)
			if site != (fakeSite{}) {
				panel.wantOnly()
				g.store.commit(-1)
			}
			panel.wantOnly("offline 1", "online 0")
			g.store.commit(-1)
			panel.wantOnly()
		})
	}
}

// QoS 0 reaches subscribers whatever keeps it from being stored, as long as that is temporary.
func TestQoS0WithoutARecord(t *testing.T) {
	for cause, want := range map[error][]string{ingest.ErrUnavailable: {"x 0"}, ingest.ErrFull: {"x 0"}, ingest.ErrTooLarge: nil} {
		synctest.Test(t, func(t *testing.T) {
			g := start(t, inMemory)
			panel := g.connect(packet.V311, "panel")
			panel.subscribe("#", 1)
			g.store.appendError = cause
			g.connect(packet.V311, "sensor").publish("level", 0, 0)
			synctest.Wait()
			panel.wantOnly(want...)
		})
	}
}

package mqtt

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

func TestSubscribersGetWhatIsPublishedFromNowOn(t *testing.T) {
	forVersions(t, func(t *testing.T, v packet.Version) {
		g := start(t)
		pub, sub := g.connect(v, "pub"), g.connect(v, "sub")
		pub.publish("plant/early", 1, 1)
		g.store.commitNext(1)
		pub.expectAck(packet.TypePuback)

		if r := sub.subscribe("plant/#", 1); r != packet.GrantedQoS1 {
			t.Fatalf("got %v, want QoS 1", r)
		}
		pub.publish("plant/temp", 1, 2)
		g.store.commitNext(1)
		p := sub.expectPublish()
		type summary struct {
			Topic       string
			QoS         byte
			Retain, Dup bool
		}
		got := summary{string(p.Topic), p.QoS, p.Retain, p.Dup}
		want := summary{Topic: "plant/temp", QoS: 1, Retain: false, Dup: false}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("PUBLISH (-want +got):\n%s", diff)
		}
		if p.PacketID == 0 {
			t.Error("p.PacketID is 0")
		}
		pub.publish("elsewhere", 1, 3)
		pub.publish("plant", 0, 0)
		g.store.commitNext(2)
		if p := sub.expectPublish(); string(p.Topic) != "plant" || p.QoS != 0 {
			t.Errorf("got %s with QoS %d, want plant with 0", p.Topic, p.QoS)
		}
		if ack := sub.unsubscribe("plant/#", "never"); v == packet.V5 && string(ack.Reasons) != "\x00\x11" {
			t.Errorf("got % x, want 00 11", ack.Reasons)
		}
		if n := g.fanout.Partitions(); n != 0 {
			t.Errorf("%d partitions are read without subscribers, want 0", n)
		}
	})
}

// Filters beyond the limit are rejected even if they are identical, so that a SUBSCRIBE cannot keep the
// server busy.
func TestSubackReasons(t *testing.T) {
	g := start(t, func(c *setup) { c.Limits.Subscriptions = 3 })
	for v, want := range map[packet.Version]string{packet.V311: "\x02\x02\x02\x80\x80", packet.V5: "\x02\x02\x02\x97\x97"} {
		for _, filters := range []string{"a b/# $share/g/t c d", "a a a a a"} {
			c := g.connect(v, "dev")
			c.sendSubscribe(2, strings.Fields(filters)...)
			if got := c.expectSuback(packet.TypeSuback).Reasons; string(got) != want {
				t.Errorf("%s, %s: got % x, want % x", v, filters, got, want)
			}
		}
	}
}

func TestOverlappingFiltersDeliverOnce(t *testing.T) {
	g := autoCommit(start(t))
	c := g.connect(packet.V311, "dev")
	c.subscribe("a/#", 0)
	c.subscribe("a/+", 1)
	c.subscribe("#", 0)
	c.publish("a/b", 0, 0)
	c.publish("last", 0, 0)
	c.expectTopic("a/b")
	c.expectTopic("last")
}

func TestDeliveredProperties(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory, func(c *setup) {
			c.SiteName = "north"
			c.RouteList = []record.Route{{Filter: "#", Stream: "s", Key: "constant"}}
		})
		sub, old, pub := g.connect(packet.V5, "sub"), g.connect(packet.V311, "old"), g.connect(packet.V5, "pub")
		sub.subscribe("t", 1|8) // retain as published
		old.subscribe("t", 1)
		pub.publish("t", 2, 1, func(p *packet.Publish) {
			p.Retain = true
			p.Properties.SetField(packet.ContentType, []byte("text/plain"))
			p.Properties.SetField(packet.ResponseTopic, []byte("r"))
			p.Properties.SetField(packet.CorrelationData, []byte{7})
			p.Properties.SetNumber(packet.PayloadFormatIndicator, 1)
			p.Properties.SetNumber(packet.MessageExpiryInterval, 100)
			p.Properties.AddUserProperty("k", "1")
			p.Properties.AddUserProperty("k", "2")
		})
		g.store.await(1)
		time.Sleep(10 * time.Second)
		g.store.commit(1)
		p := sub.expectDelivery()
		var users string
		for k, v := range p.Properties.UserProperties() {
			users += fmt.Sprintf("%s=%s ", k, v)
		}
		expiry := p.Properties.Number(packet.MessageExpiryInterval, 0)
		type summary struct {
			Retain                                      bool
			QoS                                         byte
			Topic, Users                                string
			Expiry                                      uint32
			ContentType, ResponseTopic, CorrelationData string
			PayloadFormatIndicator                      uint32
		}
		got := summary{
			p.Retain,
			p.QoS,
			string(p.Topic),
			users,
			expiry,
			string(p.Properties.Field(packet.ContentType)),
			string(p.Properties.Field(packet.ResponseTopic)),
			string(p.Properties.Field(packet.CorrelationData)),
			p.Properties.Number(packet.PayloadFormatIndicator, 0),
		}
		want := summary{
			Retain:                 true,
			QoS:                    1,
			Topic:                  "t",
			Users:                  "k=1 k=2 ",
			Expiry:                 90,
			ContentType:            "text/plain",
			ResponseTopic:          "r",
			CorrelationData:        "\x07",
			PayloadFormatIndicator: 1,
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("PUBLISH (-want +got):\n%s", diff)
		}
		if p := old.expectPublish(); p.Retain || p.QoS != 1 || string(p.Payload) != "x" {
			t.Errorf("got %+v, want x with QoS 1, not retained", p)
		}
	})
}

func TestNoLocal(t *testing.T) {
	g := autoCommit(start(t))
	c, other := g.connect(packet.V5, "me"), g.connect(packet.V5, "other")
	c.subscribe("#", 1|4)
	c.publish("mine", 0, 0)
	g.store.commitNext(1)
	other.publish("theirs", 0, 0)
	c.expectTopic("theirs")
}

func TestSubscriberWindow(t *testing.T) {
	g := start(t)
	sub := g.connect(packet.V5, "sub", withNumber(packet.ReceiveMaximum, 3))
	sub.subscribe("#", 1)
	pub := g.connect(packet.V311, "pub")
	for id := range uint16(20) {
		pub.publish(fmt.Sprint("t/", id), 1, id+1)
	}
	g.store.commitNext(20)
	var inflight []uint16
	for got := 0; got < 20; {
		for len(inflight) < 3 && got < 20 {
			p := sub.expectDelivery()
			if want := fmt.Sprint("t/", got); string(p.Topic) != want {
				t.Fatalf("got %s, want %s", p.Topic, want)
			}
			inflight = append(inflight, p.PacketID)
			got++
		}
		sub.ping() // no further delivery, since the window is full
		for _, id := range inflight {
			sub.sendAck(packet.TypePuback, id)
		}
		inflight = inflight[:0]
	}
}

// The client and the server use the same packet ID for different messages. The delivery with ID 1 is never
// acknowledged.
func TestSamePacketIDInBothDirections(t *testing.T) {
	c := autoCommit(start(t)).connect(packet.V311, "dev")
	c.subscribe("#", 1)
	for _, topic := range []string{"a", "b"} {
		c.publish(topic, 1, 1)
		c.expectPubackAndDelivery()
	}
}

// expectPubackAndDelivery expects a PUBACK and a PUBLISH, in either order.
func (c *client) expectPubackAndDelivery() {
	c.t.Helper()
	got := map[packet.Type]bool{}
	for range 2 {
		h, _, err := c.next()
		c.check(err)
		got[h.Type] = true
	}
	if !got[packet.TypePuback] || !got[packet.TypePublish] {
		c.t.Fatalf("got %v, want PUBACK and PUBLISH", got)
	}
}

// A slow subscriber still receives every message, and the publisher gets its acks immediately.
func TestSlowSubscribers(t *testing.T) {
	const messages = 40
	for qos := range packet.Options(2) {
		t.Run(fmt.Sprint("QoS ", qos), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := autoCommit(start(t, inMemory, func(c *setup) { c.Limits.QueueMessages = 10 }))
				sub := g.connect(packet.V5, "sub", withNumber(packet.ReceiveMaximum, 2))
				sub.subscribe("#", qos)
				pub := g.connect(packet.V311, "pub")
				for id := range uint16(messages) {
					pub.publish(fmt.Sprint(id), 1, id+1, withPayload(make([]byte, outputHighWater)))
					pub.expectAckOf(packet.TypePuback, id+1)
					synctest.Wait()
				}
				for id := range messages {
					sub.expectTopic(fmt.Sprint(id))
				}
			})
		})
	}
}

// Subscribers wait while a log is unreadable. They miss only corrupt records.
func TestUnreadableRecords(t *testing.T) {
	g := start(t)
	c := g.connect(packet.V311, "dev")
	c.subscribe("#", 0)
	log := g.store.log(metadata.PartitionID{Stream: "mqtt"})
	log.setReadError(&segstore.CorruptError{LastOffset: 0, Cause: errors.New("wrong checksum")})
	log.append(batch.Record{Key: []byte("lost")})
	await.True(t, func() bool { return g.count.deliveryMissed.Get() == 1 }, "the missed record")
	log.setReadError(errors.New("its gateway is unreachable"))
	log.append(batch.Record{Key: []byte("late")})
	log.setReadError(nil)
	log.append(batch.Record{Key: []byte("found")})
	for _, want := range []string{"late", "found"} {
		c.expectTopic(want)
	}
}

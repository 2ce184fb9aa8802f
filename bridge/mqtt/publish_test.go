package mqtt

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

func TestPubackOnlyAfterCommit(t *testing.T) {
	forVersions(t, func(t *testing.T, v packet.Version) {
		g := start(t)
		c := g.connect(v, "dev")
		c.publish("plant/temp", 1, 7)
		g.store.await(1)
		c.ping() // no PUBACK arrives before the PINGRESP
		g.store.commit(1)
		c.expectAckOf(packet.TypePuback, 7)
		if got := g.store.records("mqtt"); len(got) != 1 || string(got[0].Key) != "plant/temp" || string(got[0].Value) != "x" {
			t.Errorf("got %+v, want one record with key plant/temp", got)
		}
	})
}

func TestDroppedQoS0IsCounted(t *testing.T) {
	g := start(t)
	g.store.mu.Lock()
	g.store.appendError = ingest.ErrFull
	g.store.mu.Unlock()
	c := g.connect(packet.V311, "dev")
	c.publish("a", 0, 0)
	c.ping() // still connected
	if got := g.count.dropped.Get(); got != 1 {
		t.Errorf("%d dropped messages counted, want 1", got)
	}
}

func TestQoS2(t *testing.T) {
	forVersions(t, func(t *testing.T, v packet.Version) {
		g := start(t)
		c := g.connect(v, "dev")
		c.publish("a", 2, 5)
		g.store.await(1)
		c.publish("a", 2, 5, func(p *packet.Publish) { p.Dup = true }) // resent before the commit
		c.ping()
		g.store.commit(-1)
		c.expectAckOf(packet.TypePubrec, 5)
		c.publish("a", 2, 5, func(p *packet.Publish) { p.Dup = true }) // PUBREC was lost
		c.expectAck(packet.TypePubrec)
		for range 2 { // the second PUBREL simulates a lost PUBCOMP
			c.sendAck(packet.TypePubrel, 5)
			if ack := c.expectAck(packet.TypePubcomp); ack.PacketID != 5 {
				t.Errorf("got packet id %d, want 5", ack.PacketID)
			}
		}
		g.expectRecords(1)
		c.publish("a", 2, 5) // a new message with the same packet ID
		g.store.commitNext(1)
		c.expectAck(packet.TypePubrec)
		g.expectRecords(2)
	})
}

func TestQoS1ResentBeforeCommitIsStoredOnce(t *testing.T) {
	g := start(t)
	c := g.connect(packet.V311, "dev")
	c.publish("a", 1, 5)
	c.publish("a", 1, 5, func(p *packet.Publish) { p.Dup = true })
	c.ping()
	g.store.commit(-1)
	c.expectAck(packet.TypePuback)
	c.ping() // no second PUBACK
	g.expectRecords(1)
}

func TestPubrelBeforePubrecIsRejected(t *testing.T) {
	g := start(t)
	c := g.connect(packet.V5, "dev")
	c.publish("a", 2, 5)
	c.sendAck(packet.TypePubrel, 5)
	c.expectEnd(packet.ProtocolError)
}

// Records are committed in random order, but the acks are sent in publish order.
func TestAckOrder(t *testing.T) {
	for seed := range uint64(12) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 3))
			g := start(t)
			c := g.connect(versions[seed%2], "dev")
			var want []string
			for round := range 4 {
				n := 1 + rng.IntN(60)
				for i := range n {
					id, qos := uint16(round*100+i+1), byte(1+rng.IntN(2))
					c.publish(fmt.Sprint("t/", rng.IntN(9)), qos, id)
					want = append(want, fmt.Sprint(id, " QoS ", qos))
				}
				g.store.await(n)
				g.store.commitShuffled(rng)
			}
			var got []string
			for range want {
				h, body, err := c.next()
				c.check(err)
				var ack packet.Ack
				c.check(ack.Decode(c.v, body))
				got = append(got, fmt.Sprint(ack.PacketID, " QoS ", map[packet.Type]int{packet.TypePuback: 1, packet.TypePubrec: 2}[h.Type]))
			}
			if !slices.Equal(got, want) {
				t.Errorf("got  %v\nwant %v", got, want)
			}
		})
	}
}

func TestAcksNone(t *testing.T) {
	g := start(t, func(c *setup) {
		c.RouteList = []record.Route{{Filter: "#", Stream: "fast", Acks: metadata.AcksNone}}
	})
	c := g.connect(packet.V311, "dev")
	c.publish("a", 1, 3)
	c.expectAckOf(packet.TypePuback, 3)
	g.store.commit(-1)
	c.ping() // no second PUBACK
}

// A client sends more messages than the Receive Maximum. The server reads the rest after the first ones are
// committed.
func TestReceiveMaximum(t *testing.T) {
	forVersions(t, func(t *testing.T, v packet.Version) {
		g := start(t, func(c *setup) { c.Limits.ReceiveMaximum = 4 })
		c := g.connect(v, "dev")
		for id := range uint16(40) {
			c.publish("a", 1, id+1)
		}
		for acked := 0; acked < 40; acked += 4 {
			g.store.await(4)
			select {
			case <-g.store.arrived:
				t.Fatal("more messages were read than the Receive Maximum")
			default:
			}
			g.store.commit(-1)
			for i := range 4 {
				if ack := c.expectAck(packet.TypePuback); int(ack.PacketID) != acked+i+1 {
					t.Fatalf("got packet id %d, want %d", ack.PacketID, acked+i+1)
				}
			}
		}
	})
}

// An MQTT 5 client exceeds the Receive Maximum. The specification requires the server to disconnect it, which
// the server does once all of its messages are complete. A client that resumes a session stays connected,
// because it may be sending a backlog from an outage.
func TestReceiveMaximumExceeded(t *testing.T) {
	for _, isNew := range []bool{true, false} {
		t.Run(fmt.Sprint("clean start ", isNew), func(t *testing.T) {
			g := autoCommit(start(t, func(c *setup) { c.Limits.ReceiveMaximum = 4 }))
			c := g.connect(packet.V5, "dev", func(p *packet.Connect) { p.CleanStart = isNew })
			const count = 10
			for id := range uint16(count) {
				c.publish("a", 2, id+1)
			}
			var releases []byte
			for range count {
				releases = packet.AppendAck(releases, c.v, packet.TypePubrel, c.expectAck(packet.TypePubrec).PacketID, packet.Success)
			}
			c.write(releases)
			for range count {
				c.expectAck(packet.TypePubcomp)
			}
			if isNew {
				c.expectEnd(packet.ReceiveMaximumExceeded)
			} else {
				c.ping()
			}
			g.expectRecords(count)
		})
	}
}

func TestTopicAliases(t *testing.T) {
	g := autoCommit(start(t))
	c := g.connect(packet.V5, "dev")
	c.publish("first", 1, 1, withAlias(3))
	c.publish("", 1, 2, withAlias(3))
	c.publish("second", 1, 3, withAlias(3))
	c.publish("", 1, 4, withAlias(3))
	for range 4 {
		c.expectAck(packet.TypePuback)
	}
	var keys []string
	for _, r := range g.store.records("mqtt") {
		keys = append(keys, string(r.Key))
	}
	if got := strings.Join(keys, " "); got != "first first second second" {
		t.Errorf("got keys %s, want first first second second", got)
	}
	c.publish("", 1, 5, withAlias(4))
	c.expectEnd(packet.ProtocolError)

	c = g.connect(packet.V5, "dev")
	c.publish("a", 1, 1, withAlias(maxTopicAliases+1))
	c.expectEnd(packet.TopicAliasInvalid)
}

func TestHeaders(t *testing.T) {
	var synced atomic.Bool
	synced.Store(true)
	g := start(t, func(c *setup) {
		c.SiteName = "north"
		c.ClockMark = func(dst []byte, now time.Time) []byte {
			if synced.Load() {
				return dst
			}
			return batch.AppendClockMark(dst, "b007", 12345)
		}
		c.RouteList = []record.Route{
			{Filter: "keyed/#", Stream: "mqtt", Key: "{clientid}", Tombstone: true},
			{Filter: "#", Stream: "mqtt"},
		}
	})
	g.store.auto.Store(true)
	c := g.connect(packet.V5, "dev")
	c.publishAcked("t", 1)
	c.publish("t", 2, 2, func(p *packet.Publish) { p.Retain, p.Dup = true, true })
	c.expectAck(packet.TypePubrec)
	c.publishAcked("keyed/x", 3, withPayload(nil))
	c.publish("t", 1, 4, func(p *packet.Publish) {
		p.Payload = nil
		p.Properties.SetField(packet.ContentType, []byte("text/plain"))
		p.Properties.SetField(packet.ResponseTopic, []byte("r/t"))
		p.Properties.SetField(packet.CorrelationData, []byte{1})
		p.Properties.SetNumber(packet.PayloadFormatIndicator, 1)
		p.Properties.SetNumber(packet.MessageExpiryInterval, 4294967295)
		for _, kv := range [][2]string{{"b", "1"}, {"mqtt.qos", "9"}, {"a", "2"}, {"cistern.site", "evil"}, {"cistern.replayed", "x"}, {"b", "3"}} {
			p.Properties.AddUserProperty(kv[0], kv[1])
		}
	})
	c.expectAck(packet.TypePuback)
	synced.Store(false) // applies to the next message
	c.publish("t", 0, 0)
	c.ping()
	g.store.await(5)

	want := []string{
		`t "x" [mqtt.topic=t cistern.site=north]`,
		`t "x" [mqtt.qos=2 mqtt.retain=1 mqtt.dup=1 mqtt.topic=t cistern.address=127.0.0.1 cistern.site=north]`,
		`dev null [mqtt.topic=keyed/x cistern.site=north]`,
		"t \"\" [mqtt.topic=t content-type=text/plain mqtt.response-topic=r/t mqtt.correlation-data=\x01 mqtt.payload-format=1 mqtt.expiry=4294967295 b=1 a=2 b=3 cistern.site=north]",
		`t "x" [mqtt.qos=0 mqtt.topic=t cistern.site=north cistern.clock=unset b007 12345]`,
	}
	g.store.commit(-1)
	records := g.store.records("mqtt")
	if len(records) != len(want) {
		t.Fatalf("%d records, want %d", len(records), len(want))
	}
	for i, r := range records {
		if got := describe(&r); got != want[i] {
			t.Errorf("record %d\ngot  %s\nwant %s", i, got, want[i])
		}
		if r.Timestamp < 1_600_000_000_000 {
			t.Errorf("record %d: timestamp %d", i, r.Timestamp)
		}
	}
	if got := g.count.reservedNames.Get(); got != 3 {
		t.Errorf("%d reserved names counted, want 3", got)
	}
}

// A PUBLISH travels from the network to the Appender without any allocation.
func TestPublishAllocatesNothing(t *testing.T) {
	g := start(t, func(c *setup) { c.Appender = &intervalAppender{}; c.SiteName = "north" })
	c := newConn(g.Server, g.dial(packet.V5).nc, anonymousListener)
	c.version, c.client, c.router = packet.V5, "dev", g.config.Routes.Router()
	c.loadPermissions()
	c.addToRoster(0, false)
	p := packet.Publish{Topic: []byte("plant/line3/temp"), QoS: 1, PacketID: 1, Payload: make([]byte, 256)}
	p.Properties.SetField(packet.ContentType, []byte("application/json"))
	p.Properties.AddUserProperty("unit", "C")
	whole := p.AppendTo(nil, packet.V5)
	h, n, _ := packet.ParseHeader(whole)
	c.closed = true // nothing is written
	allocs := testing.AllocsPerRun(1000, func() {
		if err := c.publish(h, whole[n:]); err != nil {
			t.Fatal(err)
		}
		c.output.buf.b, c.output.responses = c.output.buf.b[:0], 0
	})
	if allocs != 0 {
		t.Errorf("%v allocations per PUBLISH, want 0", allocs)
	}
}

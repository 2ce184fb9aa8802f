package mqtt

import (
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"testing"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
)

func TestInvalidPacketsCloseConnection(t *testing.T) {
	for _, tc := range []struct {
		name string
		b    string
		want packet.Reason
	}{
		{"256 MiB announced", "\x30\xff\xff\xff\x7f", packet.PacketTooLarge},
		{"truncated SUBSCRIBE", "\x82\x05\x00\x01\x00\x00\x03", packet.MalformedPacket},
		{"packet type 0", "\x00\x00", packet.MalformedPacket},
		{"a second CONNECT", "\x10\x0d\x00\x04MQTT\x05\x02\x00\x00\x00\x00\x00", packet.ProtocolError},
		{"a server's packet", "\xd0\x00", packet.ProtocolError},
		{"AUTH", "\xf0\x00", packet.ProtocolError},
		{"QoS 3", "\x36\x00", packet.MalformedPacket},
		{"wildcard in PUBLISH", "\x30\x04\x00\x01#\x00", packet.TopicNameInvalid},
		{"subscription id in PUBLISH", "\x30\x06\x00\x01a\x02\x0b\x01", packet.ProtocolError},
		{"PINGREQ with a body", "\xc0\x01x", packet.MalformedPacket},
	} {
		t.Run(tc.name, func(t *testing.T) {
			g := start(t)
			c := g.connect(packet.V5, "dev")
			c.write([]byte(tc.b))
			c.expectEnd(tc.want)
			g.connect(packet.V5, "dev").ping() // the server still accepts clients
		})
	}
}

func TestTooLargeConnect(t *testing.T) {
	g := start(t)
	c := g.dial(packet.V5)
	c.write([]byte{0x10, 0xff, 0xff, 0xff, 0x7f})
	c.expectClosed()
}

func TestLargestPacket(t *testing.T) {
	g := autoCommit(start(t))
	c := g.connect(packet.V311, "dev")
	c.publishAcked("a", 1, withPayload(make([]byte, MaxPacketBytes-10)))
	c.publish("a", 1, 2, withPayload(make([]byte, MaxPacketBytes-9))) // it can't be kept, so it gets no ack
	c.publish("a", 1, 3)
	c.expectAckOf(packet.TypePuback, 3)
	g.expectRecords(2)
	g.wantKept(t, 0)
}

// A client that sends pings and never reads the responses is disconnected.
func TestClientThatNeverReads(t *testing.T) {
	g := start(t, func(c *setup) { c.Limits.OutputBytes = 2048 })
	c := g.connect(packet.V311, "dev")
	c.nc.(*net.TCPConn).SetReadBuffer(4096)
	pings := make([]byte, 0, 64<<10)
	for len(pings) < cap(pings) {
		pings = packet.AppendPingreq(pings)
	}
	for i := 0; ; i++ {
		c.nc.SetWriteDeadline(time.Now().Add(await.Limit))
		if _, err := c.nc.Write(pings); err != nil {
			if e, ok := err.(net.Error); ok && e.Timeout() {
				t.Fatal("the client was not closed")
			}
			return
		}
		if i > 10_000 {
			t.Fatal("the client was not closed")
		}
	}
}

// A client uses the same packet ID for several messages in flight. Each message is acknowledged.
func TestPacketIDReuse(t *testing.T) {
	g := start(t)
	c := g.connect(packet.V311, "dev")
	for range 3 {
		c.publish("a", 1, 1)
	}
	g.store.commitNext(3)
	for range 3 {
		c.expectAck(packet.TypePuback)
	}
}

// A client sends QoS 2 messages but never a PUBREL. It is disconnected when the memory for packet IDs is
// exhausted.
func TestQoS2WithoutPubrelIsBounded(t *testing.T) {
	g := autoCommit(start(t, func(c *setup) { c.Limits.MemoryBytes = 64 << 10 }))
	c := g.connect(packet.V311, "dev")
	go func() {
		for id := range uint16(packet.MaxPacketIDs) {
			p := packet.Publish{Topic: []byte("a"), QoS: 2, PacketID: id + 1}
			if _, err := c.nc.Write(p.AppendTo(nil, c.v)); err != nil {
				return
			}
		}
	}()
	for acked := 0; ; acked++ {
		if _, _, err := c.next(); err != nil {
			if acked < unreservedIDs {
				t.Errorf("closed after %d messages, want at least %d", acked, unreservedIDs)
			}
			break
		}
		if acked > 64<<10/idBytes+unreservedIDs {
			t.Fatalf("%d PUBRECs, want a closed connection", acked)
		}
	}
	c.nc.Close()
	g.stop()
	if left := g.memory.used.Load() + g.memory.longLived.used.Load(); left != 0 {
		t.Errorf("%d bytes are still reserved, want 0", left)
	}
}

// Clients send randomly corrupted packets and disconnect. The server still accepts other clients.
func TestCorruptPackets(t *testing.T) {
	g := autoCommit(start(t))
	for seed := range uint64(60) {
		rng := rand.New(rand.NewPCG(seed, 4))
		v := versions[seed%2]
		sent := (&packet.Connect{Version: v, CleanStart: true, ClientID: fmt.Append(nil, "d", seed)}).AppendTo(nil)
		first := len(sent)
		for i := range 20 {
			p := packet.Publish{Topic: []byte("a/b"), QoS: byte(i % 3), Payload: make([]byte, rng.IntN(300))}
			if p.QoS > 0 {
				p.PacketID = uint16(i + 1)
			}
			sent = p.AppendTo(sent, v)
			sub := packet.Subscribe{PacketID: uint16(i + 100)}
			sub.Add("a/#", 1)
			sent = sub.AppendTo(sent, v)
		}
		for range rng.IntN(5) {
			sent[first+rng.IntN(len(sent)-first)] = byte(rng.Uint32())
		}
		nc, err := net.Dial("tcp", g.addr)
		if err != nil {
			t.Fatal(err)
		}
		nc.Write(sent[:rng.IntN(len(sent))+1])
		nc.Close()
	}
	c := g.connect(packet.V5, "last")
	c.ping()
}

// Topic aliases and subscriptions count toward the shared memory limit. When a client disconnects, all of its
// memory is released.
func TestMemoryBudget(t *testing.T) {
	g := start(t, func(c *setup) { c.Limits.MemoryBytes = 1 << 20 })
	c := g.connect(packet.V5, "aliases")
	for n := uint32(1); n <= 32; n++ {
		p := packet.Publish{Topic: []byte(strings.Repeat("x", 60_000)), Payload: []byte("x")}
		p.Properties.SetNumber(packet.TopicAlias, n)
		c.nc.Write(p.AppendTo(nil, c.v)) // fails if the connection is closed first
	}
	c.expectEnd(packet.QuotaExceeded)
	if left := g.memory.used.Load() + g.memory.longLived.used.Load(); left != 0 {
		t.Errorf("%d bytes are reserved after the DISCONNECT, want 0", left)
	}
	c.nc.Close()

	c = g.connect(packet.V5, "filters")
	rejected := false
	for n := range g.limits.Subscriptions {
		r := c.subscribe(fmt.Sprint(n, strings.Repeat("/x", 120)), 0)
		rejected = rejected || r == packet.QuotaExceeded
	}
	if !rejected {
		t.Error("subscriptions of 3 MB were granted, with a limit of 1 MiB")
	}
	c.nc.Close()
	g.stop()
	if left := g.memory.used.Load() + g.memory.longLived.used.Load(); left != 0 {
		t.Errorf("%d bytes are still reserved, want 0", left)
	}
}

// Subscriptions cannot use up all of the shared memory, so clients can still publish.
func TestSubscriptionsLeaveMemory(t *testing.T) {
	g := start(t, func(c *setup) { c.Limits.MemoryBytes = 1 << 20 })
	c := g.connect(packet.V5, "filters")
	for _, levels := range []int{100, 0} {
		for n := 0; c.subscribe(fmt.Sprint(n, strings.Repeat("/x", levels)), 0) != packet.QuotaExceeded; n++ {
		}
	}
	if left := g.limits.MemoryBytes - int(g.memory.used.Load()+g.memory.longLived.used.Load()); left < g.limits.MemoryBytes/5 {
		t.Errorf("%d bytes are left for packets, want a fifth of the memory", left)
	}
}

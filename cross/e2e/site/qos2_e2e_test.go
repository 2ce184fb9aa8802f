//go:build e2e

package site

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
)

// meter is a device that sends QoS 2 messages one after the other, all with packet id 1.
type meter struct {
	t    *testing.T
	s    *Site
	conn net.Conn
	in   *packet.Reader
}

// connect resumes the session on a gateway.
func (m *meter) connect(g *Gateway) {
	m.t.Helper()
	connect := packet.Connect{Version: packet.V311, ClientID: []byte("meter"), KeepAlive: 60}
	await.True(m.t, func() bool {
		ctx, cancel := context.WithTimeout(m.t.Context(), dialTimeout)
		defer cancel()
		var err error
		if m.conn, err = m.s.DeviceHost.dial(ctx, g.Address); err != nil {
			return false
		}
		m.in = packet.NewReader(m.conn, packet.MaxRemainingLength, nil)
		m.write(connect.AppendTo(nil))
		h, body, err := m.next()
		if err == nil && h.Type == packet.TypeConnack && body[1] == 0 {
			return true
		}
		m.conn.Close()
		return false
	}, "the meter at %s", g.Gateway.Name)
}

func (m *meter) write(b []byte) { m.conn.Write(b) } // an error surfaces when the response is read

func (m *meter) next() (packet.Header, []byte, error) {
	m.conn.SetReadDeadline(time.Now().Add(await.Limit))
	return m.in.Next()
}

// deliver sends a PUBLISH until a PUBREC arrives, then a PUBREL until a PUBCOMP arrives. It returns false if
// the connection closes before the PUBCOMP, in which case the meter reconnects and continues with repeated
// set. received is set when the PUBREC arrives.
func (m *meter) deliver(payload string, repeated bool, received *bool) bool {
	for {
		if *received {
			m.write(packet.AppendAck(nil, packet.V311, packet.TypePubrel, 1, packet.Success))
		} else {
			p := packet.Publish{Topic: []byte("meter/7"), QoS: 2, PacketID: 1, Payload: []byte(payload), Dup: repeated}
			m.write(p.AppendTo(nil, packet.V311))
		}
		h, _, err := m.next()
		switch {
		case err != nil:
			return false
		case h.Type == packet.TypePubcomp:
			return true
		case h.Type == packet.TypePubrec:
			*received = true
		}
	}
}

// A QoS 2 message is stored once, even if its gateway is killed during the handshake. (20 s)
func TestQoS2MessagesAreStoredOnce(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 2))
	m := &meter{t: t, s: s}
	r := newRand(31)
	at, sent := 0, 0
	m.connect(s.Gateways[at])
	for range normalOrLong(8, 100) {
		g := s.Gateways[at]
		delay := time.Duration(r.IntN(200)) * time.Millisecond
		killed := make(chan struct{})
		time.AfterFunc(delay, func() { g.Kill(); close(killed) })
		received := false
		for m.deliver(fmt.Sprint("reading ", sent), false, &received) {
			sent++
			received = false
		}
		<-killed
		at = (at + 1) % len(s.Gateways)
		await.True(t, func() bool { // a gateway closes the connection if the partition has no leader for a few seconds
			m.conn.Close()
			m.connect(s.Gateways[at])
			return m.deliver(fmt.Sprint("reading ", sent), true, &received)
		}, "the response of the next gateway")
		sent++
		must(t, g.Start(t.Context()))
		must(t, s.AwaitInSync(t.Context()))
	}
	m.conn.Close()
	stored, records := storedPayloads(t, s.Gateways[at], "meter/7"), 0
	for _, n := range stored {
		records += n
	}
	if records != sent || len(stored) != sent {
		t.Errorf("got %d records with %d different payloads, want %d", records, len(stored), sent)
	}
}

package source

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/client"

	"github.com/eclipse/paho.mqtt.golang/packets"
)

// The broker sends these bytes instead of SUBACK. The source must close the connection with an error and
// reconnect.
func TestMalformedPacketClosesConnection(t *testing.T) {
	packet := func(b ...byte) func(*brokerConn, uint16) { return func(p *brokerConn, _ uint16) { p.write(b...) } }
	for _, c := range []struct {
		name string
		send func(p *brokerConn, id uint16)
	}{
		{"SUBACK with too many codes (paho #758)", func(p *brokerConn, id uint16) { p.suback(id, 1, 1, 1) }},
		{"SUBACK without codes", func(p *brokerConn, id uint16) { p.suback(id) }},
		{"SUBACK with an invalid code", func(p *brokerConn, id uint16) { p.suback(id, 3) }},
		{"SUBACK twice", func(p *brokerConn, id uint16) { p.suback(id, 1); p.suback(id, 1) }},
		{"SUBACK of one byte", packet(0x90, 1, 0)},
		{"PUBACK without a PUBLISH", func(p *brokerConn, id uint16) { p.write(0x40, 2, byte(id>>8), byte(id)) }},
		{"PUBCOMP with the id of the subscription", func(p *brokerConn, id uint16) { p.write(0x70, 2, byte(id>>8), byte(id)) }},
		{"UNSUBACK", func(p *brokerConn, id uint16) { p.write(0xb0, 2, byte(id>>8), byte(id)) }},
		{"second CONNACK", packet(0x20, 2, 0, 0)},
		{"packet type 0", packet(0x00, 0)},
		{"packet type 15", packet(0xf0, 0)},
		{"length of five bytes", packet(0x30, 0xff, 0xff, 0xff, 0xff, 0x01)},
		{"SUBACK of 256 MiB", packet(0x90, 0xff, 0xff, 0xff, 0x7f)},
		{"PUBLISH with QoS 3", packet(0x36, 5, 0, 1, 'a', 0, 1)},
		{"empty PUBLISH", packet(0x32, 0)},
		{"PUBLISH with a topic longer than the packet", packet(0x32, 4, 0, 9, 'a', 'b')},
		{"PUBLISH without a packet id", packet(0x32, 3, 0, 1, 'a')},
		{"PUBLISH with packet id 0", packet(0x32, 5, 0, 1, 'a', 0, 0)},
		{"PUBLISH without a topic", packet(0x32, 4, 0, 0, 0, 1)},
		{"PUBLISH to a wildcard", packet(0x32, 5, 0, 1, '#', 0, 1)},
		{"PUBLISH to a topic with invalid UTF-8", packet(0x32, 5, 0, 1, 0xff, 0, 1)},
		{"PUBREL without a packet id", packet(0x62, 0)},
		{"PINGRESP with a body", packet(0xd0, 1, 0)},
		{"EOF inside a packet", func(p *brokerConn, _ uint16) { p.write(0x32, 10, 0); p.conn.Close() }},
		{"EOF inside a length", func(p *brokerConn, _ uint16) { p.write(0x32, 0x80); p.conn.Close() }},
		{"EOF inside a payload of 200 MiB", func(p *brokerConn, _ uint16) {
			p.write(append([]byte{0x32, 0x80, 0x80, 0x80, 0x64, 0, 1, 'a', 0, 1}, large(70_000)...)...)
			p.conn.Close()
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := &fakeAppender{}
				s, b, _ := start(t, testConfig, a)
				p := b.accept(true)
				subscribe := expect[*packets.SubscribePacket](p)
				began := time.Now()
				go c.send(p, subscribe.MessageID)
				p.awaitClose()
				if took := time.Since(began); took > 0 {
					t.Errorf("the connection was closed after %s, want immediately", took)
				}
				synctest.Wait()
				st := s.Status()
				if !st.ConnectedSince.IsZero() || (!strings.Contains(st.LastError, client.ErrProtocol.Error()) && !strings.Contains(st.LastError, "EOF")) {
					t.Errorf("status: got %+v, want no connection and an error", st)
				}
				p = b.serve(true)
				p.publish(1, 1)
				p.expectAcks(ids(1, 1)...)
			})
		})
	}
}

func TestFirstPacketMustBeConnack(t *testing.T) {
	for _, first := range [][]byte{
		{0x20, 2, 0, 6},           // an unknown code, which paho treats as success
		{0x20, 2, 0, 5},           // not authorized
		{0x20, 3, 0, 0, 0},        // MQTT 5
		{0x20, 2, 2, 0},           // reserved flag
		{0x20, 0},                 // too short: paho would panic
		{0xd0, 0},                 // PINGRESP
		{0x30, 4, 0, 1, 'a', 'b'}, // PUBLISH
	} {
		t.Run(fmt.Sprintf("% x", first), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, b, _ := start(t, testConfig, &fakeAppender{})
				p := <-b.conns
				expect[*packets.ConnectPacket](p)
				p.write(first...)
				p.awaitClose()
				synctest.Wait()
				if st := s.Status(); !strings.Contains(st.LastError, "connect: ") || strings.Contains(st.LastError, client.ErrPingTimeout.Error()) || !st.ConnectedSince.IsZero() {
					t.Errorf("status: got %+v, want no connection and a connect error", st)
				}
				b.serve(true)
			})
		})
	}
}

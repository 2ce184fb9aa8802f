// Package load is a load generator for MQTT servers. Its clients publish JSON records over MQTT 3.1.1, by
// default with QoS 1, and measure the latency of each PUBACK. Start with [Run].
//
// The clients are designed to use little CPU time, because they share a host with the server. For clients
// that reconnect and check for lost messages, see cross/internal/rig.
package load

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"time"
)

const (
	connectPacket   = 0x10
	connackPacket   = 0x20
	publishQoS0     = 0x30
	publishQoS1     = 0x32
	pubackPacket    = 0x40
	subscribePacket = 0x82
	subackPacket    = 0x90
	pingreqPacket   = 0xc0
	pingrespPacket  = 0xd0
	keepAlive       = 60 // seconds
	ackBytes        = 4
	responseTimeout = 30 * time.Second
)

// client is a single MQTT connection. It uses the packet IDs from 1 to its window size.
type client struct {
	conn  net.Conn
	opts  ConnectOptions
	in    *bufio.Reader
	topic string

	pool [][]byte    // payloads, used round-robin
	next int         // index of the next payload
	sent []time.Time // send time by packet ID; zero if the ID is free
	out  []byte      // packets for the next flush

	timeout time.Duration // bounds the wait for each response
}

// ConnectOptions holds the fields of a CONNECT packet that differ between clients.
type ConnectOptions struct {
	User, Password string // if User is empty, neither is sent
	HasSession     bool   // connect with clean session = 0

	noKeepAlive bool
}

// connect sends CONNECT and waits for the CONNACK. It closes conn on error.
func connect(conn net.Conn, timeout time.Duration, id, topic string, window int, pool [][]byte) (*client, error) {
	return connectAs(ConnectOptions{}, conn, timeout, id, topic, window, pool)
}

func connectAs(l ConnectOptions, conn net.Conn, timeout time.Duration, id, topic string, window int, pool [][]byte) (*client, error) {
	c := &client{conn: conn, opts: l, in: bufio.NewReader(conn), topic: topic, pool: pool, sent: make([]time.Time, window+1), timeout: timeout}
	if err := c.handshake(id); err != nil {
		conn.Close()
		return nil, fmt.Errorf("connecting %s to %s: %w", id, conn.RemoteAddr(), err)
	}
	return c, nil
}

func (c *client) handshake(id string) error {
	body := appendString(nil, "MQTT")
	flags := byte(0)
	if !c.opts.HasSession {
		flags |= 0x02 // clean session
	}
	if c.opts.User != "" {
		flags |= 0xc0
	}
	body = append(body, 4 /* 3.1.1 */, flags)
	seconds := uint16(keepAlive)
	if c.opts.noKeepAlive {
		seconds = 0
	}
	body = binary.BigEndian.AppendUint16(body, seconds)
	body = appendString(body, id)
	if c.opts.User != "" {
		body = appendString(appendString(body, c.opts.User), c.opts.Password)
	}
	packet := appendLength([]byte{connectPacket}, len(body))
	if _, err := c.conn.Write(append(packet, body...)); err != nil {
		return err
	}
	_ = c.conn.SetReadDeadline(time.Now().Add(c.timeout))
	var ack [4]byte
	if _, err := io.ReadFull(c.in, ack[:]); err != nil {
		return err
	}
	if ack[0] != connackPacket || ack[3] != 0 {
		return fmt.Errorf("got % x in response to CONNECT", ack)
	}
	return nil
}

// queue buffers a PUBLISH packet until the next flush. With id 0, it has QoS 0.
func (c *client) queue(id uint16, now time.Time) {
	c.queueMessage(id, c.topic, c.pool[c.next], now)
	c.next = (c.next + 1) % len(c.pool)
}

func (c *client) queueMessage(id uint16, topic string, payload []byte, now time.Time) {
	if id == 0 {
		c.out = appendLength(append(c.out, publishQoS0), 2+len(topic)+len(payload))
		c.out = append(appendString(c.out, topic), payload...)
		return
	}
	c.out = append(c.out, publishQoS1)
	c.out = appendLength(c.out, 2+len(topic)+2+len(payload))
	c.out = appendString(c.out, topic)
	c.out = binary.BigEndian.AppendUint16(c.out, id)
	c.out = append(c.out, payload...)
	c.sent[id] = now
}

func (c *client) flush() error {
	_, err := c.conn.Write(c.out)
	c.out = c.out[:0]
	return err
}

// acks waits for a PUBACK and appends its packet ID to ids, along with the IDs of any other PUBACKs that have
// already arrived.
func (c *client) acks(ids []uint16) ([]uint16, error) {
	_ = c.conn.SetReadDeadline(time.Now().Add(c.timeout))
	for first := true; first || c.in.Buffered() >= ackBytes; first = false {
		var b [ackBytes]byte
		if _, err := io.ReadFull(c.in, b[:]); err != nil {
			return ids, err
		}
		id := binary.BigEndian.Uint16(b[2:])
		puback := b[0] == pubackPacket && b[1] == 2
		inFlight := id != 0 && int(id) < len(c.sent) && !c.sent[id].IsZero()
		if !puback || !inFlight {
			return ids, fmt.Errorf("got % x, want a PUBACK for a message in flight", b)
		}
		ids = append(ids, id)
	}
	return ids, nil
}

// latency returns the time from PUBLISH to PUBACK and frees the packet ID.
func (c *client) latency(id uint16, now time.Time) time.Duration {
	d := now.Sub(c.sent[id])
	c.sent[id] = time.Time{}
	return d
}

func appendString(b []byte, s string) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(len(s)))
	return append(b, s...)
}

// appendLength appends n as an MQTT variable byte integer.
func appendLength(b []byte, n int) []byte {
	for ; n >= 0x80; n >>= 7 {
		b = append(b, byte(n)|0x80)
	}
	return append(b, byte(n))
}

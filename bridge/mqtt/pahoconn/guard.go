package pahoconn

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/eclipse/paho.mqtt.golang/packets"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
)

const (
	// MaxPacketBytes limits the size of the PUBLISH packets passed to paho. The guard truncates larger ones.
	MaxPacketBytes = metadata.MaxLargeBatchBytes

	guardBufferBytes = 16 << 10 // size of the read buffer, which batches small packets
	guardKeepBytes   = 64 << 10 // a larger packet buffer is not reused
)

// guard wraps the connection that paho uses. It validates each packet from the broker before paho sees it.
type guard struct {
	net.Conn
	client *Client
	in     *bufio.Reader

	hasConnack bool   // paho has received CONNACK
	packet     []byte // the last packet from the broker
	unread     []byte // the part of packet that paho has not read
	length     int    // body length of packet, as announced by the broker
	received   int    // body bytes received; less than length while packet is incomplete

	hasPinged atomic.Bool // paho has sent PINGREQ; see readPacket

	readCtx    context.Context // canceled when a read fails
	cancelRead context.CancelFunc
}

func newGuard(nc net.Conn, c *Client) *guard {
	g := &guard{Conn: nc, client: c, in: bufio.NewReaderSize(nc, guardBufferBytes)}
	g.readCtx, g.cancelRead = context.WithCancel(context.Background())
	return g
}

// Write writes one complete packet.
func (g *guard) Write(p []byte) (int, error) {
	if len(p) > 0 && p[0] == packets.Pingreq<<4 {
		g.hasPinged.Store(true)
	}
	_, err := g.Conn.Write(p) // see client.Dialer for the timeout
	if err != nil {
		g.client.lost(fmt.Errorf("write: %w", err))
		return 0, err
	}
	return len(p), nil
}

// Close closes the connection. Paho calls it after an error, after DISCONNECT, or if PINGRESP is missing.
func (g *guard) Close() error {
	g.client.lost(client.ErrPingTimeout)
	if g.client.clean.Load() {
		select {
		case <-g.readCtx.Done(): // the broker has closed the connection
		case <-time.After(g.client.config.CloseTimeout):
		}
	}
	return g.Conn.Close()
}

// Read returns the bytes of validated packets.
func (g *guard) Read(p []byte) (int, error) {
	if len(g.unread) == 0 {
		if err := g.readPacket(); err != nil {
			g.client.lost(err)
			g.cancelRead()
			return 0, err
		}
	}
	n := copy(p, g.unread)
	g.unread = g.unread[n:]
	return n, nil
}

// readPacket reads and validates the next packet. On a slow link, PINGRESP can be stuck behind a large packet
// for minutes, which would make paho close the connection. So if part of a packet arrives after a PINGREQ,
// readPacket gives paho a synthetic PINGRESP first.
func (g *guard) readPacket() error {
	if g.received == g.length {
		if err := g.readHeader(); err != nil {
			return err
		}
	}
	body := g.packet[len(g.packet)-min(g.length, MaxPacketBytes):]
	for g.received < g.length {
		var n int
		var err error
		if g.received < len(body) {
			n, err = g.in.Read(body[g.received:])
		} else {
			n, err = g.in.Discard(min(g.length-g.received, guardBufferBytes))
		}
		g.received += n
		switch {
		case g.received == g.length:
		case errors.Is(err, io.EOF):
			return io.ErrUnexpectedEOF
		case err != nil:
			return err
		case g.hasPinged.Swap(false):
			g.unread = packet.AppendPingresp(nil)
			return nil
		}
	}
	return g.accept(g.packet[0], body)
}

// readHeader reads a packet's fixed header and allocates space for its body.
func (g *guard) readHeader() error {
	first, err := g.in.ReadByte()
	if err != nil {
		return err
	}
	length, err := binary.ReadUvarint(g.in)
	if err != nil {
		return err
	}
	if !g.hasConnack && (first != packets.Connack<<4 || length != 2) {
		return fmt.Errorf("%w: the first packet is not an MQTT 3.1.1 CONNACK", client.ErrProtocol)
	}
	size := min(length, MaxPacketBytes)
	if length > packet.MaxRemainingLength || (size < length && first>>4 != packets.Publish) {
		return fmt.Errorf("%w: packet type %d of %d bytes", client.ErrProtocol, first>>4, length)
	}
	if cap(g.packet) > guardKeepBytes {
		g.packet = nil
	}
	g.packet = binary.AppendUvarint(append(g.packet[:0], first), size)
	g.packet = append(g.packet, make([]byte, size)...)
	g.length = int(length)
	g.received = 0
	return nil
}

// accept validates a complete packet and passes it to paho.
func (g *guard) accept(first byte, body []byte) error {
	if !g.isValid(first, body) {
		return fmt.Errorf("%w: unexpected or malformed packet, type %d, flags %#x, %d bytes", client.ErrProtocol, first>>4, first&0x0f, g.length)
	}
	if first == packets.Connack<<4 {
		if err := client.ConnackError(body[1]); err != nil {
			return err
		}
		g.client.accepted.Store(true)
	}
	if notify := g.client.config.Subscribed; notify != nil && first == packets.Suback<<4 {
		notify(time.Now())
	}
	g.unread = g.packet
	return nil
}

// isValid reports whether a packet is valid and expected.
func (g *guard) isValid(first byte, body []byte) bool {
	if first>>4 == packets.Publish {
		return new(packet.Publish).Decode(packet.V311, first&0x07, body) == nil // ignore DUP, which may always be set
	}
	switch first {
	case packets.Connack << 4: // paho treats unknown return codes as success
		first := !g.hasConnack
		g.hasConnack = true
		if !first || len(body) != 2 {
			return false
		}
		flags := body[0]
		code := body[1]
		return flags <= 1 && code <= packets.ErrRefusedNotAuthorised
	case packets.Pubrel<<4 | 2:
		return len(body) == 2
	case packets.Suback << 4:
		return g.checkSuback(body)
	case packets.Pingresp << 4:
		return len(body) == 0
	}
	return false
}

// checkSuback accepts exactly one SUBACK per SUBSCRIBE, with one return code per filter. Anything else causes
// a data race or a panic in paho.
func (g *guard) checkSuback(body []byte) bool {
	codes := int(g.client.subscribed.Swap(0))
	if codes == 0 || len(body) != 2+codes {
		return false
	}
	return !slices.ContainsFunc(body[2:], func(code byte) bool { return code > 2 && code != 0x80 })
}

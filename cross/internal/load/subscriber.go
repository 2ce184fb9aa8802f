package load

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"time"
)

// Subscriber counts the messages that it receives, and acknowledges those with QoS 1.
type Subscriber struct {
	c        *client
	received atomic.Int64
	done     chan error
}

// Subscribe connects to the broker at host:port, and returns once it has granted the subscription. qos is 0 or 1.
func Subscribe(address, filter string, qos byte) (*Subscriber, error) {
	conn, err := net.DialTimeout("tcp", address, connectTimeout)
	if err != nil {
		return nil, err
	}
	return subscribe(conn, filter, qos)
}

func subscribe(conn net.Conn, filter string, qos byte) (*Subscriber, error) {
	c, err := connectAs(ConnectOptions{noKeepAlive: true}, conn, connectTimeout, "load-subscriber", "", 0, nil)
	if err != nil {
		return nil, err
	}
	if err := c.subscribe(filter, qos); err != nil {
		conn.Close()
		return nil, fmt.Errorf("subscribing to %s: %w", filter, err)
	}
	_ = conn.SetReadDeadline(time.Time{})
	c.in = bufio.NewReaderSize(c.in, 64<<10) // one connection receives what all publishers send
	s := &Subscriber{c: c, done: make(chan error, 1)}
	go func() { s.done <- s.receive() }()
	return s, nil
}

func (c *client) subscribe(filter string, qos byte) error {
	body := append(appendString([]byte{0, 1 /* packet ID */}, filter), qos)
	c.out = append(appendLength(append(c.out, subscribePacket), len(body)), body...)
	if err := c.flush(); err != nil {
		return err
	}
	var ack [5]byte
	if _, err := io.ReadFull(c.in, ack[:]); err != nil {
		return err
	}
	if ack != [...]byte{subackPacket, 3, 0, 1, qos} {
		return fmt.Errorf("got % x, want a SUBACK with QoS %d", ack, qos)
	}
	return nil
}

// receive runs until the connection fails or is closed.
func (s *Subscriber) receive() error {
	const dupAndRetain = 0x09
	c := s.c
	var body []byte
	for {
		kind, err := c.in.ReadByte()
		if err != nil {
			return err
		}
		length, err := binary.ReadUvarint(c.in) // the same encoding as MQTT's variable byte integer
		if err != nil {
			return err
		}
		body = slices.Grow(body[:0], int(length))[:length]
		if _, err := io.ReadFull(c.in, body); err != nil {
			return err
		}
		switch kind &^ dupAndRetain {
		case publishQoS0:
		case publishQoS1:
			id := body[2+binary.BigEndian.Uint16(body):]
			c.out = append(c.out, pubackPacket, 2, id[0], id[1])
		default:
			return fmt.Errorf("got a packet of type %#x, want a PUBLISH", kind)
		}
		s.received.Add(1)
		// PUBACKs share a write, unless the next read may block.
		if len(c.out) > 0 && c.in.Buffered() < len(body) {
			if err := c.flush(); err != nil {
				return err
			}
		}
	}
}

// Received returns the number of messages so far.
func (s *Subscriber) Received() int64 { return s.received.Load() }

// Close disconnects. It returns an error if the connection had failed before. Call it only once.
func (s *Subscriber) Close() error {
	_ = s.c.conn.Close()
	if err := <-s.done; !errors.Is(err, net.ErrClosed) {
		return fmt.Errorf("the subscriber lost its connection: %w", err)
	}
	return nil
}

package client

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/retry"
)

// Link is a connection for a caller that subscribes. It sends PINGREQ while Next is blocked. Only one
// goroutine may read, but Send and Close are safe for concurrent use.
type Link struct {
	*packet.Reader
	Version packet.Version

	net      net.Conn
	clientID string
}

// Link converts c into a Link that sends PINGREQ every interval. Next returns [ErrPingTimeout] if nothing arrives
// within timeout of a PINGREQ. c.In must not be used afterward.
func (c *Conn) Link(interval, timeout time.Duration) *Link {
	interval = PingInterval(&c.Properties, interval)
	in := &pingingReader{net: c.Net, interval: interval, timeout: timeout, due: time.Now().Add(interval)}
	return &Link{Reader: packet.NewReader(io.MultiReader(c.In.Rest(), in), MaxResponseSize, nil), Version: c.Protocol.Version(),
		net: c.Net, clientID: c.clientID}
}

// Next reads the next packet like [ReadPacket]. It also returns a [*Rejection] if the broker sends
// DISCONNECT, and [ErrPingTimeout] if the broker stops responding.
func (l *Link) Next() (packet.Header, []byte, error) {
	h, body, err := ReadPacket(l.Reader)
	if err == nil && h.Type == packet.TypeDisconnect {
		err = DisconnectError(l.Version, body)
	}
	return h, body, ExplainHangUp(err, l.clientID)
}

// ReadPacket is like [packet.Reader.Next], except that it returns an oversized PUBLISH truncated, with
// Header.Truncated set. This lets the caller acknowledge the message, which the broker would otherwise resend on
// every connection. It returns [ErrProtocol] for an invalid packet. Other errors come from the network.
func ReadPacket(in *packet.Reader) (packet.Header, []byte, error) {
	h, body, err := in.Next()
	invalid, isInvalid := errors.AsType[*packet.Error](err)
	switch {
	case !isInvalid:
		return h, body, err
	case invalid.Reason == packet.PacketTooLarge && h.Type == packet.TypePublish:
		in.Truncate()
		return in.Next()
	}
	return h, nil, fmt.Errorf("%w: %w", ErrProtocol, err)
}

// ExplainHangUp annotates err with the likely reasons if the broker closed the connection without giving one.
func ExplainHangUp(err error, clientID string) error {
	if !retry.HungUp(err) {
		return err
	}
	return fmt.Errorf("the broker closed the connection; if this keeps happening, check its log for the reason, such as another client with the id %q, "+
		"a rate limit, a forbidden topic, or a message that is too large (%w)", clientID, err)
}

// Send writes one or more complete packets. It returns a network error if the write fails or makes no
// progress for 30 s.
func (l *Link) Send(packets []byte) error {
	_, err := l.net.Write(packets)
	return err
}

// Close closes the connection, which unblocks Next and Send.
func (l *Link) Close() { l.net.Close() }

// pingingReader reads from a connection and sends PINGREQ every interval. Any received byte counts as a
// response, since PINGRESP can be stuck behind a large message for minutes.
type pingingReader struct {
	net               net.Conn
	interval, timeout time.Duration
	due               time.Time // when the next PINGREQ is due
}

func (r *pingingReader) Read(b []byte) (int, error) {
	if time.Now().Before(r.due) {
		r.net.SetReadDeadline(r.due)
		if n, err := r.net.Read(b); n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
	}
	r.due = time.Now().Add(r.interval)
	if _, err := r.net.Write(packet.AppendPingreq(nil)); err != nil {
		return 0, err
	}
	r.net.SetReadDeadline(time.Now().Add(r.timeout))
	n, err := r.net.Read(b)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = ErrPingTimeout
	}
	return n, err
}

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

// Link is a connection for a caller that subscribes. It sends PINGREQ while Next waits. One goroutine reads, and any may call Send and Close.
type Link struct {
	*packet.Reader
	Version packet.Version
	QoS     byte // the highest that the broker supports
	Resumes bool // the broker had a session for the client id

	net      net.Conn
	clientID string
}

// Link turns c into a Link, which sends PINGREQ after each interval. Next returns ErrSilent if nothing arrives within timeout after that.
// c.In must not be used any more.
func (c *Conn) Link(interval, timeout time.Duration) *Link {
	interval = PingInterval(&c.Properties, interval)
	in := &pingingReader{net: c.Net, interval: interval, timeout: timeout, due: time.Now().Add(interval)}
	return &Link{Reader: packet.NewReader(io.MultiReader(c.In.Rest(), in), MaxResponseSize, nil), Version: c.Protocol.Version(),
		QoS: byte(c.Properties.Number(packet.MaximumQoS, 2)), Resumes: c.SessionPresent, net: c.Net, clientID: c.clientID}
}

// Next is ReadPacket. A DISCONNECT becomes a *Rejection.
func (l *Link) Next() (packet.Header, []byte, error) {
	h, body, err := ReadPacket(l.Reader)
	if err == nil && h.Type == packet.TypeDisconnect {
		err = DisconnectError(l.Version, body)
	}
	return h, body, ExplainHangUp(err, l.clientID)
}

// ReadPacket is packet.Reader.Next, but returns the beginning of a PUBLISH that is too large, with Header.Cut set. The caller can then
// acknowledge it, or the broker would send it again on each connection.
func ReadPacket(in *packet.Reader) (packet.Header, []byte, error) {
	h, body, err := in.Next()
	invalid, isInvalid := errors.AsType[*packet.Error](err)
	switch {
	case !isInvalid:
		return h, body, err
	case invalid.Reason == packet.PacketTooLarge && h.Type == packet.TypePublish:
		in.Cut()
		return in.Next()
	}
	return h, nil, fmt.Errorf("%w: %w", ErrProtocol, err)
}

// ExplainHangUp adds the likely reasons to err if the broker has closed the connection without giving one.
func ExplainHangUp(err error, clientID string) error {
	if !retry.HungUp(err) {
		return err
	}
	return fmt.Errorf("the broker ended the connection; if this repeats, read its log for the reason, such as another client with the id %q, "+
		"a rate limit, a forbidden topic, or a message that is too large (%w)", clientID, err)
}

// Send writes whole packets. It fails after 30 s without progress.
func (l *Link) Send(packets []byte) error {
	_, err := l.net.Write(packets)
	return err
}

// Close closes the connection, which ends Next and Send.
func (l *Link) Close() { l.net.Close() }

// pingingReader reads a connection, and sends PINGREQ after each interval. Any byte counts as an answer, since PINGRESP may wait
// behind a large message for minutes.
type pingingReader struct {
	net               net.Conn
	interval, timeout time.Duration
	due               time.Time // of the next PINGREQ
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
		err = ErrSilent
	}
	return n, err
}

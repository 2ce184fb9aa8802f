package mqttsink

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/retry"
)

// receiveMax is the number of messages that an MQTT 5 broker may send on a session before they are acknowledged.
const receiveMax = 32

// Link is a connection to the sink's broker for a caller that subscribes. It sends PINGREQ while Next waits. It is for one
// goroutine.
type Link struct {
	*packet.Reader
	Version packet.Version
	QoS     byte // the highest that the broker supports
	Resumes bool // the broker had a session for the client id

	net      net.Conn
	stop     func() bool // ends the wait for the context
	clientID string
}

// Resume waits until the uplink is up. Then it connects with a session that the broker keeps for ever. The link is closed when
// ctx ends.
func (s *Sink) Resume(ctx context.Context, clientID string) (*Link, error) {
	// The drain knows the broker's version. Attempts with this client id would hide that a session was lost.
	up, err := s.uplink.Await(ctx)
	if err != nil {
		return nil, err
	}
	own := s.withClientID(clientID)
	own.keepsSession, own.cfg.QoS = true, 2
	c, err := own.connectWith(ctx, up.version)
	return own.newLink(ctx, c, err)
}

// withClientID returns a sink with the settings of s, for another connection. It is not run.
func (s *Sink) withClientID(id string) *Sink {
	own := &Sink{cfg: s.cfg, broker: s.broker, timing: s.timing}
	own.cfg.ClientID = id
	own.uplink.Init(time.Now, s.cfg.Logger, drain.Uplink{})
	return own
}

// newLink returns the link for the result of a dial.
func (s *Sink) newLink(ctx context.Context, c *conn, err error) (*Link, error) {
	if err != nil {
		return nil, fmt.Errorf("connecting to %s as client %q: %w", s.broker.Address, s.cfg.ClientID, err)
	}
	in := &pingingReader{net: c.net, interval: c.ping, timeout: s.timing.answer, due: time.Now().Add(c.ping)}
	return &Link{Reader: packet.NewReader(io.MultiReader(c.in.Rest(), in), inBytesMax, nil), Version: c.version, QoS: c.qos, Resumes: c.resumes,
		net: c.net, stop: context.AfterFunc(ctx, func() { c.net.Close() }), clientID: s.cfg.ClientID}, nil
}

// Next is packet.Reader.Next. A DISCONNECT becomes an error with its reason.
func (l *Link) Next() (packet.Header, []byte, error) {
	h, body, err := l.Reader.Next()
	switch {
	case retry.HungUp(err):
		err = fmt.Errorf("the broker ended the connection; if this repeats, read its log for the reason, such as another client with the id %q (%w)", l.clientID, err)
	case err == nil && h.Type == packet.TypeDisconnect:
		var d packet.Disconnect
		if err = d.Decode(l.Version, body); err == nil {
			err = newRefusal(h.Type, d.Reason, &d.Properties)
		}
	}
	return h, body, err
}

// Send writes packets. It fails after 30 s without progress.
func (l *Link) Send(packets []byte) error {
	_, err := l.net.Write(packets)
	return err
}

// Close closes the connection.
func (l *Link) Close() {
	l.stop()
	l.net.Close()
}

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
		err = errSilent
	}
	return n, err
}

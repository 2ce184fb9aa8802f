package mqttsink

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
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
	clientID string
}

// Resume waits until the uplink is up. Then it connects with a session that the broker keeps for ever.
func (s *Sink) Resume(ctx context.Context, clientID string) (*Link, error) {
	// The drain knows the broker's version. Attempts with this client id would hide that a session was lost.
	up, err := s.uplink.Await(ctx)
	if err != nil {
		return nil, err
	}
	return s.openLink(ctx, clientID, up.version, math.MaxUint32)
}

// ResumeV5 connects with MQTT 5, and a session that outlasts the connection by expiry. It does not need Run.
func (s *Sink) ResumeV5(ctx context.Context, clientID string, expiry time.Duration) (*Link, error) {
	return s.openLink(ctx, clientID, packet.V5, uint32(expiry/time.Second))
}

func (s *Sink) openLink(ctx context.Context, clientID string, v packet.Version, sessionSeconds uint32) (*Link, error) {
	own := s.withClientID(clientID)
	own.sessionSeconds, own.cfg.QoS = sessionSeconds, 2
	c, err := own.connectWith(ctx, v)
	if err != nil {
		return nil, fmt.Errorf("connecting to %s as client %q: %w", s.broker.Address, clientID, err)
	}
	in := &pingingReader{net: c.net, interval: c.ping, timeout: s.timing.answer, due: time.Now().Add(c.ping)}
	return &Link{Reader: packet.NewReader(io.MultiReader(c.in.Rest(), in), inBytesMax, nil), Version: v, QoS: c.qos, Resumes: c.resumes,
		net: c.net, clientID: clientID}, nil
}

// withClientID returns a sink with the settings of s, for another connection. It is not run.
func (s *Sink) withClientID(id string) *Sink {
	own := &Sink{cfg: s.cfg, broker: s.broker, timing: s.timing}
	own.cfg.ClientID = id
	own.uplink.Init(time.Now, s.cfg.Logger, drain.Uplink{})
	return own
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

// Close closes the connection. Any goroutine may call it, to end Next or Send.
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
		err = errSilent
	}
	return n, err
}

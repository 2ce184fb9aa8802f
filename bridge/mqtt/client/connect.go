package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/retry"
)

// Protocol is a variant of MQTT. Its values are those of the "protocol" option.
type Protocol string

const (
	// Auto selects the best protocol that the broker accepts. It must be resolved with Candidates before use.
	Auto Protocol = "auto"
	// V5 is MQTT 5.
	V5 Protocol = "5"
	// V311Bridge is MQTT 3.1.1 with Mosquitto's bridge flag (try_private). The flag gives every subscription
	// the No Local and Retain As Published options, which MQTT 3.1.1 lacks.
	V311Bridge Protocol = "3.1.1-bridge"
	// V311 is standard MQTT 3.1.1.
	V311 Protocol = "3.1.1"
)

// Version returns the packet format that the protocol uses.
func (p Protocol) Version() packet.Version {
	if p == V5 {
		return packet.V5
	}
	return packet.V311
}

// Candidates returns the protocols to try when p is configured, best first. The empty string is treated as
// Auto. The bridge flag is only tried for a client that subscribes, since others gain nothing from it.
func (p Protocol) Candidates(subscribes bool) (all []Protocol) {
	if p != V311Bridge && p != V311 {
		all = append(all, V5)
	}
	if subscribes && p != V311 {
		all = append(all, V311Bridge)
	}
	return append(all, V311)
}

var (
	// ErrUnsupported means that the broker rejected the protocol version in CONNECT.
	ErrUnsupported = errors.New("the broker does not support this version of MQTT")
	// ErrProtocol means that the broker sent an invalid or unexpected packet.
	ErrProtocol = errors.New("the broker violated the MQTT protocol")
	// ErrPingTimeout means that the broker did not send PINGRESP in time.
	ErrPingTimeout = errors.New("the broker did not respond to PINGREQ in time")
)

// Rejection is the error for a DISCONNECT from the broker, or for any other packet with a failure reason
// code. MQTT 3.1.1 return codes are translated to MQTT 5 reason codes.
type Rejection struct {
	Packet packet.Type
	Reason packet.Reason
	Text   string // the broker's Reason String and Server Reference
}

// NewRejection returns the Rejection for a packet with the given type, reason code and properties.
func NewRejection(t packet.Type, r packet.Reason, p *packet.Properties) *Rejection {
	e := &Rejection{Packet: t, Reason: r, Text: string(p.Field(packet.ReasonString))}
	if server := p.Field(packet.ServerReference); len(server) > 0 {
		e.Text = strings.TrimSpace(e.Text + " other server: " + string(server))
	}
	return e
}

// Error describes what the broker did, using the reason code's name from the MQTT specification.
func (r *Rejection) Error() string {
	text := r.Reason.String()
	if r.Reason == packet.Success {
		text = "without a reason"
	}
	if r.Text != "" {
		text += fmt.Sprintf(" (%q)", r.Text)
	}
	switch r.Packet {
	case packet.TypeConnack:
		return "the broker rejected the connection: " + text
	case packet.TypeDisconnect:
		return "the broker closed the connection: " + text
	}
	return "the broker rejected it: " + text
}

// DisconnectError decodes the body of a DISCONNECT into a [*Rejection]. It returns an error wrapping
// [ErrProtocol] if the body is malformed.
func DisconnectError(v packet.Version, body []byte) error {
	var d packet.Disconnect
	if err := d.Decode(v, body); err != nil {
		return fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return NewRejection(packet.TypeDisconnect, d.Reason, &d.Properties)
}

// ConnackError converts an MQTT 3.1.1 CONNACK return code (section 3.2.2.3) to nil, [ErrUnsupported] or a
// [*Rejection].
func ConnackError(code byte) error {
	reasons := map[byte]packet.Reason{2: packet.ClientIdentifierNotValid, 3: packet.ServerUnavailable, 4: packet.BadUserNameOrPassword, 5: packet.NotAuthorized}
	reason, known := reasons[code]
	switch {
	case code == 0:
		return nil
	case code == 1:
		return ErrUnsupported
	case !known:
		reason = packet.UnspecifiedError
	}
	return &Rejection{Packet: packet.TypeConnack, Reason: reason}
}

// NeverExpires is the Session.Expiry of a session that the broker keeps until it is deleted, as in MQTT 3.1.1.
const NeverExpires = (1<<32 - 1) * time.Second

// Session holds the CONNECT fields other than the credentials. The limits apply only to MQTT 5 brokers, and 0
// means no limit.
type Session struct {
	Expiry         time.Duration // 0 for a clean session; MQTT 3.1.1 treats any other value as NeverExpires
	KeepAlive      time.Duration
	ReceiveMaximum int // maximum number of unacknowledged messages
	MaxPacketSize  int // in bytes; the broker silently drops larger messages, so subscribers should leave it at 0

	// StateTopic, if set, is a topic on the broker that receives the retained message StateUp on connect and
	// StateDown on disconnect.
	StateTopic string
	NoRetain   bool // the broker rejects retained messages
}

// MaxResponseSize is the size limit, in bytes, for packets other than PUBLISH. It is the initial limit of
// Conn.In.
const MaxResponseSize = 64 << 10

// Conn is a connection that the broker has accepted.
type Conn struct {
	Net            net.Conn
	In             *packet.Reader // reads from Net, starting after CONNACK
	Protocol       Protocol
	SessionPresent bool              // the broker had a session for the client id
	Properties     packet.Properties // from CONNACK; empty with MQTT 3.1.1

	clientID string
	session  Session
	received atomic.Int64
}

// BytesReceived returns the number of bytes that In has read. It is safe for concurrent use.
func (c *Conn) BytesReceived() int64 { return c.received.Load() }

type countingReader struct{ *Conn }

func (r countingReader) Read(b []byte) (int, error) {
	n, err := r.Net.Read(b)
	r.received.Add(int64(n))
	return n, err
}

// PingInterval returns interval, shortened if the CONNACK properties set a lower Server Keep Alive (MQTT 5,
// section 3.2.2.3.14).
func PingInterval(connack *packet.Properties, interval time.Duration) time.Duration {
	if seconds := connack.Number(packet.ServerKeepAlive, 0); seconds > 0 {
		return min(interval, time.Duration(seconds)*time.Second/2)
	}
	return interval
}

// Disconnect sends DISCONNECT, waits up to timeout for the broker to close the connection, and then closes
// it. Waiting ensures that the broker has read everything before the same client ID connects again. No other
// goroutine may be reading from the connection.
func (c *Conn) Disconnect(timeout time.Duration) {
	defer c.Net.Close()
	defer time.AfterFunc(timeout, func() { c.Net.Close() }).Stop()
	_, err := c.Net.Write(c.AppendDisconnect(nil))
	for err == nil {
		_, _, err = c.In.Next()
	}
}

// Connect opens a connection, sends CONNECT and reads CONNACK. Canceling ctx after Connect has returned does
// not affect the connection.
//
// It returns [ErrUnsupported] if the broker does not support p, [ErrProtocol] if the response is invalid, and
// a [*Rejection] if the broker rejects the client. Other errors come from the network.
func (c *Config) Connect(ctx context.Context, p Protocol, s Session) (*Conn, error) {
	nc, err := c.Open(ctx)
	if err != nil {
		return nil, err
	}
	conn := &Conn{Net: nc, Protocol: p, clientID: c.ClientID, session: s}
	conn.In = packet.NewReader(countingReader{conn}, MaxResponseSize, nil)
	defer context.AfterFunc(ctx, func() { nc.Close() })()
	nc.SetReadDeadline(time.Now().Add(c.Timeout))
	if _, err = nc.Write(c.connectPacket(p, s).AppendTo(nil)); err == nil {
		err = conn.readConnack()
	}
	if err == nil && s.StateTopic != "" {
		_, err = nc.Write(conn.appendState(nil, StateUp))
	}
	if err != nil {
		nc.Close()
		if r, ok := errors.AsType[*Rejection](err); ok && r.Reason == packet.RetainNotSupported && !s.NoRetain {
			s.NoRetain = true // the broker objected to the retained will
			return c.Connect(ctx, p, s)
		}
		return nil, fmt.Errorf("%w%s", err, c.PortHint(err))
	}
	nc.SetReadDeadline(time.Time{})
	return conn, nil
}

func (c *Config) connectPacket(protocol Protocol, s Session) *packet.Connect {
	p := &packet.Connect{Version: protocol.Version(), Bridge: protocol == V311Bridge, CleanStart: s.Expiry == 0,
		KeepAlive: uint16(s.KeepAlive / time.Second), ClientID: []byte(c.ClientID),
		HasUserName: c.User != "", UserName: []byte(c.User), HasPassword: c.Password != "", Password: []byte(c.Password)}
	if s.StateTopic != "" {
		p.HasWill = true
		p.Will = packet.Will{Topic: []byte(s.StateTopic), Payload: []byte(StateDown), QoS: 1, Retain: !s.NoRetain}
	}
	set := func(id packet.Property, n uint32) {
		if n > 0 && protocol == V5 {
			p.Properties.SetNumber(id, n)
		}
	}
	set(packet.SessionExpiryInterval, uint32(s.Expiry/time.Second))
	set(packet.ReceiveMaximum, uint32(s.ReceiveMaximum))
	set(packet.MaximumPacketSize, uint32(s.MaxPacketSize))
	return p
}

func (c *Conn) readConnack() error {
	h, body, err := c.In.Next()
	if err != nil {
		return err
	}
	if h.Type != packet.TypeConnack {
		return fmt.Errorf("%w: its first packet is %s, not CONNACK", ErrProtocol, h.Type)
	}
	v := c.Protocol.Version()
	if v == packet.V5 && len(body) == 2 { // the broker responded in MQTT 3.1.1 format
		if body[1] < byte(packet.UnspecifiedError) {
			return ErrUnsupported
		}
		v = packet.V311
	}
	var p packet.Connack
	if err := p.Decode(v, body); err != nil {
		return fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	c.SessionPresent = p.SessionPresent
	c.Properties = p.Properties.Clone()
	switch {
	case c.Protocol != V5:
		return ConnackError(byte(p.Reason))
	case p.Reason == packet.UnsupportedProtocolVersion:
		return ErrUnsupported
	case p.Reason != packet.Success:
		return NewRejection(h.Type, p.Reason, &p.Properties)
	}
	return nil
}

// Negotiate connects with the first of the given protocols that the broker accepts. It calls disconnect to
// close connections that it opened only as a probe. All errors come from connect.
//
// Some brokers close the connection instead of rejecting a protocol, but so does any broker that is starting
// or stopping. After such a failure, Negotiate therefore falls back to a later protocol only if the broker
// accepts it and the preferred protocol fails both before and after that attempt.
func Negotiate[C any](protocols []Protocol, connect func(Protocol) (C, error), disconnect func(C)) (C, error) {
	best := protocols[0]
	rest := protocols[1:]
	c, err := connect(best)
	switch {
	case err == nil || len(rest) == 0:
		return c, err
	case errors.Is(err, ErrUnsupported):
		return Negotiate(rest, connect, disconnect)
	case !mayBeUnsupported(best, err):
		return c, err
	}
	var accepted Protocol
	probe, probeErr := Negotiate(rest, func(p Protocol) (C, error) { accepted = p; return connect(p) }, disconnect)
	if _, isRejection := errors.AsType[*Rejection](probeErr); isRejection {
		return c, probeErr
	} else if probeErr != nil {
		return c, err
	}
	disconnect(probe)
	if c, err = connect(best); mayBeUnsupported(best, err) {
		return connect(accepted)
	}
	return c, err
}

// mayBeUnsupported reports whether err could come from a broker that does not support p. The bridge flag is
// nonstandard, so a broker may respond to it in any way.
func mayBeUnsupported(p Protocol, err error) bool {
	if retry.HungUp(err) || errors.Is(err, ErrUnsupported) {
		return true
	}
	_, isRejection := errors.AsType[*Rejection](err)
	return p == V311Bridge && (isRejection || errors.Is(err, ErrProtocol))
}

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

// Protocol is a variant of MQTT. Its values are those of the option protocol.
type Protocol string

const (
	// Auto is the best protocol that the broker accepts. It is only an argument of Candidates.
	Auto Protocol = "auto"
	// V5 is MQTT 5.
	V5 Protocol = "5"
	// V311Bridge is MQTT 3.1.1 with the bridge flag of Mosquitto (try_private). The flag gives each subscription the options No
	// Local and Retain As Published, which MQTT 3.1.1 lacks.
	V311Bridge Protocol = "3.1.1-bridge"
	// V311 is standard MQTT 3.1.1.
	V311 Protocol = "3.1.1"
)

// Version returns the version of the packets.
func (p Protocol) Version() packet.Version {
	if p == V5 {
		return packet.V5
	}
	return packet.V311
}

// Candidates returns the protocols to try if p is configured, the best first. "" counts as Auto. The bridge flag is only of use to
// a client that subscribes.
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
	// ErrUnsupported reports that the broker has rejected the protocol of a CONNECT.
	ErrUnsupported = errors.New("the broker does not support this version of MQTT")
	// ErrProtocol is the error for an invalid or unexpected packet.
	ErrProtocol = errors.New("the broker violated the MQTT protocol")
	// ErrSilent is the error if PINGRESP is missing.
	ErrSilent = errors.New("the broker did not answer PINGREQ in time")
)

// Rejection is a packet of the broker with a reason code that means failure, or a DISCONNECT. Return codes of MQTT 3.1.1 are
// translated to the reason codes of MQTT 5.
type Rejection struct {
	Packet packet.Type
	Reason packet.Reason
	Text   string // the broker's Reason String and Server Reference
}

// NewRejection returns the Rejection for a packet with a reason code and properties.
func NewRejection(t packet.Type, r packet.Reason, p *packet.Properties) *Rejection {
	e := &Rejection{Packet: t, Reason: r, Text: string(p.Field(packet.ReasonString))}
	if server := p.Field(packet.ServerReference); len(server) > 0 {
		e.Text = strings.TrimSpace(e.Text + " other server: " + string(server))
	}
	return e
}

// Error returns what the broker did, and the name of the reason code in the MQTT standard.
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
		return "the broker refuses the connection: " + text
	case packet.TypeDisconnect:
		return "the broker ended the connection: " + text
	}
	return "the broker refuses it: " + text
}

// DisconnectError returns the *Rejection in the body of a DISCONNECT, or ErrProtocol if that is malformed.
func DisconnectError(v packet.Version, body []byte) error {
	var d packet.Disconnect
	if err := d.Decode(v, body); err != nil {
		return fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return NewRejection(packet.TypeDisconnect, d.Reason, &d.Properties)
}

// ConnackError returns the error for a return code of MQTT 3.1.1: nil, ErrUnsupported or a *Rejection.
func ConnackError(code byte) error {
	reasons := map[byte]packet.Reason{2: packet.ClientIdentifierNotValid, 3: packet.ServerUnavailable, 4: packet.BadUserNameOrPassword, 5: packet.NotAuthorized}
	reason, isKnown := reasons[code]
	switch {
	case code == 0:
		return nil
	case code == 1:
		return ErrUnsupported
	case !isKnown:
		reason = packet.UnspecifiedError
	}
	return &Rejection{Packet: packet.TypeConnack, Reason: reason}
}

// NeverExpires is the Session.Expiry of a session that the broker keeps until it is deleted, as in MQTT 3.1.1.
const NeverExpires = (1<<32 - 1) * time.Second

// Session has the fields of CONNECT beside the credentials. The numbers are limits for MQTT 5 brokers; 0 is no limit.
type Session struct {
	Expiry         time.Duration // 0: a clean session. With MQTT 3.1.1, any other value is NeverExpires
	KeepAlive      time.Duration
	ReceiveMaximum int // unacknowledged messages
	MaxPacketSize  int // in bytes. The broker drops larger messages without notice, so a subscriber should set none

	// StateTopic gets the retained message StateUp at the broker, and StateDown when the connection has ended; "" for none.
	StateTopic string
	NoRetain   bool // the broker rejects retained messages
}

// MaxResponseSize is the size limit of packets other than PUBLISH, in bytes. It is the first limit of Conn.In.
const MaxResponseSize = 64 << 10

// Conn is a connection that the broker has accepted.
type Conn struct {
	Net            net.Conn
	In             *packet.Reader // reads Net, behind CONNACK
	Protocol       Protocol
	SessionPresent bool              // the broker had a session for the client id
	Properties     packet.Properties // of CONNACK; empty with MQTT 3.1.1

	clientID string
	session  Session
	received atomic.Int64
}

// BytesReceived returns the number of bytes that In has read. Any goroutine may call it.
func (c *Conn) BytesReceived() int64 { return c.received.Load() }

type countingReader struct{ *Conn }

func (r countingReader) Read(b []byte) (int, error) {
	n, err := r.Net.Read(b)
	r.received.Add(int64(n))
	return n, err
}

// PingInterval returns interval, or less if the properties of a CONNACK set a shorter keep alive (MQTT 5, section 3.2.2.3.14).
func PingInterval(connack *packet.Properties, interval time.Duration) time.Duration {
	if seconds := connack.Number(packet.ServerKeepAlive, 0); seconds > 0 {
		return min(interval, time.Duration(seconds)*time.Second/2)
	}
	return interval
}

// Disconnect sends DISCONNECT, and closes the connection when the broker has, or after timeout. So the broker has read everything
// before the next connection with the same client id. No other goroutine may be reading.
func (c *Conn) Disconnect(timeout time.Duration) {
	defer c.Net.Close()
	defer time.AfterFunc(timeout, func() { c.Net.Close() }).Stop()
	_, err := c.Net.Write(c.AppendDisconnect(nil))
	for err == nil {
		_, _, err = c.In.Next()
	}
}

// Connect opens a connection, sends CONNECT and reads CONNACK. ctx may end after it has returned. Beside errors of the network it
// returns ErrUnsupported, ErrProtocol or a *Rejection.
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
			s.NoRetain = true // because of the will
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
		p.HasWill, p.Will = true, packet.Will{Topic: []byte(s.StateTopic), Payload: []byte(StateDown), QoS: 1, Retain: !s.NoRetain}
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
	if v == packet.V5 && len(body) == 2 { // a response in the format of MQTT 3.1.1
		if body[1] < byte(packet.UnspecifiedError) {
			return ErrUnsupported
		}
		v = packet.V311
	}
	var p packet.Connack
	if err := p.Decode(v, body); err != nil {
		return fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	c.SessionPresent, c.Properties = p.SessionPresent, p.Properties.Clone()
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

// Negotiate returns a connection with the first of the protocols that the broker accepts. disconnect ends one that it does not need.
//
// Some brokers close the connection instead of rejecting a protocol, but so does any broker that is starting or stopping. So after such
// a failure, Negotiate uses a later protocol only if the broker accepts that, and the better one fails both before and after it.
func Negotiate[C any](protocols []Protocol, connect func(Protocol) (C, error), disconnect func(C)) (C, error) {
	best, rest := protocols[0], protocols[1:]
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

// mayBeUnsupported reports whether a broker that lacks p may fail with err. The bridge flag is not standard, so any response to it is possible.
func mayBeUnsupported(p Protocol, err error) bool {
	if retry.HungUp(err) || errors.Is(err, ErrUnsupported) {
		return true
	}
	_, isRejection := errors.AsType[*Rejection](err)
	return p == V311Bridge && (isRejection || errors.Is(err, ErrProtocol))
}

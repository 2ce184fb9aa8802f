package mqttsink

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/retry"
)

// negotiated has the settings of a connection: the result of CONNECT and CONNACK.
type negotiated struct {
	version  packet.Version
	qos      byte
	sizeMax  int64         // largest size of a PUBLISH packet
	messages int           // number of messages that may be unanswered
	receives int           // the broker's Receive Maximum
	retains  bool          // the broker supports retained messages
	ping     time.Duration // time without a packet of the broker until PINGREQ
	resumes  bool          // the broker had a session for the client id
}

// errNoV5 reports that the broker has refused MQTT 5.
var errNoV5 = errors.New("the broker does not support MQTT 5")

// dial connects with MQTT 5, or with MQTT 3.1.1 if the broker does not support MQTT 5. Some old brokers close the
// connection without an answer, but a broker that starts or stops does that too. So dial uses MQTT 3.1.1 only if
// the broker accepts it, and closes a connection with MQTT 5 both before and after that.
func (s *Sink) dial(ctx context.Context) (*conn, error) {
	c, err := s.connectV5(ctx)
	if !retry.HungUp(err) {
		return c, err
	}
	old, errOld := s.connectWith(ctx, packet.V311)
	if errOld != nil {
		return nil, err
	}
	old.close(true)
	old.in.Next() // returns when the broker has closed the connection
	if c, err = s.connectV5(ctx); !retry.HungUp(err) {
		return c, err
	}
	return s.connectWith(ctx, packet.V311)
}

// connectV5 connects with MQTT 5, or with MQTT 3.1.1 if the answer of the broker is that it does not support MQTT 5.
func (s *Sink) connectV5(ctx context.Context) (*conn, error) {
	c, err := s.connectWith(ctx, packet.V5)
	if errors.Is(err, errNoV5) {
		return s.connectWith(ctx, packet.V311)
	}
	return c, err
}

// connectWith opens a connection, sends CONNECT and reads CONNACK.
func (s *Sink) connectWith(ctx context.Context, v packet.Version) (*conn, error) {
	broker, err := s.settings()
	if err != nil {
		return nil, err
	}
	nc, err := broker.Open(ctx)
	if err != nil {
		return nil, err
	}
	c := newConn(s, nc)
	c.version = v
	stop := context.AfterFunc(ctx, func() { nc.Close() })
	defer stop()
	nc.SetReadDeadline(time.Now().Add(s.timing.connect))
	if _, err = nc.Write(s.connectPacket(v, broker.Password).AppendTo(nil)); err == nil {
		err = c.readConnack()
	}
	if err != nil {
		nc.Close()
		return nil, fmt.Errorf("%w%s", err, broker.PortHint(err))
	}
	nc.SetReadDeadline(time.Time{})
	c.window = newWindow(c.messages, &s.throttle, c.flush)
	return c, nil
}

func (s *Sink) connectPacket(v packet.Version, password string) *packet.Connect {
	p := &packet.Connect{Version: v, CleanStart: s.sessionSeconds == 0, KeepAlive: uint16(KeepAlive / time.Second), ClientID: []byte(s.cfg.ClientID),
		HasUserName: s.cfg.User != "", UserName: []byte(s.cfg.User), HasPassword: password != "", Password: []byte(password)}
	switch {
	case v != packet.V5:
	case s.sessionSeconds > 0: // without a largest size: the broker would drop larger messages without notice
		p.Properties.SetNumber(packet.SessionExpiryInterval, s.sessionSeconds)
		p.Properties.SetNumber(packet.ReceiveMaximum, receiveMax)
	default:
		p.Properties.SetNumber(packet.MaximumPacketSize, inBytesMax)
	}
	return p
}

// readConnack reads the answer to CONNECT.
func (c *conn) readConnack() error {
	h, body, err := c.in.Next()
	if err != nil {
		return err
	}
	if h.Type != packet.TypeConnack {
		return fmt.Errorf("%w: its first packet is %s, not CONNACK", errProtocol, h.Type)
	}
	v := c.version
	if v == packet.V5 && len(body) == 2 { // an answer in the format of MQTT 3.1.1
		if body[1] < byte(packet.UnspecifiedError) {
			return errNoV5
		}
		v = packet.V311
	}
	var p packet.Connack
	if err := p.Decode(v, body); err != nil {
		return fmt.Errorf("%w: %w", errProtocol, err)
	}
	if c.version == packet.V311 {
		p.Reason = reasonOf(p.Reason)
	}
	if p.Reason == packet.UnsupportedProtocolVersion && c.version == packet.V5 {
		return errNoV5
	}
	if p.Reason != packet.Success {
		return newRefusal(h.Type, p.Reason, &p.Properties)
	}
	c.resumes = p.SessionPresent
	return c.negotiate(&p.Properties)
}

// reasonOf returns the reason code of MQTT 5 for a return code of MQTT 3.1.1.
func reasonOf(code packet.Reason) packet.Reason {
	codes := [...]packet.Reason{packet.Success, packet.UnsupportedProtocolVersion, packet.ClientIdentifierNotValid, packet.ServerUnavailable,
		packet.BadUserNameOrPassword, packet.NotAuthorized}
	if int(code) < len(codes) {
		return codes[code]
	}
	return packet.UnspecifiedError
}

// negotiate applies the limits of the broker.
func (c *conn) negotiate(p *packet.Properties) error {
	cfg := &c.sink.cfg
	c.qos = min(cfg.QoS, byte(p.Number(packet.MaximumQoS, 2)))
	c.receives = int(p.Number(packet.ReceiveMaximum, math.MaxUint16))
	c.messages = min(cfg.Window, c.receives)
	c.aliases.max = min(maxAliases, int(p.Number(packet.TopicAliasMaximum, 0)))
	c.retains = p.Number(packet.RetainAvailable, 1) == 1
	c.sizeMax = int64(p.Number(packet.MaximumPacketSize, packet.RemainingLengthMax))
	c.ping = c.sink.timing.ping
	if seconds := p.Number(packet.ServerKeepAlive, 0); seconds > 0 {
		c.ping = min(c.ping, time.Duration(seconds)*time.Second/2)
	}
	if c.qos == 0 {
		return errors.New("the broker allows QoS 0 only, which has no acknowledgements: records wait until it allows QoS 1")
	}
	return nil
}

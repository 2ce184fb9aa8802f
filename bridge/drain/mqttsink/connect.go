package mqttsink

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
)

// negotiated holds the connection parameters that result from CONNECT and CONNACK.
type negotiated struct {
	version         packet.Version
	qos             byte          // QoS for records; in a bridge, the maximum
	maxSize         int64         // maximum size of a PUBLISH packet
	maxInflight     int           // maximum number of messages in flight
	maxReceive      int           // the broker's Receive Maximum
	retainAvailable bool          // the broker supports retained messages
	ping            time.Duration // how long the broker may be quiet before a PINGREQ is sent
}

// dial connects with the best protocol that the broker accepts.
func (s *Sink) dial(ctx context.Context) (*conn, error) {
	return s.dialWith(ctx, s.cfg.Protocol.Candidates(s.cfg.Subscriber != nil))
}

// redial is like dial. After a connection that a record has ended, it keeps the protocol, since negotiating can take four connections.
func (s *Sink) redial(ctx context.Context) (c *conn, err error) {
	isReplacement := s.isReplacing.Swap(false)
	if isReplacement {
		c, err = s.dialWith(ctx, []client.Protocol{s.protocol})
	} else {
		c, err = s.dial(ctx)
	}
	if err != nil {
		return nil, err
	}
	s.protocol = c.mqtt.Protocol
	c.isReplacement = isReplacement
	return c, nil
}

// dialWith connects with the first of the protocols that the broker accepts.
func (s *Sink) dialWith(ctx context.Context, protocols []client.Protocol) (*conn, error) {
	broker, err := s.clientConfig()
	if err != nil {
		return nil, err
	}
	session := client.Session{MaxPacketSize: client.MaxResponseSize}
	if s.cfg.Subscriber != nil {
		session = s.cfg.Subscriber.Session()
	}
	session.KeepAlive = s.cfg.KeepAlive
	session.NoRetain = !s.cfg.Retain
	session.StateTopic = s.cfg.StateTopic
	var first *client.Conn
	accepted, err := client.Negotiate(protocols, func(p client.Protocol) (*client.Conn, error) {
		c, err := broker.Connect(ctx, p, session)
		first = cmp.Or(first, c)
		return c, err
	}, func(c *client.Conn) { c.Disconnect(closeTimeout) })
	if err != nil {
		return nil, withHint(err)
	}
	accepted.SessionPresent = first.SessionPresent // a probe leaves a session behind
	c := newConn(s, accepted)
	if err := c.negotiate(&accepted.Properties); err != nil {
		c.net.Close()
		return nil, err
	}
	if session.Expiry > 0 {
		// A persistent session remembers the packet ID of an unfinished QoS 2 message. The next connection
		// would reuse that ID for another record, which the broker would discard as a duplicate.
		c.qos = min(c.qos, 1)
	}
	c.window = newWindow(c.maxInflight, &s.throttle, c.flush)
	return c, nil
}

// negotiate applies the broker's limits.
func (c *conn) negotiate(p *packet.Properties) error {
	cfg := &c.sink.cfg
	c.qos = min(cfg.QoS, byte(p.Number(packet.MaximumQoS, 2)))
	c.maxReceive = int(p.Number(packet.ReceiveMaximum, math.MaxUint16))
	c.maxInflight = min(cfg.Window, c.maxReceive, client.MaxPublishID)
	c.aliases.max = min(maxAliases, int(p.Number(packet.TopicAliasMaximum, 0)))
	c.retainAvailable = p.Number(packet.RetainAvailable, 1) == 1
	c.maxSize = int64(p.Number(packet.MaximumPacketSize, packet.MaxRemainingLength))
	c.ping = client.PingInterval(p, c.sink.timing.ping)
	if c.qos == 0 && c.sink.needsAcks() {
		return errors.New("the broker allows QoS 0 only, which has no acknowledgments: records wait until it allows QoS 1")
	}
	return nil
}

// needsAcks reports whether any message is to be delivered at least once.
func (s *Sink) needsAcks() bool {
	return s.bridge == nil || slices.ContainsFunc(s.bridge.cfg.Topics.Outbound(), func(r topicmap.Rule) bool { return r.QoS > 0 })
}

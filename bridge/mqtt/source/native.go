package source

import (
	"bytes"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
)

// lastSubscribeID is the packet ID of the last SUBSCRIBE sent by each call to subscribe.
const lastSubscribeID = packet.MaxPacketIDs

// native is the transport over a connection from package client, which is either the source's own MQTT 5
// connection or the sink's.
type native struct {
	*connection
	version packet.Version
	send    func(packets []byte) error
	end     func(clean bool)

	pending atomic.Int32 // SUBSCRIBEs awaiting a SUBACK
	codes   chan []byte
	acks    []byte // buffer reused by ack
}

// useNative installs conn as the transport of c.
func (c *connection) useNative(conn *client.Conn, send func([]byte) error, end func(clean bool)) *native {
	n := &native{connection: c, version: conn.Protocol.Version(), send: send, end: end, codes: make(chan []byte, 1)}
	c.transport = n
	c.protocol = conn.Protocol
	c.hasIDs = conn.Protocol == client.V5 && conn.Properties.Number(packet.SubscriptionIDAvailable, 1) == 1
	c.maxQoS = byte(conn.Properties.Number(packet.MaximumQoS, 2))
	return n
}

// dialNative connects with MQTT 5.
func (c *connection) dialNative(clientCfg *client.Config) (o opened, sessionPresent bool, err error) {
	conn, err := clientCfg.Connect(c.ctx, client.V5, c.Session())
	if err != nil {
		return o, false, err
	}
	o.disconnect = func() { conn.Disconnect(c.timing.disconnect) }
	o.start = func() {
		link := conn.Link(c.timing.keepAlive, c.timing.pingTimeout())
		link.SetMaxSize(maxPacketSize)
		var reading sync.WaitGroup
		n := c.useNative(conn, link.Send, func(clean bool) {
			defer time.AfterFunc(c.timing.disconnect, link.Close).Stop()
			if !clean || link.Send(conn.AppendDisconnect(nil)) != nil {
				link.Close()
			}
			reading.Wait()
			link.Close()
		})
		reading.Go(func() { c.fail(n.read(link)) })
	}
	return o, conn.SessionPresent, nil
}

// read handles the broker's packets until the connection fails or is closed.
func (n *native) read(link *client.Link) error {
	for {
		h, body, err := link.Next()
		if err == nil && h.Type != packet.TypePingresp {
			err = n.Receive(h, body)
		}
		if err != nil {
			return err
		}
		if h.Length > client.MaxResponseSize {
			link.Shrink()
		}
	}
}

// Receive implements client.Receiver.
func (n *native) Receive(h packet.Header, body []byte) error {
	switch h.Type {
	case packet.TypePublish:
		return n.receivePublish(h, body)
	case packet.TypePubrel:
		var a packet.Ack
		if err := a.Decode(n.version, body); err != nil {
			return fmt.Errorf("%w: %w", client.ErrProtocol, err)
		}
		return n.send(packet.AppendAck(nil, n.version, packet.TypePubcomp, a.PacketID, packet.Success))
	case packet.TypeSuback:
		return n.receiveSuback(body)
	}
	return fmt.Errorf("%w: unexpected %s", client.ErrProtocol, h.Type)
}

func (n *native) receivePublish(h packet.Header, body []byte) error {
	m := &inbound{size: len(body)}
	body = bytes.Clone(body)
	invalid := m.Decode(n.version, h.Flags&^packet.FlagDup, body) // some brokers set DUP with QoS 0
	if h.Truncated {
		invalid = errTooLarge
	}
	// A message that can be identified must not close the connection, since the broker redelivers it on the next one.
	identified := invalid == nil || (m.QoS <= 2 && m.DecodePartial(n.version, body))
	if !identified || !packet.ValidTopic(m.Topic) || !utf8.Valid(m.Topic) {
		return fmt.Errorf("%w: a malformed PUBLISH for the topic %.100q", client.ErrProtocol, packet.PeekTopic(body))
	}
	m.Dup = h.Flags&packet.FlagDup != 0 && m.QoS > 0
	n.handle(m, invalid)
	return nil
}

func (n *native) receiveSuback(body []byte) error {
	var a packet.Suback
	if err := a.Decode(n.version, body); err != nil {
		return fmt.Errorf("%w: %w", client.ErrProtocol, err)
	}
	if n.pending.Add(-1) < 0 || a.PacketID <= client.MaxPublishID {
		return fmt.Errorf("%w: unexpected SUBACK", client.ErrProtocol)
	}
	if a.PacketID != lastSubscribeID {
		return nil
	}
	n.snapshots.expect(time.Now()) // must happen here, since the retained messages follow immediately
	select {
	case n.codes <- bytes.Clone(a.Reasons):
		return nil
	default:
		return fmt.Errorf("%w: a second SUBACK", client.ErrProtocol)
	}
}

func (n *native) subscribe(requests ...request) (<-chan []byte, error) {
	var packets []byte
	for i, r := range requests {
		p := packet.Subscribe{PacketID: uint16(lastSubscribeID - (len(requests) - 1 - i))}
		if r.id != 0 {
			p.Properties.SetNumber(packet.SubscriptionIdentifier, r.id)
		}
		for _, s := range r.subscriptions {
			p.Add(s.filter, packet.Options(min(s.qos, n.maxQoS))|r.options)
		}
		packets = p.AppendTo(packets, n.version)
	}
	n.pending.Add(int32(len(requests)))
	return n.codes, n.send(packets)
}

func (n *native) ack(messages []*inbound) {
	n.acks = n.acks[:0]
	for _, m := range messages {
		switch m.QoS {
		case 1:
			n.acks = packet.AppendAck(n.acks, n.version, packet.TypePuback, m.PacketID, m.reason)
		case 2:
			n.acks = packet.AppendAck(n.acks, n.version, packet.TypePubrec, m.PacketID, m.reason)
		}
	}
	if len(n.acks) == 0 {
		return
	}
	if err := n.send(n.acks); err != nil {
		n.fail(fmt.Errorf("write: %w", err))
	}
}

func (n *native) close(clean bool) { n.end(clean) }

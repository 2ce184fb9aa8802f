package mqttsink

import (
	"crypto/tls"
	"net"
	"slices"
	"sync"
	"testing"

	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
)

// broker is a fake MQTT broker. If reply is set, it determines the response to each PUBLISH. Otherwise
// messages are acknowledged when the test calls ackOldest or ackAll.
type broker struct {
	t        testing.TB
	listener net.Listener
	// connack responds to the n-th CONNECT, counting from 1.
	connack func(n int, p *packet.Connect) reply
	// reply responds to a PUBLISH. It is called by one goroutine at a time.
	reply func(p *packet.Publish) reply
	qos   byte // the gateway's configured QoS; defaults to 1

	mu        sync.Mutex
	conn      net.Conn
	version   packet.Version
	conns     int
	ids       []uint16 // packet IDs of the unacknowledged messages, in order
	max       int      // highest number of unacknowledged messages so far
	published int
	acksAll   bool // acknowledge each message immediately
	accepted  []message
	maxAlias  uint32            // as announced on the connection
	aliases   map[uint32]string // topics by alias
}

// message is a message that the broker has accepted.
type message struct {
	topic, value string
	properties   packet.Properties
	user         map[string]string
}

// reply is the broker's response to a packet.
type reply struct {
	packet []byte
	end    bool // close the connection after the packet

	maxAlias uint32 // for a CONNACK
}

// puback acknowledges or rejects a message.
func puback(p *packet.Publish, r packet.Reason) reply {
	return reply{packet: packet.AppendAck(nil, packet.V5, packet.TypePuback, p.PacketID, r)}
}

// pubrec is the QoS 2 equivalent of puback.
func pubrec(p *packet.Publish, r packet.Reason) reply {
	return reply{packet: packet.AppendAck(nil, packet.V5, packet.TypePubrec, p.PacketID, r)}
}

func disconnect(r packet.Reason) reply {
	return reply{packet: (&packet.Disconnect{Reason: r}).AppendTo(nil, packet.V5), end: true}
}

func connack(v packet.Version, r packet.Reason, limits map[packet.Property]uint32) reply {
	p := packet.Connack{Reason: r}
	for id, n := range limits {
		p.Properties.SetNumber(id, n)
	}
	return reply{packet: p.AppendTo(nil, v), end: r.Failed(), maxAlias: limits[packet.TopicAliasMaximum]}
}

// acceptConnect accepts a connection.
func acceptConnect(_ int, p *packet.Connect) reply { return connack(p.Version, packet.Success, nil) }

func newBroker(t testing.TB) *broker { return newBrokerTLS(t, nil) }

func newBrokerTLS(t testing.TB, secure *tls.Config) *broker {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	if secure != nil {
		l = tls.NewListener(l, secure)
	}
	b := &broker{t: t, listener: l, connack: acceptConnect}
	var group sync.WaitGroup
	group.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			group.Go(func() { b.serve(conn) })
		}
	})
	t.Cleanup(func() {
		l.Close()
		b.mu.Lock()
		if b.conn != nil {
			b.conn.Close()
		}
		b.mu.Unlock()
		group.Wait()
	})
	return b
}

func (b *broker) serve(conn net.Conn) {
	defer conn.Close()
	in := packet.NewReader(conn, 1<<20, nil)
	for {
		h, body, err := in.Next()
		if err != nil {
			return
		}
		r := b.handle(conn, h, body)
		conn.Write(r.packet)
		if r.end {
			return
		}
	}
}

func (b *broker) handle(conn net.Conn, h packet.Header, body []byte) reply {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch h.Type {
	case packet.TypeConnect:
		var p packet.Connect
		if err := p.Decode(body); err != nil || !p.CleanStart {
			b.t.Errorf("CONNECT: %v, clean start %v", err, p.CleanStart)
		}
		b.conns++
		b.conn, b.ids, b.version = conn, nil, p.Version
		r := b.connack(b.conns, &p)
		b.maxAlias, b.aliases = r.maxAlias, map[uint32]string{}
		return r
	case packet.TypePingreq:
		return reply{packet: packet.AppendPingresp(nil)}
	case packet.TypePublish:
		var p packet.Publish
		if err := p.Decode(b.version, h.Flags, body); err != nil {
			b.t.Errorf("PUBLISH: %v", err)
		}
		return b.handleMessage(&p)
	case packet.TypePubrel:
		return reply{packet: append([]byte{byte(packet.TypePubcomp) << 4, 2}, body...)}
	case packet.TypeDisconnect:
		return reply{end: true}
	}
	return reply{}
}

func (b *broker) handleMessage(p *packet.Publish) reply {
	b.published++
	alias := p.Properties.Number(packet.TopicAlias, 0)
	if alias > b.maxAlias {
		b.t.Errorf("topic alias %d, the maximum is %d", alias, b.maxAlias)
	}
	if len(p.Topic) == 0 {
		if p.Topic = []byte(b.aliases[alias]); len(p.Topic) == 0 {
			b.t.Errorf("topic alias %d is not defined", alias)
		}
	}
	if b.reply != nil {
		r := b.reply(p)
		if slices.Equal(r.packet, puback(p, packet.Success).packet) || slices.Equal(r.packet, pubrec(p, packet.Success).packet) {
			b.add(p)
			b.aliases[alias] = string(p.Topic) // only accepted messages define one
		}
		return r
	}
	b.aliases[alias] = string(p.Topic)
	if b.acksAll {
		return puback(p, packet.Success)
	}
	b.ids = append(b.ids, p.PacketID)
	b.max = max(b.max, len(b.ids))
	return reply{}
}

func (b *broker) add(p *packet.Publish) {
	m := message{topic: string(p.Topic), value: string(p.Payload), user: map[string]string{}}
	for name, value := range p.Properties.UserProperties() {
		m.user[string(name)] = string(value)
	}
	m.properties = p.Properties
	for _, id := range []packet.Property{packet.ContentType, packet.ResponseTopic, packet.CorrelationData} {
		if p.Properties.Has(id) {
			m.properties.SetField(id, slices.Clone(p.Properties.Field(id)))
		}
	}
	b.accepted = append(b.accepted, m)
}

// values returns the payloads that the broker has accepted, in order.
func (b *broker) values() (all []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, m := range b.accepted {
		all = append(all, m.value)
	}
	return all
}

// ackOldest acknowledges the oldest n messages.
func (b *broker) ackOldest(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, id := range b.ids[:n] {
		b.conn.Write(packet.AppendAck(nil, b.version, packet.TypePuback, id, packet.Success))
	}
	b.ids = b.ids[n:]
}

// ackAll acknowledges all pending messages, and all future ones immediately.
func (b *broker) ackAll() {
	b.mu.Lock()
	b.acksAll = true
	open := len(b.ids)
	b.mu.Unlock()
	b.ackOldest(open)
}

// messageCounts returns the number of unacknowledged messages and the total.
func (b *broker) messageCounts() (open, published int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.ids), b.published
}

func (b *broker) config() Config {
	return Config{URL: "mqtt://" + b.listener.Addr().String(), ClientID: "c", QoS: max(1, b.qos), Window: windowSize, Logger: sinktest.Logger()}
}

// awaitMessages waits until the broker has received n messages in total.
func (b *broker) awaitMessages(n int) {
	b.t.Helper()
	await.True(b.t, func() bool { _, published := b.messageCounts(); return published >= n }, "%d published messages", n)
}

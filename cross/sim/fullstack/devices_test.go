package fullstack

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// subscriber is an MQTT 5 device that roams between gateways, gets switched off, and loses its network while
// connected.
type subscriber struct {
	id         string
	filter     string
	hasSession bool

	subscribedAt time.Time // when its current session was saved with the subscription, or zero
	seen         []delivery
}

// delivery is the arrival of a message at a device.
type delivery struct {
	connection
	n     int    // index in traffic.sent
	id    string // the user property that carries a command's ID
	at    time.Time
	dup   bool // it was also sent on an earlier connection
	acked bool // the device has started to send its PUBACK
}

// connection describes the circumstances in which a device connected.
type connection struct {
	connectedAt   time.Time
	lacksCommands bool // the gateway could not know the end offset of the commands stream
	lacksLocal    bool // the same, for the partition of the device's local messages
	pause         span // the gateway's latest pause when a packet arrived
}

func (d *subscriber) topic() string { return d.id + "/set" }

// startDevices starts three command recipients, a logger, and a panel that publishes to their topics until
// sending is canceled.
func (s *site) startDevices(sending context.Context) {
	s.traffic.devices = []*subscriber{
		{id: "press", filter: "press/set", hasSession: true},
		{id: "robot", filter: "robot/#", hasSession: true},
		{id: "valve", filter: "valve/set"},
		{id: "logger", filter: "+/set", hasSession: true},
	}
	context.AfterFunc(sending, func() {
		s.traffic.stayOnline = true
	})
	for _, d := range s.traffic.devices {
		s.tester.Go(func() {
			for {
				_ = s.subscribe(d) // every connection ends with an error
				time.Sleep(s.upTo([]time.Duration{time.Second, 8 * time.Second}[s.pick(2)]))
			}
		})
	}
	s.tester.Go(func() {
		for retry.Sleep(sending, s.upTo(time.Second)) == nil {
			_ = s.publishLocally(sending)
		}
	})
}

// client is an MQTT connection.
type client struct {
	*socket
	in       *packet.Reader
	packetID uint16 // of the last PUBLISH
}

var (
	errGatewayDown = errors.New("the gateway is down")
	errRejected    = errors.New("the gateway has not accepted the packet")
)

// connect connects to a gateway's process, which may be nil.
func (s *site) connect(p *process, id string, hasSession bool) (c *client, present bool, err error) {
	return s.connectWith(s.nic, p, connectPacket(id, hasSession))
}

func connectPacket(id string, hasSession bool) packet.Connect {
	connect := packet.Connect{Version: packet.V5, ClientID: []byte(id), CleanStart: !hasSession}
	if hasSession {
		connect.Properties.SetNumber(packet.SessionExpiryInterval, 86400)
	}
	return connect
}

func (s *site) connectWith(from *nic, p *process, connect packet.Connect) (c *client, present bool, err error) {
	if p == nil {
		return nil, false, errGatewayDown
	}
	p.log.Info("client connecting", "client", string(connect.ClientID))
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	nc, err := from.Dial(ctx, net.TCPAddrFromAddrPort(netip.AddrPortFrom(p.g.ip, mqttPort)))
	if err != nil {
		return nil, false, err
	}
	c = &client{socket: nc.(*socket), in: packet.NewReader(nc, 1<<10, nil)}
	if p.g.process != p {
		c.Close()
		return nil, false, errGatewayDown
	}
	var ack packet.Connack
	body, err := c.request(connect.AppendTo(nil))
	if err != nil || ack.Decode(packet.V5, body) != nil || ack.Reason.Failed() {
		c.Close()
		return nil, false, errRejected
	}
	return c, ack.SessionPresent, nil
}

// publish publishes a message with QoS 1, and returns an error unless it is acknowledged.
func (c *client) publish(topic string, payload []byte) error {
	return c.sendPublish(packet.Publish{Topic: []byte(topic), QoS: 1, Payload: payload})
}

// sendPublish publishes a message. With QoS 1, it returns an error unless the message is acknowledged.
func (c *client) sendPublish(p packet.Publish) error {
	if p.QoS == 0 {
		_, err := c.Write(p.AppendTo(nil, packet.V5))
		return err
	}
	c.packetID++
	p.PacketID = c.packetID
	body, err := c.request(p.AppendTo(nil, packet.V5))
	if err != nil {
		return err
	}
	var ack packet.Ack
	if ack.Decode(packet.V5, body) != nil || ack.PacketID != c.packetID || ack.Reason.Failed() {
		return errRejected
	}
	return nil
}

// request sends a packet and returns the body of the next packet received.
func (c *client) request(b []byte) ([]byte, error) {
	c.SetReadDeadline(time.Now().Add(10 * time.Second))
	if _, err := c.Write(b); err != nil {
		return nil, err
	}
	_, body, err := c.in.Next()
	return body, err
}

// subscribe runs one connection of a device.
func (s *site) subscribe(d *subscriber) error {
	p := s.anyGateway().serving()
	if p == nil {
		return errGatewayDown
	}
	conn := connection{connectedAt: time.Now()}
	conn.lacksCommands = p.lacks(metadata.PartitionID{Stream: metadata.CommandsStream})
	conn.lacksLocal = p.lacks(p.routes.Router().PartitionOf(d.topic()))
	c, present, err := s.connect(p, d.id, d.hasSession)
	if err != nil {
		return err
	}
	defer c.Close()
	if !s.recordSession(d, present) {
		subscribe := packet.Subscribe{PacketID: 1}
		subscribe.Add(d.filter, 1)
		_, _ = c.Write(subscribe.AppendTo(nil, packet.V5)) // the next read returns the error
	}
	for leaveAt := time.Now().Add(s.upTo(15 * time.Second)); ; {
		stayOnline := s.traffic.stayOnline
		if !stayOnline && time.Now().After(leaveAt) {
			return errors.New("the device was switched off")
		}
		if !stayOnline && !c.in.Ready() && s.pick(25) == 0 {
			time.Sleep(s.upTo(10 * time.Second)) // simulate a network outage
			if c.peer.err != nil {
				return errors.New("the gateway has discarded what it could not send")
			}
		}
		c.SetReadDeadline(time.Now().Add(time.Second))
		h, body, err := c.in.Next()
		if errors.Is(err, os.ErrDeadlineExceeded) {
			continue
		}
		if err != nil {
			return err
		}
		conn.pause = p.pause.span
		if ackID := s.recordPacket(d, h, body, conn, stayOnline); ackID != 0 {
			_, _ = c.Write(packet.AppendAck(nil, packet.V5, packet.TypePuback, ackID, packet.Success))
		} else if h.Type == packet.TypePublish {
			return errors.New("the device crashed before sending the PUBACK")
		}
	}
}

// lacks reports whether a partition has no leader, or the process is cut off from it.
func (p *process) lacks(id metadata.PartitionID) bool {
	if p.s.standalone {
		return false
	}
	image := p.s.image()
	leader := image.Partition(id).Leader
	return leader == metadata.NoNode || !p.hasQuorum() || p.reach(p.s.gatewayOf(image.Members[leader])) == nil
}

// recordSession records whether the gateway found the device's session, and reports whether the device is still
// subscribed.
func (s *site) recordSession(d *subscriber, present bool) bool {
	if !present {
		wasSubscribed := d.hasSession && !d.subscribedAt.IsZero()
		if wasSubscribed && !s.accept(s.lostStateExcuse(span{d.subscribedAt, d.subscribedAt})) {
			s.t.Errorf("at %s, %s is told that it has no session", formatClock(time.Now()), d.id)
		}
		d.subscribedAt = time.Time{}
	}
	return !d.subscribedAt.IsZero()
}

// recordPacket records a packet that a device received. It returns the packet ID to acknowledge, or 0.
func (s *site) recordPacket(d *subscriber, h packet.Header, body []byte, conn connection, stayOnline bool) uint16 {
	acks := stayOnline || s.pick(20) > 0
	var suback packet.Suback
	if h.Type == packet.TypeSuback && suback.Decode(packet.V5, body) == nil && suback.Reasons[0] == 1 {
		d.subscribedAt = time.Now()
		s.log.Info("client subscribed", "client", d.id)
	}
	var p packet.Publish
	if h.Type != packet.TypePublish || p.Decode(packet.V5, h.Flags, body) != nil {
		return 0
	}
	x := delivery{n: indexOf(p.Payload), at: time.Now(), connection: conn, dup: p.Dup, acked: acks}
	for name, value := range p.Properties.UserProperties() {
		if string(name) == record.HeaderCommand {
			x.id = string(value)
		}
	}
	s.log.Info("client received a message", "client", d.id, "topic", string(p.Topic), "n", x.n, "command", x.id != "", "dup", p.Dup, "acks", acks)
	d.seen = append(d.seen, x)
	if !acks {
		return 0
	}
	return p.PacketID
}

// publishLocally runs one connection of the panel.
func (s *site) publishLocally(ctx context.Context) error {
	c, _, err := s.connect(s.anyGateway().serving(), "panel", false)
	if err != nil {
		return err
	}
	defer c.Close()
	for range 7 {
		d := s.traffic.devices[s.pick(3)]
		m := &sentMessage{topic: d.topic(), local: true, recipient: d}
		if err := c.publish(m.topic, s.traffic.add(m)); err != nil {
			return err
		}
		m.to = time.Now()
		m.acceptedBy = m.to
		if err := retry.Sleep(ctx, s.upTo(time.Second)); err != nil {
			return err
		}
	}
	return nil
}

package fullstack

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// subscriber is an MQTT 5 device that roams between gateways, gets switched off, and loses its network while
// connected. Its observations are guarded by traffic.mu.
type subscriber struct {
	id         string
	filter     string
	hasSession bool

	subscribedAt time.Time    // when its current session was saved with the subscription, or zero
	subscription subscription // the latest
	forks        int          // how often it connected to a gateway that lacked its subscription, which may create a second version of its session
	seen         []delivery
}

// subscription describes a SUBSCRIBE of a device.
type subscription struct {
	span        // from the CONNECT until the SUBACK or the first message
	number int  // 1 for the device's first
	isNew  bool // the gateway lacked the session, or had a version from before the device subscribed
}

// owedFrom returns the time from which the session must receive all messages. A new subscription is owed nothing
// before its SUBACK, which is seconds after the CONNECT at a gateway with a slow disk.
func (s subscription) owedFrom() time.Time {
	if s.isNew {
		return s.to
	}
	return s.from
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
	subscription  subscription // the latest when a packet arrived
	lacksCommands bool         // the gateway could not know the end offset of the commands stream
	pause         span         // the gateway's latest pause when a packet arrived
}

func (d *subscriber) topic() string { return d.id + "/set" }

// startDevices starts three command recipients, a logger, and a panel that publishes to their topics until
// sending is canceled.
func (s *site) startDevices(ctx, sending context.Context) {
	s.traffic.devices = []*subscriber{
		{id: "press", filter: "press/set", hasSession: true},
		{id: "robot", filter: "robot/#", hasSession: true},
		{id: "valve", filter: "valve/set"},
		{id: "logger", filter: "#", hasSession: true},
	}
	context.AfterFunc(sending, func() {
		s.traffic.mu.Lock()
		defer s.traffic.mu.Unlock()
		s.traffic.stayOnline = true
	})
	for _, d := range s.traffic.devices {
		s.running.Go(func() {
			for ctx.Err() == nil {
				_ = s.subscribe(ctx, d) // every connection ends with an error
				_ = retry.Sleep(ctx, s.upTo([]time.Duration{time.Second, 8 * time.Second}[s.pick(2)]))
			}
		})
	}
	s.running.Go(func() {
		for retry.Sleep(sending, s.upTo(time.Second)) == nil {
			_ = s.publishLocally(sending)
		}
	})
}

// client is an MQTT connection.
type client struct {
	net.Conn
	in *packet.Reader
}

var errGatewayDown = errors.New("the gateway is down")

// connect connects to a gateway's process, which may be nil. The connection is unbuffered toward the client,
// so a message counts as arrived only when it is read.
func (s *site) connect(ctx context.Context, p *process, id string, hasSession bool) (c *client, present bool, err error) {
	if p == nil {
		return nil, false, errGatewayDown
	}
	p.log.Info("client connecting", "client", id)
	near, far := net.Pipe()
	context.AfterFunc(p.ctx, func() { far.Close() })
	context.AfterFunc(ctx, func() { near.Close() })
	p.mqtt.ServeConn(pausableConn{far, p})
	c = &client{slowWrites{near, sinktest.Buffered(writeOnly{near, ctx}, s.delay)}, packet.NewReader(near, 1<<10, nil)}
	connect := packet.Connect{Version: packet.V5, ClientID: []byte(id), CleanStart: !hasSession}
	if hasSession {
		connect.Properties.SetNumber(packet.SessionExpiryInterval, 86400)
	}
	var ack packet.Connack
	body, err := c.request(connect.AppendTo(nil))
	if err == nil && (ack.Decode(packet.V5, body) != nil || ack.Reason.Failed()) {
		err = errors.New("the connection was rejected")
	}
	return c, ack.SessionPresent, err
}

// slowWrites is a connection whose writes take time.
type slowWrites struct {
	net.Conn
	out net.Conn
}

func (w slowWrites) Write(b []byte) (int, error) { return w.out.Write(b) }
func (w slowWrites) Close() error                { return errors.Join(w.out.Close(), w.Conn.Close()) }

// writeOnly is a connection whose reads block until a context is canceled.
type writeOnly struct {
	net.Conn
	ctx context.Context
}

func (w writeOnly) Read([]byte) (int, error) {
	<-w.ctx.Done()
	return 0, net.ErrClosed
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
func (s *site) subscribe(ctx context.Context, d *subscriber) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p := s.anyGateway().running()
	if p == nil {
		return errGatewayDown
	}
	conn := connection{connectedAt: time.Now(), lacksCommands: p.lacksCommands()}
	forks := d.forks
	if s.hasStaleSession(p, d) && s.accept(subscriptionUnknown) {
		d.forks++
		s.recordSession(d, false)
	}
	failedReads := p.failedReads.Load()
	c, present, err := s.connect(ctx, p, d.id, d.hasSession)
	if d.hasUnreadSession(p.sessions.Get, p.failedReads.Load()-failedReads) && s.accept(subscriptionUnreadable) {
		d.forks++
		s.recordSession(d, false)
	}
	if c != nil {
		defer c.Close()
	}
	if err != nil {
		return err
	}
	if !s.recordSession(d, present) {
		d.subscription = subscription{span: span{from: conn.connectedAt}, number: d.subscription.number + 1, isNew: !present || d.forks > forks}
		subscribe := packet.Subscribe{PacketID: 1}
		subscribe.Add(d.filter, 1)
		_, _ = c.Write(subscribe.AppendTo(nil, packet.V5)) // the next read returns the error
	}
	for leaveAt := time.Now().Add(s.upTo(15 * time.Second)); ; {
		s.traffic.mu.Lock()
		stayOnline := s.traffic.stayOnline
		s.traffic.mu.Unlock()
		if !stayOnline && time.Now().After(leaveAt) {
			return errors.New("the device was switched off")
		}
		if !stayOnline && !c.in.Ready() && s.pick(25) == 0 {
			_ = retry.Sleep(ctx, s.upTo(10*time.Second)) // simulate a network outage
		}
		c.SetReadDeadline(time.Now().Add(time.Second))
		h, body, err := c.in.Next()
		if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
			continue
		}
		if err != nil {
			return err
		}
		d.subscription.to = cmp.Or(d.subscription.to, time.Now())
		conn.subscription = d.subscription
		conn.pause = p.pause.latest()
		if ackID := s.recordPacket(d, h, body, conn, stayOnline); ackID != 0 {
			_, _ = c.Write(packet.AppendAck(nil, packet.V5, packet.TypePuback, ackID, packet.Success))
		} else if h.Type == packet.TypePublish {
			return errors.New("the device crashed before sending the PUBACK")
		}
	}
}

// hasStaleSession reports whether a gateway lacks a device's subscription that another gateway may have, or
// may have replaced.
func (s *site) hasStaleSession(p *process, d *subscriber) bool {
	mayHaveIt := func(g *gateway) bool {
		other := g.running()
		return other == nil || bytes.Contains(other.sessions.Newest(d.id), []byte(d.filter))
	}
	subscribed := d.hasSession && !d.subscribedAt.IsZero()
	explained := d.forks > 0 || slices.ContainsFunc(s.gateways, mayHaveIt)
	return subscribed && !mayHaveIt(p.g) && explained
}

// hasUnreadSession reports whether a gateway failed to read its disk between a device's CONNECT and CONNACK, and
// does not have the device's subscription in memory.
func (d *subscriber) hasUnreadSession(get func(key string) ([]byte, bool), failedReads int64) bool {
	subscribed := d.hasSession && !d.subscribedAt.IsZero()
	if !subscribed || failedReads == 0 {
		return false
	}
	session, _ := get(d.id)
	return !bytes.Contains(session, []byte(d.filter))
}

// lacksCommands reports whether the commands stream has no leader, or the process is cut off from it.
func (p *process) lacksCommands() bool {
	if p.s.standalone {
		return false
	}
	image := p.s.image()
	leader := image.Partition(metadata.PartitionID{Stream: metadata.CommandsStream}).Leader
	return leader == metadata.NoNode || !p.hasQuorum() || p.reach(p.s.gatewayOf(image.Members[leader])) == nil
}

// recordSession records whether the gateway found the device's session, and reports whether the device is still
// subscribed.
func (s *site) recordSession(d *subscriber, present bool) bool {
	s.traffic.mu.Lock()
	defer s.traffic.mu.Unlock()
	if !present {
		if d.hasSession && !d.subscribedAt.IsZero() {
			s.count("sessions that a gateway did not find")
		}
		d.subscribedAt = time.Time{}
	}
	return !d.subscribedAt.IsZero()
}

// recordPacket records a packet that a device received. It returns the packet ID to acknowledge, or 0.
func (s *site) recordPacket(d *subscriber, h packet.Header, body []byte, conn connection, stayOnline bool) uint16 {
	acks := stayOnline || s.pick(20) > 0
	s.traffic.mu.Lock()
	defer s.traffic.mu.Unlock()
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
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c, _, err := s.connect(ctx, s.anyGateway().running(), "panel", false)
	if c != nil {
		defer c.Close()
	}
	for id := uint16(1); err == nil && id < 8; id++ {
		d := s.traffic.devices[s.pick(3)]
		m := &sentMessage{topic: d.topic(), local: true, recipient: d}
		p := packet.Publish{Topic: []byte(m.topic), QoS: 1, PacketID: id, Payload: s.traffic.add(m)}
		var body []byte
		var ack packet.Ack
		if body, err = c.request(p.AppendTo(nil, packet.V5)); err != nil || ack.Decode(packet.V5, body) != nil || ack.PacketID != id {
			break
		}
		s.traffic.mu.Lock()
		if !ack.Reason.Failed() {
			m.acceptedBy, m.to = time.Now(), time.Now()
		}
		s.traffic.mu.Unlock()
		err = retry.Sleep(ctx, s.upTo(time.Second))
	}
	return err
}

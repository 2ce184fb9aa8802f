package fullstack

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// This file has the clients whose state the checks in state_test.go follow. They behave like those of the reference workload.

const (
	stateStream = "state"
	online      = "online"
	offline     = "offline"
)

// floorIP is the address of these clients. Unlike the others, they lose a gateway whose cable is pulled.
var floorIP = netip.MustParseAddr("10.0.0.101")

// hasFloor reports whether a run has these clients. A small disk would delete messages that they have not read yet.
func (o options) hasFloor() bool { return o.diskBytes > 2<<20 }

// stateConfig returns the stream for all topics under state/.
func (s *site) stateConfig() metadata.StreamConfig {
	c := metadata.DefaultStreamConfig(stateStream)
	c.Topic, c.Replicas, c.MinInsync = stateStream, s.stream.Replicas, s.stream.MinInsync
	return c
}

// floor has the machines, and what others have sent to them and seen of them.
type floor struct {
	nic        *nic
	machines   []*machine
	dashboards []*dashboard
	acked      map[string]put  // the last acknowledged value of each topic
	crossed    map[string]bool // the QoS 0 topics whose machine moved while several gateways were absent
	isClosed   bool            // the clients have left
}

// machine has a will, retains its status and a counter, and moves to another gateway if a response takes too long. Then it
// resends what it has no PUBACK for. With a session, it also takes commands.
type machine struct {
	id         string
	qos        byte
	hasSession bool
	patience   time.Duration

	// Each topic should end with the values around a move, since later ones would hide a stale one. So the machine begins
	// a new topic soon after each.
	job, valuesLeft int
	value           int
	isUnacked       bool
	sentTo          string // the address that got the last value

	isOnline     bool // it has a connection, on which its status was acknowledged
	onlineAt     span // that PUBLISH
	subscribedAt span // zero until its session has the subscription
	owed         map[int]span
	received     map[int]bool
}

func (m *machine) topic() string        { return fmt.Sprint("state/", m.id, "/job-", m.job) }
func (m *machine) statusTopic() string  { return "state/" + m.id + "/status" }
func (m *machine) commandTopic() string { return "state/" + m.id + "/command" }

// startFloor starts the clients. When working is canceled they stop publishing, but stay connected.
func (s *site) startFloor(working context.Context) {
	f := &s.floor
	f.nic = &nic{site: s, ip: floorIP}
	f.acked = map[string]put{}
	f.crossed = map[string]bool{}
	repeat := func(pause time.Duration, connection func() error) {
		s.tester.Go(func() {
			for !f.isClosed {
				_ = connection() // it reconnects after any error
				time.Sleep(s.upTo(pause))
			}
		})
	}
	for n := range 4 {
		m := &machine{id: fmt.Sprint("machine-", n), qos: byte(min(n, 1)), hasSession: n >= 2, owed: map[int]span{}, received: map[int]bool{}}
		m.patience = max(500*time.Millisecond, s.upTo(s.commitTime()))
		f.machines = append(f.machines, m)
		repeat(200*time.Millisecond, func() error { return s.runMachine(working, m) })
	}
	for _, g := range s.gateways {
		d := &dashboard{g: g}
		f.dashboards = append(f.dashboards, d)
		repeat(time.Second, func() error { return s.runDashboard(d) })
	}
	s.tester.Go(func() {
		for n := 0; retry.Sleep(working, s.upTo(2*time.Second)) == nil; n++ {
			_ = s.sendLocalCommand(n) // one that is not acknowledged is not owed
		}
	})
	s.tester.Go(func() {
		for retry.Sleep(working, s.upTo(time.Second)) == nil {
			_ = s.lookUpRetained() // it checks only what it gets
		}
	})
}

// floorClient is a connection that may receive messages while it waits for a response.
type floorClient struct {
	*client
	onMessage func(*packet.Publish)
}

func (s *site) connectFromFloor(g *gateway, connect packet.Connect) (_ floorClient, present bool, err error) {
	c, present, err := s.connectWith(s.floor.nic, g.serving(), connect)
	return floorClient{c, func(*packet.Publish) {}}, present, err
}

// await handles messages until a packet of the given type arrives, and returns its body.
func (c floorClient) await(want packet.Type, timeout time.Duration) ([]byte, error) {
	c.SetReadDeadline(time.Now().Add(timeout))
	for {
		h, body, err := c.in.Next()
		if err != nil {
			return nil, err
		}
		var p packet.Publish
		if h.Type == packet.TypePublish && p.Decode(packet.V5, h.Flags, body) == nil {
			c.onMessage(&p)
		}
		if p.QoS == 1 {
			_, _ = c.Write(packet.AppendAck(nil, packet.V5, packet.TypePuback, p.PacketID, packet.Success))
		}
		if h.Type == want {
			return body, nil
		}
	}
}

// idle handles messages for a while.
func (c floorClient) idle(d time.Duration) error {
	_, err := c.await(packet.TypeDisconnect, d)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	return errors.Join(errRejected, err)
}

func (c floorClient) ping(timeout time.Duration) error {
	_, _ = c.Write([]byte{byte(packet.TypePingreq) << 4, 0}) // the read returns the error
	_, err := c.await(packet.TypePingresp, timeout)
	return err
}

// retain publishes a retained message. It returns nil once that is acknowledged or, with QoS 0, the gateway has read it.
func (c floorClient) retain(topic, payload string, qos byte, timeout time.Duration) error {
	p := packet.Publish{Topic: []byte(topic), Payload: []byte(payload), QoS: qos, Retain: true, PacketID: uint16(qos)}
	_, _ = c.Write(p.AppendTo(nil, packet.V5))
	if qos == 0 {
		return c.ping(timeout)
	}
	body, err := c.await(packet.TypePuback, timeout)
	var ack packet.Ack
	if err == nil && (ack.Decode(packet.V5, body) != nil || ack.Reason.Failed()) {
		return errRejected
	}
	return err
}

func (c floorClient) subscribe(filter string) error {
	p := packet.Subscribe{PacketID: 1}
	p.Add(filter, 1)
	_, _ = c.Write(p.AppendTo(nil, packet.V5))
	body, err := c.await(packet.TypeSuback, time.Minute)
	var ack packet.Suback
	if err == nil && (ack.Decode(packet.V5, body) != nil || ack.Reasons[0] != 1) {
		return errRejected
	}
	return err
}

// runMachine runs one connection of a machine.
func (s *site) runMachine(working context.Context, m *machine) error {
	connect := connectPacket(m.id, m.hasSession)
	connect.HasWill = true
	connect.Will = packet.Will{Topic: []byte(m.statusTopic()), Payload: []byte(offline), QoS: 1, Retain: true}
	c, present, err := s.connectFromFloor(s.anyGateway(), connect)
	if err != nil {
		return err
	}
	defer c.Close()
	defer func() { m.isOnline = false }()
	c.onMessage = func(p *packet.Publish) { m.received[indexOf(p.Payload)] = true }
	patience := func() time.Duration { // on the slowest sites, it would never get through otherwise
		if working.Err() != nil {
			return m.patience + s.commitTime()
		}
		return m.patience
	}

	s.checkSessionPresent(m, present)
	if m.hasSession && m.subscribedAt.to.IsZero() {
		m.subscribedAt.from = time.Now()
		if err := c.subscribe(m.commandTopic()); err != nil {
			return err
		}
		m.subscribedAt.to = time.Now()
	}
	m.onlineAt = span{from: time.Now()}
	if err := c.retain(m.statusTopic(), online, 1, patience()); err != nil {
		return err
	}
	m.onlineAt.to = time.Now()
	m.isOnline = true
	m.valuesLeft = 1 + s.pick(2)
	s.count("connections of machines")

	for err == nil && !s.floor.isClosed {
		if working.Err() == nil || m.isUnacked {
			err = s.publishValue(c, m, patience())
		} else {
			err = c.ping(patience())
		}
		if err == nil {
			err = c.idle(s.upTo(time.Second))
		}
	}
	return err
}

// publishValue resends the machine's last value if that is not acknowledged, and otherwise publishes the next one.
func (s *site) publishValue(c floorClient, m *machine, patience time.Duration) error {
	isResend := m.isUnacked
	if !isResend {
		m.value++
	}
	m.isUnacked = m.qos > 0
	s.noteMove(m, c.RemoteAddr().String())
	began := time.Now()
	s.log.Info("machine publishes", "topic", m.topic(), "value", m.value, "to", c.RemoteAddr())
	if err := c.retain(m.topic(), strconv.Itoa(m.value), m.qos, patience); err != nil {
		return err
	}
	m.isUnacked = false
	if m.qos > 0 {
		s.floor.acked[m.topic()] = put{m.value, span{began, time.Now()}}
	}
	if !isResend {
		m.valuesLeft--
	}
	if m.valuesLeft == 0 {
		m.job++
	}
	return nil
}

// noteMove is called before a machine sends a value to an address. If two gateways are held up at once, neither can
// tell that the other is about to store a value.
func (s *site) noteMove(m *machine, address string) {
	absent := slices.DeleteFunc(slices.Clone(s.gateways), func(g *gateway) bool { return !g.wasAbsent() })
	if m.qos == 0 && address != m.sentTo && len(absent) > 1 {
		s.floor.crossed[m.topic()] = true
	}
	m.sentTo = address
}

// sendLocalCommand sends command n to a machine with a session, through any gateway.
func (s *site) sendLocalCommand(n int) error {
	m := s.floor.machines[2+n%2]
	if m.subscribedAt.to.IsZero() {
		return nil
	}
	c, _, err := s.connectFromFloor(s.anyGateway(), connectPacket(fmt.Sprint("operator-", n), false))
	if err != nil {
		return err
	}
	defer c.Close()
	began := time.Now()
	if err := c.publish(m.commandTopic(), []byte(strconv.Itoa(n))); err != nil {
		return err
	}
	m.owed[n] = span{began, time.Now()}
	return nil
}

// dashboard subscribes to all state on one gateway.
type dashboard struct {
	g    *gateway
	last map[string]string // by topic, on its current connection; nil without one
}

// runDashboard runs one connection of a dashboard.
func (s *site) runDashboard(d *dashboard) error {
	c, _, err := s.connectFromFloor(d.g, connectPacket("dashboard-"+d.g.name, false))
	if err != nil {
		return err
	}
	defer c.Close()
	defer func() { d.last = nil }()
	d.last = map[string]string{}
	c.onMessage = func(p *packet.Publish) { d.last[string(p.Topic)] = string(p.Payload) }
	for err = c.subscribe("state/#"); err == nil && !s.floor.isClosed; {
		err = c.idle(10 * time.Second)
	}
	return err
}

// lookUpRetained subscribes to a machine's counter at any gateway, and checks the retained value if one arrives soon.
func (s *site) lookUpRetained() error {
	g := s.anyGateway()
	topic := s.floor.machines[1+s.pick(3)].topic()
	c, _, err := s.connectFromFloor(g, connectPacket("", false))
	if err != nil {
		return err
	}
	defer c.Close()
	acked := s.floor.acked[topic]
	c.onMessage = func(p *packet.Publish) { s.checkRetainedForNew(g, p, acked) }
	if err := c.subscribe(topic); err != nil {
		return err
	}
	return c.idle(time.Second)
}

package fullstack

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/firmware/board"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// On a gateway with a write budget, a record that nobody waits for shares a commit with others. This file has the devices
// whose records wait in this way, and the faults that strike while they do.

// Values of daily_write_budget.
const (
	noBudget     = "auto" // there is no SD card
	normalBudget = "8GB"
	tinyBudget   = "16KiB" // its allowance is spent within seconds
)

// maxCommitWait is the longest that a record waits for others, or for a budget whose allowance is spent.
const maxCommitWait = time.Second

// budgetFaults occur only in runs that have budgets.
var budgetFaults = []fault{
	{"power cut while records wait", 3 * time.Second, whileRecordsWait(func(g *gateway) { g.crash(true) })},
	{"power-fail signal while records wait", 3 * time.Second, whileRecordsWait(func(g *gateway) { g.failPower(g.s.upTo(2 * time.Second)) })},
	{"clean stop while records wait", 3 * time.Second, whileRecordsWait((*gateway).shutDown)},
}

// addBudgets gives half of the seeds write budgets. It has a generator of its own, so the other options don't depend on it.
func (o *options) addBudgets(seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0xb0d6e7))
	isForced := func(f fault) bool { return slices.Contains(forcedFaults(), f.name) }
	if r.IntN(2) == 0 && !slices.ContainsFunc(budgetFaults, isForced) {
		return
	}
	o.stream.CommitWindow = metadata.WindowAuto
	kinds := [][]string{{normalBudget}, {normalBudget}, {tinyBudget}, {normalBudget, tinyBudget, noBudget}}[r.IntN(4)]
	for n := range o.gateways {
		o.budgets = append(o.budgets, kinds[n%len(kinds)])
	}
	r.Shuffle(o.gateways, func(i, k int) { o.budgets[i], o.budgets[k] = o.budgets[k], o.budgets[i] })
	o.isQuiet = r.IntN(2) == 0
	for _, f := range budgetFaults {
		if r.IntN(3) > 0 || isForced(f) {
			o.intervals[f.name] = time.Duration(5+r.IntN(10)) * time.Second
		}
	}
}

// budgetDelay is how long a budget can delay a record that somebody waits for.
func (o options) budgetDelay() time.Duration {
	if slices.Contains(o.budgets, tinyBudget) {
		return maxCommitWait
	}
	return 0
}

// whileRecordsWait returns the inject function of a fault that takes a gateway down while it has waiting records.
func whileRecordsWait(takeDown func(*gateway)) func(*site, *gateway, time.Duration) func() {
	return func(s *site, g *gateway, _ time.Duration) func() {
		if g.budget == noBudget || !s.awaitWaitingRecords(g, 2*time.Second) {
			return nil
		}
		s.counts["records that were waiting at such a fault"] += g.process.waitingRecords()
		takeDown(g)
		return g.boot
	}
}

// awaitWaitingRecords returns true at a random moment at which a gateway has waiting records, or false after the timeout.
func (s *site) awaitWaitingRecords(g *gateway, timeout time.Duration) bool {
	for limit := time.Now().Add(timeout); time.Now().Before(limit); time.Sleep(s.upTo(faultStep)) {
		synctest.Wait()
		p := g.running()
		if p == nil || p.pause.isActive() {
			return false
		}
		if p.waitingRecords() > 0 {
			return true
		}
	}
	return false
}

// waitingRecords returns the number of records whose commit could start now, but is deferred so that others can share it.
func (p *process) waitingRecords() (n int) {
	for _, waiting := range p.collectors {
		n += waiting()
	}
	return n
}

// failPower signals a power failure, and cuts the power when the gateway's UPS is empty.
func (g *gateway) failPower(holdUp time.Duration) {
	g.process.isLosingPower = true
	g.process.board.Events <- board.Event{Kind: board.PowerFailed, At: time.Now().Add(g.clockError)}
	time.Sleep(holdUp)
	g.crash(true)
}

// meter is a device that pauses between its messages, on a topic that is rarely subscribed to. It resends nothing.
type meter struct {
	g      *gateway
	id     string
	qos    byte
	retain bool

	conn *client // the latest
	sent []int   // the records that it has sent on conn
}

func (m *meter) topic() string { return m.g.s.stream.Name + "/" + m.id + "/value" }

// startMeters starts four meters on each gateway.
func (s *site) startMeters(ctx context.Context) {
	for _, g := range s.gateways {
		for n := range 4 {
			m := &meter{g: g, id: fmt.Sprint("meter-", g.name, n), qos: byte(n % 2), retain: n < 2}
			s.meters = append(s.meters, m)
			go func() {
				for retry.Sleep(ctx, s.upTo(2*time.Second)) == nil {
					_ = m.publish(ctx) // it reconnects after any error
				}
			}()
		}
	}
}

// publish runs one connection of a meter.
func (m *meter) publish(ctx context.Context) error {
	s, p := m.g.s, m.g.serving()
	if p == nil || p.config.removed {
		return errGatewayDown
	}
	c, _, err := s.connect(p, m.id, false)
	if err != nil {
		return err
	}
	defer c.Close()
	m.conn, m.sent = c, nil
	for {
		r, n := s.ledger.add(fmt.Sprint(m.id, " at ", c.LocalAddr()), p.routes.Router().PartitionOf(m.topic()))
		m.sent = append(m.sent, n)
		if err := c.sendPublish(packet.Publish{Topic: []byte(m.topic()), QoS: m.qos, Retain: m.retain, Payload: r.Value}); err != nil {
			return err
		}
		if m.qos > 0 {
			s.count("messages of meters acknowledged")
			s.recordAck(n, metadata.AcksNone)
		}
		if err := retry.Sleep(ctx, 500*time.Millisecond+s.upTo(2*time.Second)); err != nil {
			return err
		}
		if c.hasEnded() {
			return errGatewayDown
		}
	}
}

// hasEnded reports whether the connection of a client that expects no packet is broken, or has been closed by the gateway.
func (c *client) hasEnded() bool { return c.err != nil || len(c.received) > 0 }

// readByGateway returns the records of the latest connection that the gateway has read from its socket.
func (m *meter) readByGateway() []int {
	if m.conn == nil {
		return nil
	}
	read := len(m.sent)
	for _, x := range slices.Concat(m.conn.sending, m.conn.peer.received) {
		if len(x.data) > 0 { // each message is one segment
			read--
		}
	}
	return m.sent[:read]
}

// startViewer starts a client that subscribes to a meter now and then, on any gateway. That ends the wait of its records.
func (s *site) startViewer(ctx context.Context) {
	go func() {
		for retry.Sleep(ctx, s.upTo(6*time.Second)) == nil {
			m := s.meters[s.pick(len(s.meters))]
			if _, err := s.view(s.anyGateway().serving(), m); err == nil {
				s.count("messages of meters that a new subscriber received")
			}
		}
	}()
}

// view subscribes to a meter's topic, and returns the first record that it receives.
func (s *site) view(p *process, m *meter) (n int, err error) {
	c, _, err := s.connect(p, "viewer", false)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	subscribe := packet.Subscribe{PacketID: 1}
	subscribe.Add(m.topic(), 0)
	if _, err := c.Write(subscribe.AppendTo(nil, packet.V5)); err != nil {
		return 0, err
	}
	for {
		h, body, err := c.in.Next()
		if err != nil {
			return 0, err
		}
		var message packet.Publish
		if h.Type == packet.TypePublish && message.Decode(packet.V5, h.Flags, body) == nil {
			return indexOf(message.Payload), nil
		}
	}
}

// checkWaitEnds checks what must end the wait of records on a healthy site, so it runs before the faults.
func (s *site) checkWaitEnds() {
	g := s.anyGateway()
	if g.budget == noBudget || s.hasSlowDisk() {
		return
	}
	s.await("replicas that are in sync", s.isInSync)
	healthySince := time.Now()
	time.Sleep(3 * time.Second)            // the meters connect
	if s.stream.Acks == metadata.AcksAll { // otherwise a record has its result before subscribers can read it
		s.checkRetainedIsFresh(g)
	}
	s.checkStopCommits(g, healthySince)
	g.boot()
	s.await("gateway "+g.name, func() bool { return g.serving() != nil && s.isInSync() })
}

// checkRetainedIsFresh checks that a new subscriber, on any gateway, gets no older value than the one that a gateway has
// already read, even if that is still waiting for its commit.
func (s *site) checkRetainedIsFresh(g *gateway) {
	m := s.meters[slices.IndexFunc(s.meters, func(m *meter) bool { return m.g == g && m.retain && m.qos == 0 })]
	for limit, before := time.Now().Add(5*time.Second), len(m.readByGateway()); len(m.readByGateway()) == before; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(limit) {
			return
		}
	}
	read := m.readByGateway()
	if len(read) == 0 {
		return
	}
	latest := read[len(read)-1]
	at := s.anyGateway()
	began := time.Now()
	got, err := s.view(at.serving(), m)
	const maxWait = 2 * time.Second // of a new subscription for the commits of other gateways
	hasTimedOut := time.Since(began) >= maxWait && s.flushes(6) >= maxWait
	switch {
	case err != nil:
		s.t.Errorf("a new subscriber of %s at gateway %s: %v", m.topic(), at.name, err)
	case got < latest && !hasTimedOut:
		s.t.Errorf("a new subscriber at gateway %s got the retained record %d, but gateway %s had read record %d before it connected: %v",
			at.name, got, g.name, latest, s.ledger.records[latest])
	}
	s.count("retained values checked for freshness")
}

// checkStopCommits stops a gateway while records wait. From then on, the messages with QoS 0 that it had read count as
// acknowledged, so checkNoneLost requires them.
func (s *site) checkStopCommits(g *gateway, healthySince time.Time) {
	if !s.awaitWaitingRecords(g, 5*time.Second) {
		return
	}
	var read []int
	for _, m := range s.meters {
		if m.g == g && m.qos == 0 {
			read = append(read, m.readByGateway()...)
		}
	}
	if s.pick(2) == 0 {
		s.count("clean stops of a healthy gateway while records wait")
		g.shutDown()
	} else {
		s.count("power-fail signals to a healthy gateway while records wait")
		g.failPower(5 * time.Second)
	}
	for _, n := range read {
		if s.ledger.records[n].from.After(healthySince) {
			s.recordAck(n, metadata.AcksNone)
		}
	}
}

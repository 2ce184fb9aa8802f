package mqtt

import (
	"slices"
	"strings"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
)

// deliveries holds the unsent and unacknowledged messages for one subscriber. It is guarded by conn.mu,
// except for reader, which never changes.
type deliveries struct {
	reader     *fanout.Reader
	queue      []queued
	first      [1]queued          // backs a short queue, so that a subscriber that keeps up causes no allocation
	bytes      int                // size of the messages in queue
	ownBytes   int                // memory used by queue, excluding messages shared with other queues
	reserved   int                // from memory.queues; see reserve
	behind     bool               // Deliver has rejected a message, so the reader must be resumed
	resumeAt   int                // the queue length at which to resume it
	shared     map[uint16]queued  // the deliveries in unacked that belong to shared subscriptions, by packet ID
	unacked    []session.Delivery // QoS 1 and 2 deliveries, in send order
	outOfOrder map[uint16]bool    // packet IDs of retained and redelivered messages in unacked; the reader may be behind them
	unsent     []session.Delivery // unacknowledged deliveries from earlier connections that have yet to be resent; see resend
	live       liveDeliveries
	lastID     uint16

	hasSession bool // the session outlives the connection
	held       held

	commands *commandDeliveries // nil until the first message on a command topic

	aliases    map[string]uint32 // outgoing topic aliases
	aliasBytes int               // size of aliases, reserved from memory.queues
}

// queued is an unsent delivery.
type queued struct {
	message    *record.Message // only a stub if large is set
	delivery   fanout.Delivery
	large      *largePacket     // nil if the message is copied to the output
	command    *outgoingCommand // nil for ordinary messages and for observers' copies
	resendID   uint16           // the packet ID with which an earlier connection has sent the message; see liveDeliveries
	refCounted bool             // the message is accounted for once across all queues that hold it
}

// queuedBytes is the size of a queued value, including its share of the queue's spare capacity.
const queuedBytes = 96

// ownBytes returns the part of q's memory that is charged to its subscriber.
func (q *queued) ownBytes() int {
	switch {
	case q.large != nil:
		return record.Overhead + len(q.message.Topic)
	case q.refCounted:
		return queuedBytes
	}
	return q.message.Size
}

// Deliver implements fanout.Subscriber. It queues m unless the queue is full. It may be called from any
// goroutine.
func (c *conn) Deliver(m *record.Message, delivery fanout.Delivery) (accepted bool) {
	if delivery.Share == nil && !c.mayReceive(m.Topic) { // Fits has already checked this for shared subscriptions
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.deliveries
	if d == nil || c.ended.Load() {
		return false
	}
	if len(d.queue) > 0 && (len(d.queue) >= c.s.limits.QueueMessages || d.bytes+m.Size > maxQueueBytes) {
		d.markFull()
		return false
	}
	a := c.admit(m, delivery)
	if a.Message == nil {
		if !a.MustWait && delivery.Share != nil {
			delivery.Share.Done(m)
		}
		return !a.MustWait
	}
	q, ok := c.newQueued(a.Message, delivery)
	if !ok {
		d.markFull()
		return false
	}
	q.command = a.outgoing(delivery)
	if delivery.QoS == 1 {
		q.resendID = d.live.resendID(m)
	}
	d.queue = append(d.queue, q)
	if len(d.queue) == 2 {
		d.first[0] = queued{} // append has copied it
	}
	d.bytes += m.Size
	d.ownBytes += q.ownBytes()
	c.fillOutput()
	return true
}

// markFull records that Deliver had no space for a message.
func (d *deliveries) markFull() {
	d.behind = true
	d.resumeAt = len(d.queue) / 2
	if d.commands != nil {
		d.commands.gate.MarkFull()
	}
}

// newQueued reserves the memory for a delivery. If the subscriber has no pending output, it can fail only for
// a message that has no record. mu must be held.
func (c *conn) newQueued(m *record.Message, delivery fanout.Delivery) (q queued, ok bool) {
	q = queued{message: m, delivery: delivery, refCounted: len(c.deliveries.queue) > 0} // the first one is usually sent immediately
	canCopy := m.Size <= maxCopiedBytes && c.reserve(q.ownBytes())
	if canCopy && (!q.refCounted || c.s.refMessage(m)) {
		return q, true
	}
	if m.Size <= unreservedBytes || !c.reserve(record.Overhead) {
		return q, false
	}
	p := c.newLargePacket(m, delivery)
	if p == nil {
		return q, false
	}
	return queued{message: p.stub, delivery: delivery, large: p}, true
}

// refMessage records that one more queue holds m. The first queue reserves m's memory, and refMessage returns
// false if that fails. A message is offered to all subscribers by a single goroutine.
func (s *Server) refMessage(m *record.Message) bool {
	if m.Queues.Add(1) > 1 || s.memory.queues.Reserve(m.Size) {
		return true
	}
	m.Queues.Add(-1)
	return false
}

// unrefMessage undoes refMessage when q leaves its queue.
func (s *Server) unrefMessage(q *queued) {
	if q.refCounted && q.message.Queues.Add(-1) == 0 {
		s.memory.queues.Release(q.message.Size)
	}
}

// unreservedBytes is how much a subscriber may have in its queue and output without reserving memory. It keeps
// deliveries flowing when slow subscribers have exhausted memory.queues. Beyond that, memory is reserved in
// steps of this size.
const unreservedBytes = 4 << 10

// reserve adjusts the reserved memory to cover the queue and the output, plus more additional bytes. It
// returns false if there is not enough memory. mu must be held.
func (c *conn) reserve(more int) bool {
	d := c.deliveries
	size := d.ownBytes + c.output.ownBytes() + d.held.ownBytes() + more
	wanted := max(0, size-1) / unreservedBytes * unreservedBytes * int(c.copies)
	switch {
	case wanted < d.reserved:
		c.s.memory.queues.Release(d.reserved - wanted)
	case wanted > d.reserved && !c.s.memory.queues.Reserve(wanted-d.reserved):
		return false
	}
	d.reserved = wanted
	return true
}

// releaseDeliveries frees the deliveries' memory after the subscriptions have ended. mu must be held.
func (c *conn) releaseDeliveries() {
	d := c.deliveries
	d.commands.close(c.reason, c.detail)
	for _, q := range d.queue {
		c.s.large.release(q.large)
		c.s.unrefMessage(&q)
	}
	c.s.memory.queues.Release(d.reserved + d.aliasBytes)
	c.deliveries = nil
}

// refill is called when space frees up in the output or in the client's window. mu must be held.
func (c *conn) refill() {
	if c.deliveries == nil {
		return
	}
	c.fillOutput()
	c.reserve(0)
	if len(c.deliveries.unsent) > 0 {
		c.changed.Broadcast() // for resend
	}
}

// fillOutput moves deliveries from the queue to the output for as long as both the output and the client's
// window have space. Messages stay in order across QoS levels. mu must be held.
func (c *conn) fillOutput() {
	d := c.deliveries
	if d == nil || c.ended.Load() {
		return
	}
	resending := len(d.unsent) > 0
	if c.paused || resending {
		return
	}
	moved := 0
	for moved < len(d.queue) && !c.isOutputFull() {
		q := d.queue[moved]
		if q.delivery.QoS > 0 && len(d.unacked) >= c.clientLimits.receiveMaximum {
			break
		}
		hasMemory := !q.refCounted || c.reserve(q.message.Size)
		if !hasMemory && c.unwritten() > 0 && c.unwritten()+q.message.Size > unreservedBytes {
			break
		}
		d.bytes -= q.message.Size
		d.ownBytes -= q.ownBytes()
		c.s.unrefMessage(&q)
		if !hasMemory && q.message.Size > unreservedBytes {
			q.large = c.newLargePacket(q.message, q.delivery)
		}
		if c.mayReceive(q.message.Topic) { // the ACL may have changed while the message was queued
			d.keepShared(q, c.send(q))
		} else {
			c.withhold(q)
		}
		d.queue[moved] = queued{}
		moved++
	}
	d.queue = d.queue[moved:]
	if len(d.queue) == 0 {
		d.queue = d.first[:0]
	}
	if d.behind && len(d.queue) <= d.resumeAt {
		d.behind = false
		d.reader.Resume()
	}
}

// withhold drops a delivery that the client is not allowed to receive. For a shared subscription, the message
// goes to another member. mu must be held.
func (c *conn) withhold(q queued) {
	c.s.large.release(q.large)
	q.command.release()
	if q.delivery.Share != nil {
		q.delivery.Share.Return(q.message)
	}
}

// send appends the PUBLISH for a queued message to the output. It returns the packet ID, or 0 if no
// acknowledgment is expected. mu must be held.
func (c *conn) send(q queued) (id uint16) {
	m := q.message
	d := c.deliveries
	isResend := d.live.endResend(q.resendID)
	switch {
	case isResend:
		id = q.resendID
	case q.delivery.QoS > 0:
		id = d.nextID() // even for an expired message, as Mosquitto's test suite expects
	}
	if m.Expired(time.Now()) {
		c.s.large.release(q.large)
		q.command.release()
		return 0
	}
	if !c.writeDelivery(q, id, isResend) {
		return 0
	}
	if id != 0 {
		u := session.Delivery{PacketID: id, QoS: q.delivery.QoS, Retain: q.delivery.Retain, Partition: m.Partition, Offset: m.Offset}
		d.addUnacked(u, q.delivery.Retained)
		if d.hasSession && q.delivery.Pending != nil {
			d.live.addUnacked(id, q.delivery.Pending)
		}
	}
	c.s.count.delivered.Inc()
	return id
}

// addUnacked tracks a delivery until it is acknowledged. outOfOrder is true for retained and redelivered
// messages.
func (d *deliveries) addUnacked(u session.Delivery, outOfOrder bool) {
	d.unacked = append(d.unacked, u)
	if outOfOrder {
		if d.outOfOrder == nil {
			d.outOfOrder = map[uint16]bool{}
		}
		d.outOfOrder[u.PacketID] = true
	}
}

// publishFlags holds the parts of a PUBLISH that differ between subscribers.
type publishFlags struct {
	qos         byte
	retain, dup bool
	packetID    uint16
	ids         []uint32 // subscription identifiers
}

// publish returns the packet for m.
func (f *publishFlags) publish(m *record.Message) packet.Publish {
	p := m.Publish(time.Now())
	p.QoS = f.qos
	p.Retain = f.retain
	p.PacketID = f.packetID
	p.Dup = f.dup
	p.Properties.AddSubscriptions(f.ids)
	return p
}

// writePublish appends the PUBLISH for q to the output. It returns false if the packet is too large for the
// client. mu must be held.
func (c *conn) writePublish(q queued, id uint16, dup bool) bool {
	m := q.message
	flags := publishFlags{q.delivery.QoS, q.delivery.Retain, dup, id, q.delivery.IDs}
	if l := q.large; l != nil {
		if l.size > c.clientLimits.maxPacketSize {
			c.s.count.deliveryDropped.Inc()
			c.s.large.release(l)
			return false
		}
		l.publishFlags = flags
		c.openDelivery(flags.qos).addLarge(l)
		return true
	}
	p := flags.publish(m)
	alias := c.deliveries.aliases[m.Topic]
	if alias != 0 {
		p.Topic = nil
		p.Properties.SetNumber(packet.TopicAlias, alias)
	}
	size := p.Size(c.version)
	if size > c.clientLimits.maxPacketSize {
		c.s.count.deliveryDropped.Inc()
		return false
	}
	if alias == 0 && size+aliasBytes <= c.clientLimits.maxPacketSize {
		c.addAlias(&p, m.Topic)
	}
	b := c.openDelivery(p.QoS)
	if len(b.b)+size > cap(b.b) { // append would grow it in many small steps
		b.b = append(make([]byte, 0, max(len(b.b)+size, min(2*cap(b.b), outputHighWater+size))), b.b...)
	}
	b.b = p.AppendTo(b.b, c.version)
	return true
}

// aliasBytes is the most that a topic alias adds to the size of a packet.
const aliasBytes = 4

// addAlias assigns an alias to p's topic, unless the client's Topic Alias Maximum has been reached. Aliases
// are never reassigned. mu must be held.
func (c *conn) addAlias(p *packet.Publish, topic string) {
	d := c.deliveries
	if len(d.aliases) >= c.clientLimits.maxAliases || !c.s.memory.queues.Reserve(len(topic)) {
		return
	}
	if d.aliases == nil {
		d.aliases = map[string]uint32{}
	}
	alias := uint32(len(d.aliases) + 1)
	d.aliases[strings.Clone(topic)] = alias
	d.aliasBytes += len(topic)
	p.Properties.SetNumber(packet.TopicAlias, alias)
}

// nextID returns an unused packet ID. There is always one, because the window is far smaller than the ID
// space.
func (d *deliveries) nextID() uint16 {
	for {
		d.lastID++
		if d.lastID != 0 && d.find(d.lastID) < 0 && !d.live.isReserved(d.lastID) {
			return d.lastID
		}
	}
}

// find returns the index of a packet ID in unacked, or -1.
func (d *deliveries) find(id uint16) int {
	return slices.IndexFunc(d.unacked, func(u session.Delivery) bool { return u.PacketID == id })
}

// handleEarlyPubrec handles a PUBREC for a delivery from an earlier connection that has not been resent yet. It
// returns false if there is no such delivery. Some clients send the PUBREC only after reconnecting. If they
// then received the PUBLISH again after the PUBREL, they would treat it as a new message.
func (c *conn) handleEarlyPubrec(p *packet.Ack) bool {
	d := c.deliveries
	if d == nil {
		return false
	}
	i := slices.IndexFunc(d.unsent, func(u session.Delivery) bool { return u.PacketID == p.PacketID && u.QoS == 2 })
	if i >= 0 {
		d.unsent[i].Received = true // resend sends the PUBREL
	}
	return i >= 0
}

// handleAck handles a client's acknowledgment of a delivery.
func (c *conn) handleAck(t packet.Type, body []byte) error {
	var p packet.Ack
	if err := p.Decode(c.version, body); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.deliveries
	i := -1
	if d != nil {
		i = d.find(p.PacketID)
	}
	if i < 0 {
		if t == packet.TypePubrec && !c.handleEarlyPubrec(&p) {
			c.ack(packet.TypePubrel, p.PacketID, packet.PacketIdentifierNotFound)
		}
		return nil
	}
	u := &d.unacked[i]
	if t != u.Expected() && !(t == packet.TypePubrec && u.Received) {
		return &packet.Error{Reason: packet.ProtocolError, Detail: t.String() + " for a delivery that expects " + u.Expected().String()}
	}
	d.commands.acked(p.PacketID, p.Reason)
	if t == packet.TypePubrec && !p.Reason.Failed() {
		switch {
		case !u.Received:
			u.Received = true
			c.queuePubrel(p.PacketID)
		case !d.held.active: // otherwise the first PUBREL may still be waiting for the session to be saved
			c.ack(packet.TypePubrel, p.PacketID, packet.Success)
		}
		return nil
	}
	d.unacked = slices.Delete(d.unacked, i, i+1)
	d.endShared(p.PacketID)
	delete(d.outOfOrder, p.PacketID)
	delete(d.live.unacked, p.PacketID)
	c.refill()
	return nil
}

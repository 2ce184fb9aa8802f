package mqtt

import (
	"errors"
	"slices"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
	"cistern/segstore/ingest"
)

// enqueue adds a QoS 1 or 2 PUBLISH to the ack queue, and waits for room in the window before. isNew is false if the PUBLISH
// repeats an unfinished one.
func (c *conn) enqueue(p *packet.Publish) (seq uint64, isNew bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isDuplicate(p) {
		c.s.count.duplicates.Inc()
		return 0, false, nil
	}
	if err := c.awaitWindow(); err != nil {
		return 0, false, err
	}
	if p.QoS == 2 {
		if err := c.beginExchange(p); err != nil {
			return 0, false, err
		}
	}
	return c.acks.Push(p.PacketID, p.QoS), true, nil
}

// isDuplicate reports whether a PUBLISH is a repetition: of a QoS 2 message without PUBREL, or of a QoS 1 message that waits
// for its commit. At QoS 1 the repetition needs the DUP flag. mu is held.
func (c *conn) isDuplicate(p *packet.Publish) bool {
	if p.QoS == 1 {
		return p.Dup && c.acks.Waiting(p.PacketID)
	}
	x, known := c.incoming.ids[p.PacketID]
	if !known || x.content != contentOf(p.Topic, p.Payload) {
		return false
	}
	if x.stored { // its PUBREC may be lost
		c.ack(packet.TypePubrec, p.PacketID, packet.Success)
	}
	return true
}

// awaitWindow waits until fewer messages than the Receive Maximum are uncommitted. After an outage, some MQTT 5 clients ignore
// that limit and send their whole queue. They stay connected, since they would send everything again. mu is held.
func (c *conn) awaitWindow() error {
	c.awaitAcks(func() bool { return c.acks.Len() >= c.s.limits.ReceiveMaximum && c.checkStop() == nil })
	return c.checkStop()
}

// Complete implements ingest.Completion. The Appender calls it. It never blocks, since that would delay other clients' acks.
func (c *conn) Complete(seq uint64, _ int64, err error) (flush bool) {
	if err != nil {
		c.s.noteError(err)
		c.logUnstored("", err)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.acks.DeferAck(seq, deferReason(err), true)
		c.queueAcks()
		return c.needsFlush()
	}
	return c.complete(seq, packet.Success)
}

// complete settles an entry when its record is stored. The Appender calls it.
func (c *conn) complete(seq uint64, reason packet.Reason) (flush bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.acks.Settle(seq, reason)
	c.queueAcks()
	return c.needsFlush()
}

// needsFlush reports whether Flush has to be called. mu is held.
func (c *conn) needsFlush() bool {
	if c.output.size() == 0 || c.output.writing || c.flushDue {
		return false
	}
	c.flushDue = true
	return true
}

// Flush implements ingest.Completion. The Appender calls it.
func (c *conn) Flush() {
	c.mu.Lock()
	c.flushDue = false
	c.flush()
	c.mu.Unlock()
}

// settle settles the entry of a PUBLISH that waits for no commit. A QoS 0 message has no entry.
func (c *conn) settle(p *packet.Publish, seq uint64, reason packet.Reason) {
	if p.QoS == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.acks.Settle(seq, reason)
	c.queueAcks()
}

// queueAcks queues the acks of all PUBLISHes that are settled, in their order. mu is held.
func (c *conn) queueAcks() {
	for {
		a, ok := c.acks.Pop()
		if !ok {
			break
		}
		c.confirm(a)
	}
	if c.awaitsAcks && c.acks.Len() <= c.s.limits.ReceiveMaximum/2 {
		c.changed.Broadcast()
	}
}

// confirm answers one PUBLISH. MQTT 3.1.1 has no reason codes, so a refused message is confirmed like others. mu is held.
func (c *conn) confirm(a Ack) {
	if a.QoS == 2 {
		c.incoming.confirm(a, c.version)
	}
	switch {
	case a.Deferred:
		c.s.count.deferred.Inc()
		if a.MayBeStored { // later records of its partition may be committed, so the client has to send it again soon
			c.endLocked(a.Reason, sendAgain)
		}
		return
	case !a.Reason.Failed():
		c.s.count.acked.Inc()
	}
	if c.ended.Load() {
		return
	}
	t := packet.TypePuback
	if a.QoS == 2 {
		t = packet.TypePubrec
	}
	c.ack(t, a.PacketID, a.Reason)
}

// sendAgain is the reason for the end of a connection with postponed messages.
const sendAgain = "messages can't be stored now, and have to be sent again"

// deferAck handles a message that can't be stored now. It gets no ack, and after Limits.ResendTime the connection ends, so that
// the client sends the message again. Until then, messages for other partitions are stored. Later messages for the same
// partition are postponed, too, to keep their order.
func (c *conn) deferAck(d *destination, seq uint64, err error) {
	first := c.waitError(d.partition) == nil
	if first {
		c.logUnstored(d.topic, err)
	}
	reason := deferReason(err)
	c.mu.Lock()
	defer c.mu.Unlock()
	if first {
		c.deferred = append(c.deferred, postponement{d.partition, err})
	}
	if c.resendTimer == nil {
		c.resendTimer = time.AfterFunc(c.s.limits.ResendTime, func() { c.resendIfDue(reason) })
	}
	c.acks.DeferAck(seq, reason, false)
	c.queueAcks()
}

// postponement is a partition with postponed messages of a client, and the error of the first one.
type postponement struct {
	partition metadata.PartitionID
	err       error
}

// waitError returns the error of an earlier message for the partition that was postponed, or nil.
func (c *conn) waitError(p metadata.PartitionID) error {
	for _, x := range c.deferred {
		if x.partition == p {
			return x.err
		}
	}
	return nil
}

// resendIfDue ends a connection with postponed messages, so that its client sends them again. While the disk is full that is in
// vain, and may be for weeks. So a client stays connected until there is room if the site depends on that: if it subscribes, has a
// will, or publishes at QoS 0 or to a local stream. A timer calls it.
func (c *conn) resendIfDue(reason packet.Reason) {
	c.mu.Lock()
	deferred := c.deferred
	c.mu.Unlock()
	if !c.neededOnSite.Load() || slices.ContainsFunc(deferred, c.mayRetry) {
		c.end(reason, sendAgain)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.ended.Load() {
		c.resendTimer.Reset(c.s.limits.ResendTime)
	}
}

// mayRetry reports whether postponed messages might be stored now.
func (c *conn) mayRetry(p postponement) bool {
	if !errors.Is(p.err, ingest.ErrFull) {
		return true
	}
	full := c.s.config.Full != nil && c.s.config.Full(p.partition)
	return !full && !c.s.config.Flash.Rejects(c.holder, c.client)
}

// commitWait limits the time in which an ending connection or a SUBSCRIBE waits for the commit of the client's records.
const commitWait = time.Second

// awaitAcks sends the acks that are ready, and waits as long as pending returns true. Only the serving goroutine calls it.
// mu is held, and released during the wait.
func (c *conn) awaitAcks(pending func() bool) {
	for pending() {
		c.flush()
		c.awaitsAcks = true
		c.changed.Wait()
	}
	c.awaitsAcks = false
}

// awaitAcksBriefly is awaitAcks for commitWait at most. mu is held.
func (c *conn) awaitAcksBriefly(pending func() bool) {
	late := false
	timer := time.AfterFunc(commitWait, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		late = true
		c.changed.Broadcast()
	})
	defer timer.Stop()
	c.awaitAcks(func() bool { return !late && pending() })
}

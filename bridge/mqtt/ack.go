package mqtt

import (
	"errors"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
	"cistern/gossip/metadata"
	"cistern/segstore/ingest"
)

// enqueue waits for space in the receive window, and then adds a QoS 1 or 2 PUBLISH to the ack queue. isNew
// is false if the PUBLISH duplicates one that is still in flight.
func (c *conn) enqueue(p *packet.Publish) (seq uint64, isNew bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isDuplicate(p) {
		c.s.count.duplicates.Inc()
		return 0, false, nil
	}
	// After an outage, some MQTT 5 clients ignore the Receive Maximum and send their entire queue. They are made to
	// wait rather than disconnected, because they would only send everything again.
	c.awaitAcks(func() bool { return c.acks.Len() >= c.s.limits.ReceiveMaximum && c.checkStop() == nil })
	if err := c.checkStop(); err != nil {
		return 0, false, err
	}
	if p.QoS == 2 {
		if err := c.incoming.begin(p, c.Memory(), c.s.limits.ReceiveMaximum); err != nil {
			return 0, false, err
		}
	}
	c.updatePace()
	return c.acks.Push(p.PacketID, p.QoS), true, nil
}

// isDuplicate reports whether p is a retransmission, either of a QoS 2 message that has not been released, or
// of a QoS 1 message that is waiting for its commit. At QoS 1, only a packet with the DUP flag counts. mu
// must be held.
func (c *conn) isDuplicate(p *packet.Publish) bool {
	if p.QoS == 1 {
		return p.Dup && c.acks.IsPending(p.PacketID)
	}
	found, stored := c.incoming.find(p)
	if stored { // the PUBREC may have been lost
		c.ack(packet.TypePubrec, p.PacketID, packet.Success)
	}
	return found
}

// Complete implements ingest.Completion. It is called by the Appender and never blocks, since that would
// delay other clients' acks.
func (c *conn) Complete(seq uint64, _ int64, err error) (flush bool) {
	if err != nil {
		c.s.detectFull(err)
		c.logUnstored("", err)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.acks.Defer(seq, deferReason(err), true)
		c.queueAcks()
		return c.needsFlush()
	}
	return c.complete(seq, packet.Success)
}

// complete settles an entry whose record has been stored. It is called by the Appender.
func (c *conn) complete(seq uint64, reason packet.Reason) (flush bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.flushDue { // once per commit is enough
		c.ackedAt = c.s.millis(time.Now())
	}
	c.acks.Settle(seq, reason)
	c.queueAcks()
	return c.needsFlush()
}

// needsFlush reports whether the Appender must call Flush. mu must be held.
func (c *conn) needsFlush() bool {
	if c.output.size() == 0 || c.output.writing || c.flushDue {
		return false
	}
	c.flushDue = true
	return true
}

// Flush implements ingest.Completion. It is called by the Appender.
func (c *conn) Flush() {
	c.mu.Lock()
	c.flushDue = false
	c.flush()
	c.mu.Unlock()
}

// settle settles the entry of a PUBLISH that does not wait for a commit. It does nothing for QoS 0, which has
// no entry.
func (c *conn) settle(p *packet.Publish, seq uint64, reason packet.Reason) {
	if p.QoS == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.acks.Settle(seq, reason)
	c.queueAcks()
}

// queueAcks queues the acks for the settled entries at the head of the ack queue, in order. mu must be held.
func (c *conn) queueAcks() {
	for {
		a, ok := c.acks.Pop()
		if !ok {
			break
		}
		c.acknowledge(a)
	}
	if c.awaitsAcks && c.acks.Len() <= c.s.limits.ReceiveMaximum/2 {
		c.changed.Broadcast()
	}
}

// acknowledge responds to one PUBLISH. MQTT 3.1.1 has no reason codes, so there a rejected message that has
// been kept is acknowledged like any other. mu must be held.
func (c *conn) acknowledge(a Ack) {
	if a.QoS == 2 {
		c.incoming.acknowledge(a, c.version)
	}
	switch {
	case a.Deferred:
		c.s.count.deferred.Inc()
		if a.MayBeStored { // later records in its partition may be committed, so the client must resend it soon
			c.endLocked(a.Reason, resendReason)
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

// resendReason is the reason given for closing a connection that has deferred messages.
const resendReason = "messages can't be stored right now and must be resent"

// deferAck handles a message that cannot be stored right now. The message is not acknowledged, and the
// connection is closed after Limits.ResendDelay so that the client resends it. Until then, messages for other
// partitions are still stored, while later messages for the same partition are deferred too, to preserve
// their order.
func (c *conn) deferAck(d *destination, seq uint64, err error) {
	if c.deferred == nil {
		c.deferred = &deferrals{client: c, interval: c.s.limits.ResendDelay}
	}
	if c.deferred.cause(d.partition) == nil {
		c.logUnstored(d.topic, err)
		c.deferred.add(d.partition, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.acks.Defer(seq, deferReason(err), false)
	c.queueAcks()
}

// shouldResend implements resender. Resending is pointless while the disk is full, which can last for weeks. A
// client that the site depends on therefore stays connected until there is space again. That is any client
// that subscribes, has a will, or publishes at QoS 0 or to a local stream. shouldResend runs on a timer.
func (c *conn) shouldResend(p metadata.PartitionID, cause error) bool {
	// A resend of a message that can't be kept would fail too. The client can go on with its other topics, or is stuck in silence.
	if _, lacksSpace := cause.(*noSpaceToKeep); lacksSpace || p == nowhere {
		c.s.problems.prolong(problem.MessagesWithheld, c.client, c.user, c.address())
		return lacksSpace && (c.hasOutdatedRejection() || c.canKeep())
	}
	if !c.usedLocally.Load() || !errors.Is(cause, ingest.ErrFull) {
		return true
	}
	return !c.s.isFull(p) && !c.s.config.DiskQuota.Rejects(c.principal, c.client)
}

// commitWait is how long a closing connection or a SUBSCRIBE waits for the client's records to be committed.
const commitWait = time.Second

// awaitAcks sends the acks that are ready, and blocks for as long as pending returns true. Only the serving
// goroutine may call it. mu must be held, and is released while waiting.
func (c *conn) awaitAcks(pending func() bool) {
	for pending() {
		c.flush()
		c.awaitsAcks = true
		c.changed.Wait()
	}
	c.awaitsAcks = false
}

// awaitAcksBriefly is like awaitAcks, but gives up after commitWait. mu must be held.
func (c *conn) awaitAcksBriefly(pending func() bool) {
	if !pending() {
		return
	}
	c.s.config.Hurry()
	timedOut := false
	timer := time.AfterFunc(commitWait, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		timedOut = true
		c.changed.Broadcast()
	})
	defer timer.Stop()
	c.awaitAcks(func() bool { return !timedOut && pending() })
}

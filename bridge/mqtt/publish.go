package mqtt

import (
	"context"
	"errors"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// This file takes a client's PUBLISH to the log and to the subscribers, and decides how it is acknowledged. The
// Appender is its entrance to the log: it batches records and sends them to their partition's leader, which may be
// another gateway. A record is committed once it is on disk on all in-sync replicas.
//
// # From PUBLISH to PUBACK
//
//  1. The packet is decoded. A QoS 1 or 2 message gets an entry in the client's ack queue, identified by seq
//     (publish). If the queue is at the Receive Maximum, the connection stops reading until there is space.
//  2. The topic's route selects a partition, and the message becomes a record (submit). While a route change is moving
//     the topic, the connection waits first; see reroute.go.
//  3. The Appender copies the record and returns (store). The connection goes on to the next packet, so many
//     messages of one client can share a commit. If nobody waits for it, the record may wait for others; see pace.go.
//  4. When the record is committed (or sooner, if its stream's acks is 0 or 1), the Appender calls conn.Complete, which
//     settles the entry: it records the result. Partitions commit independently, but acks must be in PUBLISH order, so
//     an ack is queued only once all earlier entries are settled.
//  5. After the last record of the commit, the Appender calls conn.Flush, and a writer sends the acks together.
//
// The ack is a PUBACK at QoS 1 and a PUBREC at QoS 2; incoming.go has the rest of QoS 2. A QoS 0 message has
// no entry and no ack, but it is stored like any other.
//
// # Two ways to the subscribers
//
//	                                                          way            reaches
//	submit ─┬─ accepted ─┬─ at once, if QoS 0 or 1 ─────────▶ live           caught-up subscribers on all gateways
//	        │            └─ committed ──────────────────────▶ from the log   all other subscribers
//	        └─ not accepted, see below ─────────────────────▶ live           the same caught-up ones, at QoS 0
//
// From the log is the way that never fails. Nothing here calls the subscribers: on every gateway, package fanout reads the
// committed records. This is the only way that reaches a subscriber that is behind or offline.
//
// The live way spares subscribers the wait for the disks, and so it spares the disks a commit for each message: a record that no
// subscriber waits for can share its commit. As the Appender accepts a record, package relay passes a copy of the message to the
// gateways that have subscribers for it. The fan-out delivers it there, and skips its record later. The publisher's ack still
// follows the commit, so a subscriber may receive a message that is never acknowledged or stored.
//
// Some messages come only from the log (PlanDelivery, in live.go), so their records don't wait for others. The log also
// supplies any that the live way drops. In both cases, the publisher's next messages wait in the fan-out, which keeps them in order.
//
// The live way also keeps the site's devices talking to each other when nothing can be stored. The backlog, the records not yet
// drained to the upstream, can fill a disk for weeks. If the Appender does not accept a QoS 0 message for now, or a full disk
// rejects one at QoS 1, the message goes live without a record (publishUnstored, in unstored.go). One at QoS 1 arrives again once
// there is space and its resend is committed. QoS 2 allows no such duplicate.
//
// # Messages that are not stored
//
//	cause                                   QoS 0                        QoS 1 and 2
//	invalid or (MQTT 5) oversized packet    connection closed            connection closed
//	the same, repeated or with DUP          dropped                      rejected
//	oversized packet (MQTT 3.1.1)           dropped                      rejected
//	reserved topic                          dropped                      rejected
//	other size limits, no route, denied     kept if there is space       rejected
//	drained by this site and brought back   ignored                      acknowledged: it is already upstream
//	disk full, or quota used up             dropped, but goes live       deferred; QoS 1 also goes live
//	no buffer space in the Appender         the same; a large one waits  the connection waits
//	other errors, such as too few replicas  dropped, but goes live       deferred
//
// A message that has waited through a failure may be withdrawn; see review.go.
//
// A rejected message (rejectMessage) gets a positive ack only if it is as safe as any other:
//
//	MQTT 5                                  an ack with an error code
//	MQTT 3.1.1                              kept whole for an operator, and acknowledged after that commit
//	the same, without space for its client  no ack; the connection is closed when there is space, or the ACL changes
//	the same, too large to be kept          no ack; the connection stays open for the client's other messages
//
// A message that may be stored later is deferred (deferAck), and not acknowledged. Clients resend only when they
// reconnect, so the connection is closed after Limits.ResendDelay. Until then, the client's later QoS 1 and 2 messages
// for that partition are deferred too, to keep them in order. There are two exceptions to that delay:
//
//   - While the disk is full, resending is pointless. A client that takes part in local traffic, because it subscribes,
//     has a will, or publishes at QoS 0 or to a local (never drained) stream, stays connected until there is space
//     (shouldResend).
//   - If a record fails after the Appender has accepted it, later ones may already be on their way. The connection is
//     then closed as soon as the earlier entries are settled, whatever the cause (conn.acknowledge).
//
// # Goroutines and locks
//
// Every function in this file runs on the connection's serving goroutine, and is called with no lock held. That
// goroutine alone uses the scratch memory, the route cache and pace.
//
//	goroutine           does                                    holding
//	serving             adds, settles and defers entries        conn.mu, which it releases while it waits for acks
//	                    calls the Appender, which may block     nothing
//	                    queues a live message                   the Appender's lock, then those of the relay and the mailboxes
//	Appender            Complete, Flush                         conn.mu
//	writer              writes the acks                         conn.mu to take the output, nothing while it waits
//	relay               sends live messages to another gateway  nothing
//	fan-out tail        delivers, in both ways                  the fan-out's read lock, then the subscriber's conn.mu
//
// A publisher thus never waits for a slow subscriber. Nobody waits for the disk or the network while holding
// conn.mu, because a Complete that blocked on it would delay the acks of all clients.

// publish handles a PUBLISH. An error closes the connection. A message that is rejected, deferred or dropped is not
// an error.
func (c *conn) publish(h packet.Header, body []byte) error {
	if c.scratch == nil {
		c.scratch = c.s.scratch.Get().(*scratch)
	}
	p := &c.scratch.publish
	decodeErr := c.decode(p, h, body)
	if decodeErr != nil {
		// Closing the connection does not help if the client resends the same packet each time; see invalid.go.
		if !c.isTolerated(decodeErr, p, h, body) {
			return decodeErr
		}
		if err := c.aliases.resolve(p, (*budget)(c)); err == packet.ErrNoMemory { // later messages may use the alias
			return err
		}
	}
	c.s.roster.Publish(c.listed.Load(), p.Topic)
	c.activity.count++
	c.activity.levels |= 1 << p.QoS
	c.s.count.received[p.QoS].Inc()
	c.s.count.receivedBytes.Add(len(p.Payload))

	// If this packet was read late, the client may have resent it to another gateway. QoS 2 forbids storing both, so it needs
	// more than the check in review.go.
	if p.QoS == 2 {
		if err := c.checkNotMoved(); err != nil {
			return err
		}
	}
	// Even a message that will be rejected needs an entry, so that its ack does not overtake earlier ones. A
	// retransmission of a message that is still in flight gets none, since the original is stored and acknowledged.
	var seq uint64
	if p.QoS > 0 {
		var isNew bool
		var err error
		if seq, isNew, err = c.enqueue(p); err != nil || !isNew {
			return err
		}
	}

	switch maxPayload := c.s.limits.PayloadBytes; {
	case decodeErr != nil:
		c.rejectMessage(p, decodeErr, seq)
	case maxPayload > 0 && len(p.Payload) > maxPayload:
		c.rejectMessage(p, errPayloadTooLarge, seq)
	case c.s.config.Origin.IsOwn(p):
		// This site drained the message, and a client has brought it back. Stored again, it would circle forever.
		c.s.count.loopedBack.Inc()
		c.settle(p, seq, packet.Success)
	default:
		c.publishRouted(p, seq)
	}
	c.pace.wasFollowed = c.in.Buffered() > 0
	return nil
}

// publishRouted sends a valid message to the partition that its route selects.
func (c *conn) publishRouted(p *packet.Publish, seq uint64) {
	routing := c.s.routing.Load()
	d := c.destination(routing, p.Topic)
	if p.QoS == 0 {
		c.publishQoS0(d, p)
	} else {
		c.publishReliable(d, p, seq)
	}
	if c.s.router() != routing.router { // the record may have come too late for Reroute to wait for it
		c.s.settle(c.ctx, d.partition)
	}
}

// decode decodes a PUBLISH, and returns an error if it violates the specification.
func (c *conn) decode(p *packet.Publish, h packet.Header, body []byte) error {
	err := p.Decode(c.version, h.Flags, body)
	switch {
	case h.Truncated: // comes first, because the missing end may be the cause of err
		return truncatedError{c.tooLarge(h)}
	case err != nil:
		return err
	case p.Properties.Has(packet.SubscriptionIdentifier):
		return &packet.Error{Reason: packet.ProtocolError, Detail: "a client's PUBLISH with a subscription identifier"}
	}
	return c.aliases.resolve(p, (*budget)(c))
}

// ---- What the publisher is told ----

// noWait is an already canceled context. It makes an Appender return an error instead of waiting for buffer
// space.
var noWait = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// qos0WaitBytes is the payload size at which a QoS 0 message waits for memory, like QoS 1 and 2 messages do. A
// few images are enough to fill the memory for uncommitted records, and the next one would otherwise be
// dropped.
const qos0WaitBytes = 256 << 10

// contextForQoS0 returns the context for storing a QoS 0 message. Waiting for buffer space would also hold up the client's
// next messages, and their live delivery.
func contextForQoS0(ctx context.Context, p *packet.Publish) context.Context {
	if len(p.Payload) >= qos0WaitBytes {
		return ctx
	}
	return noWait
}

// publishQoS0 submits a QoS 0 message. Its publisher never resends it, so if it cannot be stored right now, it is
// dropped and counted.
func (c *conn) publishQoS0(d *destination, p *packet.Publish) {
	switch err := c.submit(contextForQoS0(c.ctx, p), d, p, (*qos0Completion)(c.s), 0); {
	case err == nil:
	case isPermanent(err):
		c.rejectMessage(p, err, 0)
	default:
		c.s.count.dropped.Inc()
		c.logUnstored(d.topic, err)
	}
}

// publishReliable submits a QoS 1 or 2 message. Whatever happens to it, entry seq of the ack queue is settled, either
// here or by a Completion.
func (c *conn) publishReliable(d *destination, p *packet.Publish, seq uint64) {
	if c.hasOutdatedRejection() { // this one may be on the same topic
		c.deferAck(d, seq, errAwaitsResend)
		return
	}
	// Once a message is deferred, storing a later one in its partition would put that ahead of the resend. But a
	// message that subscribers can get without a record must go on to submit, where store fails with the same cause.
	if cause := c.deferred.cause(d.partition); cause != nil {
		if goesUnstored := mayGoUnstored(p) && errors.Is(cause, ingest.ErrFull); !goesUnstored {
			c.deferAck(d, seq, cause)
			return
		}
	}
	// After a failover, the log is searched for the record. The session must say where to start before it is there.
	if c.isRecoverable(p) && d.route != nil && c.incoming.addSearchStart(d.partition, c.s) {
		c.saveSession()
	}
	done := ingest.Completion(c)
	// With acks = 0, a stream trades durability for latency, and the ack does not wait for Complete.
	ackImmediately := d.route != nil && d.route.Acks == metadata.AcksNone
	if ackImmediately {
		done = nil
	}
	switch err := c.submit(c.ctx, d, p, done, seq); {
	case err == nil && ackImmediately:
		c.settle(p, seq, packet.Success)
	case err == nil: // Complete settles it
	case isPermanent(err):
		c.rejectMessage(p, err, seq)
	default:
		c.deferAck(d, seq, err)
	}
}

// isRecoverable reports whether p must be stored only once even if this gateway fails. That takes a session, in
// which the client resends p to another gateway, which first searches the log for it; see incoming.go.
func (c *conn) isRecoverable(p *packet.Publish) bool { return p.QoS == 2 && c.expiry != 0 }

// ---- The two ways to the subscribers ----

// submit turns p into a record, and starts it on each way that applies. If it returns nil, the Appender has the
// record and will report the result to done, which may be nil. Otherwise the record is not stored and done is not
// called, although subscribers may still receive the message live.
func (c *conn) submit(ctx context.Context, d *destination, p *packet.Publish, done ingest.Completion, seq uint64) error {
	// These checks come first, because such a message must not reach subscribers in any way.
	if d.route == nil {
		return d.rejection()
	}
	if p := c.permissions(); p != nil && !p.MayPublish(d.topic) {
		return errDenied
	}
	r := c.toRecord(d, p)
	// Such messages still get through when the backlog has filled the disk, so their publisher is worth keeping
	// connected then. The Load saves an atomic write per message.
	if (p.QoS == 0 || d.route.Local) && !c.usedLocally.Load() {
		c.usedLocally.Store(true)
	}

	err := c.store(ctx, d, p, r, done, seq)
	if err != nil {
		c.publishUnstored(d, p, r, err)
	}
	return err
}

// toRecord returns the record for p. It shares memory with the packet and the scratch, so whatever keeps it
// beyond this PUBLISH must copy it.
func (c *conn) toRecord(d *destination, p *packet.Publish) *batch.Record {
	client := ""
	if c.noLocal || d.route.AddsClient { // for No Local, the fan-out has only the record to tell who published it
		client = c.client
	}
	opts := c.router.recordOptions(d, client, c.owner().ProvenUser())
	opts.Principal = c.principal
	// The mark of a replayed message (record.IsCopy) hides it from subscribers, so only a mirror, a client that forwards
	// another site's records, may set it. The mark is a property, so most messages need no ACL check.
	opts.MayBeCopy = !p.Properties.Empty() && c.mayMirror()
	if c.isRecoverable(p) { // the search recognizes the record by these
		opts.Client = c.client
		opts.Number = c.incoming.lastNumber()
		opts.Numbered = true
	}
	m := &c.scratch.mapper
	r := m.ToRecord(p, &opts, c.clock.lastRead)
	c.listed.Load().SetFingerprint(p.Topic, p.Payload, c.clock.lastRead)
	if m.Dropped > 0 {
		c.s.count.reservedNames.Add(m.Dropped)
	}
	return r
}

// store passes p's record to the Appender, which starts it on both ways. It returns an error if the record was not
// accepted, which wraps ingest.ErrFull if the disk is full for this client.
func (c *conn) store(ctx context.Context, d *destination, p *packet.Publish, r *batch.Record, done ingest.Completion, seq uint64) error {
	// See publishReliable. A QoS 0 message is never resent, so making it wait its turn would lose it.
	if cause := c.deferred.cause(d.partition); cause != nil && p.QoS > 0 {
		return cause
	}
	// The quota keeps one client from taking all of the backlog's space. A local stream is not drained, and has
	// reserved space that the backlog can't fill, so it needs neither a quota nor watching.
	joinsBacklog := !d.route.Local
	if joinsBacklog && !c.s.config.DiskQuota.Take(c.principal, c.client, p.Size(packet.V5)) {
		return errDiskQuota
	}
	c.awaitEarlierRecords(d, p)
	from := c.sender(d, p)
	if !c.mayBeOutdated(d, r) {
		c.s.PlanDelivery(&from, r)
	}
	if joinsBacklog && p.Retain && mayGoUnstored(p) {
		return c.appendWatched(ctx, from, d.partition, r, done, seq)
	}
	return c.s.config.Appender.AppendFrom(ctx, from, d.partition, r, done, seq)
}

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
// # Three ways to the subscribers
//
//	                                                     way            reaches
//	submit ─┬─ first, if QoS 0 ────────────────────────▶ early          caught-up subscribers on this gateway
//	        └─ then store ─┬─ committed ───────────────▶ from the log   all subscribers
//	                       └─ disk full, QoS 0 or 1 ───▶ unstored       caught-up subscribers on all gateways
//
// From the log is the normal way. Nothing here calls the subscribers: on every gateway, package fanout reads the
// committed records. This is the only way that delivers at QoS 1 or 2, or reaches a subscriber that is behind or
// offline.
//
// Early delivery spares a QoS 0 message the wait for its commit. The message is offered before it is stored, and
// whether or not that succeeds.
//
// Unstored delivery keeps the site's devices talking to each other when the backlog, the records not yet drained to the
// upstream, has filled a disk. That can last for weeks. A live copy, which is the message in memory, takes the place of
// the record. It is delivered at QoS 0, and retained if it has that flag. If the Appender or the client's disk quota
// reports a full disk at once, the copy is made then (publishUnstored). But the leader may report it later, or be stuck
// behind full followers, and by then the packet is gone. So while a disk is nearly full, or was full recently, the copy
// is made beforehand and kept in a watchList until the result is known (store).
//
// A QoS 0 message can take several ways, and the fan-out delivers it to each subscriber only once. A QoS 1
// message that was delivered unstored arrives again from the log once there is space, and it or its resend is
// committed. QoS 2 allows no such duplicate, so it only ever comes from the log.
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
//	disk full, or quota used up             dropped, but goes unstored   deferred; QoS 1 also goes unstored
//	no buffer space in the Appender         dropped; a large one waits   the connection waits
//	other errors, such as too few replicas  dropped                      deferred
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
// goroutine alone uses the scratch memory, the route cache, reliableCount and pace.
//
//	goroutine           does                                    holding
//	serving             adds, settles and defers entries        conn.mu, which it releases while it waits for acks
//	                    queues an early message                 the fan-out's read lock
//	                    queues a live copy                      unstored.mu, after watchList.mu if it was watched
//	                    calls the Appender, which may block     nothing
//	Appender            Complete, Flush                         conn.mu
//	                    queues or frees a watched copy          watchList.mu, then unstored.mu; so does the list's timer
//	writer              writes the acks                         conn.mu to take the output, nothing while it waits
//	runUnstored         hands live copies to the fan-out        the fan-out's read lock
//	                    and relays them to other gateways       nothing
//	fan-out tail        delivers, in all three ways             the fan-out's read lock, then the subscriber's conn.mu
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
// next messages, and their early delivery.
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
	// message that subscribers can get unstored must go on to submit, where store fails with the same cause.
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

// ---- The three ways to the subscribers ----

// submit turns p into a record, and starts it on each way that applies. If it returns nil, the Appender has the
// record and will report the result to done, which may be nil. Otherwise the record is not stored and done is not
// called, although subscribers may still receive the message early or unstored.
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

	// Early. This precedes store, so that the fan-out knows the message by the time it reads the record.
	if p.QoS == 0 {
		c.publishEarly(d, r)
	} else {
		c.reliableCount++
	}
	// From the log, or unstored if the disk later turns out to be full.
	err := c.store(ctx, d, p, r, done, seq)
	// Unstored. detectFull comes first, since a full disk at any QoS makes the server watch the next records.
	if c.s.detectFull(err) && mayGoUnstored(p) {
		c.publishUnstored(d, p, r)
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

// publishEarly offers a QoS 0 message to this gateway's subscribers ahead of its commit.
func (c *conn) publishEarly(d *destination, r *batch.Record) {
	// QoS 1 and 2 messages wait for their commit, so this one could overtake any that the client has published since
	// the topic's last QoS 0 message. The fan-out then holds it back, and subscribers get it from the log.
	mayOvertake := d.reliableBefore != c.reliableCount
	if c.clock.overdueReads > 0 && c.s.mayBeOvertaken(d.partition, r) {
		c.s.fanout.HoldForLog(d.partition, d.topic, r)
	} else {
		c.s.fanout.PublishEarly(d.partition, d.topic, r, mayOvertake)
	}
	d.reliableBefore = c.reliableCount
}

// mayBeOvertaken reports whether a record that arrives late may be older than what subscribers have received from the site since.
// That is so once a cut has ended. Replication can resume before the failure detector notices that, which matters for
// a retained message, since subscribers would keep its value.
func (s *Server) mayBeOvertaken(p metadata.PartitionID, r *batch.Record) bool {
	site := s.config.Site
	if site == nil {
		return false
	}
	return !site.IsCutOff() || (r.IsRetained() && site.HasGrownSinceLapse(p))
}

// store passes p's record to the Appender, and watches it if the disk may be full. It returns an error if the record
// was not accepted, which wraps ingest.ErrFull if the disk is full for this client.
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
	// Copying every message is too expensive for normal operation. If a record that is not watched fails later,
	// it is not delivered unstored.
	var live *liveCopy
	if joinsBacklog && mayGoUnstored(p) && c.s.mayBeFull() {
		live = c.liveCopyOf(d, p, r)
	}
	if live == nil {
		return c.s.config.Appender.AppendFrom(ctx, from, d.partition, r, done, seq)
	}
	if c.watching == nil {
		c.watching = &watchList{handler: c.s, waiter: c}
	}
	// The result may arrive before AppendFrom returns, so the record must be in the list first.
	watchedDone := c.watching.add(live, done)
	err := c.s.config.Appender.AppendFrom(ctx, from, d.partition, r, watchedDone, seq)
	if err != nil {
		c.watching.end(watchedDone, false) // if the disk is full, submit delivers the message after the earlier ones
	}
	return err
}

// mayGoUnstored reports whether p may be delivered without a record. Its resend would be a duplicate, which QoS 2
// forbids.
func mayGoUnstored(p *packet.Publish) bool { return p.QoS < 2 }

// publishUnstored queues a message for the subscribers on all gateways, after a full disk has refused its record.
func (c *conn) publishUnstored(d *destination, p *packet.Publish, r *batch.Record) {
	// It must not overtake the client's earlier records in the partition, so it waits for their results. Those may
	// not come while the followers are full too. After commitWait, their live copies therefore go first.
	if c.watching != nil && c.watching.has(d.partition) {
		c.mu.Lock()
		c.awaitAcksBriefly(func() bool { return c.watching.has(d.partition) && c.checkStop() == nil })
		c.mu.Unlock()
		c.watching.deliver(func(id metadata.PartitionID) bool { return id == d.partition })
	}
	c.s.publishUnstored(c.liveCopyOf(d, p, r))
}

// liveCopyOf returns a live copy of p. It returns nil if there is no memory for one, or if p is a replayed message.
func (c *conn) liveCopyOf(d *destination, p *packet.Publish, r *batch.Record) *liveCopy {
	if p.QoS == 0 {
		return c.s.newLiveCopy(d, r, nil)
	}
	// The client resends the message until it is stored. The ID keeps subscribers from getting it on every try.
	return c.s.newLiveCopy(d, r, &publishID{c.client, c.verifiedUser(), p.PacketID})
}

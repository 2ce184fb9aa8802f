package mqtt

import (
	"context"
	"errors"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// noWait is an already canceled context. It makes an Appender return an error instead of waiting for buffer
// space.
var noWait = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// publish handles a PUBLISH. An error closes the connection.
func (c *conn) publish(h packet.Header, body []byte) error {
	if c.scratch == nil {
		c.scratch = c.s.scratch.Get().(*scratch)
	}
	p := &c.scratch.publish
	decodeErr := c.decode(p, h, body)
	if decodeErr != nil {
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
	if p.QoS == 2 {
		if err := c.checkNotMoved(); err != nil {
			return err
		}
	}
	var seq uint64
	if p.QoS > 0 {
		var isNew bool
		var err error
		if seq, isNew, err = c.enqueue(p); err != nil || !isNew {
			return err
		}
	}
	if decodeErr != nil {
		c.rejectMessage(p, decodeErr, len(p.Payload)+h.Length-len(body), seq)
		return nil
	}
	if limit := c.s.limits.PayloadBytes; limit > 0 && len(p.Payload) > limit {
		c.rejectMessage(p, errPayloadTooLarge, len(p.Payload), seq)
		return nil
	}
	if c.s.config.Origin.IsOwn(p) {
		c.s.count.loopedBack.Inc()
		c.settle(p, seq, packet.Success)
		return nil
	}
	d := c.routeCache.find(p.Topic, c.router, c.client)
	if p.QoS == 0 {
		c.appendQoS0(d, p)
		return nil
	}
	c.append(d, p, seq)
	return nil
}

// decode decodes a PUBLISH, and returns an error if it violates the specification.
func (c *conn) decode(p *packet.Publish, h packet.Header, body []byte) error {
	err := p.Decode(c.version, h.Flags, body)
	switch {
	case h.Truncated:
		return c.tooLarge(h)
	case err != nil:
		return err
	case p.Properties.Has(packet.SubscriptionIdentifier):
		return &packet.Error{Reason: packet.ProtocolError, Detail: "a client's PUBLISH with a subscription identifier"}
	}
	return c.aliases.resolve(p, (*budget)(c))
}

// qos0WaitBytes is the payload size at which a QoS 0 message waits for memory, like QoS 1 and 2 messages do. A
// few images are enough to fill the memory for uncommitted records, and the next one would otherwise be
// dropped.
const qos0WaitBytes = 256 << 10

// appendQoS0 appends a QoS 0 message. If the message cannot be stored right now, it is dropped and
// counted.
func (c *conn) appendQoS0(d *destination, p *packet.Publish) {
	done := ingest.Completion((*qos0Completion)(c.s))
	if p.Retain {
		done = c.expectRetained()
	}
	ctx := noWait
	if len(p.Payload) >= qos0WaitBytes {
		ctx = c.ctx
	}
	err := c.appendTo(ctx, d, p, done, 0)
	if err != nil && p.Retain {
		done.Complete(0, 0, nil) // the error is counted below
	}
	switch {
	case err == nil:
	case isPermanent(err):
		c.rejectMessage(p, err, len(p.Payload), 0)
	default:
		c.s.count.dropped.Inc()
		c.logUnstored(d.topic, err)
	}
}

// append passes a QoS 1 or 2 message to the Appender. The result settles entry seq in the ack queue.
func (c *conn) append(d *destination, p *packet.Publish, seq uint64) {
	if err := c.deferred.cause(d.partition); err != nil && (p.QoS == 2 || !errors.Is(err, ingest.ErrFull)) { // otherwise, subscribers still receive it now
		c.deferAck(d, seq, err)
		return
	}
	done := ingest.Completion(c)
	if p.QoS == 2 && c.expiry != 0 {
		if d.route != nil && c.incoming.addSearchStart(d.partition, c.s) {
			c.saveSession()
		}
		done = qos2Completion{c}
	}
	ackImmediately := d.route != nil && d.route.Acks == metadata.AcksNone
	if ackImmediately {
		done = nil
	}
	switch err := c.appendTo(c.ctx, d, p, done, seq); {
	case err == nil && ackImmediately:
		c.settle(p, seq, packet.Success)
	case err == nil: // Complete settles it
	case isPermanent(err):
		c.rejectMessage(p, err, len(p.Payload), seq)
	default:
		c.deferAck(d, seq, err)
	}
}

// appendTo converts p to a record and passes it to the Appender.
func (c *conn) appendTo(ctx context.Context, d *destination, p *packet.Publish, done ingest.Completion, seq uint64) error {
	if d.route == nil {
		return d.rejection()
	}
	if c.permissions != nil && !c.permissions.MayPublish(d.topic) {
		return errDenied
	}
	client := ""
	if c.noLocal || d.route.AddsClient {
		client = c.client
	}
	m := &c.scratch.mapper
	opts := c.router.recordOptions(d, client, c.owner().ProvenUser())
	opts.Principal = c.principal
	opts.MayBeCopy = !p.Properties.Empty() && c.mayMirror()
	if p.QoS == 2 && c.expiry != 0 {
		opts.Client = c.client
		opts.Number = c.incoming.lastNumber()
		opts.Numbered = true
	}
	r := m.ToRecord(p, &opts, c.clock.lastRead)
	if m.Dropped > 0 {
		c.s.count.reservedNames.Add(m.Dropped)
	}
	if p.QoS == 0 {
		c.s.fanout.PublishEarly(d.partition, d.topic, r, d.reliableBefore != c.reliableCount)
		d.reliableBefore = c.reliableCount
	} else {
		c.reliableCount++
	}
	if (p.QoS == 0 || d.route.Local) && !c.usedLocally.Load() {
		c.usedLocally.Store(true)
	}
	err := c.store(ctx, d, p, r, done, seq)
	if c.s.detectFull(err) && p.QoS < 2 {
		c.awaitWatched(d.partition)
		c.s.publishUnstored(c.liveCopyOf(d, p, r))
	}
	return err
}

// store passes p's record to the Appender, unless an earlier message was deferred or the client has exhausted
// its disk quota.
func (c *conn) store(ctx context.Context, d *destination, p *packet.Publish, r *batch.Record, done ingest.Completion, seq uint64) error {
	if err := c.deferred.cause(d.partition); err != nil && p.QoS > 0 {
		return err
	}
	if !d.route.Local && !c.s.config.DiskQuota.Take(c.principal, c.client, p.Size(packet.V5)) {
		return errDiskQuota
	}
	from := ingest.Sender{Principal: c.principal, Client: c.client}
	var live *liveCopy
	if p.QoS < 2 && !d.route.Local && c.s.mayBeFull() {
		live = c.liveCopyOf(d, p, r)
	}
	if live == nil {
		return c.s.config.Appender.AppendFrom(ctx, from, d.partition, r, done, seq)
	}
	if c.watching == nil {
		c.watching = &watchList{handler: c.s, waiter: c}
	}
	w := c.watching.add(live, done)
	err := c.s.config.Appender.AppendFrom(ctx, from, d.partition, r, w, seq)
	if err != nil {
		c.watching.end(w, false)
	}
	return err
}

// awaitWatched keeps an unstored message from overtaking the client's earlier records in the same partition.
// It waits for their results, and delivers their live copies if the results do not arrive in time.
func (c *conn) awaitWatched(p metadata.PartitionID) {
	if c.watching == nil || !c.watching.has(p) {
		return
	}
	c.mu.Lock()
	c.awaitAcksBriefly(func() bool { return c.watching.has(p) && c.checkStop() == nil })
	c.mu.Unlock()
	c.watching.deliver(func(other metadata.PartitionID) bool { return other == p })
}

func (c *conn) liveCopyOf(d *destination, p *packet.Publish, r *batch.Record) *liveCopy {
	if p.QoS == 0 {
		return c.s.newLiveCopy(d, r, nil)
	}
	return c.s.newLiveCopy(d, r, &publishID{c.client, c.verifiedUser(), p.PacketID})
}

package mqtt

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
)

// openSession returns the client's session, or nil if it has none.
func (c *conn) openSession(ctx context.Context, p *packet.Connect) (*session.State, error) {
	client := &session.Client{
		Key: c.sessionKey, Owner: c.owner(), MayUseSession: c.mayUseSession, CleanStart: p.CleanStart, Expiry: expiryOf(p), Will: willOf(p),
		OnlyResumes: c.hasNoPermissions(), TookOver: c.keepsIDUntil.Load() != 0,
		HasGivenUp: c.hasGivenUp, TakenOver: c.takenOverBySite, Evict: func() { c.Evict("sessions") },
		Idle: c.isSessionIdle, State: c.state,
	}
	s, err := c.s.sessions.Open(ctx, client)
	if err != nil {
		return nil, err
	}
	if p.HasWill {
		c.usedLocally.Store(true)
		c.s.forgetWill(c.client, c.verifiedUser())
	}
	c.expiry = client.Expiry
	c.noSessionSpace = c.expiry != expiryOf(p)
	if client.TookOver {
		c.keepID()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.needsSession = c.noSessionSpace && client.OnlyResumes
	return s, nil
}

// isSessionIdle implements session.Client.Idle. It is called by the session store.
func (c *conn) isSessionIdle() bool {
	c.mu.Lock()
	d := c.deliveries
	noOutgoing := d == nil || d.isCaughtUp()
	idle := c.restored && c.incoming.isIdle() && noOutgoing
	c.mu.Unlock()
	return idle && (d == nil || d.reader.IsLive())
}

// isCaughtUp reports whether the subscriber has accepted and acknowledged every message that it was offered.
// conn.mu must be held.
func (d *deliveries) isCaughtUp() bool {
	pending := len(d.unacked) + len(d.unsent) + len(d.queue)
	return pending == 0 && !d.behind
}

// expiryOf returns how many seconds the session outlives the connection. In MQTT 3, a session either ends
// with its connection or expires after Limits.SessionExpiry.
func expiryOf(p *packet.Connect) uint32 {
	switch {
	case p.Version == packet.V5:
		return min(p.Properties.Number(packet.SessionExpiryInterval, 0), maxExpiry)
	case p.CleanStart:
		return 0
	}
	return session.Forever
}

// maxExpiry represents an MQTT 5 session that never expires. It amounts to 136 years.
const maxExpiry = session.Forever - 1

// willOf copies the will of a CONNECT.
func willOf(p *packet.Connect) *session.Will {
	if !p.HasWill {
		return nil
	}
	w := &session.Will{Delay: p.Will.Properties.Number(packet.WillDelayInterval, 0)}
	w.Message = packet.Publish{QoS: p.Will.QoS, Retain: p.Will.Retain,
		Topic: bytes.Clone(p.Will.Topic), Payload: bytes.Clone(p.Will.Payload), Properties: p.Will.Properties.Clone()}
	w.Message.Properties.Remove(packet.WillDelayInterval)
	return w
}

// restore resumes a session. The client first receives its unacknowledged deliveries again, and then the
// records that it has missed.
func (c *conn) restore(s *session.State) error {
	c.restoring = s
	if err := c.restoreState(s); err != nil {
		return err
	}
	c.restoring = nil // c.state returns the session from now on
	c.mu.Lock()
	defer c.mu.Unlock()
	c.restored = true
	c.changed.Broadcast()
	return nil
}

func (c *conn) restoreState(s *session.State) error {
	if s == nil {
		return nil
	}
	c.restoreIncoming(s)
	if len(s.Subscriptions) == 0 && len(s.Unacked) == 0 {
		return nil
	}
	var filters []string
	for _, sub := range s.Subscriptions {
		filters = append(filters, sub.Filter)
	}
	defer c.awaitInterest(filters)() // or QoS 0 messages from while it was offline would count as new
	c.expectDeliveries(s.Positions)
	c.mu.Lock()
	c.deliveries.unsent = s.Unacked
	c.deliveries.live.restore(s.UnackedLive)
	c.mu.Unlock()
	c.reader.RestoreAhead(s.Ahead)
	for _, sub := range s.Subscriptions {
		if err := c.reader.Restore(sub, c.s.partitions(topicFilter(sub.Filter))); err != nil {
			return err
		}
		if s.Unsaved {
			c.markUnsaved(sub.Filter)
		}
		c.noLocal = c.noLocal || sub.Options.NoLocal()
	}
	c.reader.RestoreStarts(s.Starts)
	c.reader.Restored()
	if len(s.Unacked) > 0 {
		c.s.serving.Go(func() { c.resend(s.Subscriptions) })
	}
	return nil
}

// resend resends the PUBLISH or PUBREL of every delivery that earlier connections left unfinished, staying
// within the client's window. New deliveries wait until it is done. It runs on its own goroutine.
func (c *conn) resend(subscriptions []packet.Subscription) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.deliveries
	if d == nil { // the client has already disconnected
		return
	}
	for len(d.unsent) > 0 {
		for !c.ended.Load() && (len(d.unacked) >= c.clientLimits.receiveMaximum || !c.canRedeliver()) {
			c.flush()
			c.changed.Wait()
		}
		next := d.unsent[0]
		c.mu.Unlock()
		m := c.rereadMessage(next)
		c.mu.Lock()
		delivery := redeliveryOptions(next, m, subscriptions)
		a := c.admitRedelivery(m, delivery)
		if c.ended.Load() {
			return
		}
		next = d.unsent[0] // its PUBREC may have arrived; see handleEarlyPubrec
		d.unsent = d.unsent[1:]
		c.redeliver(next, a, delivery)
	}
	if d.commands != nil {
		d.reader.Resume() // see admit
	}
	c.fillOutput()
	c.flush()
}

// canRedeliver reports whether there is enough output space and memory for another delivery. mu must be held.
func (c *conn) canRedeliver() bool {
	return c.unwritten() == 0 || (!c.isOutputFull() && c.reserve(unreservedBytes))
}

// rereadMessage returns the message for a delivery, retrying while the log is unreadable. It returns nil if only
// the PUBREL remains to be sent, if the record or its stream has been deleted, or if the client has lost
// permission for the topic. It is called by resend.
func (c *conn) rereadMessage(d session.Delivery) *record.Message {
	if d.Received {
		return nil
	}
	backoff := retry.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	for {
		m, err := c.s.fanout.Find(d.Partition, d.Offset)
		if m != nil && !c.mayReceive(m.Topic) {
			return nil
		}
		if err == nil || errors.Is(err, segstore.ErrUnknownStream) || backoff.Sleep(c.ctx) != nil {
			return m
		}
	}
}

// redeliver resends a delivery, to the extent that it was admitted. mu must be held.
func (c *conn) redeliver(d session.Delivery, a Admission, delivery fanout.Delivery) {
	switch {
	case d.Received:
		if a.Claim != nil && a.Claim.Begin() {
			a.Claim.Acknowledged(packet.Success)
		}
		c.queuePubrel(d.PacketID)
	case a.Message != nil && c.writeRedelivery(d.PacketID, a, delivery):
	case d.QoS == 1:
		c.s.count.deliveryMissed.Inc()
		return
	default:
		c.s.count.deliveryMissed.Inc()
		d.Received = true // the client may know the packet ID, and would treat the next message with it as a duplicate
		c.queuePubrel(d.PacketID)
	}
	c.deliveries.addUnacked(d, true)
}

// writeRedelivery appends the PUBLISH for a redelivery to the output, and reports whether it succeeded. mu must
// be held.
func (c *conn) writeRedelivery(id uint16, a Admission, delivery fanout.Delivery) bool {
	q := queued{message: a.Message, delivery: delivery, command: a.outgoing(delivery)}
	if a.Message.Size > unreservedBytes {
		q.large = c.newLargePacket(a.Message, delivery)
	}
	return c.writeDelivery(q, id, true)
}

// redeliveryOptions returns the options for redelivering m, which may be nil.
func redeliveryOptions(d session.Delivery, m *record.Message, subscriptions []packet.Subscription) fanout.Delivery {
	delivery := fanout.Delivery{QoS: d.QoS, Retain: d.Retain}
	if m == nil {
		return delivery
	}
	for _, sub := range subscriptions {
		delivery.Exact = delivery.Exact || topicFilter(sub.Filter) == m.Topic
		if sub.ID != 0 && packet.Match(sub.Filter, m.Topic) {
			delivery.IDs = append(delivery.IDs, sub.ID)
		}
	}
	return delivery
}

// state returns a snapshot of the session, or nil before it has been restored and after the client has
// disconnected. The positions are read first, so that a message delivered concurrently is redelivered after a
// crash rather than lost. It may be called from any goroutine.
func (c *conn) state() *session.State { return c.stateWith(nil) }

// finalState is like state, and also lists the messages that the client has received ahead of its positions. That list would
// be outdated by the time that an earlier snapshot is needed.
func (c *conn) finalState() *session.State {
	if c.reader == nil {
		return c.state()
	}
	return c.stateWith(c.reader.Ahead())
}

// stateWith implements state. ahead comes from fanout.Reader.Ahead.
func (c *conn) stateWith(ahead []uint64) *session.State {
	s := &session.State{}
	c.mu.Lock()
	d := c.deliveries
	restored := c.restored
	c.mu.Unlock()
	if !restored {
		return nil
	}
	if d != nil {
		s.Subscriptions = d.reader.Subscriptions()
		s.Positions = d.reader.Positions()
		s.Starts = d.reader.Starts()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.restored {
		return nil
	}
	c.incoming.save(s)
	d = c.deliveries
	if d == nil {
		return s
	}
	s.Unacked = slices.Concat(d.ownUnacked(), d.unsent)
	d.saveLive(s, ahead)
	for _, u := range d.unacked { // account for those sent after the call to Positions
		if at, ok := s.Positions[u.Partition]; ok && !d.outOfOrder[u.PacketID] && d.shared[u.PacketID].message == nil {
			s.Positions[u.Partition] = max(at, u.Offset+1)
		}
	}
	for _, q := range d.queue {
		if !q.delivery.Retained && q.delivery.Share == nil {
			lowerPosition(s.Positions, &q)
		}
	}
	dropPassedStarts(s)
	return s
}

// dropPassedStarts keeps a session small by removing the starts that its positions have reached.
func dropPassedStarts(s *session.State) {
	for filter, starts := range s.Starts {
		maps.DeleteFunc(starts, func(id metadata.PartitionID, start int64) bool { return start <= s.Positions[id] })
		if len(starts) == 0 {
			delete(s.Starts, filter)
		}
	}
}

// lowerPosition rewinds a position to the record of a message that was queued but not sent.
func lowerPosition(positions map[metadata.PartitionID]int64, q *queued) {
	partition, offset, hasRecord := q.message.Partition, q.message.Offset, true
	if live := q.delivery.Pending; live != nil {
		partition, offset, hasRecord = live.Record()
	}
	if at, ok := positions[partition]; ok && hasRecord {
		positions[partition] = min(at, offset)
	}
}

// subscribeTimeout limits how long a SUBSCRIBE waits for its session to be saved. It is long enough for a leader
// election, or for a new site to create its session table. Many applications ignore an error in a SUBACK.
const subscribeTimeout = 8 * time.Second

var errNoSessionSpace = errors.New("there is no space for the session")

// saveSubscriptions saves the session and returns once it is on disk. A session that ends with the connection
// is not saved.
func (c *conn) saveSubscriptions() error {
	switch {
	case c.noSessionSpace && c.version != packet.V5: // only an MQTT 5 CONNACK carries the expiry
		return errNoSessionSpace
	case c.expiry == 0:
		return nil
	}
	timeout := subscribeTimeout
	if time.Since(c.s.startTime) < c.saveRetryAt { // a client may send hundreds of SUBSCRIBE packets
		timeout = saveTimeout
	}
	err := c.saveWithin(timeout)
	if err != nil {
		c.saveRetryAt = time.Since(c.s.startTime) + saveRetryDelay
		c.s.limiter.Warn("mqtt: failed to save a session's subscriptions", "client", c.client, "error", err)
	}
	return err
}

// saveWithin saves the session, and returns once it is on disk or the timeout expires.
func (c *conn) saveWithin(timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(c.ctx, c.s.sessions.Timeout(timeout))
	defer cancel()
	return c.s.sessions.Save(ctx, c.sessionKey, c.state)
}

// LivePositions returns, for each partition, the offset below which caught-up subscribers have received every
// record.
func (s *Server) LivePositions() map[metadata.PartitionID]int64 { return s.fanout.Positions() }

// PublishWill implements session.Publish.
func (s *Server) PublishWill(ctx context.Context, client string, o session.Owner, w *session.Will, done func(error)) {
	router := s.router()
	d := new(router.resolve(string(w.Message.Topic), origin{client, o.ProvenUser()}))
	err := d.rejection()
	if s.isRemoved(o) {
		s.rejectWill(client, o, w, auth.ErrUserRemoved)
		done(nil)
		return
	}
	if r := s.permissionsOf(o, client); r != nil && !r.MayPublish(d.topic) {
		err = errDenied
	} else if d.route != nil {
		var m record.Mapper
		opts := router.recordOptions(d, client, o.ProvenUser())
		opts.Principal = o.Principal()
		err = errDiskQuota
		r := m.ToRecord(&w.Message, &opts, time.Now())
		if d.route.Local || s.config.DiskQuota.Take(opts.Principal, client, w.Message.Size(packet.V5)) {
			from := ingest.Sender{Principal: opts.Principal, Client: client, Topic: d.topic, IsQuiet: true, Reviewer: willReviewer{ctx}}
			if s.isInTouch(d.partition) { // otherwise it may wait, and be withdrawn
				s.PlanDelivery(&from, r)
			}
			err = s.config.Appender.AppendFrom(noWait, from, d.partition, r, willCompletion(done), 0)
		}
		if s.detectFull(err) && !s.isRepeated(publishID{client: client, user: o.User}, d.topic, r) {
			s.PublishUnstored(d.partition, client, r)
		}
	}
	switch {
	case err == nil:
		return
	case isPermanent(err):
		s.rejectWill(client, o, w, err)
		err = nil
	default:
		s.limiter.Warn("mqtt: could not store a will yet", "client", client, "topic", displayName(w.Message.Topic), "error", err)
	}
	done(err)
}

// willCompletion is the Completion for a will's record. It is called with the result.
type willCompletion func(error)

// Complete implements ingest.Completion.
func (w willCompletion) Complete(_ uint64, _ int64, err error) bool {
	w(err)
	return false
}

// Flush implements ingest.Completion.
func (willCompletion) Flush() {}

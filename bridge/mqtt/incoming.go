package mqtt

import (
	"context"
	"hash/crc32"
	"maps"
	"slices"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// A QoS 2 message is stored exactly once, even if its gateway fails before sending the PUBREC and the client
// resumes on another gateway.
//
// The record contains the packet ID, so the two are committed atomically. It also contains a message number,
// because the client reuses packet IDs after a PUBREL. Before the server responds to a PUBREL, it saves the
// session without that packet ID. After a crash, any message with a higher number than the one in the saved
// session has therefore not been released, and its packet ID can be recovered by searching the log.
//
// No record may reach the log after that search. To ensure this, the first gateway withdraws the records that
// it could not send in time (see qos2Completion), and verifies that it still owns the client before it
// accepts late messages (see checkNotMoved).

// qos2Completion is the Completion for the QoS 2 messages of a client with a session.
type qos2Completion struct{ *conn }

// Withdraws implements ingest.Withdrawer. Withdrawing a message closes the connection, and the client resends
// it.
func (n qos2Completion) Withdraws(stalled bool) bool {
	if stalled {
		n.stalled.Store(true)
	}
	return n.stalled.Load() || n.ended.Load()
}

// incoming is the state of a client's QoS 2 messages.
type incoming struct {
	// These fields are guarded by conn.mu. Only the serving goroutine modifies reservedIDs, next and
	// searchStarts, so it may read them without the lock.
	ids          map[uint16]exchange // by packet ID, from PUBLISH to PUBREL
	reservedIDs  int                 // number of packet IDs for which memory is reserved
	next         uint32              // number of the next message
	firstUnacked uint32              // number of the first unacknowledged message
	mayBeStored  bool                // unacknowledged messages may be in the log, after a failed commit or an interrupted search
	searchStarts searchStarts        // for the records of unacknowledged messages
	exceededMax  bool                // the client has exceeded the Receive Maximum; see finishReleases

	// Only the serving goroutine uses these fields.
	nextStarts  searchStarts // replaces searchStarts once all messages numbered below nextFrom are acknowledged
	nextFrom    uint32
	released    []uint16      // packet IDs of PUBRELs that are waiting for their PUBCOMP
	saveRetryAt time.Duration // since Server.startTime; after an error, no save is attempted before this time
}

// exchange is a QoS 2 message that the client has not released.
type exchange struct {
	checksum uint32 // see session.Received
	stored   bool   // the record is committed
}

// searchStarts holds the offsets at which the search for packet IDs starts after a crash.
type searchStarts map[metadata.PartitionID]int64

const (
	unreservedIDs   = 1024 // packet IDs per client that need no memory reservation
	idsStep         = 1024
	idBytes         = 16
	maxSearchStarts = 256 // partitions per client; messages in further partitions may be stored twice after a crash

	saveTimeout    = 2 * time.Second  // for saving the session; when it expires, PUBCOMP is sent anyway
	saveRetryDelay = 30 * time.Second // backoff after a failed save

	// settleDelay is the time allowed for a failed gateway's records to reach the other replicas.
	settleDelay = time.Second
	// recoverTimeout limits the search for packet IDs. Messages that have not been found by then may be stored
	// twice.
	recoverTimeout = 20 * time.Second
)

func (in *incoming) startAt(number uint32) { in.next, in.firstUnacked = number, number }

// hasUnacked reports whether there may be records whose packet IDs are not in the session.
func (in *incoming) hasUnacked() bool { return in.mayBeStored || in.next != in.firstUnacked }

// bytes returns the size of the reserved memory.
func (in *incoming) bytes() int { return in.reservedIDs * idBytes }

// beginExchange registers a new message, whose number is next-1 after the call. mu must be held.
func (c *conn) beginExchange(p *packet.Publish) error {
	in := &c.incoming
	if len(in.ids) >= unreservedIDs+in.reservedIDs {
		if !c.Memory().Reserve(idsStep * idBytes) {
			return packet.ErrNoMemory
		}
		in.reservedIDs += idsStep
	}
	if in.ids == nil {
		in.ids = map[uint16]exchange{}
	}
	if len(in.ids) >= c.s.limits.ReceiveMaximum && c.version == packet.V5 && c.cleanStart {
		in.exceededMax = true
	}
	in.ids[p.PacketID] = exchange{checksum: contentChecksum(p.Topic, p.Payload)}
	in.next++
	return nil
}

// acknowledge records the result of a message. conn.mu must be held.
func (in *incoming) acknowledge(a Ack, v packet.Version) {
	if a.Deferred || a.Reason.Failed() && v == packet.V5 {
		delete(in.ids, a.PacketID)
	} else {
		in.ids[a.PacketID] = exchange{in.ids[a.PacketID].checksum, true}
	}
	in.mayBeStored = in.mayBeStored || a.MayBeStored
	if !in.mayBeStored {
		in.firstUnacked++
	}
}

// handlePubrel handles a PUBREL, which ends a QoS 2 exchange. An unknown packet ID gets a PUBCOMP too, so that the
// client can finish the exchange. In a resumed session that PUBCOMP reports success, because the original one
// may have been lost, and reason code 0x92 would make MQTT.js report a stored message as lost.
func (c *conn) handlePubrel(body []byte) error {
	var p packet.Ack
	if err := p.Decode(c.version, body); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	in := &c.incoming
	x, known := in.ids[p.PacketID]
	switch {
	case !known:
		reason := packet.Success
		if c.cleanStart {
			reason = packet.PacketIdentifierNotFound
		}
		c.ack(packet.TypePubcomp, p.PacketID, reason)
		return nil
	case !x.stored:
		return &packet.Error{Reason: packet.ProtocolError, Detail: "a PUBREL before the PUBREC"}
	}
	delete(in.ids, p.PacketID)
	in.released = append(in.released, p.PacketID)
	return nil
}

// finishReleases responds to the pending PUBRELs. If the client has a session, it is saved first. Otherwise,
// after a crash, a new message with the same packet ID could be mistaken for the old one and be lost.
//
// The specification requires the server to disconnect a client that exceeds the Receive Maximum. That happens
// only once all of the client's messages are complete, so that none is lost or duplicated. Clients that
// resume a session stay connected, because they may be sending a backlog from an outage.
func (c *conn) finishReleases() {
	in := &c.incoming
	if len(in.released) == 0 {
		return
	}
	if c.expiry != 0 {
		c.advanceSearchStarts()
		c.saveSession()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range in.released {
		c.ack(packet.TypePubcomp, id, packet.Success)
	}
	in.released = in.released[:0]
	if in.exceededMax && len(in.ids) == 0 && c.acks.Len() == 0 {
		c.endLocked(packet.ReceiveMaximumExceeded, "it had more QoS 2 messages in flight than the Receive Maximum")
	}
}

// saveSession saves the session. The connection stays open if that fails. Should this gateway then crash, a
// message may be stored twice, or a new message with the same content and packet ID as an old one may be
// mistaken for a duplicate.
func (c *conn) saveSession() {
	if time.Since(c.s.startTime) < c.incoming.saveRetryAt {
		return
	}
	if err := c.saveWithin(saveTimeout); err != nil {
		c.incoming.saveRetryAt = time.Since(c.s.startTime) + saveRetryDelay
		c.s.limiter.Warn("mqtt: failed to save a session; QoS 2 messages may be stored twice if this gateway fails", "client", c.client, "error", err)
	}
}

// checkNotMoved returns an error if the client may have connected to another gateway. After hanging or being
// unplugged, a gateway may read messages that the client has already resent to another gateway, and they
// would be stored twice.
func (c *conn) checkNotMoved() error {
	if !c.clock.overdue || c.expiry == 0 {
		return nil
	}
	if err := c.saveWithin(saveTimeout); err != nil {
		return &packet.Error{Reason: packet.ServerBusy, Detail: "its QoS 2 messages were read late, and it may have sent them to another gateway: " + err.Error()}
	}
	c.clock.overdue = false
	return nil
}

// addSearchStart saves the partition's high watermark in the session before the first QoS 2 message is
// appended to it. After a crash, the search for stored messages starts there.
func (c *conn) addSearchStart(d *destination) {
	in := &c.incoming
	if _, known := in.searchStarts[d.partition]; known || d.route == nil || len(in.searchStarts) >= maxSearchStarts {
		return
	}
	end, ok := c.s.highWatermark(d.partition)
	if !ok {
		return
	}
	c.mu.Lock()
	if in.searchStarts == nil {
		in.searchStarts = searchStarts{}
	}
	in.searchStarts[d.partition] = end
	c.mu.Unlock()
	if in.nextStarts != nil {
		in.nextStarts[d.partition] = end
	}
	c.saveSession()
}

// advanceSearchStarts moves the search starts toward the ends of the logs, to keep the search after a crash
// short.
func (c *conn) advanceSearchStarts() {
	in := &c.incoming
	c.mu.Lock()
	due, next := in.nextStarts == nil || int32(in.firstUnacked-in.nextFrom) >= 0, in.next
	if due && in.nextStarts != nil {
		in.searchStarts = in.nextStarts
	}
	c.mu.Unlock()
	if !due {
		return
	}
	in.nextStarts, in.nextFrom = maps.Clone(in.searchStarts), next
	for p := range in.nextStarts {
		if end, ok := c.s.highWatermark(p); ok {
			in.nextStarts[p] = end
		}
	}
}

func (s *Server) highWatermark(p metadata.PartitionID) (offset int64, ok bool) {
	if s.config.Logs == nil {
		return 0, false
	}
	log, err := s.config.Logs(p)
	if err != nil {
		return 0, false
	}
	return log.HighWatermark(), true
}

// save adds the state of the QoS 2 messages to the session. conn.mu must be held.
func (in *incoming) save(s *session.State) {
	for id, x := range in.ids {
		if x.stored {
			s.Received = append(s.Received, session.Received{PacketID: id, Content: x.checksum})
		}
	}
	s.Number, s.Published, s.Interrupted = in.firstUnacked, maps.Clone(in.searchStarts), in.hasUnacked()
}

// restoreIncoming restores the state of the QoS 2 messages from a session.
func (c *conn) restoreIncoming(s *session.State) {
	in := &c.incoming
	c.mu.Lock()
	if len(s.Received) > 0 {
		in.ids = make(map[uint16]exchange, len(s.Received))
	}
	for _, r := range s.Received {
		in.ids[r.PacketID] = exchange{r.Content, true}
	}
	if len(s.Published) > 0 {
		in.searchStarts = maps.Clone(s.Published)
		in.startAt(s.Number)
	}
	c.mu.Unlock()
	if s.Interrupted && len(s.Published) > 0 {
		c.recoverIDs(s)
		if c.checkStop() != nil { // the search was interrupted; the next connection will repeat it
			c.mu.Lock()
			in.firstUnacked, in.mayBeStored = s.Number, true
			c.mu.Unlock()
		}
	}
}

// awaitUnsettled waits for the results of records from the client's earlier connections to this gateway.
func (c *conn) awaitUnsettled(ctx context.Context) {
	c.s.mu.Lock()
	open := slices.Clone(c.s.unsettled[c.sessionKey])
	c.s.mu.Unlock()
	for _, o := range open {
		_ = retry.Await(ctx, o.settled)
	}
}

// recoverIDs searches the logs for packet IDs that are missing from the saved session.
func (c *conn) recoverIDs(s *session.State) {
	ctx, cancel := context.WithTimeout(c.ctx, recoverTimeout)
	defer cancel()
	c.awaitUnsettled(ctx)
	// A gateway that can save the session is connected to its site, and will find every record.
	if err := c.s.sessions.Save(ctx, c.sessionKey, func() *session.State { return s }); err != nil && !session.IsNoSpace(err) {
		c.end(packet.ServerBusy, "its QoS 2 messages can't be recovered right now: "+err.Error())
		return
	}
	_ = retry.Sleep(ctx, settleDelay) // scan reports a canceled ctx
	in := &c.incoming
	for p, from := range s.Published {
		c.s.awaitCommitted(ctx, p)
		err := c.s.scan(ctx, p, from, func(r *batch.Record) {
			n, ok := record.ParseNumbered(r, c.client)
			if ahead := n.Number - s.Number; !ok || ahead > packet.MaxPacketIDs {
				return
			}
			c.mu.Lock()
			defer c.mu.Unlock()
			if in.ids == nil {
				in.ids = map[uint16]exchange{}
			}
			in.ids[n.PacketID] = exchange{contentChecksum(record.UnsafeBytes(record.TopicOf(r)), r.Value), true}
			if after := n.Number + 1; int32(after-in.next) > 0 {
				in.startAt(after)
			}
		})
		if err != nil {
			c.s.limiter.Warn("mqtt: could not search for a failed gateway's QoS 2 messages; they may be stored twice", incident.Duplicates.Attr(), "client", c.client, "partition", p.String(), "error", err)
		}
	}
}

// awaitCommitted waits until the records currently in a partition are committed. After a gateway failure,
// that requires the site to remove the gateway from the ISR, and the partition to have a leader.
func (s *Server) awaitCommitted(ctx context.Context, p metadata.PartitionID) {
	for s.config.Available != nil && !s.config.Available(p) && retry.Sleep(ctx, settleDelay) == nil {
	}
	log, err := s.config.Logs(p)
	if err != nil {
		return
	}
	withEnd, ok := log.(interface{ EndOffset() int64 })
	if !ok {
		return
	}
	moved, unwatch := log.Watch()
	defer unwatch()
	for end := withEnd.EndOffset(); log.HighWatermark() < min(end, withEnd.EndOffset()); {
		if retry.Await(ctx, moved) != nil {
			return
		}
	}
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func contentChecksum(topic, payload []byte) uint32 {
	return crc32.Update(crc32.Checksum(topic, castagnoli), castagnoli, payload)
}

const scanBytes = 64 << 10 // read size; a batch may be larger

// scan calls visit for each committed record of a partition, starting at offset from.
func (s *Server) scan(ctx context.Context, p metadata.PartitionID, from int64, visit func(*batch.Record)) error {
	log, err := s.config.Logs(p)
	if err != nil {
		return err
	}
	var buf []byte
	for next := max(from, log.StartOffset()); next < log.HighWatermark(); {
		if err := ctx.Err(); err != nil {
			return err
		}
		if buf, err = log.Read(next, buf[:0], scanBytes); err != nil {
			return err
		}
		if next, err = visitBatches(buf, next, visit); err != nil {
			return err
		}
	}
	return nil
}

// visitBatches calls visit for each record at or after offset next. It returns the offset after the last
// record.
func visitBatches(batches []byte, next int64, visit func(*batch.Record)) (int64, error) {
	for len(batches) > 0 {
		header, one, rest, err := batch.Cut(batches)
		if err != nil {
			return next, err
		}
		for r, err := range batch.Records(one, batch.MaxDecodedBytes) {
			if err != nil {
				return next, err
			}
			if r.Offset >= next {
				visit(&r)
			}
		}
		next, batches = header.NextOffset(), rest
	}
	return next, nil
}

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

// A QoS 2 message is stored once, also if its gateway fails before the PUBREC and the client continues at another gateway.
//
// The record contains the packet id, so both are committed together. It also contains a number, since the client uses the
// packet id again after a PUBREL. Before the PUBREL is answered, the session is saved without the packet id. So after a
// crash, the client has not released the messages with higher numbers than the one in the saved session. Their packet ids
// are read from the log.
//
// No record may reach the log after this search. So the first gateway withdraws the records that it could not send in time,
// see numbered, and checks that the client is still its own before it takes late messages, see checkNotMoved.

// numbered is the Completion for the QoS 2 messages of a client with a session.
type numbered struct{ *conn }

// Withdraws implements ingest.Withdrawer. A withdrawn message ends the connection, and the client repeats it.
func (n numbered) Withdraws(stalled bool) bool {
	if stalled {
		n.stalled.Store(true)
	}
	return n.stalled.Load() || n.ended.Load()
}

// incoming is the state of a client's QoS 2 messages.
type incoming struct {
	// conn.mu guards these fields. The serving goroutine alone changes room, next and searchStarts, and may read them without it.
	ids          map[uint16]exchange // by packet id, from PUBLISH to PUBREL
	room         int                 // number of packet ids for which memory is reserved
	next         uint32              // number of the next message
	confirmed    uint32              // number of the first message that is not answered
	mayBeStored  bool                // unanswered messages may be stored, after a failed commit or an interrupted search
	searchStarts searchStarts        // for the records of unanswered messages
	hasExceeded  bool                // the client has exceeded the Receive Maximum: see finishReleases

	// Only the serving goroutine uses these fields.
	nextStarts  searchStarts // replaces searchStarts when all messages before the number nextFrom are answered
	nextFrom    uint32
	released    []uint16      // packet ids of unanswered PUBRELs
	saveRetryAt time.Duration // since Server.began; after an error, the session is not saved before it
}

// exchange is a QoS 2 message that the client has not released.
type exchange struct {
	content uint32 // see session.Received
	stored  bool   // the record is committed
}

// searchStarts has the offsets from which the log is searched for packet ids after a crash.
type searchStarts map[metadata.PartitionID]int64

const (
	idsFree         = 1024 // packet ids of one client for which no memory is reserved
	idsStep         = 1024
	idBytes         = 16
	maxSearchStarts = 256 // partitions of one client; messages in other partitions may be stored twice after a crash

	saveTime  = 2 * time.Second  // timeout for saving the session; after it, PUBCOMP is sent anyway
	saveRetry = 30 * time.Second // pause after an error

	// settleTime is the time in which records of a failed gateway reach the other replicas.
	settleTime = time.Second
	// recoverTime limits the search for packet ids. Messages that were not found by then may be stored twice.
	recoverTime = 20 * time.Second
)

func (in *incoming) startAt(number uint32) { in.next, in.confirmed = number, number }

// hasUnacked reports whether there may be records with packet ids that are not in the session.
func (in *incoming) hasUnacked() bool { return in.mayBeStored || in.next != in.confirmed }

// bytes returns the size of the reserved memory.
func (in *incoming) bytes() int { return in.room * idBytes }

// beginExchange adds a new message. After the call, its number is next-1. mu is held.
func (c *conn) beginExchange(p *packet.Publish) error {
	in := &c.incoming
	if len(in.ids) >= idsFree+in.room {
		if !c.Memory().Reserve(idsStep * idBytes) {
			return packet.ErrNoMemory
		}
		in.room += idsStep
	}
	if in.ids == nil {
		in.ids = map[uint16]exchange{}
	}
	if len(in.ids) >= c.s.limits.ReceiveMaximum && c.version == packet.V5 && c.isNew {
		in.hasExceeded = true
	}
	in.ids[p.PacketID] = exchange{content: contentOf(p.Topic, p.Payload)}
	in.next++
	return nil
}

// confirm is called when a message is answered. conn.mu is held.
func (in *incoming) confirm(a Ack, v packet.Version) {
	if a.Deferred || a.Reason.Failed() && v == packet.V5 {
		delete(in.ids, a.PacketID)
	} else {
		in.ids[a.PacketID] = exchange{in.ids[a.PacketID].content, true}
	}
	in.mayBeStored = in.mayBeStored || a.MayBeStored
	if !in.mayBeStored {
		in.confirmed++
	}
}

// pubrel ends a QoS 2 exchange. An unknown packet id is answered, too, so that the client can end the exchange. If the client
// continues a session, the PUBCOMP may have been lost, and the answer is a success. With the reason 0x92, MQTT.js would report
// a stored message as lost.
func (c *conn) pubrel(body []byte) error {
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
		if c.isNew {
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

// finishReleases answers the PUBRELs. Before that it saves the session, if the client has one. Otherwise, after a crash, a new
// message with the same packet id could be taken for the old one, and be lost.
//
// The standard requires the server to disconnect clients that exceed the Receive Maximum. This is done when all their
// messages are finished, so that none is lost or repeated. Clients that continue a session stay connected, since they may
// send a queue from an outage.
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
	if in.hasExceeded && len(in.ids) == 0 && c.acks.Len() == 0 {
		c.endLocked(packet.ReceiveMaximumExceeded, "it had more QoS 2 messages in flight than the Receive Maximum")
	}
}

// saveSession saves the session. If that fails, the connection continues. If this gateway then fails, a message may be stored
// twice, or a new message with the content and packet id of an old one may be taken for a repetition.
func (c *conn) saveSession() {
	if time.Since(c.s.began) < c.incoming.saveRetryAt {
		return
	}
	if err := c.saveWithin(saveTime); err != nil {
		c.incoming.saveRetryAt = time.Since(c.s.began) + saveRetry
		c.s.limiter.Warn("mqtt: a session is not saved, so QoS 2 messages may be stored twice if this gateway fails", "client", c.client, "error", err)
	}
}

// checkNotMoved returns an error if the client may have connected to another gateway. If a gateway has hung, or its cable was out,
// it may read messages that the client has sent again to another gateway. They would be stored twice.
func (c *conn) checkNotMoved() error {
	if !c.clock.isOverdue || c.expiry == 0 {
		return nil
	}
	if err := c.saveWithin(saveTime); err != nil {
		return &packet.Error{Reason: packet.ServerBusy, Detail: "its QoS 2 messages were read late, and it may have sent them to another gateway: " + err.Error()}
	}
	c.clock.isOverdue = false
	return nil
}

// addSearchStart saves the end of the partition in the session, before the first QoS 2 message is appended to it. After a
// crash, the search for stored messages begins there.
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

// advanceSearchStarts moves the search starts towards the ends of the logs, so that a search after a crash is short.
func (c *conn) advanceSearchStarts() {
	in := &c.incoming
	c.mu.Lock()
	due, next := in.nextStarts == nil || int32(in.confirmed-in.nextFrom) >= 0, in.next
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

// save adds the state of the QoS 2 messages to the session. conn.mu is held.
func (in *incoming) save(s *session.State) {
	for id, x := range in.ids {
		if x.stored {
			s.Received = append(s.Received, session.Received{PacketID: id, Content: x.content})
		}
	}
	s.Number, s.Published, s.Interrupted = in.confirmed, maps.Clone(in.searchStarts), in.hasUnacked()
}

// restoreIncoming continues with the QoS 2 messages of a session.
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
		if c.checkStop() != nil { // the search was interrupted, and the next connection repeats it
			c.mu.Lock()
			in.confirmed, in.mayBeStored = s.Number, true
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

// recoverIDs searches the logs for packet ids that are missing in the saved session.
func (c *conn) recoverIDs(s *session.State) {
	ctx, cancel := context.WithTimeout(c.ctx, recoverTime)
	defer cancel()
	c.awaitUnsettled(ctx)
	// A gateway that can save the session is in touch with its site, and finds all records.
	if err := c.s.sessions.Save(ctx, c.sessionKey, func() *session.State { return s }); err != nil && !session.IsNoSpace(err) {
		c.end(packet.ServerBusy, "its QoS 2 messages can't be searched now: "+err.Error())
		return
	}
	_ = retry.Sleep(ctx, settleTime) // scan reports the end of ctx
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
			in.ids[n.PacketID] = exchange{contentOf(record.UnsafeBytes(record.TopicOf(r)), r.Value), true}
			if after := n.Number + 1; int32(after-in.next) > 0 {
				in.startAt(after)
			}
		})
		if err != nil {
			c.s.limiter.Warn("mqtt: the search for QoS 2 messages of a failed gateway has failed, so they may be stored twice", incident.Duplicates.Attr(), "client", c.client, "partition", p.String(), "error", err)
		}
	}
}

// awaitCommitted waits until the current records of a partition are committed. After a failure of a gateway, this takes
// until the site has removed it from the in-sync replicas, and the partition has a leader.
func (s *Server) awaitCommitted(ctx context.Context, p metadata.PartitionID) {
	for s.config.Available != nil && !s.config.Available(p) && retry.Sleep(ctx, settleTime) == nil {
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

func contentOf(topic, payload []byte) uint32 {
	return crc32.Update(crc32.Checksum(topic, castagnoli), castagnoli, payload)
}

const scanBytes = 64 << 10 // size of a read; a batch may be larger

// scan calls visit for the committed records of a partition, beginning with the offset from.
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

// visitBatches calls visit for each record with the offset next or a higher one. It returns the offset after the last record.
func visitBatches(batches []byte, next int64, visit func(*batch.Record)) (int64, error) {
	for len(batches) > 0 {
		one, rest, err := batch.Next(batches)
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
		header, _ := batch.ParseHeader(one) // Records has checked it
		next, batches = header.NextOffset(), rest
	}
	return next, nil
}

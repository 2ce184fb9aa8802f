package mqtt

import (
	"cmp"
	"context"
	"hash/crc32"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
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
// it could not send in time (see qos2Reviewer), and verifies that it still owns the client before it
// accepts late messages (see checkNotMoved).
//
// The exchanges type holds the packet IDs and numbers of one client, and recovery does the search.

const (
	saveTimeout    = 2 * time.Second  // for saving the session; when it expires, PUBCOMP is sent anyway
	saveRetryDelay = 30 * time.Second // backoff after a failed save
)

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
	known, err := c.incoming.release(p.PacketID)
	if err != nil || known {
		return err // finishReleases sends the PUBCOMP
	}
	reason := packet.Success
	if c.cleanStart {
		reason = packet.PacketIdentifierNotFound
	}
	c.ack(packet.TypePubcomp, p.PacketID, reason)
	return nil
}

// finishReleases responds to the pending PUBRELs. If the client has a session, it is saved first. Otherwise,
// after a crash, a new message with the same packet ID could be mistaken for the old one and be lost.
//
// The specification requires the server to disconnect a client that exceeds the Receive Maximum. That happens
// only once all of the client's messages are complete, so that none is lost or duplicated. Clients that
// resume a session stay connected, because they may be sending a backlog from an outage.
func (c *conn) finishReleases() {
	released := c.incoming.takeReleased()
	if len(released) == 0 {
		return
	}
	if c.expiry != 0 {
		c.incoming.advanceSearchStarts(c.s)
		c.saveSession()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range released {
		c.ack(packet.TypePubcomp, id, packet.Success)
	}
	enforcesMax := c.version == packet.V5 && c.cleanStart
	if enforcesMax && c.incoming.finishedOverMax() && c.acks.Len() == 0 {
		c.endLocked(packet.ReceiveMaximumExceeded, "it had more QoS 2 messages in flight than the Receive Maximum")
	}
}

// saveSession saves the session. The connection stays open if that fails. Should this gateway then crash, a
// message may be stored twice, or a new message with the same content and packet ID as an old one may be
// mistaken for a duplicate.
func (c *conn) saveSession() {
	if time.Since(c.s.startTime) < c.saveRetryAt {
		return
	}
	if err := c.saveWithin(saveTimeout); err != nil {
		c.saveRetryAt = time.Since(c.s.startTime) + saveRetryDelay
		c.s.limiter.Warn("mqtt: failed to save a session; QoS 2 messages may be stored twice if this gateway fails", "client", c.client, "error", err)
	}
}

// checkNotMoved returns an error if the client may have connected to another gateway. After hanging or being
// unplugged, a gateway may read messages that the client has already resent to another gateway, and they
// would be stored twice.
func (c *conn) checkNotMoved() error {
	if c.clock.overdueReads == 0 || c.expiry == 0 {
		return nil
	}
	if err := c.saveWithin(saveTimeout); err != nil {
		c.withdrawn.Store(true) // the client is not at fault
		c.end(packet.ServerBusy, "its QoS 2 messages were read late, and it may have sent them to another gateway")
		return errEnded
	}
	c.clock.overdueReads = 0
	return nil
}

// restoreIncoming restores the state of the QoS 2 messages from a session.
func (c *conn) restoreIncoming(s *session.State) {
	c.incoming.restore(s)
	if !s.Interrupted || len(s.Published) == 0 {
		return
	}
	if err := c.s.recovery.search(c.ctx, c.sessionKey, c.client, s, &c.incoming); err != nil {
		c.end(packet.ServerBusy, "its QoS 2 messages can't be recovered right now: "+err.Error())
	}
	if c.checkStop() != nil { // the search was interrupted
		c.incoming.searchAgain(s.Number)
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

// awaitCommitted waits until the records currently in a partition are committed. After a gateway failure,
// that requires the site to remove the gateway from the ISR, and the partition to have a leader.
func (s *Server) awaitCommitted(ctx context.Context, p metadata.PartitionID) {
	for s.config.Site != nil && !s.config.Site.IsAvailable(p) && retry.Sleep(ctx, settleDelay) == nil {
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
		if chans.Await(ctx, moved) != nil {
			return
		}
	}
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func contentChecksum(topic, payload []byte) uint32 {
	return crc32.Update(crc32.Checksum(topic, castagnoli), castagnoli, payload)
}

const scanBytes = 64 << 10 // read size; a batch may be larger

// scan calls visit for each committed record of a partition, starting at offset from. It continues after lost
// records, and then returns their cause, since the message that is searched for may have been among them.
func (s *Server) scan(ctx context.Context, p metadata.PartitionID, from int64, visit func(*batch.Record)) error {
	log, err := s.config.Logs(p)
	if err != nil {
		return err
	}
	var lost error
	reader := logreader.Reader{Log: log, Next: max(from, log.StartOffset()), MaxBytes: scanBytes}
	for r, gap := range reader.Until(ctx, log.HighWatermark()) {
		if gap == nil {
			visit(r)
		} else {
			lost = gap.Cause
		}
	}
	return cmp.Or(reader.Err, lost)
}

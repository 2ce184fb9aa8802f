package mqtt

import (
	"context"
	"math"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/netutil/progress"
	"cistern/gossip/metadata"
	"cistern/segstore/ingest"
)

// On a disk that wears, a record may wait for others to share its commit. This file decides how long it can do so
// without slowing its publisher down. The Appender considers everybody else, such as the bridges.

const (
	// backToBack is the longest silence after a PUBACK that still counts as the client's reaction to it, not counting
	// the network's round trip.
	backToBack = 20 * time.Millisecond
	// smallWindow is the number of unacknowledged messages at which common client libraries stop sending.
	smallWindow = 10
	// The messages after a burst may be the start of another one, so they don't wait: burstMemory for each message of the
	// burst, up to maxBurstMemory. One slow flush makes all devices catch up, and must not cost many commits.
	burstMemory    = 4
	maxBurstMemory = 32
	// shortVisit is the number of messages of a device that wakes up to report: that it is online, and a reading.
	shortVisit = 2
	// maxAckDelay leaves a margin for a flush that is slower than the recent ones, before firmware gives up on a PUBACK.
	// The Appender allows for those that it has seen.
	maxAckDelay = 400 * time.Millisecond
)

// pace describes a client's last QoS 1 or 2 message.
type pace struct {
	patienceMillis uint16 // how long its PUBACK can wait
	networkMillis  uint16 // how much of a silence the network can account for
	burstLeft      uint8  // how many more messages don't wait; see burstMemory
	wasFollowed    bool   // more input had arrived with the last message, at any QoS
	hasUnacked     bool   // earlier messages were waiting for theirs
}

// millis returns a time in milliseconds since the server started. It wraps after 49 days.
func (s *Server) millis(t time.Time) uint32 { return uint32(t.Sub(s.startTime).Milliseconds()) }

// updatePace is called for a QoS 1 or 2 message before it enters the ack queue. mu must be held.
func (c *conn) updatePace() {
	silence := time.Duration(int32(c.s.millis(c.clock.lastRead)-c.ackedAt)) * time.Millisecond
	c.pace.patienceMillis = 0
	c.pace.hasUnacked = c.acks.Len() > 0
	if c.ackedAt == 0 { // it has had no PUBACK yet
		if !c.pace.hasUnacked {
			c.pace.networkMillis = networkMillis(progress.Of(c.net).MinRTT)
		}
		return
	}
	silence -= time.Duration(c.pace.networkMillis) * time.Millisecond
	if silence < backToBack || c.acks.Len()+1 >= smallWindow {
		c.pace.burstLeft = min(c.pace.burstLeft+burstMemory, maxBurstMemory)
		return
	}
	if c.pace.burstLeft > 0 {
		c.pace.burstLeft--
		return
	}
	// Half of its silence gets it the PUBACK well before its next message is due.
	c.pace.patienceMillis = uint16(min(silence/2, maxAckDelay).Milliseconds())
}

// networkMillis allows for round trips that take twice as long as the shortest one, as they do on cellular links.
func networkMillis(minRTT time.Duration) uint16 {
	return uint16(min(2*minRTT.Milliseconds(), math.MaxUint16))
}

// awaitEarlierRecords keeps the records of this connection from overtaking those that wait on another gateway: the
// client's own from before it moved, and an older retained message on p's topic.
func (c *conn) awaitEarlierRecords(d *destination, p *packet.Publish) {
	interest := c.s.config.Interest
	if interest == nil || c.s.config.Site == nil {
		return
	}
	if c.removePublisher == nil {
		c.removePublisher = interest.AddPublisher(c.ctx, c.client)
	}
	if p.Retain {
		c.s.AwaitOlderValue(c.ctx, d.partition, d.topic)
	}
}

// AwaitOlderValue is called before a retained message is appended. It waits briefly for one on the same topic that another gateway
// has yet to store, or else the older value would remain.
func (s *Server) AwaitOlderValue(ctx context.Context, p metadata.PartitionID, topic string) {
	// Without a leader, that lasts for the whole outage, and would hold up each message.
	if relay := s.config.Relay; relay != nil && relay.HasUncommittedValue(topic) && s.isAvailable(p) {
		s.config.Interest.Await(ctx, []string{topic})()
		return
	}
	s.config.Interest.AwaitHeld(ctx, topic)
}

// leaveRecords is called when the connection ends. Its successor may wait for its records, on any gateway.
func (c *conn) leaveRecords() {
	if c.activity.count > shortVisit {
		c.s.config.Hurry()
	}
	if c.removePublisher != nil {
		time.AfterFunc(commitWait, c.removePublisher) // a spent allowance still delays the commit
	}
}

// sender describes the publisher of p to the Appender.
func (c *conn) sender(d *destination, p *packet.Publish) ingest.Sender {
	from := ingest.Sender{Principal: c.principal, Client: c.client, Topic: d.topic, HasUnacked: p.QoS > 0 && c.pace.hasUnacked}
	from.Reviewer = c.reviewer(p, d.route.Acks == metadata.AcksNone)
	from.IsOverdue = c.clock.overdueReads > 0
	arrivedAlone := c.in.Buffered() == 0 && !c.pace.wasFollowed
	from.IsQuiet = arrivedAlone && (p.QoS == 0 || c.pace.burstLeft == 0)
	switch {
	case p.QoS == 2: // its publisher has a second round trip ahead
	case c.activity.count <= shortVisit: // it may have connected only for this
	case p.QoS == 0, d.route.Acks == metadata.AcksNone:
		from.Patience = ingest.Unawaited
	default:
		from.Patience = time.Duration(c.pace.patienceMillis) * time.Millisecond
	}
	return from
}

package mqtt

import (
	"cmp"
	"slices"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// Fits implements fanout.Subscriber. It reports whether the client may receive the message, and accepts packets that are
// large enough for it. If not, a message of a shared subscription goes to another client. Any goroutine may call it.
func (c *conn) Fits(m *record.Message, delivery fanout.Delivery) bool {
	if !c.mayReceive(m.Topic) {
		return false
	}
	if m.Command != nil && delivery.Exact && !IsAddressee(m.Command.Device, c.client, true) {
		return false
	}
	if c.clientLimits.packetBytes >= packet.MaxRemainingLength {
		return true
	}
	flags := publishFlags{qos: delivery.QoS, ids: delivery.IDs}
	p := flags.publish(m)
	return p.Size(c.version) <= c.clientLimits.packetBytes
}

// MayReceiveAll reports whether the client may receive every topic that matches a filter. The fan-out calls it.
func (c *conn) MayReceiveAll(filter string) bool {
	return c.permissions == nil || c.permissions.MayReceiveAll(filter)
}

// ReportBlockedShare reports that the client gets nothing more from a shared subscription for now. The fan-out calls it. The
// problem counts only when it is repeated, since the member may be just moving to another gateway.
func (c *conn) ReportBlockedShare(name string) {
	c.report(problem.Problem{Kind: problem.SubscriptionsRejected, Topic: name, Uncertain: true, Reason: "it may not receive the next message of a shared subscription, " +
		"which waits for a member that is away: give clients with different permissions different group names"})
}

// keepShared stores a delivery of a shared subscription until the client acknowledges it. id is 0 if there will be no
// acknowledgement.
func (d *deliveries) keepShared(q queued, id uint16) {
	if q.delivery.Share == nil {
		return
	}
	if id == 0 {
		q.delivery.Share.Done(q.message)
		return
	}
	if d.shared == nil {
		d.shared = map[uint16]queued{}
	}
	place := &record.Message{Partition: q.message.Partition, Offset: q.message.Offset} // the payload is not kept
	d.shared[id] = queued{message: place, delivery: q.delivery}
}

// endShared removes a delivery that the client has acknowledged.
func (d *deliveries) endShared(id uint16) {
	if q, ok := d.shared[id]; ok {
		q.delivery.Share.Done(q.message)
		delete(d.shared, id)
	}
}

// ownUnacked returns the unacknowledged deliveries that stay in the session.
func (d *deliveries) ownUnacked() []session.Delivery {
	if len(d.shared) == 0 {
		return d.unacked
	}
	return slices.DeleteFunc(slices.Clone(d.unacked), func(u session.Delivery) bool { return u.QoS == 1 && d.shared[u.PacketID].message != nil })
}

// returnShared returns unacknowledged messages of shared subscriptions, so that other clients get them. QoS 2 deliveries
// that have begun stay in the session, since no other client may get them.
func (d *deliveries) returnShared() {
	for _, q := range d.queue {
		if q.delivery.Share != nil {
			q.delivery.Share.Return(q.message)
		}
	}
	for id, q := range d.shared {
		if q.delivery.QoS == 1 {
			q.delivery.Share.Return(q.message)
			delete(d.shared, id)
		}
	}
	for id := range d.shared {
		d.endShared(id)
	}
}

// topicFilter returns the filter of a subscription without the prefix $share/GROUP.
func topicFilter(filter string) string { return cmp.Or(fanout.SharedFilter(filter), filter) }

// partitions returns the partitions that a subscription reads.
func (c *conn) partitions(filter string) []metadata.PartitionID {
	return c.router.Partitions(topicFilter(filter))
}

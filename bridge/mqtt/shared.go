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

// Fits implements fanout.Subscriber. It reports whether the client may receive the message and accepts
// packets of its size. If not, a message for a shared subscription goes to another member. It may be called
// from any goroutine.
func (c *conn) Fits(m *record.Message, delivery fanout.Delivery) bool {
	if !c.mayReceive(m.Topic) {
		return false
	}
	if m.Command != nil && delivery.Exact && !IsAddressee(m.Command.Device, c.client, true) {
		return false
	}
	if c.clientLimits.maxPacketSize >= packet.MaxRemainingLength {
		return true
	}
	flags := publishFlags{qos: delivery.QoS, ids: delivery.IDs}
	p := flags.publish(m)
	return p.Size(c.version) <= c.clientLimits.maxPacketSize
}

// MayReceiveAll reports whether the client may receive every topic that matches filter. It is called by the
// fan-out.
func (c *conn) MayReceiveAll(filter string) bool {
	p := c.permissions()
	return p == nil || p.MayReceiveAll(filter)
}

// ReportBlockedShare is called by the fan-out when a shared subscription cannot currently deliver anything
// more to the client. The problem is listed only if it recurs, because the missing member may just be moving
// to another gateway.
func (c *conn) ReportBlockedShare(name string) {
	c.report(problem.Problem{Kind: problem.SubscriptionsRejected, Topic: name, Uncertain: true, Reason: "it may not receive the next message of a shared subscription, " +
		"which is waiting for a member that is offline: give clients with different permissions different group names"})
}

// keepShared tracks a delivery from a shared subscription until the client acknowledges it. id is 0 if no
// acknowledgment is expected.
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
	position := &record.Message{Partition: q.message.Partition, Offset: q.message.Offset} // don't keep the payload
	d.shared[id] = queued{message: position, delivery: q.delivery}
}

// endShared removes a delivery that the client has acknowledged.
func (d *deliveries) endShared(id uint16) {
	if q, ok := d.shared[id]; ok {
		q.delivery.Share.Done(q.message)
		delete(d.shared, id)
	}
}

// ownUnacked returns the unacknowledged deliveries that belong in the session.
func (d *deliveries) ownUnacked() []session.Delivery {
	if len(d.shared) == 0 {
		return d.unacked
	}
	return slices.DeleteFunc(slices.Clone(d.unacked), func(u session.Delivery) bool { return u.QoS == 1 && d.shared[u.PacketID].message != nil })
}

// returnShared hands unacknowledged messages back to their shared subscriptions, so that other members
// receive them. QoS 2 deliveries that are already in flight stay in the session, because they must not go to
// any other client.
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

// topicFilter returns a subscription's filter without its $share/GROUP prefix.
func topicFilter(filter string) string { return cmp.Or(fanout.SharedFilter(filter), filter) }

// partitions returns the partitions that a subscription reads, starting with those that the routes select. It needs
// a position in every partition that its topics could move to; see "Route changes" in package fanout.
func (s *Server) partitions(filter string) []metadata.PartitionID {
	routed := s.router().Partitions(filter)
	if filter[0] == '$' {
		return routed
	}
	all := routed
	for _, id := range s.config.Routes.Routable() {
		if !slices.Contains(routed, id) {
			all = append(all, id)
		}
	}
	return all
}

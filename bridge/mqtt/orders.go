package mqtt

import (
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/message"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/metadata"
)

// An order is a record of metadata.OrdersStream. Subscribers get it like any other record, with three differences:
//
//   - It expires by the time of [Orders], since the wall clock may be hours behind after a power cut.
//   - It also expires after an attempt to deliver it. MQTT would repeat it when the device is back, however late.
//   - Each delivery is reported, for the receipts.

// Orders is the part of the gateway that follows the orders from the centre. Its methods must not block.
type Orders interface {
	// Now returns the time by which orders expire. isKnown is false while the gateway has no reliable time.
	Now() (now time.Time, isKnown bool)
	// NoteDelivery is called when a client has answered an order, or has been sent one with QoS 0.
	NoteDelivery(OrderDelivery)
	// NoteExpired is called when a client does not get an order, since it has expired or may have.
	NoteExpired(client, topic string)
}

// OrderDelivery is the delivery of an order to one client.
type OrderDelivery struct {
	Offset int64 // in metadata.OrdersStream
	Client string
	QoS    byte
	Retain bool          // the flag of the PUBLISH
	Reason packet.Reason // of the PUBACK or PUBREC
}

// timeInterval is the pause between two attempts to deliver an order that waits for the time.
const timeInterval = 2 * time.Second

func (s *Server) isOrder(p metadata.PartitionID) bool {
	return s.config.Orders != nil && p.Stream == metadata.OrdersStream
}

// mustAwaitTime reports whether m is an order with an expiry, and the time is not known. Then the client's reader offers it
// again later, until it has waited for its whole expiry. A retained order does not wait, since it would delay all other
// messages. mu is held.
func (c *conn) mustAwaitTime(m *message.Message, delivery fanout.Delivery) bool {
	if m.Expires.IsZero() || delivery.Retained || !c.s.isOrder(m.Partition) {
		return false
	}
	if _, isKnown := c.s.config.Orders.Now(); isKnown {
		return false
	}
	d := c.deliveries
	if d.awaitedSince.IsZero() || d.awaited != m.Offset {
		d.awaited, d.awaitedSince = m.Offset, time.Now()
	}
	if time.Since(d.awaitedSince) >= m.Expires.Sub(m.Time) {
		return false
	}
	if !d.awaitsTime {
		d.awaitsTime = true
		time.AfterFunc(timeInterval, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			d.awaitsTime = false
			if c.deliveries == d {
				d.reader.Resume()
			}
		})
	}
	return true
}

// isExpired reports whether m may not be sent any more.
func (c *conn) isExpired(m *message.Message) bool {
	if m.Expires.IsZero() || !c.s.isOrder(m.Partition) {
		return m.Expired(time.Now())
	}
	now, isKnown := c.s.config.Orders.Now()
	if isKnown && !m.Expired(now) {
		return false
	}
	c.s.config.Orders.NoteExpired(c.client, m.Topic)
	return true
}

// noteOrder reports the end of a delivery, if it is one of an order. With QoS 2 the first PUBREC counts.
func (c *conn) noteOrder(u *session.Delivery, reason packet.Reason) {
	if !u.Received && c.s.isOrder(u.Partition) {
		c.s.config.Orders.NoteDelivery(OrderDelivery{Offset: u.Offset, Client: c.client, QoS: u.QoS, Retain: u.Retain, Reason: reason})
	}
}

package mqtt

import (
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/base/retry"
)

// A client with a session receives a QoS 2 message exactly once, even if its gateway fails and it resumes on
// another one.
//
// The session is saved before the PUBLISH is sent, so that the next gateway redelivers the message with the
// same packet ID and the client recognizes it. The session is saved again before the PUBREL is sent, because
// the client then forgets the packet ID. A single save covers all waiting packets. Deliveries queued behind
// them wait too, to preserve order, but responses do not.

// held contains the packets for a subscriber that are held back until its session is saved.
type held struct {
	output
	needsSave bool // output contains a QoS 2 packet
	active    bool // sendHeld is running
}

// openDelivery returns the buffer for the next PUBLISH or PUBREL. mu must be held.
func (c *conn) openDelivery(qos byte) *buffer {
	d := c.deliveries
	if qos == 2 && d.hasSession {
		d.held.needsSave = true
		if !d.held.active {
			d.held.active = true
			c.s.serving.Go(func() { c.sendHeld(&d.held) })
		}
	}
	c.s.count.packetsOut.Inc()
	if d.held.active {
		return d.held.open()
	}
	return c.output.open()
}

// queuePubrel queues the PUBREL for a delivery. mu must be held.
func (c *conn) queuePubrel(id uint16) {
	b := c.openDelivery(2)
	b.b = packet.AppendAck(b.b, c.version, packet.TypePubrel, id, packet.Success)
}

// isOutputFull reports whether further deliveries must wait. mu must be held.
func (c *conn) isOutputFull() bool { return c.unwritten() >= outputHighWater }

// unwritten returns the size of the packets that have not been written yet. mu must be held.
func (c *conn) unwritten() int { return c.output.total() + c.deliveries.held.total() }

// sendHeld saves the session and sends the held packets until none are left. If the connection ends first,
// the next connection redelivers them. It runs on its own goroutine.
func (c *conn) sendHeld(h *held) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for !c.restored && !c.ended.Load() { // a partially restored session must not be saved
		c.changed.Wait()
	}
	for h.size() > 0 && !c.ended.Load() {
		b := h.take()
		needsSave := h.needsSave
		h.needsSave = false
		if needsSave {
			c.mu.Unlock()
			c.saveDeliveries()
			c.mu.Lock()
		}
		if !c.ended.Load() {
			c.output.open().moveFrom(b)
		}
		c.freeTaken(&h.output)
		c.flush()
	}
	h.take()
	c.freeTaken(&h.output)
	h.active = false
}

// saveDeliveries blocks until the session is saved or the connection has ended. If there is no space for the
// session, its deliveries go ahead anyway, and the gateway's status reports the session. It is called by
// sendHeld.
func (c *conn) saveDeliveries() {
	for {
		err := c.s.sessions.Save(c.ctx, c.sessionKey, c.state)
		if err == nil || session.IsNoSpace(err) || retry.Sleep(c.ctx, time.Second) != nil {
			return
		}
	}
}

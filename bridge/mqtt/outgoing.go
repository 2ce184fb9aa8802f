package mqtt

import (
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/base/retry"
)

// A client with a session gets a QoS 2 message once, also if its gateway fails and it continues at another one.
//
// The session is saved before the PUBLISH leaves: so the next gateway repeats the message with the same packet id, and the
// client recognises it. The session is saved again before the PUBREL leaves, since the client forgets the packet id then.
// One save serves all packets that wait. Deliveries behind them wait too, to keep their order. Answers don't wait.

// held has the packets for a subscriber that wait until its session is saved.
type held struct {
	output
	needsSave bool // output has a QoS 2 packet
	active    bool // sendHeld runs
}

// openDelivery returns the buffer for the next PUBLISH or PUBREL. mu is held.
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

// queuePubrel queues the PUBREL of a delivery. mu is held.
func (c *conn) queuePubrel(id uint16) {
	b := c.openDelivery(2)
	b.b = packet.AppendAck(b.b, c.version, packet.TypePubrel, id, packet.Success)
}

// isOutputFull reports whether further deliveries have to wait. mu is held.
func (c *conn) isOutputFull() bool { return c.unwritten() >= deliverHigh }

// unwritten returns the size of the packets that are not written yet. mu is held.
func (c *conn) unwritten() int { return c.output.total() + c.deliveries.held.total() }

// sendHeld saves the session and sends the held packets, until there are none. If the connection ends before, the next one
// repeats them. It has a goroutine of its own.
func (c *conn) sendHeld(h *held) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for !c.restored && !c.ended.Load() { // an incomplete session can't be saved
		c.changed.Wait()
	}
	for h.size() > 0 && !c.ended.Load() {
		b, needsSave := h.take(), h.needsSave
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

// saveDeliveries returns when the session is saved, or the connection has ended. A session for which there is no room
// does not delay its deliveries: the gateway's status names it. sendHeld calls it.
func (c *conn) saveDeliveries() {
	for {
		err := c.s.sessions.Save(c.ctx, c.sessionKey, c.state)
		if err == nil || session.IsNoSpace(err) || retry.Sleep(c.ctx, time.Second) != nil {
			return
		}
	}
}

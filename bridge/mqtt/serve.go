package mqtt

import (
	"errors"
	"os"
	"time"

	"cistern/bridge/mqtt/packet"
)

// serve handles the client's packets on a worker. It returns when the connection has ended or gone idle, and
// is called again when more bytes arrive on an idle connection.
func (c *conn) serve() {
	if c.clock.idleAt.IsZero() { // it is still set after a SUBSCRIBE
		c.clock.idleAt = time.Now().Add(idleAfter)
	}
	if c.router == nil { // before CONNECT
		if now := time.Now(); c.hasLateInput(now) {
			c.clock.handshakeDeadline = now.Add(c.s.limits.ConnectTimeout) // the wait for a turn is not the client's fault
		}
		s, err := c.connect()
		if err != nil {
			c.s.countFailure(c, err)
			c.s.releaseID(c)
			c.close()
			c.s.removeConn(c)
			return
		}
		c.renewContext() // before restore, whose goroutine uses it
		if err := c.restore(s); err != nil {
			c.reportPacket(err, packet.Header{}, nil)
			c.finish(err)
			return
		}
		c.prepareRead()
	}
	if err := c.receive(); !errors.Is(err, errIdle) {
		c.finish(err)
	}
}

// receive handles packets until the connection ends or goes idle.
func (c *conn) receive() error {
	for {
		h, body, err := c.next()
		if errors.Is(err, errIdle) {
			return err
		}
		if errors.Is(err, errSubscriptionsDue) {
			c.queueSubscribe(c.subscribeDenied)
			return errIdle
		}
		if err == nil && h.Type == packet.TypeSubscribe {
			c.queueSubscribe(func() error { return c.handleAndReport(h, body) })
			return errIdle
		}
		if err == nil {
			err = c.handle(h, body)
		}
		if err != nil {
			c.reportPacket(err, h, body)
			return err
		}
		if !c.in.Ready() {
			c.prepareRead()
		}
	}
}

func (c *conn) handleAndReport(h packet.Header, body []byte) error {
	err := c.handle(h, body)
	if err != nil {
		c.reportPacket(err, h, body)
	}
	return err
}

// subscribeSpareDelay is the workers.spareDelay for SUBSCRIBE packets.
const subscribeSpareDelay = 5 * time.Millisecond

// queueSubscribe hands c to a separate worker pool, which calls subscribe and then queues c for a turn.
// The caller must not use c afterward. The pool is separate because every subscription needs the fan-out
// lock, and thousands of clients contend for it after a power failure.
func (c *conn) queueSubscribe(subscribe func() error) {
	c.inTurn(c.s.subscribeTurns, &c.s.subscribing, func(func()) {
		if err := subscribe(); err != nil {
			c.s.workers.Go(func() { c.finish(err) })
			return
		}
		if !c.in.Ready() {
			c.prepareRead()
		}
		c.queueTurn()
	})
}

// prepareRead is called before serve waits for the network. It sends the responses to the packets handled so
// far, and frees the scratch memory.
func (c *conn) prepareRead() {
	c.freeScratch()
	c.finishReleases()
	now := time.Now()
	c.markIfOverdue(now)
	c.clock.restartKeepAlive(now)
	c.activity.update(now.Sub(c.s.startTime))
	c.mu.Lock()
	c.flush()
	c.mu.Unlock()
}

// next returns the next packet.
func (c *conn) next() (packet.Header, []byte, error) {
	for {
		if err := c.checkStop(); err != nil {
			return packet.Header{}, nil, err
		}
		if c.hasDueSubscriptions() {
			return packet.Header{}, nil, errSubscriptionsDue
		}
		h, body, err := c.in.Next()
		if errors.Is(err, os.ErrDeadlineExceeded) {
			if err = c.checkStop(); err == nil {
				err = c.checkDeadline(time.Now())
			}
			if err == nil {
				continue
			}
			if errors.Is(err, errIdle) {
				return h, nil, err
			}
		}
		if err != nil && c.shouldTruncate(h, err) {
			c.in.Truncate()
			continue
		}
		c.clock.packetSince = time.Time{}
		c.clock.packetBytes = 0
		if err == nil {
			c.s.count.packetsIn.Inc()
			if c.in.Buffered() > 0 {
				c.clock.packetSince = c.clock.lastRead
			}
		}
		return h, body, err
	}
}

// freeScratch returns the scratch memory to the pool.
func (c *conn) freeScratch() {
	if c.scratch != nil {
		c.scratch.mapper.Clear()
		c.s.scratch.Put(c.scratch)
		c.scratch = nil
		c.routeCache.long = nil
	}
}

// handle handles one packet.
func (c *conn) handle(h packet.Header, body []byte) error {
	if err := h.CheckVersion(c.version); err != nil {
		return err
	}
	switch h.Type {
	case packet.TypePublish:
		return c.publish(h, body)
	case packet.TypePubrel:
		return c.handlePubrel(body)
	case packet.TypePuback, packet.TypePubrec, packet.TypePubcomp:
		return c.handleAck(h.Type, body)
	case packet.TypeSubscribe:
		return c.subscribe(body)
	case packet.TypeUnsubscribe:
		return c.unsubscribe(body)
	case packet.TypePingreq:
		return c.handlePing(body)
	case packet.TypeDisconnect:
		return c.handleDisconnect(body)
	}
	return &packet.Error{Reason: packet.ProtocolError, Detail: "a client can't send " + h.Type.String() + " here"}
}

func (c *conn) handlePing(body []byte) error {
	if len(body) > 0 {
		return &packet.Error{Reason: packet.MalformedPacket, Detail: "a PINGREQ with a body"}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.respondLocked(packet.AppendPingresp)
	return nil
}

func (c *conn) handleDisconnect(body []byte) error {
	var p packet.Disconnect
	if err := p.Decode(c.version, body); err != nil {
		return err
	}
	expiry := c.expiry
	if p.Properties.Has(packet.SessionExpiryInterval) {
		expiry = min(p.Properties.Number(packet.SessionExpiryInterval, 0), maxExpiry)
	}
	if c.noSessionSpace {
		expiry = 0
	}
	if c.expiry == 0 && expiry != 0 {
		return &packet.Error{Reason: packet.ProtocolError, Detail: "a DISCONNECT with a session expiry, although the CONNECT did not request a session"}
	}
	c.expiry = expiry
	if p.Reason != packet.Success {
		return errDisconnectWithWill
	}
	return errDisconnect
}

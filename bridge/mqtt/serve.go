package mqtt

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"cistern/gossip/sys"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/progress"
)

// Errors that end serve, besides *packet.Error.
var (
	errEnded    = errors.New("the connection was ended") // see conn.end
	errStopping = errors.New("the server stops, or disconnects its clients")
	errLeft     = errors.New("the client has sent DISCONNECT")
	errLeftWill = errors.New("the client has sent DISCONNECT with the will message")
	errIdle     = errors.New("the connection is idle") // it continues in another goroutine, see idle and queueSubscribe
)

// serve handles the packets of the client, on a worker. It returns when the connection has ended or is
// idle. When more bytes arrive on an idle connection, serve is called again.
func (c *conn) serve() {
	c.clock.idleAt = time.Now().Add(idleAfter)
	if c.router == nil { // before CONNECT
		if now := time.Now(); !now.Before(c.clock.handshakeEnd) && c.isLate(now) {
			c.clock.handshakeEnd = now.Add(c.s.limits.ConnectTime) // a TLS handshake can't continue after a deadline
		}
		s, err := c.connect()
		if err != nil {
			c.s.countFailure(c, err)
			c.s.releaseID(c)
			c.close()
			c.s.forget(c)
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
	c.receiveAndFinish()
}

// receiveAndFinish calls receive, and then finish unless c continues in another goroutine.
func (c *conn) receiveAndFinish() {
	if err := c.receive(); !errors.Is(err, errIdle) {
		c.finish(err)
	}
}

// receive handles packets until the connection ends or is idle.
func (c *conn) receive() error {
	for {
		h, body, err := c.next()
		if errors.Is(err, errIdle) {
			return err
		}
		if err == nil && h.Type == packet.TypeSubscribe {
			c.queueSubscribe(h, body)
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

// subscribePause is workers.pause for SUBSCRIBEs.
const subscribePause = 5 * time.Millisecond

// queueSubscribe handles a SUBSCRIBE on other workers, and then serves c again. From now on c belongs to them. All
// subscriptions need the lock of the fan-out, and after a power cut thousands of clients wait for it.
func (c *conn) queueSubscribe(h packet.Header, body []byte) {
	c.s.subscribing.Go(func() {
		if err := c.handle(h, body); err != nil {
			c.reportPacket(err, h, body)
			c.s.workers.Go(func() { c.finish(err) })
			return
		}
		c.s.workers.Go(func() {
			if !c.in.Ready() {
				c.prepareRead()
			}
			c.receiveAndFinish()
		})
	})
}

// finish ends the connection. err is the result of receive.
func (c *conn) finish(err error) {
	defer c.s.forget(c)
	c.freeScratch()
	if errors.Is(err, errStopping) {
		c.finishDeliveries()
		c.awaitLastAcks()
	} else {
		_, isBroken := errors.AsType[*packet.Error](err)
		c.awaitCommits(isBroken)
	}
	err = c.findDisconnect(err)
	c.setEndReason(err)
	settle := c.registerUnsettled()
	defer settle()
	c.closeSession(err)
	c.s.releaseID(c)
	c.s.count.disconnects(c.reason).Inc()
	successor := c.successor.Load()
	isOther := c.reason == packet.SessionTakenOver && !hasLeft(c.net) // the successor may be another device
	isClosed := c.close()
	if isOther && (isClosed || successor != nil && c.hasReturned(successor)) {
		c.reportSharedID(successor)
	}
}

// hasReturned reports whether two addresses use the client id in turn: the successor of c has the same address as the
// predecessor, and c has another one.
func (c *conn) hasReturned(successor *conn) bool {
	return successor.address() == c.replacedAddress && c.address() != c.replacedAddress
}

// hasLeft reports whether the client has closed its side of the connection. A device that connects again has done so before.
// If two devices have the same client id, the other one closes its connection only after the server has.
func hasLeft(nc net.Conn) bool {
	socket, _ := progress.Socket(nc)
	if socket == nil {
		return false
	}
	left := false
	socket.Control(func(fd uintptr) { // reads only bytes that have arrived
		b := make([]byte, 4<<10)
		for range hasLeftBytesMax / len(b) {
			if n, err := sys.Read(fd, b); n <= 0 {
				left = !errors.Is(err, syscall.EAGAIN)
				break
			}
		}
	})
	return left
}

// hasLeftBytesMax is the number of unread bytes after which hasLeft stops searching for the end.
const hasLeftBytesMax = 1 << 20

// prepareRead is called before serve waits for the network. It sends the answers to the handled packets, and
// frees the scratch memory.
func (c *conn) prepareRead() {
	c.freeScratch()
	c.finishReleases()
	now := time.Now()
	c.noteOverdue(now)
	c.clock.restartKeepAlive(now)
	c.activity.update(now.Sub(c.s.began))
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
		if err != nil && c.isCut(h, err) {
			c.in.Cut()
			continue
		}
		c.clock.packetSince, c.clock.packetBytes = time.Time{}, 0
		if err == nil {
			c.s.count.packetsIn.Inc()
			if c.in.Buffered() > 0 {
				c.clock.packetSince = c.clock.lastRead
			}
		}
		return h, body, err
	}
}

// checkStop returns an error if the connection should end.
func (c *conn) checkStop() error {
	if c.ended.Load() {
		return errEnded
	}
	if c.s.stopping.Load() || c.isClosing.Load() {
		return errStopping
	}
	return nil
}

// freeScratch returns the scratch memory to the pool.
func (c *conn) freeScratch() {
	if c.scratch != nil {
		c.scratch.mapper.Clear()
		c.s.scratch.Put(c.scratch)
		c.scratch = nil
		c.routed.long = nil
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
		return c.pubrel(body)
	case packet.TypePuback, packet.TypePubrec, packet.TypePubcomp:
		return c.acked(h.Type, body)
	case packet.TypeSubscribe:
		return c.subscribe(body)
	case packet.TypeUnsubscribe:
		return c.unsubscribe(body)
	case packet.TypePingreq:
		return c.ping(body)
	case packet.TypeDisconnect:
		return c.disconnected(body)
	}
	return &packet.Error{Reason: packet.ProtocolError, Detail: "a client can't send " + h.Type.String() + " here"}
}

func (c *conn) ping(body []byte) error {
	if len(body) > 0 {
		return &packet.Error{Reason: packet.MalformedPacket, Detail: "a PINGREQ with a body"}
	}
	c.answer(packet.AppendPingresp)
	return nil
}

func (c *conn) disconnected(body []byte) error {
	var p packet.Disconnect
	if err := p.Decode(c.version, body); err != nil {
		return err
	}
	expiry := c.expiry
	if p.Properties.Has(packet.SessionExpiryInterval) {
		expiry = min(p.Properties.Number(packet.SessionExpiryInterval, 0), expiryMax)
	}
	if c.hasNoRoom {
		expiry = 0
	}
	if c.expiry == 0 && expiry != 0 {
		return &packet.Error{Reason: packet.ProtocolError, Detail: "a DISCONNECT with a session expiry, although the CONNECT asked for no session"}
	}
	c.expiry = expiry
	if p.Reason != packet.Success {
		return errLeftWill
	}
	return errLeft
}

// awaitLastAcks waits for the remaining acks when the server stops or disconnects its clients.
func (c *conn) awaitLastAcks() {
	timer := time.AfterFunc(c.s.limits.StopTime, func() { c.end(packet.ServerShuttingDown, "the gateway stops") })
	defer timer.Stop()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.awaitAcks(c.ended.Load)
}

// setEndReason sets the reason for the DISCONNECT from the error that ended serve.
func (c *conn) setEndReason(err error) {
	var wrong *packet.Error
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case errors.As(err, &wrong):
		c.endLocked(wrong.Reason, wrong.Detail)
	case errors.Is(err, errStopping):
		c.endLocked(packet.ServerShuttingDown, "the gateway stops")
	case errors.Is(err, errEnded):
	default: // DISCONNECT, EOF, a broken connection
		c.endLocked(packet.Success, "")
		c.silent = true
	}
}

// lingerMax limits the time in which the input of a closing connection is read, in multiples of Limits.LingerTime. Before the
// login, the limit is 1.
const lingerMax = 5

// mustReconnect reports whether a client should connect again soon, after its connection has ended for reason r. It gets no
// DISCONNECT then: in MQTT 5, mosquitto_sub and mosquitto_pub 2.0.11 (Debian 12) never connect again after a DISCONNECT.
func mustReconnect(r packet.Reason) bool {
	return r == packet.ServerShuttingDown || r == packet.ServerBusy || r == packet.QuotaExceeded
}

// close writes the last answers and closes the connection. Before that it releases the reserved memory, since the client
// may read slowly. It reports whether the client has closed its side, too.
func (c *conn) close() bool {
	c.in.Close()
	c.aliases = nil
	(*budget)(c).Release(c.aliasBytes)
	c.Memory().Release(c.incoming.bytes())
	c.mu.Lock()
	if !c.silent {
		c.output.answers = 0 // the DISCONNECT always fits
		if c.version == packet.V5 && !mustReconnect(c.reason) {
			p := packet.Disconnect{Reason: c.reason}
			c.answerWithReason(&p.Properties, c.why, func(b []byte) []byte { return p.AppendTo(b, c.version) })
		}
		c.net.SetWriteDeadline(time.Now().Add(c.s.limits.LingerTime))
		c.flushAndWait()
	}
	silent := c.silent
	if c.resendTimer != nil {
		c.resendTimer.Stop()
	}
	c.mu.Unlock()
	isClosed := !silent && linger(c.net, c.s.limits.LingerTime, lingerMax)
	c.net.Close()
	c.mu.Lock()
	c.closed = true
	for c.output.writing {
		c.changed.Wait()
	}
	c.output.take()
	c.freeTaken(&c.output)
	c.mu.Unlock()
	c.cancel()
	return isClosed
}

// linger closes the sending side of a connection, and discards input until the client has closed its side, or has been
// silent for a pause, or pausesMax pauses are over. If the connection was closed with unread input, it would be reset, and
// the client would lose the last acks. linger reports whether the client has closed its side.
func linger(nc net.Conn, pause time.Duration, pausesMax int) bool {
	half, ok := nc.(interface{ CloseWrite() error })
	if !ok || half.CloseWrite() != nil {
		return false
	}
	_, err := io.Copy(io.Discard, lingerReader{nc, pause, time.Now().Add(time.Duration(pausesMax) * pause)})
	return err == nil
}

// lingerReader is a connection whose reads fail after a pause without bytes, and after the end.
type lingerReader struct {
	net.Conn
	pause time.Duration
	end   time.Time
}

func (l lingerReader) Read(b []byte) (int, error) {
	deadline := time.Now().Add(l.pause)
	if deadline.After(l.end) {
		deadline = l.end
	}
	l.SetReadDeadline(deadline)
	return l.Conn.Read(b)
}

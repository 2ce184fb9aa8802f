package mqtt

import (
	"cmp"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/roster"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/base/human"
	"cistern/gossip/base/sys"
)

// A connection is torn down in two phases.
//
// First, serve gets an error from a packet, from the network, or from checkStop. Any goroutine can make
// checkStop fail:
//
//	end, endLocked   set the reason and wake serve; no further acks or deliveries are queued
//	killLocked       also closes the socket, so the client gets no DISCONNECT
//	Server.stop, Server.DisconnectClients
//	                 wake serve without setting a reason, so the client still gets its acks
//
// Then the serving goroutine calls finish exactly once, which runs these steps in order:
//
//	1  awaitLastAcks      waits for commits, so that the client does not have to resend those messages
//	2  findDisconnect     after a takeover, an unread DISCONNECT still discards the will
//	3  setEndReason       calls endLocked, unless a reason is already set
//	4  registerUnsettled  before 6, so that the client's next connection sees the pending records
//	5  closeSession       ends the subscriptions, and hands the session and will to the store; then the roster is told
//	6  Server.releaseID   after 5, so that the client's next connection finds the session
//	7  close              after 6, because a slow client may take a long time to read the DISCONNECT
//	8  Server.removeConn  frees the connection's slot
//	9  settleUnsettled    waits for the records from step 4
//
// A connection whose CONNECT failed has no session. In that case reject sends the reason, and serve runs
// steps 6 to 8.

// Errors that stop serve, in addition to *packet.Error.
var (
	errEnded              = errors.New("the connection was ended") // see conn.end
	errStopping           = errors.New("the server is shutting down or disconnecting its clients")
	errDisconnect         = errors.New("the client sent DISCONNECT")
	errDisconnectWithWill = errors.New("the client sent DISCONNECT with will message")
	errIdle               = errors.New("the connection is idle") // it resumes on another goroutine; see idle and queueSubscribe
)

// end starts tearing down the connection, without blocking. serve then stops reading, sends the reason and
// closes the connection. If end is called more than once, the first reason wins. It may be called from any
// goroutine.
func (c *conn) end(r packet.Reason, reason string) {
	c.mu.Lock()
	c.endLocked(r, reason)
	c.mu.Unlock()
}

// endLocked is like end, but mu must be held.
func (c *conn) endLocked(r packet.Reason, reason string) {
	if c.ended.Load() {
		return
	}
	c.reason = r
	c.detail = reason
	c.ended.Store(true)
	c.changed.Broadcast()
	c.cancel()
	c.wake()
	c.net.SetWriteDeadline(time.Now().Add(c.s.limits.WriteTimeout)) // from now on, progress does not extend the deadline
	if r.Failed() && r != packet.ServerShuttingDown {
		c.s.limiter.Warn("mqtt: client disconnected: "+r.String(), "client", c.client, "user", displayName(c.user), "remote", c.net.RemoteAddr().String(), "reason", reason)
	}
}

// killLocked closes the connection immediately, without a DISCONNECT. mu must be held.
func (c *conn) killLocked(r packet.Reason, reason string) {
	c.endLocked(r, reason)
	c.skipDisconnect = true
	c.net.Close()
}

// wake makes serve call checkStop, even if c is idle, queued or blocked on the network. Any goroutine may call it to
// stop c.
func (c *conn) wake() {
	c.net.SetReadDeadline(time.Unix(1, 0))
	c.s.idle.wake(c)
	c.skipQueue()
}

// stopWaiting wakes the goroutines waiting on changed, so that they notice a shutdown or another change that
// mu does not guard. It may be called from any goroutine.
func (c *conn) stopWaiting() {
	c.mu.Lock()
	c.changed.Broadcast()
	c.mu.Unlock()
}

// checkStop returns an error if the connection should be closed. It may be called from any goroutine.
func (c *conn) checkStop() error {
	if c.ended.Load() {
		return errEnded
	}
	if c.s.stopping.Load() || c.closing.Load() {
		return errStopping
	}
	return nil
}

// finish runs the steps listed at the top of this file. err is the error that stopped serve.
func (c *conn) finish(err error) {
	c.freeScratch()
	c.leaveRecords()
	c.awaitLastAcks(err)
	err = c.findDisconnect(err)
	c.dropped.Store(!errors.Is(err, errDisconnect))
	c.setEndReason(err)
	unsettled := c.registerUnsettled()
	c.closeSession(err)
	c.s.roster.Disconnect(c.listed.Load(), c.describeEnd(err))
	c.s.releaseID(c)
	c.s.count.disconnects(c.reason).Inc()
	successor := c.successor.Load()
	hasSuccessor := c.reason == packet.SessionTakenOver && c.detail != presumedGoneReason
	maybeOtherDevice := hasSuccessor && !closedByClient(c.net) // the successor may be a different device
	closed := c.close()
	if maybeOtherDevice {
		sharesID := closed || (successor != nil && c.alternatesWith(successor))
		if sharesID {
			c.reportSharedID(successor)
		}
	}
	c.s.removeConn(c)
	if unsettled != nil {
		c.settleUnsettled(unsettled)
	}
}

// awaitLastAcks waits for the client's records to be committed, so that they are not stored a second time:
// either the client gets their acks, or the session holds their packet IDs. During shutdown it waits for up
// to Limits.StopTimeout. Otherwise it waits for up to commitWait, and only after an invalid packet or if there
// are unacknowledged QoS 2 messages.
func (c *conn) awaitLastAcks(err error) {
	stopping := errors.Is(err, errStopping)
	if stopping {
		c.finishDeliveries()
		timer := time.AfterFunc(c.s.limits.StopTimeout, func() { c.end(packet.ServerShuttingDown, "the gateway is shutting down") })
		defer timer.Stop()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	_, isPacketErr := errors.AsType[*packet.Error](err)
	switch {
	case stopping:
		c.awaitAcks(func() bool { return c.acks.Len() > 0 && !c.ended.Load() })
	case isPacketErr || c.incoming.hasUnacked():
		c.awaitAcksBriefly(func() bool { return c.acks.Len() > 0 })
	}
}

// finishDeliveries spends up to commitWait completing the QoS 2 deliveries that are in flight at shutdown.
// Some client libraries pass a redelivered PUBLISH to the application even though they know its packet ID.
// Packets other than acknowledgments are dropped without a response, so the client will resend them.
func (c *conn) finishDeliveries() {
	if !c.awaitsPubcomp() {
		return
	}
	in := packet.NewReader(io.MultiReader(c.in.Rest(), c.net), c.s.limits.PacketBytes, nil)
	for end := time.Now().Add(commitWait); c.awaitsPubcomp() && time.Now().Before(end); {
		c.net.SetReadDeadline(end)
		h, body, err := in.Next()
		isAck := h.Type == packet.TypePuback || h.Type == packet.TypePubrec || h.Type == packet.TypePubcomp
		if err == nil && isAck {
			err = c.handleAck(h.Type, body)
		}
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) { // wake also sets a deadline
			return
		}
	}
}

// awaitsPubcomp pauses new deliveries to a client with a session, and reports whether a QoS 2 delivery is
// still in flight.
func (c *conn) awaitsPubcomp() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.deliveries
	if d == nil || !d.hasSession || c.ended.Load() {
		return false
	}
	c.paused = true
	c.flush()
	return slices.ContainsFunc(d.unacked, func(u session.Delivery) bool { return u.QoS == 2 })
}

// findDisconnect looks for a DISCONNECT in the unread input of a connection whose client has reconnected. On
// a busy gateway, the new CONNECT may be handled before the old DISCONNECT. Ignoring the DISCONNECT would
// publish the client's will and keep its session. findDisconnect returns err if there is no DISCONNECT.
func (c *conn) findDisconnect(err error) error {
	if !errors.Is(err, errEnded) || c.successor.Load() == nil || !c.plainTCP {
		return err
	}
	rest := packet.NewReader(io.MultiReader(c.in.Rest(), io.LimitReader((*unreadBytes)(c), maxUnreadBytes)), c.s.limits.PacketBytes, nil)
	for {
		h, body, end := rest.Next()
		if end != nil {
			return err
		}
		if h.Type == packet.TypeDisconnect {
			if reason := c.handleDisconnect(body); errors.Is(reason, errDisconnect) || errors.Is(reason, errDisconnectWithWill) {
				return reason
			}
			return err
		}
	}
}

// maxUnreadBytes limits how much findDisconnect reads from the socket, because a client may send faster than
// it can read. The limit exceeds Linux's default receive buffer size.
const maxUnreadBytes = 8 << 20

// unreadBytes reads the bytes that have already arrived on a connection, without waiting for more.
type unreadBytes conn

// Read implements io.Reader.
func (u *unreadBytes) Read(p []byte) (n int, err error) {
	failed := u.socket.Control(func(fd uintptr) { n, err = sys.Read(fd, p) })
	if failed != nil || err != nil || n <= 0 {
		return 0, io.EOF
	}
	return n, nil
}

// setEndReason derives the DISCONNECT reason from the error that stopped serve.
func (c *conn) setEndReason(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch perr, isPacketErr := errors.AsType[*packet.Error](err); {
	case isPacketErr:
		c.endLocked(perr.Reason, perr.Detail)
	case errors.Is(err, errStopping):
		c.endLocked(packet.ServerShuttingDown, "the gateway is shutting down")
	case errors.Is(err, errEnded):
	default: // DISCONNECT, EOF or a broken connection
		c.endLocked(packet.Success, "")
		c.skipDisconnect = true
	}
}

// describeEnd explains to an operator why the connection ended. err is the error that stopped serve.
func (c *conn) describeEnd(err error) roster.End {
	end := roster.End{Reason: c.detail, Expected: c.revoked.Load(), Messages: c.activity.count}
	silence := time.Since(c.lastHeard())
	switch {
	case errors.Is(err, errDisconnect):
		end.Reason = "clean disconnect"
		end.Expected = true
	case errors.Is(err, errDisconnectWithWill):
		end.Reason = "it disconnected with an error, or asked for its will to be published"
	case c.reason == packet.Success:
		end.Reason = "connection lost: closed without a DISCONNECT"
	case c.reason == packet.KeepAliveTimeout:
		end.Reason = "keep-alive timeout: " + c.detail
		end.Silence = silence
	case c.reason == packet.SessionTakenOver:
		end.Reason = "taken over: " + c.detail
		end.Silence = silence
		end.TakenOver = true
	case c.reason == packet.ServerShuttingDown:
		end.Reason = "its gateway was shutting down"
	case isProtocolViolation(c.reason):
		end.Reason = "protocol error: " + c.detail
	default:
		end.Reason = "disconnected by the gateway: " + cmp.Or(c.detail, c.reason.String())
	}
	end.Reason = human.Shorten(end.Reason, maxReasonBytes)
	return end
}

// maxReasonBytes limits a disconnect reason in the roster. It may quote what the client sent.
const maxReasonBytes = 200

// registerUnsettled makes the client's next connection wait for the results of c's records. It returns nil if
// there is nothing to wait for.
func (c *conn) registerUnsettled() *unsettledConn {
	c.mu.Lock()
	open := c.expiry != 0 && c.acks.Len() > 0 && c.incoming.hasUnacked()
	c.mu.Unlock()
	if !open {
		return nil
	}
	return c.s.recovery.addUnsettled(c.sessionKey, c)
}

// settleUnsettled waits for the results of c's records, and then lets the client's next connection proceed.
func (c *conn) settleUnsettled(u *unsettledConn) {
	c.mu.Lock()
	c.awaitAcks(func() bool { return c.acks.Len() > 0 && !c.s.stopping.Load() })
	c.mu.Unlock()
	c.s.recovery.settle(u)
}

// closeSession ends the subscriptions and hands the session to the store. err is the reason that the
// connection ended.
func (c *conn) closeSession(err error) {
	stopped := errors.Is(err, errStopping) || c.reason == packet.ServerShuttingDown // Server.endAll may precede c's turn
	isWithdrawn := c.withdrawn.Load() && c.reason == packet.ServerBusy
	isToldToReconnect := isWithdrawn || c.detail == resendReason || c.detail == needsSessionReason
	end := session.End{Expiry: c.expiry, Will: !errors.Is(err, errDisconnect) && !c.revoked.Load(), Stopped: stopped || isToldToReconnect, TakenOver: c.successor.Load() != nil}
	end.ACL = new(c.listener.aclName())
	c.forgetDenied(func(string) bool { return true })
	if c.clock.overdueReads == 0 {
		end.HeardAt = c.lastHeard()
	}
	if c.expiry != 0 {
		end.State = cmp.Or(c.finalState(), c.restoring, &session.State{})
	}
	c.mu.Lock()
	c.restored = false // from now on the subscriptions are incomplete
	if c.deliveries != nil {
		c.deliveries.returnShared()
	}
	c.mu.Unlock()
	if c.reader != nil {
		expiry := c.expiry
		if limit := c.s.limits.SessionExpiry; expiry == session.Forever && limit > 0 {
			expiry = uint32(limit / time.Second)
		}
		c.reader.SetExpiry(expiry)
		c.reader.Leave()
	}
	c.mu.Lock()
	if c.deliveries != nil {
		c.releaseDeliveries()
	}
	c.mu.Unlock()
	c.s.sessions.Close(c.sessionKey, end)
}

// maxLinger limits how long the input of a closing connection is drained, as a multiple of Limits.LingerTimeout.
// Before authentication, the limit is 1.
const maxLinger = 5

// mustReconnect reports whether a client should reconnect soon after its connection is closed for reason r.
// Such a client is not sent a DISCONNECT, because in MQTT 5 mode, mosquitto_sub and mosquitto_pub 2.0.11
// (Debian 12) never reconnect after one.
func mustReconnect(r packet.Reason) bool {
	return r == packet.ServerShuttingDown || r == packet.ServerBusy || r == packet.QuotaExceeded
}

// close writes the remaining responses and closes the connection. It releases the reserved memory first,
// because the client may be slow to read. It reports whether the client also closed its side.
func (c *conn) close() bool {
	c.in.Close()
	c.aliases.free((*budget)(c))
	c.Memory().Release(c.incoming.bytes())
	c.mu.Lock()
	if !c.skipDisconnect {
		c.output.responses = 0 // the DISCONNECT always fits
		if c.version == packet.V5 && !mustReconnect(c.reason) {
			p := packet.Disconnect{Reason: c.reason}
			c.respondWithReason(&p.Properties, c.detail, func(b []byte) []byte { return p.AppendTo(b, c.version) })
		}
		c.net.SetWriteDeadline(time.Now().Add(c.s.limits.LingerTimeout))
		c.flushAndWait()
	}
	skipDisconnect := c.skipDisconnect
	c.mu.Unlock()
	c.deferred.stop()
	closed := !skipDisconnect && linger(c.net, c.s.limits.LingerTimeout, maxLinger)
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
	return closed
}

// linger half-closes the connection, and then discards input until the client closes its side, sends nothing
// for one quiet period, or maxPeriods such periods have passed. Closing with unread input would reset the
// connection, and the client would lose its last acks. linger reports whether the client closed its side.
func linger(nc net.Conn, quiet time.Duration, maxPeriods int) bool {
	half, ok := nc.(interface{ CloseWrite() error })
	if !ok || half.CloseWrite() != nil {
		return false
	}
	_, err := io.Copy(io.Discard, lingerReader{nc, quiet, time.Now().Add(time.Duration(maxPeriods) * quiet)})
	return err == nil
}

// lingerReader is a connection whose reads fail after a quiet period with no input, or once end has passed.
type lingerReader struct {
	net.Conn
	quiet time.Duration
	end   time.Time
}

func (l lingerReader) Read(b []byte) (int, error) {
	deadline := time.Now().Add(l.quiet)
	if deadline.After(l.end) {
		deadline = l.end
	}
	l.SetReadDeadline(deadline)
	return l.Conn.Read(b)
}

// removeConn removes a closed connection from the server.
func (s *Server) removeConn(c *conn) {
	c.slot.Remove()
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.conns[c]; ok {
		delete(s.conns, c)
		c.untrack()
		s.connected.Done()
	}
}

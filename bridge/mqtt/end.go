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
	"cistern/bridge/mqtt/session"
	"cistern/gossip/base/sys"
)

// A connection ends in two phases.
//
// First, serve gets an error: from a packet, from the network, or from checkStop. Any goroutine can cause the latter:
//
//	end, endLocked   set the reason and wake serve; no further acks or deliveries are queued
//	killLocked       also closes the socket, so the client gets no DISCONNECT
//	Server.stop, Server.DisconnectClients
//	                 wake serve without a reason, so the client still gets its acks
//
// Then the serving goroutine calls finish, once. Its steps have this order:
//
//	1  awaitLastAcks      waits for commits, so that the client need not repeat their messages
//	2  findDisconnect     after a takeover, an unread DISCONNECT still drops the will
//	3  setEndReason       calls endLocked, unless a reason is set
//	4  registerUnsettled  before 6, so that the client's next connection finds the records without a result
//	5  closeSession       ends the subscriptions, and passes session and will to the store
//	6  Server.releaseID   after 5, so that the client's next connection finds the session
//	7  close              after 6, since a slow client may take long to read the DISCONNECT
//	8  Server.forget      frees the place among the connections
//	9  settleUnsettled    waits for the records of step 4
//
// A connection without a successful CONNECT has no session. For it, refuse sends the reason, and serve takes steps 6 to 8.

// Errors that end serve, besides *packet.Error.
var (
	errEnded    = errors.New("the connection was ended") // see conn.end
	errStopping = errors.New("the server stops, or disconnects its clients")
	errLeft     = errors.New("the client has sent DISCONNECT")
	errLeftWill = errors.New("the client has sent DISCONNECT with the will message")
	errIdle     = errors.New("the connection is idle") // it continues in another goroutine, see idle and queueSubscribe
)

// end ends the connection without blocking. serve then stops reading, sends the reason and closes the connection. If end is
// called again, the first reason stays. Any goroutine may call it.
func (c *conn) end(r packet.Reason, reason string) {
	c.mu.Lock()
	c.endLocked(r, reason)
	c.mu.Unlock()
}

// endLocked is end while mu is held.
func (c *conn) endLocked(r packet.Reason, reason string) {
	if c.ended.Load() {
		return
	}
	c.reason, c.why = r, reason
	c.ended.Store(true)
	c.changed.Broadcast()
	c.cancel()
	c.wake()
	c.net.SetWriteDeadline(time.Now().Add(c.s.limits.WriteTime)) // from now on, progress does not keep the connection
	if r.Failed() && r != packet.ServerShuttingDown {
		c.s.limiter.Warn("mqtt: client disconnected: "+r.String(), "client", c.client, "user", displayName(c.user), "remote", c.net.RemoteAddr().String(), "reason", reason)
	}
}

// killLocked closes the connection at once, without a DISCONNECT. mu is held.
func (c *conn) killLocked(r packet.Reason, reason string) {
	c.endLocked(r, reason)
	c.silent = true
	c.net.Close()
}

// wake makes serve call checkStop, also if c is idle or waits for the network. Any goroutine may call it to stop c.
func (c *conn) wake() {
	c.net.SetReadDeadline(time.Unix(1, 0))
	c.s.idle.wake(c)
}

// stopWaiting makes the goroutines that wait on changed check whether the server stops. Any goroutine may call it.
func (c *conn) stopWaiting() {
	c.mu.Lock()
	c.changed.Broadcast()
	c.mu.Unlock()
}

// checkStop returns an error if the connection should end. Any goroutine may call it.
func (c *conn) checkStop() error {
	if c.ended.Load() {
		return errEnded
	}
	if c.s.stopping.Load() || c.closing.Load() {
		return errStopping
	}
	return nil
}

// finish takes the steps at the top of this file. err is the error that has ended serve.
func (c *conn) finish(err error) {
	c.freeScratch()
	c.awaitLastAcks(err)
	err = c.findDisconnect(err)
	c.setEndReason(err)
	unsettled := c.registerUnsettled()
	c.closeSession(err)
	c.s.releaseID(c)
	c.s.count.disconnects(c.reason).Inc()
	successor := c.successor.Load()
	isOther := c.reason == packet.SessionTakenOver && !hasLeft(c.net) // the successor may be another device
	closed := c.close()
	if isOther && (closed || successor != nil && c.hasReturned(successor)) {
		c.reportSharedID(successor)
	}
	c.s.forget(c)
	if unsettled != nil {
		c.settleUnsettled(unsettled)
	}
}

// awaitLastAcks waits for the commit of the client's records. So the client gets their acks, or the session contains their
// packet ids, and they are not stored again. A server that stops waits for Limits.StopTime. Otherwise the limit is
// commitWait, and only an invalid packet or unanswered QoS 2 messages cause a wait.
func (c *conn) awaitLastAcks(err error) {
	stopping := errors.Is(err, errStopping)
	if stopping {
		c.finishDeliveries()
		timer := time.AfterFunc(c.s.limits.StopTime, func() { c.end(packet.ServerShuttingDown, "the gateway stops") })
		defer timer.Stop()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	_, broken := errors.AsType[*packet.Error](err)
	switch {
	case stopping:
		c.awaitAcks(func() bool { return c.acks.Len() > 0 && !c.ended.Load() })
	case broken || c.incoming.hasUnacked():
		c.awaitAcksBriefly(func() bool { return c.acks.Len() > 0 })
	}
}

// finishDeliveries completes the QoS 2 deliveries that have begun, for commitWait at most, before the server stops. Some
// libraries pass a repeated PUBLISH to their program although they know its packet id. Packets other than
// acknowledgements are dropped without an answer, so the client sends them again.
func (c *conn) finishDeliveries() {
	if !c.awaitsPubcomp() {
		return
	}
	in := packet.NewReader(io.MultiReader(c.in.Rest(), c.net), c.s.limits.PacketBytes, nil)
	for end := time.Now().Add(commitWait); c.awaitsPubcomp() && time.Now().Before(end); {
		c.net.SetReadDeadline(end)
		h, body, err := in.Next()
		if err == nil && (h.Type == packet.TypePuback || h.Type == packet.TypePubrec || h.Type == packet.TypePubcomp) {
			err = c.acked(h.Type, body)
		}
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) { // wake sets a deadline, too
			return
		}
	}
}

// awaitsPubcomp stops new deliveries to a client with a session, and reports whether one at QoS 2 is unfinished.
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

// findDisconnect searches the unread bytes of a connection for a DISCONNECT, after its client has connected again. On a busy
// gateway, the new CONNECT may be handled before the DISCONNECT. If the DISCONNECT was ignored, the client's will would be
// published, and its session would stay. findDisconnect returns err if there is no DISCONNECT.
func (c *conn) findDisconnect(err error) error {
	if !errors.Is(err, errEnded) || c.successor.Load() == nil || !c.isPlain {
		return err
	}
	rest := packet.NewReader(io.MultiReader(c.in.Rest(), io.LimitReader((*unreadBytes)(c), maxUnreadBytes)), c.s.limits.PacketBytes, nil)
	for {
		h, body, end := rest.Next()
		if end != nil {
			return err
		}
		if h.Type == packet.TypeDisconnect {
			if reason := c.disconnected(body); errors.Is(reason, errLeft) || errors.Is(reason, errLeftWill) {
				return reason
			}
			return err
		}
	}
}

// maxUnreadBytes limits the bytes that findDisconnect reads from the socket, since a client may send faster than it reads.
// The limit is larger than the receive buffers of Linux by default.
const maxUnreadBytes = 8 << 20

// unreadBytes reads the bytes that have arrived on a connection, and does not wait for more.
type unreadBytes conn

// Read implements io.Reader.
func (u *unreadBytes) Read(p []byte) (n int, err error) {
	failed := u.socket.Control(func(fd uintptr) { n, err = sys.Read(fd, p) })
	if failed != nil || err != nil || n <= 0 {
		return 0, io.EOF
	}
	return n, nil
}

// setEndReason sets the reason for the DISCONNECT from the error that ended serve.
func (c *conn) setEndReason(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch wrong, broken := errors.AsType[*packet.Error](err); {
	case broken:
		c.endLocked(wrong.Reason, wrong.Detail)
	case errors.Is(err, errStopping):
		c.endLocked(packet.ServerShuttingDown, "the gateway stops")
	case errors.Is(err, errEnded):
	default: // DISCONNECT, EOF, a broken connection
		c.endLocked(packet.Success, "")
		c.silent = true
	}
}

// unsettledConn is a connection that has ended before the commit of its QoS 2 messages. The client's next connection waits for
// the results, since only messages that are not committed may be stored again.
type unsettledConn struct {
	conn    *conn
	settled chan struct{} // closed when the results of all records are known, or the server stops
}

// registerUnsettled makes the client's next connection wait for the results of the records of c. It returns nil if there is
// no need to wait.
func (c *conn) registerUnsettled() *unsettledConn {
	c.mu.Lock()
	open := c.expiry != 0 && c.acks.Len() > 0 && c.incoming.hasUnacked()
	c.mu.Unlock()
	if !open {
		return nil
	}
	u := &unsettledConn{c, make(chan struct{})}
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	c.s.unsettled[c.sessionKey] = append(c.s.unsettled[c.sessionKey], u)
	return u
}

// settleUnsettled waits for the results of the records of c, and then lets the client's next connection continue.
func (c *conn) settleUnsettled(u *unsettledConn) {
	s := c.s
	c.mu.Lock()
	c.awaitAcks(func() bool { return c.acks.Len() > 0 && !s.stopping.Load() })
	c.mu.Unlock()
	close(u.settled)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsettled[c.sessionKey] = slices.DeleteFunc(s.unsettled[c.sessionKey], func(x *unsettledConn) bool { return x == u })
	if len(s.unsettled[c.sessionKey]) == 0 {
		delete(s.unsettled, c.sessionKey)
	}
}

// closeSession ends the subscriptions, and passes the session to the store. err is the reason for the end of the connection.
func (c *conn) closeSession(err error) {
	end := session.End{Expiry: c.expiry, Will: !errors.Is(err, errLeft) && !c.revoked.Load(), Stopped: errors.Is(err, errStopping), TakenOver: c.successor.Load() != nil}
	if c.expiry != 0 {
		end.State = cmp.Or(c.state(), c.found, &session.State{})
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

// maxLinger limits the time in which the input of a closing connection is read, in multiples of Limits.LingerTime. Before the
// login, the limit is 1.
const maxLinger = 5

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
		c.output.responses = 0 // the DISCONNECT always fits
		if c.version == packet.V5 && !mustReconnect(c.reason) {
			p := packet.Disconnect{Reason: c.reason}
			c.respondWithReason(&p.Properties, c.why, func(b []byte) []byte { return p.AppendTo(b, c.version) })
		}
		c.net.SetWriteDeadline(time.Now().Add(c.s.limits.LingerTime))
		c.flushAndWait()
	}
	silent := c.silent
	if c.resendTimer != nil {
		c.resendTimer.Stop()
	}
	c.mu.Unlock()
	closed := !silent && linger(c.net, c.s.limits.LingerTime, maxLinger)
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

// linger closes the sending side of a connection, and discards input until the client has closed its side, or has been
// silent for a pause, or maxPauses pauses are over. If the connection was closed with unread input, it would be reset, and
// the client would lose the last acks. linger reports whether the client has closed its side.
func linger(nc net.Conn, pause time.Duration, maxPauses int) bool {
	half, ok := nc.(interface{ CloseWrite() error })
	if !ok || half.CloseWrite() != nil {
		return false
	}
	_, err := io.Copy(io.Discard, lingerReader{nc, pause, time.Now().Add(time.Duration(maxPauses) * pause)})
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

// forget removes a connection that is closed.
func (s *Server) forget(c *conn) {
	c.slot.Remove()
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.conns[c]; ok {
		delete(s.conns, c)
		c.untrack()
		s.connected.Done()
	}
}

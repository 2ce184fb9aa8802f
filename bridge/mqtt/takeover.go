package mqtt

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/netutil/progress"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/sys"
)

// claimID makes c the connection for a session key. If another connection holds the key, claimID ends it and
// waits until it has stopped accepting messages, so that a client's messages never arrive over two
// connections at the same time. It returns a *session.OwnerError if c is not allowed to replace that
// connection.
func (s *Server) claimID(ctx context.Context, c *conn, key string) error {
	for {
		s.mu.Lock()
		c.sessionKey = key
		old := s.clients[c.sessionKey]
		if old == nil {
			s.clients[c.sessionKey] = c
			c.released = nil // an earlier attempt may have released a different key
			s.maxClients = max(s.maxClients, len(s.clients))
			s.mu.Unlock()
			return nil
		}
		use := old.keyUse()
		s.mu.Unlock()
		if !c.mayUseSession(use) {
			return &session.OwnerError{Owner: use.Owner}
		}
		c.takeOver(ctx, old)
		if err := chans.Await(ctx, old.idReleased()); err != nil {
			return fmt.Errorf("mqtt: client %q: its other connection did not close in time: %w", c.client, err)
		}
		if old.successor.Load() != c { // the client has reconnected again: c is stale, and could end the newest connection's session
			return fmt.Errorf("mqtt: client %q has reconnected in the meantime", c.client)
		}
	}
}

// takeOver ends the connection old, which has c's client ID. It first waits for as long as old is entitled to
// keep the ID.
func (c *conn) takeOver(ctx context.Context, old *conn) {
	c.replacedAddress = old.address()
	old.successor.Store(c)
	if wait := time.Duration(old.keepsIDUntil.Load()) - time.Since(c.s.startTime); wait > 0 {
		select {
		case <-time.After(wait):
		case <-old.idReleased(): // its client closed it
			return
		case <-ctx.Done():
			old.successor.CompareAndSwap(c, nil)
		}
		if old.successor.Load() != c {
			return
		}
	}
	c.s.count.takeovers.Inc()
	c.keepID()
	old.end(packet.SessionTakenOver, "another connection uses this client id")
}

const presumedGoneReason = "the site had presumed the client gone, or connected elsewhere"

// takenOverBySite implements session.Client.TakenOver.
func (c *conn) takenOverBySite(isDisplaced bool) {
	reason := presumedGoneReason
	if isDisplaced {
		reason = "the client has connected to another gateway"
	}
	c.end(packet.SessionTakenOver, reason)
}

// keepID makes the next connection with c's client ID wait; see session.TakeoverDelay.
func (c *conn) keepID() {
	c.keepsIDUntil.Store(int64(time.Since(c.s.startTime) + c.s.limits.TakeoverDelay))
}

// releaseID frees c's session key for another connection. c must have stopped accepting messages.
func (s *Server) releaseID(c *conn) {
	s.mu.Lock()
	if s.clients[c.sessionKey] == c {
		delete(s.clients, c.sessionKey)
	}
	if c.released != nil && c.released != closedChannel {
		close(c.released)
	}
	c.released = closedChannel
	s.mu.Unlock()
}

// idReleased returns a lazily created channel that is closed once c has stopped accepting messages. It may be
// called from any goroutine.
func (c *conn) idReleased() <-chan struct{} {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	if c.released == nil {
		c.released = make(chan struct{})
	}
	return c.released
}

var closedChannel = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// alternatesWith reports whether two addresses are taking turns with the client ID: c's successor has the same
// address as its predecessor, and c has a different one.
func (c *conn) alternatesWith(successor *conn) bool {
	return successor.address() == c.replacedAddress && c.address() != c.replacedAddress
}

// closedByClient reports whether the client has closed its side of the connection. A reconnecting device has already
// done so. When two devices share a client ID, the displaced one closes its connection only after the server
// does.
func closedByClient(nc net.Conn) bool {
	socket, _ := progress.Socket(nc)
	if socket == nil {
		return false
	}
	closed := false
	_ = socket.Control(func(fd uintptr) { // reads only bytes that have already arrived
		b := make([]byte, 4<<10)
		for range maxEOFScanBytes / len(b) {
			if n, err := sys.Read(fd, b); n <= 0 {
				closed = !errors.Is(err, syscall.EAGAIN)
				break
			}
		}
	})
	return closed
}

// maxEOFScanBytes is how many unread bytes closedByClient skips before it stops looking for EOF.
const maxEOFScanBytes = 1 << 20

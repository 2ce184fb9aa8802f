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
	"cistern/gossip/base/retry"
	"cistern/gossip/base/sys"
)

// claimID makes c the connection of a session key. If another connection has the key, claimID ends it first, and waits
// until it accepts no more messages. So the messages of a client never come from two connections at once. The error is a
// *session.OwnerError if c may not end that connection.
func (s *Server) claimID(ctx context.Context, c *conn, key string) error {
	for {
		s.mu.Lock()
		c.sessionKey = key
		old := s.clients[c.sessionKey]
		if old == nil {
			s.clients[c.sessionKey] = c
			c.released = nil // an earlier attempt may have released another key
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
		if err := retry.Await(ctx, old.idReleased()); err != nil {
			return fmt.Errorf("mqtt: client %q: its other connection did not end in time: %w", c.client, err)
		}
		if old.successor.Load() != c { // the client has connected once more: c is outdated, and could end the session of the newest connection
			return fmt.Errorf("mqtt: client %q has connected again meanwhile", c.client)
		}
	}
}

// takeOver ends the connection old, which has the client id of c. While old keeps the id, takeOver waits.
func (c *conn) takeOver(ctx context.Context, old *conn) {
	c.replacedAddress = old.address()
	old.successor.Store(c)
	if pause := time.Duration(old.keepsIDUntil.Load()) - time.Since(c.s.began); pause > 0 {
		select {
		case <-time.After(pause):
		case <-old.idReleased(): // its client has closed it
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

// keepID lets the next connection with the client id of c wait: see session.TakeoverDelay.
func (c *conn) keepID() {
	c.keepsIDUntil.Store(int64(time.Since(c.s.began) + c.s.limits.TakeoverPause))
}

// releaseID frees the session key of c for another connection. c accepts no more messages.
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

// idReleased returns a channel, made on demand, that is closed when c accepts no more messages. Any goroutine may call it.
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

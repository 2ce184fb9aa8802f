package mqtt

import (
	"cmp"
	"fmt"
	"math"
	"net"
	"slices"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/netutil/admission"
	"cistern/gossip/base/quota"
)

// Clients share the limits for connections and memory. At a limit the holder with the most gives way: see package share.

// Principal implements fanout.Client. Before the login the holder is the address. Any goroutine may call it.
func (c *conn) Principal() quota.Principal {
	if c.isClient.Load() {
		return c.holder
	}
	return quota.PrincipalFor("", addressOf(c.net.RemoteAddr()))
}

// admit starts to serve a new connection, and returns false if the server stops.
func (s *Server) admit(nc net.Conn, l *listener) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping.Load() {
		return false
	}
	c := newConn(s, nc, l)
	s.conns[c] = struct{}{}
	s.connected.Add(1)
	if !s.idle.add(c, c.clock.handshakeEnd) {
		s.serving.Go(c.serve)
	}
	return true
}

// admitClient counts c for its holder, after the login. It returns an error if c has to give way.
func (s *Server) admitClient(c *conn) error {
	user := ""
	if c.certified || s.config.Auth != nil { // without users, a client may send any name
		user = c.verifiedUser()
	}
	c.holder = quota.PrincipalFor(user, addressOf(c.net.RemoteAddr()))
	c.isClient.Store(true)
	replacesOther := slices.ContainsFunc(c.connectedKeys(), c.mayUseSession)
	switch {
	case c.slot.Authenticate(c.holder.User, replacesOther):
		return nil
	case c.ended.Load():
		return errEnded
	}
	s.count.connectsRejected(rejectedLimit).Inc()
	return &packet.Error{Reason: packet.QuotaExceeded, Detail: c.connectionsReached()}
}

// endSurplus ends a connection whose holder has the most of them. Any goroutine may call it.
func (c *conn) endSurplus() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isClient.Load() {
		c.s.count.connectsRejected(rejectedLimit).Inc()
		c.endLocked(packet.QuotaExceeded, c.connectionsReached())
		return
	}
	c.s.count.connectsRejected(rejectedPending).Inc()
	c.killLocked(packet.QuotaExceeded, "its address has the most connections that have not logged in")
}

func (c *conn) connectionsReached() string {
	return c.s.connectionLimit(&c.listener.config) + " is reached, and this user or address has the most"
}

// connectionLimit returns the option that limits the connections of a listener, with its value.
func (s *Server) connectionLimit(l *Listener) string {
	if l.MaxConnections > 0 {
		return fmt.Sprintf("max_connections = %d of the listener %s", l.MaxConnections, l.Address)
	}
	return fmt.Sprintf("max_connections = %d in [mqtt]", s.limits.Connections)
}

// connectionsOf returns the table that counts the connections of a listener.
func (s *Server) connectionsOf(l *listener) *admission.Table {
	return cmp.Or(l.connections, s.connections)
}

// Memory

// budget is the memory of one connection. It implements packet.Awaiter.
type budget conn

// Await reserves n bytes. If there is no memory, it ends another connection, and waits for its memory.
func (b *budget) Await(n int) bool {
	c := (*conn)(b)
	var tooLong <-chan time.Time
	for !b.Reserve(n) {
		freed := c.s.memory.freed()
		if b.Reserve(n) { // memory may have been freed before freed was called
			break
		}
		if tooLong == nil {
			tooLong = time.After(roomWait)
		}
		c.s.makeRoom(c, n)
		select {
		case <-freed:
		case <-time.After(stalledAfter): // perhaps others have stalled by now
		case <-tooLong:
			return false
		case <-c.ctx.Done():
			return false
		}
	}
	return true
}

// IsScarce reports whether half of the memory is in use. Without this limit, the read buffers of busy clients would take all
// memory, and the next packet would end one of their connections.
func (b *budget) IsScarce() bool { return b.s.memory.used.Load() >= b.s.memory.left()/2 }

// Reserve reserves n bytes. It returns false if there is no memory.
func (b *budget) Reserve(n int) bool {
	c := (*conn)(b)
	if !c.s.memory.Reserve(n) {
		return false
	}
	c.bytes.Add(int64(n))
	c.grownAt.Store(time.Now().UnixNano())
	return true
}

// Release releases n bytes.
func (b *budget) Release(n int) {
	c := (*conn)(b)
	c.bytes.Add(-int64(n))
	c.s.memory.Release(n)
}

const (
	roomWait     = 10 * time.Second       // how long a client waits for memory; the server does not read from it during this time
	stalledAfter = 500 * time.Millisecond // a packet is stalled if no bytes arrive for so long; then its connection may be closed for others of the same holder
)

// searchPause is the pause after a search of makeRoom, in multiples of the time that the search took. A search goes through all
// connections, and thousands of clients may need memory at the same time.
const searchPause = 10

// makeRoom ends connections to free n bytes for a packet of c. Of the holder with the most, the largest stalled packet gives
// way first. A packet that still arrives gives way only to other holders.
func (s *Server) makeRoom(c *conn, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	began := time.Now()
	if began.Before(s.nextSearch) {
		return
	}
	defer func() { s.nextSearch = time.Now().Add(searchPause * time.Since(began)) }()
	var claims []quota.Claim
	for o := range s.conns {
		size := o.bytes.Load()
		if size == 0 {
			continue
		}
		if o.ended.Load() {
			return // its memory will be free soon
		}
		silence := began.Sub(time.Unix(0, o.grownAt.Load()))
		rank := size>>12<<32 + min(silence.Milliseconds(), math.MaxInt32) // of equal sizes the oldest
		if silence < stalledAfter {
			rank += math.MinInt64
		}
		claims = append(claims, quota.Claim{Principal: o.Principal(), Size: size, Rank: rank, Evict: func() {
			o.Evict("unfinished messages")
		}})
	}
	s.packets.Admit(quota.Claim{Principal: c.Principal(), Size: int64(n)}, slices.Values(claims))
}

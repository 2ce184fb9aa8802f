package mqtt

import (
	"cmp"
	"fmt"
	"math"
	"net"
	"slices"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/netutil/admission"
	"cistern/gossip/base/quota"
)

// The limits on connections and memory are shared by all clients. When one is reached, the principal that
// uses the most is throttled or evicted; see package quota.

// Principal implements fanout.Client. Until the client has authenticated, its principal is its address. It
// may be called from any goroutine.
func (c *conn) Principal() quota.Principal {
	if c.authenticated.Load() {
		return c.principal
	}
	return quota.PrincipalFor("", addressOf(c.net.RemoteAddr()))
}

// admit starts serving a new connection. It returns false if the server is shutting down.
func (s *Server) admit(nc net.Conn, l *listener) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping.Load() {
		return false
	}
	c := newConn(s, nc, l)
	s.conns[c] = struct{}{}
	s.connected.Add(1)
	if !s.idle.add(c, c.clock.handshakeDeadline) {
		s.serving.Go(c.serve)
	}
	return true
}

// admitClient charges an authenticated connection to its principal. It returns an error if the connection
// limit leaves no slot for c.
func (s *Server) admitClient(c *conn) error {
	user := ""
	if c.certified || s.config.Auth != nil { // with no users configured, a client can claim any name
		user = c.verifiedUser()
	}
	c.principal = quota.PrincipalFor(user, addressOf(c.net.RemoteAddr()))
	c.authenticated.Store(true)
	switch {
	case c.slot.Authenticate(c.principal.User, c.replacesOther()):
		return nil
	case c.ended.Load():
		return errEnded
	}
	s.count.connectsRejected(rejectedLimit).Inc()
	return &packet.Error{Reason: packet.QuotaExceeded, Detail: c.connectionLimitReason()}
}

// replacesOther reports whether c is about to take over a connection that frees enough room for it. Otherwise clients
// could exceed the memory by connecting without TLS, and then again with it.
func (c *conn) replacesOther() bool {
	return slices.ContainsFunc(c.connectedKeys(), func(u session.KeyUse) bool {
		if !c.mayUseSession(u) {
			return false
		}
		c.s.mu.Lock()
		defer c.s.mu.Unlock()
		other := c.s.clients[u.Key]
		return other == nil || other.listener.extraWeight >= c.listener.extraWeight
	})
}

// evictOverLimit evicts a connection of the principal that has the most connections. It may be called from any
// goroutine.
func (c *conn) evictOverLimit() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.authenticated.Load() {
		c.s.count.connectsRejected(rejectedLimit).Inc()
		c.endLocked(packet.QuotaExceeded, c.connectionLimitReason())
		return
	}
	c.s.count.connectsRejected(rejectedPending).Inc()
	c.killLocked(packet.QuotaExceeded, "its address has the most connections that are not authenticated")
}

func (c *conn) connectionLimitReason() string {
	return c.s.connectionLimit(&c.listener.config) + " is reached, and this user or address has the most"
}

// connectionLimit describes the option that limits the listener's connections, including its value.
func (s *Server) connectionLimit(l *Listener) string {
	if l.MaxConnections > 0 {
		return fmt.Sprintf("max_connections = %d of the listener %s", l.MaxConnections, l.Address)
	}
	plain, withTLS := s.maxConnections(plainConnectionBytes), s.maxConnections(tlsConnectionBytes)
	if withTLS < plain && slices.ContainsFunc(s.config.Listeners, Listener.hasTLS) {
		return fmt.Sprintf("the default max_connections = %d for this host's memory, or %d with TLS", plain, withTLS)
	}
	if plain < s.limits.Connections {
		return fmt.Sprintf("the default max_connections = %d for this host's memory", plain)
	}
	return fmt.Sprintf("max_connections = %d in [mqtt]", s.limits.Connections)
}

const defaultConnections = 12_000

// The approximate memory of a connection between its turns, including its socket and the garbage collector's margin.
// crypto/tls never shrinks its input buffer, which grows to about 40 KiB during a backlog.
const plainConnectionBytes, tlsConnectionBytes = 11_000, 100_000

// maxConnections returns Limits.Connections. If that is the default, it is lowered so that connections of bytesEach
// fit Config.ConnectionMemory.
func (s *Server) maxConnections(bytesEach int) int {
	if s.limits.Connections != defaultConnections {
		return s.limits.Connections
	}
	return max(1, min(defaultConnections, s.config.ConnectionMemory/bytesEach))
}

// connectionTable returns the table that counts the connections of a listener.
func (s *Server) connectionTable(l *listener) *admission.Table {
	return cmp.Or(l.connections, s.connections)
}

// Memory

// budget accounts for the memory of one connection. It implements packet.Awaiter.
type budget conn

// Await reserves n bytes. If memory is exhausted, it evicts another connection and waits for that
// connection's memory to be released.
func (b *budget) Await(n int) bool {
	c := (*conn)(b)
	var timeout <-chan time.Time
	for !b.Reserve(n) {
		freed := c.s.memory.freed()
		if b.Reserve(n) { // memory may have been freed before freed was called
			break
		}
		if timeout == nil {
			timeout = time.After(memoryWaitTimeout)
		}
		c.s.evictForMemory(c, n)
		select {
		case <-freed:
		case <-time.After(stalledAfter): // other connections may have stalled by now
		case <-timeout:
			return false
		case <-c.ctx.Done():
			return false
		}
	}
	return true
}

// IsScarce reports whether at least half of the memory is in use. Without this check, the read buffers of
// busy clients would use up all memory, and the next packet would get one of them evicted.
func (b *budget) IsScarce() bool { return b.s.memory.used.Load() >= b.s.memory.available()/2 }

// Reserve reserves n bytes. It returns false if there is not enough memory.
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
	memoryWaitTimeout = 10 * time.Second       // how long a client waits for memory; the server does not read from it in the meantime
	stalledAfter      = 500 * time.Millisecond // a packet that receives no bytes for this long is stalled, and may be evicted even for its own principal
)

// evictionScanBackoff is the delay after an eviction scan, as a multiple of the time that the scan took. A scan
// visits every connection, and thousands of clients may need memory at the same time.
const evictionScanBackoff = 10

// evictForMemory evicts connections to free n bytes for a packet from c. It picks the principal that uses the most
// memory, and starts with its largest stalled packet. A packet that is still arriving is evicted only in
// favor of another principal.
func (s *Server) evictForMemory(c *conn, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	start := time.Now()
	if start.Before(s.nextEvictionScan) {
		return
	}
	defer func() { s.nextEvictionScan = time.Now().Add(evictionScanBackoff * time.Since(start)) }()
	var claims []quota.Claim
	for o := range s.conns {
		size := o.bytes.Load()
		if size == 0 {
			continue
		}
		if o.ended.Load() {
			return // its memory is about to be released
		}
		quietFor := start.Sub(time.Unix(0, o.grownAt.Load()))
		rank := size>>12<<32 + min(quietFor.Milliseconds(), math.MaxInt32) // oldest first among equal sizes
		if quietFor < stalledAfter {
			rank += math.MinInt64
		}
		claims = append(claims, quota.Claim{Principal: o.Principal(), Size: size, Rank: rank, Evict: func() {
			o.Evict("unfinished messages")
		}})
	}
	s.packets.Admit(quota.Claim{Principal: c.Principal(), Size: int64(n)}, slices.Values(claims))
}

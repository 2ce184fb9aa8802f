package peer

import (
	"sync"
	"time"

	"cistern/bridge/kafka"
	"cistern/gossip/transport"
)

// fence accepts a gateway's batches only on its newest connection.
//
// After a process is killed, its kernel may still deliver batches, for example when the network recovers. By
// then the gateway's next process may have sent newer ones, and storing the late batches would reorder a
// device's messages. They are rejected instead, which is safe because no process is waiting for their
// results.
//
// The newest connection is the one that was accepted last. Delayed packets can't open a new connection,
// because the handshake needs a running process.
type fence struct {
	mu     sync.Mutex
	newest map[string]*kafka.ServerConn // by the gateway name in the peer's certificate
	deadAt map[string]time.Time         // when each gateway was last declared dead
}

// run calls f and returns true, unless the same gateway has already produced on a newer connection, or has been
// declared dead since it opened this one. Either way, it closes the outdated connection. f must not block.
func (fe *fence) run(c *kafka.ServerConn, f func()) bool {
	name := transport.PeerName(c.NetConn())
	fe.mu.Lock()
	defer fe.mu.Unlock()
	last := fe.newest[name]
	switch {
	case name == "" || last == c: // name is "" in tests that have no site port
	case c.OpenedAt().Before(fe.deadAt[name]):
		c.Close()
		return false
	case last == nil || last.Number() < c.Number():
		if last != nil {
			last.Close()
		}
		fe.remember(name, c)
	default:
		c.Close()
		return false
	}
	f()
	return true
}

// drop closes the connection that a gateway most recently produced on, and rejects those on which it has yet to.
func (fe *fence) drop(name string) {
	fe.mu.Lock()
	defer fe.mu.Unlock()
	if fe.deadAt == nil {
		fe.deadAt = map[string]time.Time{}
	}
	fe.deadAt[name] = time.Now()
	if last := fe.newest[name]; last != nil {
		last.Close()
	}
}

// remember records c as a gateway's newest connection. Once there are maxConns entries it drops all the
// others, most of which belong to gateways that no longer exist.
func (fe *fence) remember(name string, c *kafka.ServerConn) {
	if fe.newest == nil || len(fe.newest) >= maxConns {
		fe.newest = map[string]*kafka.ServerConn{}
	}
	fe.newest[name] = c
}

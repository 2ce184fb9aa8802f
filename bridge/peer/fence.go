package peer

import (
	"sync"

	"cistern/bridge/kafka"
	"cistern/gossip/port"
)

// fence accepts batches of a gateway only on its newest connection.
//
// After a process was killed, its kernel may still deliver batches, for example when the network
// works again. By then the gateway's next process may have sent newer ones. Storing the late
// batches would put a device's messages out of order. They are refused; no process waits for
// their answer.
//
// The newest connection is the one that was accepted last. Late packets can't open a connection,
// since a handshake needs a running process.
type fence struct {
	mu     sync.Mutex
	newest map[string]*kafka.ServerConn // by the gateway's name in its certificate
}

// run calls f and returns true, unless a newer connection of the same gateway has produced. Then it
// returns false. It closes the older one of two connections. f must not block.
func (g *fence) run(c *kafka.ServerConn, f func()) bool {
	name := port.PeerName(c.NetConn())
	g.mu.Lock()
	defer g.mu.Unlock()
	last := g.newest[name]
	switch {
	case name == "" || last == c: // the name is "" without a site port, in tests
	case last == nil || last.Number() < c.Number():
		if last != nil {
			last.End()
		}
		g.remember(name, c)
	default:
		c.End()
		return false
	}
	f()
	return true
}

// end closes the connection on which a gateway has produced last.
func (g *fence) end(name string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if last := g.newest[name]; last != nil {
		last.End()
	}
}

// remember stores c as the newest connection. At connsMax entries it deletes the others, most of
// which belong to gateways that are gone.
func (g *fence) remember(name string, c *kafka.ServerConn) {
	if g.newest == nil || len(g.newest) >= connsMax {
		g.newest = map[string]*kafka.ServerConn{}
	}
	g.newest[name] = c
}

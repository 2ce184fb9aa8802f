package peer

import (
	"sync"

	"cistern/bridge/kafka"
	"cistern/gossip/transport"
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
func (fe *fence) run(c *kafka.ServerConn, f func()) bool {
	name := transport.PeerName(c.NetConn())
	fe.mu.Lock()
	defer fe.mu.Unlock()
	last := fe.newest[name]
	switch {
	case name == "" || last == c: // the name is "" without a site port, in tests
	case last == nil || last.Number() < c.Number():
		if last != nil {
			last.End()
		}
		fe.remember(name, c)
	default:
		c.End()
		return false
	}
	f()
	return true
}

// end closes the connection on which a gateway has produced last.
func (fe *fence) end(name string) {
	fe.mu.Lock()
	defer fe.mu.Unlock()
	if last := fe.newest[name]; last != nil {
		last.End()
	}
}

// remember stores c as the newest connection. At maxConns entries it deletes the others, most of
// which belong to gateways that are gone.
func (fe *fence) remember(name string, c *kafka.ServerConn) {
	if fe.newest == nil || len(fe.newest) >= maxConns {
		fe.newest = map[string]*kafka.ServerConn{}
	}
	fe.newest[name] = c
}

package transport

import (
	"net"
	"net/netip"
	"sync"
	"time"
)

// DeadPeerTimeout is how long TCP waits for an unresponsive peer before it closes the connection. It applies both
// to unacknowledged data and to idle connections.
const DeadPeerTimeout = 8 * time.Second

// keepAlive sends the first probe after 5 s of idleness and then one per second.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: time.Second, Count: 3}

// conn is an accepted TCP connection, underneath TLS. It counts toward the limits of the port and the
// listener until it is closed.
type conn struct {
	*net.TCPConn
	host netip.Addr

	closing sync.Once
	untrack func() // removes the connection from Port.conns
	mu      sync.Mutex
	release func() // decrements the listener's count; nil until the listener has the connection
	closed  bool
}

func newConn(raw *net.TCPConn) *conn {
	setUserTimeout(raw)
	addr, _ := raw.RemoteAddr().(*net.TCPAddr)
	return &conn{TCPConn: raw, host: addr.AddrPort().Addr().Unmap()}
}

// Close closes the connection and removes it from the counts.
func (c *conn) Close() error {
	err := c.TCPConn.Close()
	c.closing.Do(func() {
		c.untrack()
		c.mu.Lock()
		c.closed = true
		release := c.release
		c.mu.Unlock()
		if release != nil {
			release()
		}
	})
	return err
}

// onClose arranges for f to be called when c is closed. If c is already closed, it calls f immediately.
func (c *conn) onClose(f func()) {
	c.mu.Lock()
	closed := c.closed
	c.release = f
	c.mu.Unlock()
	if closed {
		f()
	}
}

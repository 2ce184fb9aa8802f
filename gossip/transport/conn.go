package transport

import (
	"net"
	"net/netip"
	"sync"
	"time"
)

// SilenceMax is the time after which TCP closes a connection whose peer does not answer. It holds for unacknowledged
// data and for idle connections.
const SilenceMax = 8 * time.Second

// keepAlive sends the first probe after 5 s without data, then one every second.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: time.Second, Count: 3}

// conn is an accepted TCP connection, below TLS. The port and the listener count it until it is closed.
type conn struct {
	*net.TCPConn
	host netip.Addr

	closing sync.Once
	forget  func() // removes it from Port.conns
	mu      sync.Mutex
	release func() // removes it from the listener's count; nil before the listener has it
	closed  bool
}

func newConn(raw *net.TCPConn) *conn {
	limitSilence(raw)
	addr, _ := raw.RemoteAddr().(*net.TCPAddr)
	return &conn{TCPConn: raw, host: addr.AddrPort().Addr().Unmap()}
}

// Close closes the connection and removes it from the counts.
func (c *conn) Close() error {
	err := c.TCPConn.Close()
	c.closing.Do(func() {
		c.forget()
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

// onClose calls f when c is closed, or at once if c is closed already.
func (c *conn) onClose(f func()) {
	c.mu.Lock()
	closed := c.closed
	c.release = f
	c.mu.Unlock()
	if closed {
		f()
	}
}

package site

import (
	"net"
	"sync"

	"cistern/gossip/base/retry"
	"cistern/gossip/transport"
)

// peerListener accepts connections from followers, and calls onClose when a follower closes one. Without onClose, a
// leader would notice that a follower has failed only when gossip reports it.
type peerListener struct {
	net.Listener
	onClose func(name string)
}

// Accept implements net.Listener.
func (l peerListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &peerConn{Conn: c, onClose: sync.OnceFunc(func() { l.onClose(transport.PeerName(c)) })}, nil
}

type peerConn struct {
	net.Conn
	onClose func()
}

// NetConn returns the underlying connection, like tls.Conn.NetConn. transport.PeerName needs it.
func (c *peerConn) NetConn() net.Conn { return c.Conn }

// Read implements net.Conn.
func (c *peerConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if retry.HungUp(err) {
		c.onClose()
	}
	return n, err
}

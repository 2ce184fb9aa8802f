package mqtt

import (
	"crypto/tls"
	"net"
	"slices"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/auth/certs"
	"cistern/bridge/mqtt/packet"
)

// open wraps a connection in TLS and WebSocket, if the listener uses them.
func (l *listener) open(nc net.Conn) net.Conn {
	nc = newTCPConn(nc)
	limitUnsent(nc)
	if l.certs != nil {
		e := &tlsConn{inner: helloReader{Conn: nc}, certs: l.certs, peer: l.certs.NewPeer()}
		e.Conn = tls.Server(&e.inner, l.tls)
		nc = e
	}
	if l.config.WebSocket {
		nc = &webSocket{Conn: nc, listener: &l.config}
	}
	return nc
}

// copiesOf returns how many copies of the data are in memory during a write. TLS and WebSocket each add one.
func copiesOf(nc net.Conn) int {
	if upper, ok := nc.(interface{ NetConn() net.Conn }); ok {
		return 1 + copiesOf(upper.NetConn())
	}
	return 1
}

// tlsConn is a TLS connection. The first Read performs the handshake, under the deadline for the CONNECT.
type tlsConn struct {
	*tls.Conn
	inner  helloReader
	certs  *certs.Reloader
	peer   certs.Peer
	ready  bool // the handshake is done
	failed bool // the handshake failed, possibly on a read deadline; nothing more can be read
}

func (c *tlsConn) Read(p []byte) (int, error) {
	if !c.ready {
		c.SetWriteDeadline(time.Now().Add(authTimeout)) // the caller's deadline covers only reads
		if err := c.Handshake(); err != nil {
			c.failed = true
			return 0, handshakeError(err, c.certs)
		}
		c.SetWriteDeadline(time.Time{})
		c.ready = true
	}
	return c.Conn.Read(p)
}

// Write writes p in records that fit the client's buffer.
func (c *tlsConn) Write(p []byte) (n int, err error) {
	limit := int(c.inner.recordLimit.Load())
	if limit == 0 {
		return c.Conn.Write(p)
	}
	for record := range slices.Chunk(p, limit) {
		written, err := c.Conn.Write(record)
		n += written
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

// NetConn returns the TCP connection.
func (c *tlsConn) NetConn() net.Conn { return c.inner.Conn }

// Close closes the TCP connection without waiting for the client. CloseWrite has already sent the TLS alert.
func (c *tlsConn) Close() error { return c.NetConn().Close() }

// tlsConnOf returns a client's TLS connection, or nil if the client does not use TLS.
func tlsConnOf(nc net.Conn) *tlsConn {
	if w, ok := nc.(*webSocket); ok {
		nc = w.Conn
	}
	e, _ := nc.(*tlsConn)
	return e
}

// readCertificate adds the client's certificate to its credentials. It returns the user name in the
// certificate, or "".
func (c *conn) readCertificate() (user string, err error) {
	e := tlsConnOf(c.net)
	if e == nil {
		return "", nil
	}
	state := e.ConnectionState()
	e.peer.Chain = state.PeerCertificates
	c.credentials.Peer = &e.peer
	return e.certs.User(&state)
}

// handshakeError returns the reason for a failed TLS handshake as a *packet.Error. It returns network errors unchanged.
func handshakeError(err error, keeper *certs.Reloader) error {
	reason := auth.HandshakeProblem(err, keeper)
	if reason == "" {
		return err
	}
	return &packet.Error{Reason: packet.ProtocolError, Detail: reason}
}

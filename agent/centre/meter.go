package centre

import (
	"context"
	"net"
	"sync/atomic"

	"cistern/bridge/dialer"
)

// connMeter counts the bytes on all connections of a sink, with the overhead of TLS. It does not see TCP and IP headers,
// nor retransmissions.
type connMeter struct {
	written, read atomic.Int64
	network       dialer.Dialer
	dialer        func(ctx context.Context, network, address string) (net.Conn, error) // nil: network.Dial
}

func (m *connMeter) counts() (written, read int64) { return m.written.Load(), m.read.Load() }

// dial opens a connection, and counts its bytes.
func (m *connMeter) dial(ctx context.Context, network, address string) (net.Conn, error) {
	dial := m.dialer
	if dial == nil {
		dial = m.network.Dial
	}
	c, err := dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &meteredConn{c, m}, nil
}

type meteredConn struct {
	net.Conn
	meter *connMeter
}

// NetConn returns the underlying connection, like tls.Conn.NetConn.
func (c *meteredConn) NetConn() net.Conn { return c.Conn }

func (c *meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.meter.read.Add(int64(n))
	return n, err
}

// Write counts the bytes before it sends them. The limiter charges bytes twice if they are counted after their answer, which
// may arrive before Write returns.
func (c *meteredConn) Write(b []byte) (int, error) {
	c.meter.written.Add(int64(len(b)))
	n, err := c.Conn.Write(b)
	c.meter.written.Add(int64(n - len(b)))
	return n, err
}

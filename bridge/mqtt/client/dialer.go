package client

import (
	"context"
	"net"
	"sync"
	"time"

	"cistern/bridge/netutil/progress"
)

const (
	writeBytes   = 16 << 10         // of one piece
	writeTimeout = 30 * time.Second // without progress
)

// Dialer dials a broker. If it is nil, a net.Dialer does.
type Dialer func(ctx context.Context, network, address string) (net.Conn, error)

// Dial connects. A write to the connection fails if it makes no progress for 30 s. Other write deadlines
// are ignored, since a large record can take minutes on a slow uplink.
func (d Dialer) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	if d == nil {
		d = new(net.Dialer).DialContext
	}
	nc, err := d(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &chunkedConn{Conn: nc}, nil
}

// chunkedConn writes in pieces, each with its own timeout.
type chunkedConn struct {
	net.Conn
	writing sync.Mutex
}

func (c *chunkedConn) SetWriteDeadline(time.Time) error { return nil }

func (c *chunkedConn) SetDeadline(t time.Time) error { return c.SetReadDeadline(t) }

func (c *chunkedConn) Write(p []byte) (n int, err error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	for n < len(p) && err == nil {
		var written int
		written, err = progress.Write(c.Conn, p[n:min(len(p), n+writeBytes)], writeTimeout)
		n += written
	}
	return n, err
}

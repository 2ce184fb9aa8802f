package client

import (
	"context"
	"net"
	"sync"
	"time"

	"cistern/bridge/netutil/progress"
)

const (
	chunkSize    = 16 << 10         // maximum size of one chunk
	writeTimeout = 30 * time.Second // how long a write may make no progress
)

// Dialer dials a broker. A nil Dialer uses net.Dialer.
type Dialer func(ctx context.Context, network, address string) (net.Conn, error)

// Dial connects to address. Errors come from the network.
//
// A write to the returned connection fails if it makes no progress for 30 s. Write deadlines are ignored,
// since a large record can take minutes to send over a slow uplink.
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

// chunkedConn splits writes into chunks, each with its own timeout.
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
		written, err = progress.Write(c.Conn, p[n:min(len(p), n+chunkSize)], writeTimeout)
		n += written
	}
	return n, err
}

// Package dialer opens the TCP connections to the centre: directly or through a proxy, and with packets that pass
// modems and tunnels.
//
// Packets have at most 1,280 bytes. Some links drop even these without a notice. Then small requests pass, and TCP
// repeats the first large packet for ever. The Dialer detects this, and changes to packets of 576 bytes for a day.
// The price is two timeouts a day on such a link, and 6 % more bytes for headers.
package dialer

import (
	"context"
	"net"
	"sync"
	"time"

	"cistern/bridge/progress"
	"cistern/gossip/port"
)

const (
	// A connection has stalled if TCP has repeated a large packet retransmitsMin times in vain, before the peer has
	// acknowledged ackedMax bytes. More acknowledged bytes suggest that large packets have passed.
	retransmitsMin = 3
	ackedMax       = 16 << 10
	// stallsWithin is the longest time between two stalls that count as a sign of lost large packets.
	stallsWithin = 10 * time.Minute
	// smallFor is the time for which packets stay small.
	smallFor = 24 * time.Hour
)

// Dialer opens connections. The zero value connects directly. Its methods may be called from any goroutine.
type Dialer struct {
	Proxy *Proxy // nil for none
	// OmitsProbes turns TCP's keep-alive probes off, for a protocol that has its own. They take 25 kB an hour for each connection.
	OmitsProbes bool

	mu         sync.Mutex
	stalledAt  time.Time // the end of the first stalled connection within stallsWithin
	smallUntil time.Time
}

// Dial connects to address, which is host:port. The result has a method NetConn that returns the TCP connection.
func (d *Dialer) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	if d.Proxy != nil {
		return d.Proxy.connect(ctx, d.dialTCP, address)
	}
	return d.dialTCP(ctx, network, address)
}

func (d *Dialer) dialTCP(ctx context.Context, network, address string) (net.Conn, error) {
	dialer := net.Dialer{Control: port.LimitSegments}
	if d.OmitsProbes {
		dialer.KeepAlive = -1
	}
	if d.LosesLarge() {
		dialer.Control = port.SmallSegments
	}
	nc, err := dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &conn{Conn: nc, dialer: d, opened: time.Now()}, nil
}

// LosesLarge reports whether large packets vanish on the way, so that new connections use small ones.
func (d *Dialer) LosesLarge() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return time.Now().Before(d.smallUntil)
}

// noteEnd notes the last state of a connection. An outage stalls connections too. So a stall counts only if its
// connection was opened after another stall: small packets have passed between the two.
func (d *Dialer) noteEnd(opened time.Time, s progress.State) {
	if s.Retransmits < retransmitsMin || s.Pending <= port.SmallSegmentBytes || s.Acked > ackedMax {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	switch {
	case now.Sub(d.stalledAt) >= stallsWithin:
		d.stalledAt = now
	case opened.After(d.stalledAt):
		d.smallUntil = now.Add(smallFor)
	}
}

// conn reports its last state to its Dialer.
type conn struct {
	net.Conn
	dialer *Dialer
	opened time.Time
}

// NetConn returns the underlying connection, like tls.Conn.NetConn.
func (c *conn) NetConn() net.Conn { return c.Conn }

func (c *conn) Close() error {
	c.dialer.noteEnd(c.opened, progress.Of(c.Conn))
	return c.Conn.Close()
}

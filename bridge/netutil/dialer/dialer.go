// Package dialer opens the TCP connections to the centre: directly or through a proxy, and with packets that pass
// modems and tunnels.
//
// Packets have at most 1,280 bytes. Some links drop even these without a notice. Then small requests pass, and TCP
// repeats the first large packet for ever. The Dialer detects this, and changes to packets of 576 bytes for a day.
// The price is two timeouts a day on such a link, and 6 % more bytes for headers.
//
// Since all connections of an uplink come from one Dialer, it also measures the link: the bytes that a carrier bills
// ([Dialer.Traffic]), and whether anything still arrives ([Dialer.Link]).
package dialer

import (
	"context"
	"net"
	"sync"
	"syscall"
	"time"

	"cistern/bridge/netutil/progress"
	"cistern/gossip/transport"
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
	open       map[*conn]struct{}
	closed     traffic   // of closed connections and failed attempts
	heardAt    time.Time // see Link.HeardAt
	askedAt    time.Time // see Link.AskedAt
}

// Dial connects to address, which is host:port. The result has a method NetConn that returns the TCP connection.
func (d *Dialer) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	d.noteAsked(time.Now())
	nc, err := d.connect(ctx, network, address)
	if err != nil {
		if !isOver(ctx) { // a rejection is a response
			d.noteHeard(time.Now())
		}
		return nil, err
	}
	nc.(*conn).reachUpstream()
	return nc, nil
}

// isOver reports whether ctx has ended. Package net may notice its deadline before ctx does.
func isOver(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && !time.Now().Before(deadline)
}

// connect returns a *conn.
func (d *Dialer) connect(ctx context.Context, network, address string) (net.Conn, error) {
	if d.Proxy != nil {
		return d.Proxy.connect(ctx, d.dialTCP, address)
	}
	return d.dialTCP(ctx, network, address)
}

func (d *Dialer) dialTCP(ctx context.Context, network, address string) (net.Conn, error) {
	limitSegments := transport.LimitSegments
	if d.LosesLarge() {
		limitSegments = transport.SmallSegments
	}
	var tried attempts
	dialer := net.Dialer{Control: func(network, address string, socket syscall.RawConn) error {
		tried.begin(network, address, socket)
		return limitSegments(network, address, socket)
	}}
	if d.OmitsProbes {
		dialer.KeepAlive = -1
	}
	nc, err := dialer.DialContext(ctx, network, address)
	failed := tried.end(nc)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.closed.add(failed)
	if err != nil {
		return nil, err
	}
	c := newConn(d, nc)
	if d.open == nil {
		d.open = map[*conn]struct{}{}
	}
	d.open[c] = struct{}{}
	return c, nil
}

// LosesLarge reports whether large packets vanish on the way, so that new connections use small ones.
func (d *Dialer) LosesLarge() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return time.Now().Before(d.smallUntil)
}

// noteEnd notes the last state of a connection. An outage stalls connections too. So a stall counts only if its
// connection was opened after another stall: small packets have passed between the two. The caller holds d.mu.
func (d *Dialer) noteEnd(opened time.Time, s progress.State) {
	if s.Retransmits < retransmitsMin || s.Pending <= transport.SmallSegmentBytes || s.Acked > ackedMax {
		return
	}
	now := time.Now()
	switch {
	case now.Sub(d.stalledAt) >= stallsWithin:
		d.stalledAt = now
	case opened.After(d.stalledAt):
		d.smallUntil = now.Add(smallFor)
	}
}

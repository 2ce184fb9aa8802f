// Package dialer opens TCP connections to the upstream, directly or through a proxy, with packets small
// enough to get through modems and tunnels.
//
// Packets are at most 1,280 bytes. Some links silently drop even those, in which case small requests get
// through but TCP retransmits the first large packet forever. The Dialer detects such an MTU black hole and
// switches to 576-byte packets for a day. On an affected link this costs two timeouts a day and 6% more bytes
// in headers.
//
// Connections use BBR if the kernel has it. Linux's default takes every lost packet for congestion, and so uses only a
// fraction of a radio link.
//
// Because all connections of an uplink come from one Dialer, it also measures the link: the bytes that a
// carrier bills for ([Dialer.Traffic]), and whether anything is still arriving ([Dialer.Link]).
package dialer

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"cistern/bridge/netutil/progress"
	"cistern/gossip/transport"
)

const (
	// A connection has stalled if TCP has unsuccessfully retransmitted a large packet minRetransmits times
	// before the peer has acknowledged maxAcked bytes. More acknowledged bytes than that suggest that large
	// packets do get through.
	minRetransmits = 3
	maxAcked       = 16 << 10
	// stallWindow is how close together two stalls must be to indicate that large packets are being dropped.
	stallWindow = 10 * time.Minute
	// smallPacketPeriod is how long packets stay small.
	smallPacketPeriod = 24 * time.Hour
	// restartDialAfter is when a dial without a response starts over. TCP doubles the time between its attempts, and
	// would be slow to notice that the link is back.
	restartDialAfter = 5 * time.Second
)

// keepAlive keeps an idle connection open in a NAT that forgets it after a minute, and reveals an outage. A probe and
// its response take 104 bytes. MQTT connections send pings more often than this, so they get no probes.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 53 * time.Second, Interval: 5 * time.Second, Count: 4}

// Dialer opens connections. The zero value connects directly. It is safe for concurrent use.
type Dialer struct {
	Proxy *Proxy // nil for none

	mu         sync.Mutex
	stalledAt  time.Time // when the first stalled connection within stallWindow was closed
	smallUntil time.Time
	open       map[*conn]struct{}
	closed     traffic   // traffic of closed connections and failed attempts
	heardAt    time.Time // see Link.HeardAt
	askedAt    time.Time // see Link.AskedAt
}

// Dial connects to address (host:port). The returned connection has a NetConn method that returns the
// underlying TCP connection.
//
// Without a proxy, errors are those of [net.Dialer.DialContext]. With a proxy, they don't wrap their cause,
// so that they can't be mistaken for errors from the upstream.
func (d *Dialer) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	d.recordRequest(time.Now())
	nc, err := d.connect(ctx, network, address)
	if err != nil {
		if !isDone(ctx) { // a rejection counts as a response
			d.recordResponse(time.Now())
		}
		return nil, err
	}
	nc.(*conn).markUpstream()
	return nc, nil
}

// isDone reports whether ctx is canceled or past its deadline. Package net may notice the deadline before ctx
// does.
func isDone(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || (ok && !time.Now().Before(deadline))
}

// connect dials directly or through the proxy. The connection it returns is always a *conn.
func (d *Dialer) connect(ctx context.Context, network, address string) (net.Conn, error) {
	if d.Proxy != nil {
		return d.Proxy.connect(ctx, d.dialTCP, address)
	}
	return d.dialTCP(ctx, network, address)
}

func (d *Dialer) dialTCP(ctx context.Context, network, address string) (net.Conn, error) {
	nc, err := d.tryTCP(ctx, network, address, restartDialAfter)
	if errors.Is(err, syscall.ETIMEDOUT) && !isDone(ctx) {
		return d.tryTCP(ctx, network, address, 0)
	}
	return nc, err
}

// tryTCP connects. limit applies to each IP address, and 0 means none. Unlike a deadline, it leaves DNS alone.
func (d *Dialer) tryTCP(ctx context.Context, network, address string, limit time.Duration) (net.Conn, error) {
	limitSegments := transport.LimitSegments
	if d.DropsLargePackets() {
		limitSegments = transport.SmallSegments
	}
	var tried attempts
	dialer := net.Dialer{KeepAliveConfig: keepAlive, Control: func(network, address string, socket syscall.RawConn) error {
		tried.begin(network, address, socket)
		err := socket.Control(func(fd uintptr) {
			_ = useBBR(fd) // see LacksBBR
			limitRetransmits(fd, limit)
		})
		return cmp.Or(err, limitSegments(network, address, socket))
	}}
	nc, err := dialer.DialContext(ctx, network, address)
	if socket, _ := progress.Socket(nc); socket != nil {
		_ = socket.Control(func(fd uintptr) { limitRetransmits(fd, 0) }) // only fails if nc is closed
	}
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

// Abort closes all connections. Their reads and writes fail with cause.
func (d *Dialer) Abort(cause error) {
	d.mu.Lock()
	open := slices.Collect(maps.Keys(d.open))
	d.mu.Unlock()
	for _, c := range open {
		c.aborted.Store(&cause)
		c.Close()
	}
}

// DropsLargePackets reports whether the link drops large packets, in which case new connections use small ones.
func (d *Dialer) DropsLargePackets() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return time.Now().Before(d.smallUntil)
}

// recordClose examines the final state of a connection. An outage also stalls connections, so a stall only counts
// if its connection was opened after another stall, which proves that small packets got through in between.
// The caller must hold d.mu.
func (d *Dialer) recordClose(opened time.Time, s progress.State) {
	if s.Retransmits < minRetransmits || s.Pending <= transport.SmallSegmentBytes || s.Acked > maxAcked {
		return
	}
	now := time.Now()
	switch {
	case now.Sub(d.stalledAt) >= stallWindow:
		d.stalledAt = now
	case opened.After(d.stalledAt):
		d.smallUntil = now.Add(smallPacketPeriod)
	}
}

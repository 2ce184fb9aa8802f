package transport

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"cistern/gossip/base/sys"

	"cistern/gossip/transport/sitekey"
)

// TCP maximum segment sizes. Tunnels and modems often have an MTU below 1,500 bytes, and firewalls drop the
// ICMP message that would report this. TCP then retransmits a large segment forever, while small ones get
// through.
const (
	segmentBytes      = 1220 // fits in 1,280 bytes, the minimum MTU of IPv6
	SmallSegmentBytes = 536  // fits in the 576 bytes that IPv4 guarantees
)

// LimitSegments is a Control function for a net.Dialer. It limits packets to 1,280 bytes in both directions.
var LimitSegments = limitSegments(segmentBytes)

// SmallSegments is like LimitSegments but limits packets to 576 bytes.
var SmallSegments = limitSegments(SmallSegmentBytes)

func limitSegments(bytes int) func(network, address string, c syscall.RawConn) error {
	return func(_, address string, c syscall.RawConn) error {
		if to, err := netip.ParseAddrPort(address); err == nil && to.Addr().IsLoopback() {
			return nil
		}
		return c.Control(func(fd uintptr) {
			_ = sys.LimitSegments(fd, bytes) // best effort; most links work without it
		})
	}
}

// errHandshake means that a TCP connection was established but the TLS handshake timed out. The handshake
// carries the first large packets in each direction.
var errHandshake = errors.New("connected, but no response to the TLS handshake")

// Link is the state of the network path from this gateway to another gateway's site port. The zero value is a
// working link.
type Link struct {
	Broken            bool // no connection can be established
	DropsLargePackets bool // small packets get through but large ones are dropped; unless the link is broken, Dial avoids large ones
}

// links holds the results of dials and probes, by address.
type links struct {
	mu      sync.Mutex
	dialing map[string]time.Time // start time of the first dial since the last one that got a response
	small   map[string]bool      // Link.DropsLargePackets
}

// recordDial records the start of a dial and returns the segment size to use.
func (l *links) recordDial(addr string) (segment int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.dialing[addr].IsZero() {
		l.dialing[addr] = time.Now()
	}
	if l.small[addr] {
		return SmallSegmentBytes
	}
	return segmentBytes
}

func (l *links) recordResponse(addr string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.dialing, addr)
}

// NeedsProbe reports whether dials to addr have gone without a response for a second or are using small
// packets.
func (p *Port) NeedsProbe(addr string) bool {
	p.links.mu.Lock()
	defer p.links.mu.Unlock()
	start, ok := p.links.dialing[addr]
	return (ok && time.Since(start) >= time.Second) || p.links.small[addr]
}

// Probe tests the link to another site port by connecting with the given protocol. If large packets are
// dropped, it retries with small ones, and Dial keeps using small packets until a later Probe finds that the
// link has recovered. The timeout applies to each attempt.
func (p *Port) Probe(ctx context.Context, addr, protocol string, timeout time.Duration) Link {
	try := func(segment int) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		c, err := p.dialer.dial(ctx, addr, protocol, segment)
		if err == nil {
			c.Close()
		}
		return err
	}
	err := try(segmentBytes)
	dropsLarge := errors.Is(err, errHandshake)
	p.links.mu.Lock()
	p.links.small[addr] = dropsLarge
	p.links.mu.Unlock()
	if dropsLarge {
		err = try(SmallSegmentBytes)
	}
	if peerResponded(err) {
		p.links.recordResponse(addr)
	}
	return Link{Broken: !peerResponded(err), DropsLargePackets: dropsLarge}
}

// peerResponded reports whether the result of a dial shows that a site port responded.
func peerResponded(err error) bool {
	return err == nil || errors.Is(err, ErrUnknownProtocol) || errors.Is(err, sitekey.ErrKeyMismatch)
}

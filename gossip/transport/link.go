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

// Sizes of TCP segments. Tunnels and modems often take packets of less than 1,500 bytes, and firewalls drop the ICMP
// message that says so. Then TCP repeats a large segment for ever, while small ones pass.
const (
	segmentBytes      = 1220 // fits into 1,280 bytes, which each link of IPv6 has to take
	SmallSegmentBytes = 536  // fits into the 576 bytes of IPv4
)

// LimitSegments is a Control function for a net.Dialer. It keeps the packets of both directions at 1,280 bytes or less.
var LimitSegments = limitSegments(segmentBytes)

// SmallSegments is LimitSegments for packets of 576 bytes.
var SmallSegments = limitSegments(SmallSegmentBytes)

func limitSegments(bytes int) func(network, address string, c syscall.RawConn) error {
	return func(_, address string, c syscall.RawConn) error {
		if to, err := netip.ParseAddrPort(address); err == nil && to.Addr().IsLoopback() {
			return nil
		}
		return c.Control(func(fd uintptr) {
			_ = sys.LimitSegments(fd, bytes) // most links work without it
		})
	}
}

// errHandshake means that a TCP connection was made, but its TLS handshake got no answer in time. The handshake has the
// first large packets of both directions.
var errHandshake = errors.New("connected, but no answer to the TLS handshake")

// Link is the state of the way from this gateway to the site port of another one. The zero value works.
type Link struct {
	IsBroken   bool // no connection can be made
	LosesLarge bool // small packets pass, large ones vanish; unless IsBroken, Dial avoids large ones
}

// links has the results of dials and probes, by address.
type links struct {
	mu      sync.Mutex
	dialing map[string]time.Time // the start of the first dial after the last one that was answered
	small   map[string]bool      // Link.LosesLarge
}

// noteDial notes the start of a dial, and returns the size of its segments.
func (l *links) noteDial(addr string) (segment int) {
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

func (l *links) noteAnswer(addr string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.dialing, addr)
}

// NeedsProbe reports whether dials to an address have had no answer for a second, or use small packets.
func (p *Port) NeedsProbe(addr string) bool {
	p.links.mu.Lock()
	defer p.links.mu.Unlock()
	began, ok := p.links.dialing[addr]
	return ok && time.Since(began) >= time.Second || p.links.small[addr]
}

// Probe tests the link to another site port by a connection for protocol. If large packets vanish it tries again with
// small ones, and Dial uses those until a later Probe finds the link repaired. timeout is for each attempt.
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
	losesLarge := errors.Is(err, errHandshake)
	p.links.mu.Lock()
	p.links.small[addr] = losesLarge
	p.links.mu.Unlock()
	if losesLarge {
		err = try(SmallSegmentBytes)
	}
	if isAnswer(err) {
		p.links.noteAnswer(addr)
	}
	return Link{IsBroken: !isAnswer(err), LosesLarge: losesLarge}
}

// isAnswer reports whether the result of a dial has come from a site port.
func isAnswer(err error) bool {
	return err == nil || errors.Is(err, ErrUnknownProtocol) || errors.Is(err, sitekey.ErrKeysDiffer)
}

package gossip

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"cistern/gossip/metadata"
)

// memberlist uses the same timeout for all members and sends state changes only over UDP. Left to itself, it
// would repeatedly declare a high-latency member dead, and a member behind a firewall that drops UDP would
// learn of changes only from the infrequent push/pull. However, whenever a UDP probe times out, memberlist
// falls back to a TCP probe and waits for it to finish. The transport uses this: it gives those probes as
// much time as the path needs, and exchanges state with such members over TCP.

// udpBlockedAfter is how long a member must respond only to TCP probes before UDP is considered blocked.
const udpBlockedAfter = 5 * time.Second

// path holds this gateway's measurements of the network path to one address.
type path struct {
	last, before    time.Duration // the last two round-trip times, from UDP probes or TCP handshakes
	measured        bool
	udpFailingSince time.Time     // when UDP probes started timing out; zero if the last one succeeded
	udpFailedFor    time.Duration // from then until the last one
	tcpResponds     bool          // the last TCP probe succeeded, and no UDP probe has since
	exchanging      bool          // a push/pull is queued or in progress
}

func (p *path) recordRTT(roundTrip time.Duration) {
	p.last, p.before, p.measured = roundTrip, p.last, true
}

// paths tracks the path to each address. Its methods do not block.
type paths struct {
	profile  Profile
	exchange chan string // addresses that need a push/pull

	mu     sync.Mutex
	byAddr map[string]*path
}

func newPaths(p Profile) *paths {
	return &paths{profile: p, exchange: make(chan string, metadata.MaxMembers), byAddr: map[string]*path{}}
}

// with calls f with the path to addr, under the lock.
func (ps *paths) with(addr string, f func(*path)) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.byAddr[addr] == nil {
		if len(ps.byAddr) >= 4*metadata.MaxMembers {
			clear(ps.byAddr) // drops departed members; the next probes repopulate it
		}
		ps.byAddr[addr] = new(path)
	}
	f(ps.byAddr[addr])
}

// extraTime returns how much time to add to memberlist's timeout for a TCP connection to addr.
func (ps *paths) extraTime(addr string) (extra time.Duration) {
	ps.with(addr, func(p *path) {
		switch {
		case !p.measured:
			extra = ps.profile.StreamTimeout
		case p.tcpResponds:
			extra = 4*p.last + ps.profile.ProbeInterval // the UDP probe has already used half of the time
		default:
			extra = 4 * p.last
		}
	})
	return extra
}

// recordUDPResponse records a timely response to a UDP probe.
func (ps *paths) recordUDPResponse(addr string, roundTrip time.Duration) {
	ps.with(addr, func(p *path) {
		p.recordRTT(roundTrip)
		p.udpFailingSince = time.Time{}
		p.tcpResponds = false
	})
}

// recordTCPProbe records the result of a TCP probe. From the second consecutive one onward, it also requests a
// push/pull. The push/pull carries the state changes, and its longer timeout allows a sudden increase in
// round-trip time to be measured.
func (ps *paths) recordTCPProbe(addr string, responded bool) {
	ps.with(addr, func(p *path) {
		p.tcpResponds = responded
		if p.udpFailingSince.IsZero() {
			p.udpFailingSince = time.Now()
		} else if !p.exchanging {
			select {
			case ps.exchange <- addr:
				p.exchanging = true
			default: // the next probe tries again
			}
		}
		p.udpFailedFor = time.Since(p.udpFailingSince) // on an idle site, the time after one lost packet proves nothing
	})
}

// describe fills in the fields of m that come from its path.
func (ps *paths) describe(m *Member) {
	ps.with(m.Addr, func(p *path) {
		m.RoundTrip = min(p.last, p.before) // a single slow sample may be due to a lost packet or a busy CPU
		isNear := m.RoundTrip < ps.profile.ProbeTimeout/2
		m.UDPBlocked = p.tcpResponds && isNear && p.udpFailedFor >= udpBlockedAfter
	})
}

// exchangeLoop performs the requested push/pulls until ctx is canceled.
func (ps *paths) exchangeLoop(ctx context.Context, list *memberlist.Memberlist) {
	var exchanges sync.WaitGroup
	defer exchanges.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case addr := <-ps.exchange:
			exchanges.Go(func() {
				_, _ = list.Join([]string{addr}) // the next probe tries again
				ps.with(addr, func(p *path) { p.exchanging = false })
			})
		}
	}
}

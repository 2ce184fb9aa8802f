package gossip

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"cistern/gossip/metadata"
)

// memberlist has one timeout for all members, and sends state changes only by UDP. So it declares a distant member dead
// again and again, and a member behind a firewall that drops UDP gets changes only with the rare push/pull. But after
// each probe that UDP has not answered in time, memberlist probes by TCP, and waits for the end of that. The transport
// gives these probes the time that the path needs, and exchanges the state with such members by TCP.

// udpSilentFor is how long only probes by TCP have to be answered until UDP counts as blocked.
const udpSilentFor = 5 * time.Second

// path is the way to one address, as this gateway has measured it.
type path struct {
	last, before time.Duration // the last two round trips, of probes by UDP or of TCP's handshakes
	isMeasured   bool
	udpSilent    time.Time // when a probe by UDP was first not answered in time; zero: the last one was
	answersTCP   bool      // the last probe by TCP was answered, and none by UDP since
	isExchanging bool      // a push/pull is queued or under way
}

func (p *path) measured(roundTrip time.Duration) {
	p.last, p.before, p.isMeasured = roundTrip, p.last, true
}

// paths has the path to each address. Its methods do not block.
type paths struct {
	profile  Profile
	exchange chan string // addresses that need a push/pull

	mu     sync.Mutex
	byAddr map[string]*path
}

func newPaths(p Profile) *paths {
	return &paths{profile: p, exchange: make(chan string, metadata.MembersMax), byAddr: map[string]*path{}}
}

// use calls f with the path to an address.
func (ps *paths) use(addr string, f func(*path)) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.byAddr[addr] == nil {
		if len(ps.byAddr) >= 4*metadata.MembersMax {
			clear(ps.byAddr) // removes former members; the next probes fill it again
		}
		ps.byAddr[addr] = new(path)
	}
	f(ps.byAddr[addr])
}

// extraTime returns the time that a TCP connection to an address gets beyond memberlist's timeout.
func (ps *paths) extraTime(addr string) (extra time.Duration) {
	ps.use(addr, func(p *path) {
		switch {
		case !p.isMeasured:
			extra = ps.profile.StreamTimeout
		case p.answersTCP:
			extra = 4*p.last + ps.profile.ProbeInterval // the probe by UDP has used up half of the time
		default:
			extra = 4 * p.last
		}
	})
	return extra
}

// noteUDPAnswer notes that a probe by UDP was answered in time.
func (ps *paths) noteUDPAnswer(addr string, roundTrip time.Duration) {
	ps.use(addr, func(p *path) {
		p.measured(roundTrip)
		p.udpSilent, p.answersTCP = time.Time{}, false
	})
}

// noteTCPProbe notes the result of a probe by TCP. From the second one in a row on it requests a push/pull. That carries
// the state changes, and its longer timeout measures a round trip that has suddenly grown.
func (ps *paths) noteTCPProbe(addr string, answered bool) {
	ps.use(addr, func(p *path) {
		p.answersTCP = answered
		if p.udpSilent.IsZero() {
			p.udpSilent = time.Now()
		} else if !p.isExchanging {
			select {
			case ps.exchange <- addr:
				p.isExchanging = true
			default: // the next probe tries again
			}
		}
	})
}

// describe sets the fields of a member that come from its path.
func (ps *paths) describe(m *Member) {
	ps.use(m.Addr, func(p *path) {
		m.RoundTrip = min(p.last, p.before) // a single long one may be a lost packet, or a busy processor
		isNear := m.RoundTrip < ps.profile.ProbeTimeout/2
		m.UDPBlocked = p.answersTCP && isNear && time.Since(p.udpSilent) >= udpSilentFor
	})
}

// keepExchanging makes the requested push/pulls until ctx ends.
func (ps *paths) keepExchanging(ctx context.Context, list *memberlist.Memberlist) {
	var exchanges sync.WaitGroup
	defer exchanges.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case addr := <-ps.exchange:
			exchanges.Go(func() {
				_, _ = list.Join([]string{addr}) // the next probe tries again
				ps.use(addr, func(p *path) { p.isExchanging = false })
			})
		}
	}
}

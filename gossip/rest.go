package gossip

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"cistern/gossip/base/retry"
)

// Probes were half of all packets of an idle site. So a gateway that is idle announces Meta.Resting, and sends heartbeats to
// the next member by name. While all members rest, they hardly probe. A gateway that misses a heartbeat stops resting, and then
// all probe at once. So only memberlist declares members dead, and a lost heartbeat costs nothing but packets.
const (
	busyFor           = 10 * time.Second       // how long members are probed at the full rate after Config.Busy has returned true
	alertFor          = 2 * time.Second        // the same after a member has stopped resting
	heartbeatInterval = 375 * time.Millisecond // a failure is noticed as soon as with a probe in each ProbePause
	restPause         = 30 * time.Second       // between two probes while all members rest; they measure the round trips
)

// rest is shared by keepResting and memberlist's goroutines.
type rest struct {
	heartbeats chan string // names of their senders

	mu     sync.Mutex
	busyAt time.Time     // when Config.Busy last returned true
	wokeAt time.Time     // when ended was last closed
	ended  chan struct{} // closed when a member stops resting; nil unless all rest
}

// isAlert reports whether members have to be probed at the full rate.
func (m *Membership) isAlert() bool {
	m.rest.mu.Lock()
	defer m.rest.mu.Unlock()
	if m.config.Busy != nil && m.config.Busy() {
		m.rest.busyAt = time.Now()
	}
	return time.Since(m.rest.busyAt) <= busyFor || time.Since(m.rest.wokeAt) <= alertFor
}

// set notes whether all members rest, and reports whether that has changed.
func (r *rest) set(all bool) (isChanged bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case all == (r.ended != nil):
		return false
	case all:
		r.ended = make(chan struct{})
	default:
		close(r.ended)
		r.ended, r.wokeAt = nil, time.Now()
	}
	return true
}

// pauseProbes delays memberlist's next probe on an idle gateway.
//
// It runs in memberlist's probe goroutine, as part of the callback for an answered probe. After a probe
// without an answer there is no callback, so the next one follows after ProbeInterval.
func (m *Membership) pauseProbes() {
	if m.isAlert() {
		return
	}
	m.rest.mu.Lock()
	ended, pause := m.rest.ended, m.config.Profile.ProbePause
	m.rest.mu.Unlock()
	if ended != nil {
		pause = restPause
	}
	select {
	case <-time.After(pause):
	case <-ended:
	case <-m.transport.ctx.Done():
	}
}

// keepResting sets Meta.Resting, and sends and expects heartbeats, until ctx ends.
func (m *Membership) keepResting(ctx context.Context, list *memberlist.Memberlist) {
	if m.config.Busy == nil {
		return
	}
	changed, unwatch := m.roster.watchers.Watch()
	defer unwatch()
	tick := retry.NewTicker(heartbeatInterval)
	defer tick.Stop()
	timeout := heartbeatInterval + m.config.Profile.ProbeTimeout/2
	missed := time.NewTimer(timeout)
	defer missed.Stop()
	var ring ring
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			isResting := !m.isAlert() && ring.isUsable
			_ = m.UpdateMeta(func(meta *Meta) { meta.Resting = isResting }) // a Meta without room for it never rests
			if to, err := net.ResolveUDPAddr("udp", ring.next.Addr); isResting && err == nil {
				_ = list.SendBestEffort(&memberlist.Node{Name: ring.next.Name, Addr: to.IP, Port: uint16(to.Port)}, []byte(m.config.Name))
			}
		case from := <-m.rest.heartbeats:
			if from == ring.previous.Name {
				missed.Reset(timeout)
			}
			continue
		case <-missed.C:
			if ring.allRest {
				_ = m.UpdateMeta(func(meta *Meta) { meta.Resting = false })
			}
		case <-changed:
		}
		ring = ringOf(m.Members(), m.config.Name)
		if m.rest.set(ring.allRest) {
			missed.Reset(timeout)
		}
	}
}

// ring has the neighbors of a gateway among the members that are present.
type ring struct {
	previous, next Member
	isUsable       bool // there are other members, and UDP reaches them all
	allRest        bool
}

// ringOf returns the ring of the member self. members are sorted by name.
func ringOf(members []Member, self string) ring {
	members = slices.DeleteFunc(members, func(x Member) bool { return !x.State.Present() })
	i, n := slices.IndexFunc(members, func(x Member) bool { return x.Name == self }), len(members)
	if i < 0 || n < 2 {
		return ring{}
	}
	r := ring{previous: members[(i+n-1)%n], next: members[(i+1)%n]}
	r.isUsable = !slices.ContainsFunc(members, func(x Member) bool { return x.State != Alive || x.UDPBlocked })
	r.allRest = r.isUsable && !slices.ContainsFunc(members, func(x Member) bool { return !x.Meta.Resting })
	return r
}

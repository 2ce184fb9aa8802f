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

// Probes would make up half of all packets on an idle site. To avoid that, an idle gateway announces
// Meta.Idle and sends heartbeats to the next member in name order. While all members are idle, they rarely
// probe. A gateway that misses a heartbeat leaves idle mode, which makes all members resume probing
// immediately. As a result, only memberlist ever declares a member dead, and a lost heartbeat costs nothing
// but a few packets.
const (
	busyPeriod           = 10 * time.Second       // how long to probe at the full rate after Config.Busy returns true
	alertPeriod          = 2 * time.Second        // the same after a member leaves idle mode
	heartbeatInterval    = 375 * time.Millisecond // detects a failure as quickly as one probe per IdleProbeInterval
	allIdleProbeInterval = 30 * time.Second       // time between probes while all members are idle; these measure round-trip times
)

// idleState is the idle-mode state shared by idleLoop and memberlist's goroutines.
type idleState struct {
	heartbeats chan string // sender names of received heartbeats

	mu     sync.Mutex
	busyAt time.Time     // when Config.Busy last returned true
	wokeAt time.Time     // when ended was last closed
	ended  chan struct{} // closed when a member leaves idle mode; nil unless all members are idle
}

// isAlert reports whether members must be probed at the full rate.
func (m *Membership) isAlert() bool {
	m.idle.mu.Lock()
	defer m.idle.mu.Unlock()
	if m.config.Busy != nil && m.config.Busy() {
		m.idle.busyAt = time.Now()
	}
	return time.Since(m.idle.busyAt) <= busyPeriod || time.Since(m.idle.wokeAt) <= alertPeriod
}

// set records whether all members are idle, and reports whether that is a change.
func (s *idleState) set(all bool) (changed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case all == (s.ended != nil):
		return false
	case all:
		s.ended = make(chan struct{})
	default:
		close(s.ended)
		s.ended = nil
		s.wokeAt = time.Now()
	}
	return true
}

// pauseProbes delays memberlist's next probe on an idle gateway.
//
// It runs on memberlist's probe goroutine, as part of the callback for a successful probe. A failed probe has
// no callback, so the next one follows after ProbeInterval.
func (m *Membership) pauseProbes() {
	if m.isAlert() {
		return
	}
	m.idle.mu.Lock()
	ended := m.idle.ended
	pause := m.config.Profile.IdleProbeInterval
	m.idle.mu.Unlock()
	if ended != nil {
		pause = allIdleProbeInterval
	}
	select {
	case <-time.After(pause):
	case <-ended:
	case <-m.transport.ctx.Done():
	}
}

// idleLoop maintains Meta.Idle and sends and monitors heartbeats until ctx is canceled.
func (m *Membership) idleLoop(ctx context.Context, list *memberlist.Memberlist) {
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
			idle := !m.isAlert() && ring.usable
			_ = m.UpdateMeta(func(meta *Meta) { meta.Idle = idle }) // if the flag does not fit in Meta, the gateway never goes idle
			if to, err := net.ResolveUDPAddr("udp", ring.next.Addr); idle && err == nil {
				_ = list.SendBestEffort(&memberlist.Node{Name: ring.next.Name, Addr: to.IP, Port: uint16(to.Port)}, []byte(m.config.Name))
			}
		case from := <-m.idle.heartbeats:
			if from == ring.previous.Name {
				missed.Reset(timeout)
			}
			continue
		case <-missed.C:
			if ring.allIdle {
				_ = m.UpdateMeta(func(meta *Meta) { meta.Idle = false })
			}
		case <-changed:
		}
		ring = ringFor(m.Members(), m.config.Name)
		if m.idle.set(ring.allIdle) {
			missed.Reset(timeout)
		}
	}
}

// ring holds a gateway's neighbors in the ring of present members.
type ring struct {
	previous, next Member
	usable         bool // there are other members, and all are reachable over UDP
	allIdle        bool
}

// ringFor returns the ring as seen by the member named self. members must be sorted by name.
func ringFor(members []Member, self string) ring {
	members = slices.DeleteFunc(members, func(x Member) bool { return !x.State.Present() })
	i := slices.IndexFunc(members, func(x Member) bool { return x.Name == self })
	n := len(members)
	if i < 0 || n < 2 {
		return ring{}
	}
	r := ring{previous: members[(i+n-1)%n], next: members[(i+1)%n]}
	r.usable = !slices.ContainsFunc(members, func(x Member) bool { return x.State != Alive || x.UDPBlocked })
	r.allIdle = r.usable && !slices.ContainsFunc(members, func(x Member) bool { return !x.Meta.Idle })
	return r
}

package quorum

import (
	"testing"
	"time"

	"cistern/gossip"
)

// settledLeader waits until the site has become idle after startup and returns the raft leader.
func (s *site) settledLeader() string {
	s.t.Helper()
	time.Sleep(20 * time.Second)
	return s.leader()
}

// An idle site sends few heartbeats, but enough to avoid elections.
func TestHeartbeatsOfIdleSite(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, names(3)...)
		leader, term := s.settledLeader(), s.term()
		const span = 10 * time.Minute
		before := s.net.writes.Load()
		time.Sleep(span)
		perSecond := float64(s.net.writes.Load()-before) / span.Seconds()
		// Expect at most one message and its response per Profile.Commit for each of the two followers.
		if perSecond > 4 {
			t.Errorf("%.1f messages a second while the site is idle, want at most 4", perSecond)
		}
		if now := s.leader(); now != leader || s.term() != term {
			t.Errorf("%s leads in term %d, want %s in %d", now, s.term(), leader, term)
		}
	})
}

// Some gateways need frequent heartbeats, for example with live_first.
func TestMixedHeartbeats(t *testing.T) {
	for name, frequent := range map[string][]string{"one": {"g2"}, "two": {"g1", "g3"}} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newSite(t, 3)
				s.frequent = map[string]bool{}
				for _, g := range frequent {
					s.frequent[g] = true
				}
				s.start(names(3)...)
				s.formed(names(3)...)
				for _, next := range names(3) { // each kind of gateway takes a turn as leader
					for s.settledLeader() != next { // it may lose an election
						_ = s.nodes[next].q.trans.startElection(t.Context())
					}
					leader, term := next, s.term()
					time.Sleep(time.Minute)
					if now := s.leader(); now != leader || s.term() != term {
						t.Errorf("%s leads in term %d, want %s in %d", now, s.term(), leader, term)
					}
				}
			})
		})
	}
}

// The raft leader stops responding because its process hangs or its cable is unplugged. Another gateway takes
// over as soon as gossip declares the leader dead. Without gossip, raft takes longer to detect the failure.
func TestUnresponsiveLeaderIsReplaced(t *testing.T) {
	for _, c := range []struct {
		name   string
		gossip time.Duration // until gossip declares the leader dead; 0 if it never does
		most   time.Duration // upper bound on the time until another gateway takes over
	}{
		{"gossip", 950 * time.Millisecond, time.Second},
		{"raft only", 0, 7 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newFormedSite(t, names(3)...)
				old := s.settledLeader()
				silent := s.nodes[old]
				t.Cleanup(silent.stop)
				delete(s.nodes, old)
				s.net.silence(old)
				began := time.Now()
				if c.gossip > 0 {
					time.Sleep(c.gossip)
					s.set(old, func(m *gossip.Member) { m.State = gossip.Dead })
				}
				s.leader()
				if took := time.Since(began); took > c.most {
					t.Errorf("%s was replaced after %s, want at most %s", old, took, c.most)
				}
			})
		})
	}
}

// The raft leader's process exits without gossip noticing. The other gateways see its connections close and
// elect a new leader.
func TestLeaderWithClosedConnectionsIsReplaced(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, names(3)...)
		old := s.settledLeader()
		n := s.nodes[old]
		began := time.Now()
		s.net.isolate(old, true)
		delete(s.nodes, old)
		t.Cleanup(n.stop)
		s.leader()
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("%s was replaced after %s, want at most 2s", old, took)
		}
	})
}

// While the network is down, all elections fail. The next one is soon after its return, whenever that is.
func TestLeaderSoonAfterOutage(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, names(3)...)
		setDown := func(down bool, state gossip.State) {
			for _, name := range names(3) {
				s.net.isolate(name, down)
				s.see(name, state, s.others(name)...)
			}
		}
		for outage := 10 * time.Second; outage < 20*time.Second; outage += 1300 * time.Millisecond {
			setDown(true, gossip.Dead)
			time.Sleep(outage)
			setDown(false, gossip.Alive)
			began := time.Now()
			s.leader()
			if took := time.Since(began); took > 3*time.Second {
				t.Errorf("after an outage of %s, the election took %s, want at most 3s", outage, took)
			}
		}
	})
}

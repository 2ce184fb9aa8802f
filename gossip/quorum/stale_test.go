package quorum

import (
	"fmt"
	"testing"
	"time"

	"cistern/gossip"
)

// fenced returns the gateways that are fenced in the raft leader's image.
func (s *site) fenced() (names []string) {
	for _, m := range s.nodes[s.leader()].q.Image().Members {
		if m.Fenced {
			names = append(names, m.Name)
		}
	}
	return names
}

// A follower returns, and still sees the raft leader dead. It challenges the leader only if that view lasts.
func TestReturningFollowerKeepsLeader(t *testing.T) {
	for _, size := range []int{3, 5} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newFormedSite(t, names(size)...)
				leader := s.leader()
				follower := s.others(leader)[0]
				term := s.term()
				s.net.isolate(follower, true)
				s.see(follower, gossip.Suspect, leader)
				s.await("the follower to lose its leader", func() bool { name, _ := s.nodes[follower].q.Leader(); return name == "" })
				s.see(follower, gossip.Dead, leader)
				time.Sleep(keeperTick)
				s.net.isolate(follower, false)
				s.leader()
				time.Sleep(healGrace - keeperTick)
				if s.term() != term {
					t.Fatalf("the term is %d, want %d", s.term(), term)
				}
				s.await("an election", func() bool { return s.term() > term })
			})
		})
	}
}

// The cut is too short for raft to notice. Afterward gossip finds the other follower before the leader.
func TestFollowerKeepsLeaderAfterShortCut(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, names(3)...)
		leader, term := s.leader(), s.term()
		follower, other := s.others(leader)[0], s.others(leader)[1]
		time.Sleep(healGrace)
		s.see(follower, gossip.Dead, other, leader)
		time.Sleep(keeperTick)
		s.see(follower, gossip.Alive, other)
		time.Sleep(keeperTick)
		if s.term() != term {
			t.Errorf("the term is %d, want %d", s.term(), term)
		}
	})
}

// The switch restarts, so all see each other dead. Raft elects a leader before gossip has found everybody again.
func TestNewLeaderAwaitsGossip(t *testing.T) {
	for name, c := range map[string]struct {
		size, back int // back is how many others each gateway sees again at once
	}{"nobody of three": {3, 0}, "a majority of three": {3, 1}, "a minority of five": {5, 1}, "a majority of five": {5, 2}} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newFormedSite(t, names(c.size)...)
				for name := range s.nodes {
					s.net.isolate(name, true)
					s.see(name, gossip.Suspect, s.others(name)...)
				}
				time.Sleep(2 * time.Second)
				for name := range s.nodes {
					s.see(name, gossip.Dead, s.others(name)...)
				}
				time.Sleep(2 * time.Second)
				for name := range s.nodes {
					s.net.isolate(name, false)
				}
				leader := s.leader()
				s.see(leader, gossip.Alive, s.others(leader)[:c.back]...)
				for _, name := range s.others(leader) {
					s.see(name, gossip.Alive, s.others(name)...)
				}
				time.Sleep(healGrace - keeperTick)
				if got := s.fenced(); len(got) > 0 {
					t.Fatalf("%v are fenced, want none", got)
				}
				s.await("those that gossip does not find to be fenced", func() bool { return len(s.fenced()) == c.size-1-c.back })
			})
		})
	}
}

// The usual failover does not wait: the survivors have seen each other all along.
func TestNewLeaderFencesItsPredecessorAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, names(3)...)
		old := s.leader()
		s.disconnect(old)
		died := time.Now()
		s.set(old, func(m *gossip.Member) { m.State = gossip.Dead })
		s.await("the fence", func() bool { return len(s.fenced()) == 1 })
		if took := time.Since(died); took >= Wired().Heartbeat {
			t.Errorf("%s was fenced after %s, want less than %s", old, took, Wired().Heartbeat)
		}
	})
}

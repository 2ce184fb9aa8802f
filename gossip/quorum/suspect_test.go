package quorum

import (
	"slices"
	"testing"
	"time"
)

// suspect calls Suspect for the old leader on all other gateways and waits for a new leader. Without Suspect,
// that would take at least Profile.Heartbeat.
func (s *site) suspect(old string) (next string) {
	s.t.Helper()
	began, term := time.Now(), s.term()
	for _, n := range s.nodes {
		n.q.Suspect(old)
	}
	s.await("an election", func() bool { return s.term() > term })
	next = s.leader()
	if took := time.Since(began); took >= Wired().Heartbeat {
		s.t.Errorf("%s replaced %s after %s, want less than %s", next, old, took, Wired().Heartbeat)
	}
	s.propose(next, putStream("after"))
	return next
}

// disconnect closes the ports of gateways.
func (s *site) disconnect(names ...string) {
	for _, name := range names {
		n := s.nodes[name]
		n.port.kill()
		s.t.Cleanup(n.stop)
		delete(s.nodes, name)
	}
}

func TestSuspect(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, names(5)...)
		old := s.leader()
		s.disconnect(old)
		s.suspect(old)
	})
}

// The first candidate is unreachable too, so the second one becomes the leader.
func TestSuspectWithoutFirstCandidate(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, names(5)...)
		old, first := s.leader(), "g1"
		if old == first {
			first = "g2"
		}
		s.disconnect(old, first)
		s.suspect(old)
	})
}

// The first candidate is missing log entries, so the second one rejects it and becomes the leader.
func TestSuspectWithFirstCandidateBehind(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, names(3)...)
		old := s.leader()
		candidates := slices.DeleteFunc(names(3), func(n string) bool { return n == old })
		s.net.isolate(candidates[0], true)
		s.propose(old, putStream("missed"))
		s.disconnect(old)
		s.net.isolate(candidates[0], false)
		if next := s.suspect(old); next != candidates[1] {
			t.Errorf("%s leads, want %s", next, candidates[1])
		}
	})
}

// Without Suspect, another gateway takes over after the heartbeat timeout.
func TestLeaderWithoutSuspect(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, names(3)...)
		old := s.leader()
		s.disconnect(old)
		s.propose(s.leader(), putStream("after"))
	})
}

// Suspecting a leader that is alive causes exactly one election.
func TestSuspectLiveLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, names(3)...)
		old := s.leader()
		term := s.term()
		s.suspect(old)
		if now := s.term(); now != term+1 {
			t.Errorf("%d elections, want 1", now-term)
		}
		s.propose(old, putStream("again"))
	})
}

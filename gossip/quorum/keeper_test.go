package quorum

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip"
	"cistern/gossip/metadata"
)

// A voter's disk is replaced. It must not vote until it has the log again, because the candidate may be
// missing changes that the voter acknowledged.
func TestEmptyVoterDoesNotVote(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		leader := s.leader()
		rest := s.others(leader)
		lost, other := s.nodes[rest[0]], rest[1]
		lost.crash()
		gone := s.nodes[leader]
		gone.port.kill()
		delete(s.nodes, leader)
		s.boot(lost.name, lost.addr, t.TempDir()) // a new disk
		candidate := s.nodes[other].q
		s.await("a candidate", func() bool {
			r, ok := candidate.running()
			return ok && r.State() == raft.Candidate
		})
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		if r, err := candidate.Propose(ctx, putStream("x")); err == nil {
			t.Errorf("a change was committed, although only one gateway has a complete log: %+v", r)
		}
		gone.crash()
		s.boot(leader, gone.addr, gone.dir)
		s.propose(other, putStream("y"))
		s.await("the stream on the new disk", func() bool { return s.hasStream(lost.name, "y") })
	})
}

// A voter has missed the promotion of the fourth gateway. It still votes for that one, if its log is longer.
func TestVoteForPromotedGateway(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		s.start("d")
		s.formed("a", "b", "c", "d")
		leader := s.leader()
		rest := slices.DeleteFunc(s.others(leader), func(name string) bool { return name == "d" })
		voter, d := s.nodes[rest[0]], s.nodes["d"].q
		s.disconnect(leader, rest[1])
		s.await("the voter to lose its leader", func() bool { name, _ := voter.q.Leader(); return name == "" })
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("d"), Addr: []byte(d.trans.LocalAddr())}
		id, to := raft.ServerID(voter.name), voter.q.trans.LocalAddr()
		term, last := s.term(), voter.q.raft.LastIndex()
		for i, index := range []uint64{1, last + 1} {
			next := term + 1 + uint64(i)
			lastTerm := uint64(1) // that of the first entry
			if index > last {
				lastTerm = term
			}
			var pre raft.RequestPreVoteResponse
			var vote raft.RequestVoteResponse
			err := errors.Join(
				d.trans.NetworkTransport.RequestPreVote(id, to, &raft.RequestPreVoteRequest{RPCHeader: header, Term: next, LastLogIndex: index, LastLogTerm: lastTerm}, &pre),
				d.trans.NetworkTransport.RequestVote(id, to, &raft.RequestVoteRequest{RPCHeader: header, Term: next, LastLogIndex: index, LastLogTerm: lastTerm}, &vote))
			if want := index > last; err != nil || pre.Granted != want || vote.Granted != want {
				t.Errorf("a log of %d entries against %d: got the pre-vote %t, the vote %t, %v; want %t", index, last, pre.Granted, vote.Granted, err, want)
			}
		}
	})
}

// When an operator removes a gateway, raft removes it too. The gateway finds out, even after a restart.
func TestRemovedGateway(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		s.await("all registrations in gossip", func() bool {
			for _, m := range s.list() {
				if m.Meta.Incarnation == 0 || m.Meta.SiteID == "" {
					return false
				}
			}
			return true
		})
		gone := s.leader()
		m, _ := s.nodes[gone].q.Image().Member(gone)
		s.propose(gone, metadata.Change{Evacuate: &metadata.Evacuate{Node: m.ID, On: true}})
		s.propose(gone, metadata.Change{RemoveMember: &metadata.RemoveMember{Node: m.ID}})
		rest := s.others(gone)
		s.await("raft to have two servers", func() bool {
			return len(s.nodes[rest[0]].q.Servers()) == 2 && len(s.nodes[rest[1]].q.Servers()) == 2
		})
		s.propose(rest[0], putStream("after"))
		s.await("the gateway to notice its removal", func() bool { return s.nodes[gone].q.Removed() })
		s.nodes[gone].stop()
		again := s.boot(gone, s.nodes[gone].addr, s.nodes[gone].dir)
		s.await("the gateway to notice its removal after a restart", func() bool { return again.q.RemovedCleanly() })
		if a, b := s.nodes[rest[0]].q, s.nodes[rest[1]].q; a.Removed() || b.Removed() || len(a.Servers()) != 2 {
			t.Errorf("the other gateways count as removed: %v, %v, with %d servers; want false, false, 2", a.Removed(), b.Removed(), len(a.Servers()))
		}
	})
}

// Without a majority, a gateway reports neither itself nor others as removed.
func TestRemovalNeedsMajority(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		leader := s.leader()
		for name, n := range s.nodes {
			if name != leader {
				n.crash()
				delete(s.nodes, name)
			}
		}
		q := s.nodes[leader].q
		s.await("the leader to step down", func() bool { name, _ := q.Leader(); return name == "" })
		if q.hasRemoved("unknown") {
			t.Error("hasRemoved is true without a leader")
		}
		if q.Removed() {
			t.Error("Removed is true without a leader")
		}
	})
}

// Gateways that cannot reach each other may form two sites. The sites are not merged, and the conflict is
// reported.
func TestTwoSites(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		one, two := newSite(t, 1), newSite(t, 1)
		one.start("a")
		two.start("b")
		one.formed("a")
		two.formed("b")
		two.await("the site ID in gossip", func() bool { return two.list()[0].Meta.SiteID != "" })
		for _, m := range two.list() {
			one.set(m.Name, func(x *gossip.Member) { *x = m })
		}
		one.await("the conflict", func() bool { return strings.Contains(one.nodes["a"].q.Status().Conflict, "[b]") })
		one.propose("a", putStream("x"))
		if n := len(one.nodes["a"].q.Servers()); n != 1 {
			t.Errorf("got %d servers, want 1", n)
		}
		one.set("b", func(m *gossip.Member) { m.Meta.SiteID = "" })
		one.await("the conflict to clear", func() bool { return one.nodes["a"].q.Status().Conflict == "" })
	})
}

func TestProposeWithoutASite(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newSite(t, 2)
		s.start("a")
		s.await("raft to start", func() bool {
			_, ok := s.nodes["a"].q.running()
			return ok
		})
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		if _, err := s.nodes["a"].q.Propose(ctx, putStream("x")); !errors.Is(err, ErrNoLeader) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want %v after the deadline", err, ErrNoLeader)
		}
		if s.nodes["a"].q.Bootstrapped() {
			t.Error("Bootstrapped is true without a site")
		}
	})
}

// No event marks the end of a delay in controller.Policy, yet the keeper acts within a second of it.
func TestDelayedDecisionIsOnTime(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, names(3)...)
		restarted := s.others(s.settledLeader())[0]
		began := time.Now()
		s.set(restarted, func(m *gossip.Member) { m.Meta.Incarnation = 0 }) // it never registers
		s.await("the fence", func() bool { return len(s.fenced()) == 1 })
		if took := time.Since(began); took < 10*time.Second || took > 11100*time.Millisecond {
			t.Errorf("%s was fenced after %s, want 10s to 11.1s", restarted, took)
		}
	})
}

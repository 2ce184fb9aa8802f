package quorum

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// The raft leader's disk suddenly takes seconds per flush. Another gateway takes over within 2 s, provided
// that a majority has healthy disks.
func TestLeaderWithSlowDiskIsReplaced(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		first, other := s.leader(), "a"
		if first == other {
			other = "b"
		}
		s.nodes[first].flush.Store(int64(4 * time.Second))
		began := time.Now()
		s.await("a change", func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			r, err := s.nodes[other].q.Propose(ctx, putStream("quick"))
			return err == nil && (r.Err() == nil || s.hasStream(other, "quick"))
		})
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("no change was possible for %s, want at most 2s", took)
		}

		second := s.leader()
		if second == first {
			t.Fatalf("%s still leads, want another gateway", first)
		}
		s.nodes[second].flush.Store(int64(4 * time.Second))
		s.propose(second, putStream("slow"))
		term := s.term()
		time.Sleep(10 * keeperTick)
		if got := s.leader(); got != second || s.term() != term {
			t.Errorf("%s leads in term %d, want %s in %d, since no majority has healthy disks", got, s.term(), second, term)
		}
	})
}

// A raft leader is replaced if a majority has better disks, even if those are not perfect.
func TestLeaderIsReplacedByBetterDisks(t *testing.T) {
	good, stalled, hangs := gossip.Meta{}, gossip.Meta{FlushStalls: true}, gossip.Meta{FlushStalls: true, FlushSeconds: 20}
	for _, c := range []struct {
		leader, self, third gossip.Meta
		want                bool
	}{
		{good, good, good, false},
		{stalled, good, good, true},
		{stalled, good, stalled, false},
		{hangs, stalled, stalled, true},
		{gossip.Meta{FlushSeconds: 1}, good, good, true},
		{gossip.Meta{FlushSeconds: 1}, stalled, stalled, false},
		{gossip.Meta{FlushSeconds: 5}, stalled, stalled, true},
		{gossip.Meta{RaftFailing: true}, stalled, stalled, true},
		{hangs, good, hangs, false},
	} {
		members := []gossip.Member{{Name: "a", Meta: c.leader}, {Name: "b", Meta: c.self}, {Name: "c", Meta: c.third}}
		if got := shouldReplace("b", members[0], members, []string{"a", "b", "c"}); got != c.want {
			t.Errorf("disks %d, %d and %d: got %t, want %t", diskState(members[0]), diskState(members[1]), diskState(members[2]), got, c.want)
		}
	}
}

// A slow disk must be able to take over from one that does not work at all.
func TestSlowDiskIsBetterThanFailedOne(t *testing.T) {
	slow := diskState(gossip.Member{Meta: gossip.Meta{FlushStalls: true, FlushSeconds: 2}})
	for _, failed := range []gossip.Meta{{FlushSeconds: 20}, {DiskFailed: true}, {RaftFailing: true}} {
		if diskState(gossip.Member{Meta: failed}) <= slow {
			t.Errorf("%+v is no worse than a slow disk", failed)
		}
	}
}

// slowFlushes range from a disk that nobody notices to one that is about to count as stuck.
var slowFlushes = []time.Duration{60 * time.Millisecond, 200 * time.Millisecond, 450 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 1400 * time.Millisecond, 3 * time.Second, 8 * time.Second}

// setFlush makes each flush of the named gateways take the given time, until the test ends.
func (s *site) setFlush(flush time.Duration, names ...string) {
	for _, name := range names {
		s.nodes[name].flush.Store(int64(2 * flush))
	}
	s.t.Cleanup(func() { // raft would never complete the futures that are pending at its shutdown
		for _, name := range names {
			s.nodes[name].flush.Store(0)
		}
		time.Sleep(4 * flush)
	})
}

// expectChange fails the test unless a change through the named gateway succeeds within the time of that many flushes,
// and a few seconds more. A change whose outcome is unknown does not count.
func (s *site) expectChange(via string, flushes int, flush time.Duration) {
	s.t.Helper()
	began := time.Now()
	limit := time.Duration(flushes)*flush + 15*time.Second
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	for n := 0; ctx.Err() == nil; n++ {
		if r, err := s.nodes[via].q.Propose(ctx, putStream(fmt.Sprint("s", n))); err == nil && r.Err() == nil {
			s.t.Logf("a change succeeded after %s", time.Since(began))
			return
		}
	}
	s.t.Fatalf("no change succeeded within %s: %+v", limit, s.nodes[via].q.Status())
}

// However slow the survivors' disks are, they replace a dead leader within a number of flushes.
func TestSlowDisksElectLeader(t *testing.T) {
	for _, flush := range slowFlushes {
		for name, test := range map[string]struct {
			names []string
			slow  []int // among the survivors
		}{
			"both":          {[]string{"a", "b", "c"}, []int{0, 1}},
			"the first":     {[]string{"a", "b", "c"}, []int{0}},
			"the second":    {[]string{"a", "b", "c"}, []int{1}},
			"four of five":  {[]string{"a", "b", "c", "d", "e"}, []int{0, 1, 2, 3}},
			"three of five": {[]string{"a", "b", "c", "d", "e"}, []int{1, 2, 3}},
		} {
			t.Run(fmt.Sprint(flush, " on ", name), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					s := newFormedSite(t, test.names...)
					first := s.leader()
					survivors := s.others(first)
					slices.Sort(survivors)
					for _, i := range test.slow {
						s.setFlush(flush, survivors[i])
					}
					s.nodes[first].crash()
					s.set(first, func(m *gossip.Member) { m.State = gossip.Dead })
					s.expectChange(survivors[0], 80, flush)
				})
			})
		}
	}
}

// Two survivors that suspect the leader at once need a single election, although neither hears of the other's for seconds.
func TestSlowCandidatesDoNotSplitTheVote(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		first, term := s.leader(), s.term()
		s.setFlush(time.Second, s.others(first)...)
		s.nodes[first].crash()
		s.set(first, func(m *gossip.Member) { m.State = gossip.Dead })
		s.leader(s.others(first)...)
		if got := s.term() - term; got != 1 {
			t.Errorf("%d elections, want 1", got)
		}
	})
}

// A follower whose cable is pulled may see the leader dead while the other follower still seems alive.
func TestIsolatedFollowerKeepsItsTerm(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		leader, term := s.leader(), s.term()
		follower := s.others(leader)[0]
		s.net.isolate(follower, true)
		s.nodes[follower].q.Suspect(leader)
		time.Sleep(4 * time.Second)
		s.net.isolate(follower, false)
		time.Sleep(time.Minute)
		if got := s.leader(); got != leader || s.term() != term {
			t.Errorf("%s leads in term %d, want %s in %d", got, s.term(), leader, term)
		}
	})
}

// A change that was forwarded to a leader whose disk hangs ends when that leader is replaced, and not only after diskTimeout.
func TestForwardedChangeEndsWithItsLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		first := s.leader()
		s.setFlush(stuckFlush, first)
		began := time.Now()
		_, err := s.nodes[s.others(first)[0]].q.Propose(t.Context(), putStream("lost"))
		if took := time.Since(began); !errors.Is(err, ErrUnknownOutcome) || took > 3*time.Second {
			t.Errorf("got %v after %s, want an unknown outcome within 3s", err, took)
		}
	})
}

// The store relies on the order in which raft writes a vote: see SetUint64.
func TestVoteIsStoredWithItsTerm(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		first := s.leader()
		s.nodes[first].crash()
		second := s.leader(s.others(first)...)
		for _, name := range s.others(first) {
			store := s.nodes[name].q.store
			term, termErr := store.GetUint64(keyLastVoteTerm)
			candidate, err := store.Get(keyVote)
			if got, _ := splitPeer(string(candidate)); got != second || term != s.term() {
				t.Errorf("%s has a vote for %q in term %d (%v, %v), want %s in %d", name, got, term, err, termErr, second, s.term())
			}
		}
	})
}

// A registration that took longer than RegisterWithin is not fenced before gossip has shown it.
func TestLateRegistrationIsNotFenced(t *testing.T) {
	k := &Keeper{unregistered: map[string]mismatch{}}
	start := time.Now()
	restarted := gossip.Member{State: gossip.Alive}
	k.unregisteredFor(start, &metadata.Member{Name: "a", Incarnation: 1}, restarted)
	if got := k.unregisteredFor(start.Add(time.Minute), &metadata.Member{Name: "a", Incarnation: 1}, restarted); got != time.Minute {
		t.Errorf("before the registration: unregistered for %s, want 1m", got)
	}
	if got := k.unregisteredFor(start.Add(time.Minute), &metadata.Member{Name: "a", Incarnation: 2}, restarted); got != 0 {
		t.Errorf("after the registration: unregistered for %s, want 0", got)
	}
}

// A candidate hears the leader's last heartbeat while it writes its term. Its log is too short to win, and the other
// survivor needs its vote.
func TestCandidateForgetsDeadLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		first := s.leader()
		candidate := s.nodes[s.others(first)[0]]
		candidate.flush.Store(int64(900 * time.Millisecond))
		candidate.q.Suspect(first)
		s.await("a candidate", func() bool { return candidate.q.raft.State() == raft.Candidate })
		heartbeat := &raft.AppendEntriesRequest{RPCHeader: rpcHeader, Term: candidate.q.raft.CurrentTerm()}
		heartbeat.ID = []byte(first)
		heartbeat.Addr = []byte(first)
		candidate.q.trans.heartbeats.handler(raft.RPC{Command: heartbeat, RespChan: make(chan raft.RPCResponse, 1)})
		s.propose(first, putStream("missed"))
		s.nodes[first].crash()
		candidate.flush.Store(0)
		s.leader(s.others(first)...)
	})
}

func TestReelectedLeaderIsLeftAlone(t *testing.T) {
	earlier := challenge{"a", controller.DiskSlow, 7, time.Now()}
	for name, test := range map[string]struct {
		next challenge
		want bool
	}{
		"it has won again":     {challenge{"a", controller.DiskSlow, 9, earlier.at}, true},
		"no election was held": {challenge{"a", controller.DiskSlow, 7, earlier.at}, false},
		"another one has won":  {challenge{"b", controller.DiskSlow, 9, earlier.at}, false},
		"its disk now hangs":   {challenge{"a", controller.DiskFailing, 9, earlier.at}, false},
		"much later":           {challenge{"a", controller.DiskSlow, 9, earlier.at.Add(challengeRetry)}, false},
	} {
		if got := test.next.repeats(earlier); got != test.want {
			t.Errorf("%s: got %t, want %t", name, got, test.want)
		}
	}
}

func TestUndoneElectionWaits(t *testing.T) {
	id := metadata.PartitionID{Stream: "s"}
	for name, test := range map[string]struct {
		leader, next metadata.NodeID
		ago          time.Duration
		wantChanges  int
	}{
		"just undone":      {2, 1, 0, 0},
		"undone earlier":   {2, 1, electRetry, 1},
		"another gateway":  {2, 3, 0, 1},
		"without a leader": {metadata.NoNode, 1, 0, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			k := &Keeper{elected: map[election]time.Time{{id, 1}: time.Now().Add(-test.ago)}}
			img := &metadata.Image{Streams: map[string]*metadata.StreamState{"s": {Partitions: []metadata.PartitionState{{Leader: test.leader}}}}}
			got := k.withoutRepeatedElections(img, []metadata.Change{{Elect: &metadata.Elect{Partition: id, Node: test.next}}})
			if len(got) != test.wantChanges {
				t.Errorf("%s: got %d changes, want %d", name, len(got), test.wantChanges)
			}
		})
	}
}

// An idle gateway finds out whether its disk is still slow, and writes nothing once it is not.
func TestIdleDiskIsSampledWhileSlow(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var writes atomic.Int64
		s := newSite(t, 1)
		s.flushing = func(string, *store) { writes.Add(1) }
		s.start("a")
		s.formed("a")
		a := s.nodes["a"]
		a.flush.Store(int64(2 * time.Second))
		s.propose("a", putStream("one"))
		s.propose("a", putStream("two"))
		writes.Store(0)
		time.Sleep(time.Hour)
		if got := a.q.FlushTime(); got < time.Second || writes.Load() > 120 {
			t.Errorf("after an idle hour, a flush takes %s, and there were %d; want at least 1s, and at most 120", got, writes.Load())
		}
		a.flush.Store(0)
		time.Sleep(time.Minute)
		if got := a.q.FlushTime(); got != 0 {
			t.Errorf("a minute after the disk has recovered, a flush takes %s, want 0s", got)
		}
		writes.Store(0)
		time.Sleep(time.Hour)
		if n := writes.Load(); n > 0 {
			t.Errorf("an idle hour on a healthy disk took %d writes, want none", n)
		}
	})
}

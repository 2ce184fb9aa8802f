package quorum

import (
	"context"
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

// The three writes of a vote take longer than the usual election timeout.
func TestSlowDisksElectLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		first := s.leader()
		for _, name := range s.others(first) {
			s.nodes[name].flush.Store(int64(600 * time.Millisecond))
		}
		s.nodes[first].crash()
		s.leader(s.others(first)...)
	})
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

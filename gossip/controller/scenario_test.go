package controller

import (
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/metadata"
)

var s0 = part("s", 0)

// newThreeNodeSite returns a three-node site of gateways a, b and c, with node IDs 1, 2 and 3. All have a
// replica of s/0, and 1 leads it.
func newThreeNodeSite(t *testing.T) *site {
	s := newSite(t, "a", "b", "c")
	s.stream("s", 1, 3, 2)
	s.setReplicas(s0, 1, 2, 3)
	if p := s.img.Partition(s0); p.Leader != 1 || len(p.ISR) != 3 {
		t.Fatalf("got %+v, want leader 1 and 3 in-sync replicas", p)
	}
	return s
}

func (s *site) epoch() int32 { return s.img.Partition(s0).LeaderEpoch }

// The last in-sync replica is lost. The partition has no leader until an operator requests an unclean
// election, which is counted.
func TestLastReplicaLost(t *testing.T) {
	s := newThreeNodeSite(t)
	s.fence(1)
	s.fence(2)
	e := s.epoch()
	s.fence(3)
	p := s.img.Partition(s0)
	if p.Leader != metadata.NoNode || !slices.Equal(p.ISR, []metadata.NodeID{3}) || p.LeaderEpoch != e+1 {
		t.Fatalf("got %+v, want no leader, ISR 3, and leader epoch %d", p, e+1)
	}
	s.registerAgain("a") // lacks records that only c acknowledged
	if s.img.Partition(s0).Leader != metadata.NoNode {
		t.Fatal("a leads, although it lacks records")
	}
	for _, n := range []metadata.NodeID{1, 3, metadata.NoNode} {
		s.rejected(metadata.Change{Elect: &metadata.Elect{Partition: s0, Node: n, PartitionEpoch: AnyEpoch}}, metadata.ErrIneligibleReplica)
	}
	if due := s.decide(time.Hour, 2, 3); len(due) != 0 {
		t.Fatalf("got %+v from Decide, want no change without an operator", due)
	}
	r := s.do(metadata.Change{Elect: &metadata.Elect{Partition: s0, Node: 1, PartitionEpoch: p.PartitionEpoch, Unclean: true}})
	elected := r.Partition
	type summary struct {
		Leader               metadata.NodeID
		Unclean, LeaderEpoch int32
		ISR                  []metadata.NodeID
	}
	got := summary{elected.Leader, elected.Unclean, elected.LeaderEpoch, elected.ISR}
	want := summary{Leader: 1, Unclean: 1, LeaderEpoch: e + 2, ISR: []metadata.NodeID{1}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Fatalf("partition (-want +got):\n%s", diff)
	}
}

// The last in-sync replica returns with all records, and leads again (KIP-966).
func TestLastReplicaReturns(t *testing.T) {
	s := newThreeNodeSite(t)
	s.fence(2)
	s.fence(3)
	s.fence(1)
	e := s.epoch()
	s.registerAgain("b")
	s.start("a")
	p := s.img.Partition(s0)
	type summary struct {
		Leader               metadata.NodeID
		LeaderEpoch, Unclean int32
		InSync               int
	}
	got := summary{p.Leader, p.LeaderEpoch, p.Unclean, len(p.ISR)}
	want := summary{Leader: 1, LeaderEpoch: e + 1, Unclean: 0, InSync: 1}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Fatalf("partition (-want +got):\n%s", diff)
	}
}

// The last in-sync replica returns without some acknowledged records (KIP-966). It leads only after an
// unclean election.
func TestLastReplicaReturnsWithoutRecords(t *testing.T) {
	for name, lost := range map[string]func(r *metadata.Register){
		"unclean":  func(r *metadata.Register) { r.Unclean = true },
		"new disk": func(r *metadata.Register) { r.StoreID = "card-new" },
	} {
		t.Run(name, func(t *testing.T) {
			s := newThreeNodeSite(t)
			s.fence(2)
			s.fence(3)
			s.fence(1)
			r := s.registration("a")
			lost(r)
			s.do(metadata.Change{Register: r})
			p := s.img.Partition(s0)
			if p.Leader != metadata.NoNode || len(p.ISR) != 0 || !slices.Equal(p.LastISR, []metadata.NodeID{1}) {
				t.Fatalf("got %+v, want no leader, and 1 as the last ISR", p)
			}
			s.registerAgain("b")
			if s.img.Partition(s0).Leader != metadata.NoNode {
				t.Fatal("b leads, want no leader")
			}
			// After an unclean shutdown, a still has the most records. A new disk has none.
			want := metadata.NodeID(1)
			if r.StoreID == "card-new" {
				want = 2
			}
			got := s.do(metadata.Change{Elect: &metadata.Elect{Partition: s0, Node: want, PartitionEpoch: AnyEpoch, Unclean: true}}).Partition
			if got.Leader != want || got.LastISR != nil {
				t.Fatalf("got %+v, want leader %d", got, want)
			}
		})
	}
}

// The leader a asks to add b to the ISR. Before the request arrives, b gets a new disk and registers again.
// The request must be rejected (KIP-903).
func TestAlterPartitionOfEarlierIncarnation(t *testing.T) {
	s := newThreeNodeSite(t)
	s.fence(2)
	s.registerAgain("b")
	old := s.alter(s0, 1, 2, 3)
	s.fence(2)
	r := s.registration("b")
	r.StoreID = "card-new"
	s.do(metadata.Change{Register: r})
	if p := s.img.Partition(s0); old.AlterPartition.PartitionEpoch != p.PartitionEpoch {
		t.Fatal("the partition epoch has changed, so this does not test the incarnation")
	}
	s.rejected(old, metadata.ErrStaleIncarnation)
	if p := s.img.Partition(s0); p.InISR(2) {
		t.Fatalf("a replica on an empty disk is in sync: %+v", p)
	}
}

// The leader restarts before it is fenced. It may have lost unsynced records that b has, so b leads (KIP-380).
func TestLeaderRestartsUnfenced(t *testing.T) {
	s := newThreeNodeSite(t)
	e := s.epoch()
	if r := s.start("a"); r.Incarnation != 2 || r.Node != 1 {
		t.Fatalf("got %+v, want node 1 in incarnation 2", r)
	}
	p := s.img.Partition(s0)
	if p.Leader != 2 || p.LeaderEpoch != e+1 || len(p.ISR) != 3 {
		t.Fatalf("got %+v, want leader 2 in epoch %d, and 3 in-sync replicas", p, e+1)
	}
	version := p.PartitionEpoch
	s.start("c") // restarting a follower changes no partition
	if p := s.img.Partition(s0); p.PartitionEpoch != version {
		t.Fatalf("got %+v, want partition epoch %d", p, version)
	}

	// A leader without in-sync followers leads again, in a new epoch.
	s.fence(1)
	s.fence(3)
	e = s.epoch()
	s.start("b")
	if p := s.img.Partition(s0); p.Leader != 2 || p.LeaderEpoch != e+1 {
		t.Fatalf("got %+v, want leader 2 in epoch %d", p, e+1)
	}
	s.registerAgain("b") // the same process
	if s.epoch() != e+1 {
		t.Fatal("a repeated registration began an epoch")
	}
}

// Changes for an earlier incarnation are rejected.
func TestChangesOfEarlierIncarnation(t *testing.T) {
	s := newThreeNodeSite(t)
	first := s.registration("a")
	first.StoreIncarnation = 1
	fence := metadata.Change{Fence: &metadata.Fence{Node: 1, Incarnation: s.img.Incarnation(1)}}
	alter := s.alter(s0, 1)
	s.start("a")
	now := s.img.Partition(s0)

	s.rejected(fence, metadata.ErrStaleIncarnation)
	if r := s.rejected(alter, metadata.ErrFencedLeaderEpoch); r.Partition == nil || r.Partition.LeaderEpoch != now.LeaderEpoch {
		t.Fatalf("got %+v, want the current state along with the rejection", r)
	}
	s.rejected(metadata.Change{Register: first}, metadata.ErrStaleIncarnation)
	if !equalState(now, s.img.Partition(s0)) || s.img.Members[1].Fenced {
		t.Fatal("a rejected change had an effect")
	}
}

// Gateway a flaps between dead and alive. It loses its leaderships once, and gets them back only after it has
// been alive for RebalanceAfter.
func TestFlappingGateway(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.stream("s", 12, 3, 2)
	leaders := func() (out []metadata.NodeID) {
		forEachPartition(s.img, func(_ metadata.PartitionID, p *metadata.PartitionState) { out = append(out, p.Leader) })
		return out
	}
	s.fence(1)
	s.registerAgain("a")
	s.catchUp()
	after := leaders()
	if slices.Contains(after, 1) {
		t.Fatal("a leads again immediately")
	}
	for range 30 {
		for _, c := range Decide(time.UnixMilli(0), s.img, s.alive(time.Second, 1), DefaultPolicy()) {
			s.do(c)
		}
		s.registerAgain("a")
		s.catchUp()
		s.decide(time.Minute)
		if now := leaders(); !slices.Equal(now, after) {
			t.Fatalf("got leaders %v, want %v as before", now, after)
		}
	}
	moved := s.decide(DefaultPolicy().RebalanceAfter)
	if n := len(moved); n != 4 {
		t.Fatalf("%d changes, want 4, so that a leads a third of the partitions again: %+v", n, moved)
	}
}

// Gateways are disconnected, killed and removed within a short time.
func TestQuickChanges(t *testing.T) {
	s := newSite(t, "a", "b", "c", "d", "e")
	s.stream("s", 20, 3, 2)
	s.fence(1) // disconnected
	s.fence(2) // killed
	s.do(metadata.Change{Evacuate: &metadata.Evacuate{Node: 4, On: true}})
	// For some partitions, d may hold the only remaining replica.
	s.rejected(metadata.Change{RemoveMember: &metadata.RemoveMember{Node: 4}}, metadata.ErrNotAllowed)
	s.registerAgain("a")
	s.start("b")
	s.catchUp()
	s.do(metadata.Change{RemoveMember: &metadata.RemoveMember{Node: 4}})
	s.catchUp()
	forEachPartition(s.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		type summary struct {
			Unclean     int32
			InSync      int
			HasGateway4 bool
		}
		got := summary{p.Unclean, len(p.ISR), p.IsReplica(4)}
		want := summary{Unclean: 0, InSync: 3, HasGateway4: false}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s: partition (-want +got):\n%s", id, diff)
		}
		if p.Leader == metadata.NoNode {
			t.Errorf("%s has no leader", id)
		}
	})
	if r := s.start("d"); r.Node != 6 {
		t.Fatalf("a removed gateway got the node ID %d, want 6", r.Node)
	}
}

// A gateway is fenced twice and then registers again. The new leader keeps leading.
func TestLeaderAfterRepeatedFence(t *testing.T) {
	s := newThreeNodeSite(t)
	s.fence(1)
	if p := s.img.Partition(s0); p.Leader != 2 || p.InISR(1) {
		t.Fatalf("got %+v, want leader 2, and 1 not in sync", p)
	}
	version := s.img.Partition(s0).PartitionEpoch
	s.fence(1)
	s.registerAgain("a")
	if p := s.img.Partition(s0); p.Leader != 2 || p.PartitionEpoch != version {
		t.Fatalf("got %+v, want leader 2 and partition epoch %d", p, version)
	}
}

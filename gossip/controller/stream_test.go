package controller

import (
	"slices"
	"testing"

	"cistern/gossip/metadata"
)

func TestReplicasAndMinInsync(t *testing.T) {
	for _, x := range []struct{ configured, live, replicas, minInsync int }{
		{0, 1, 1, 1}, {0, 2, 2, 1}, {0, 3, 3, 2}, {0, 4, 3, 2}, {0, 5, 5, 3}, {0, 16, 5, 3}, {0, 0, 1, 1},
		{1, 16, 1, 1}, {2, 16, 2, 1}, {5, 3, 3, 2}, {4, 16, 4, 2}, {5, 16, 5, 3},
	} {
		c := metadata.StreamConfig{Replicas: x.configured}
		n := Replicas(c, x.live)
		if m := MinInsync(c, n); n != x.replicas || m != x.minInsync {
			t.Errorf("%d configured, %d gateways: %d replicas, min_insync %d; want %d, %d", x.configured, x.live, n, m, x.replicas, x.minInsync)
		}
	}
	if m := MinInsync(metadata.StreamConfig{Replicas: 3, MinInsync: 3}, 1); m != 3 {
		t.Errorf("min_insync 3 with one gateway: got %d, want 3", m)
	}
	if m := MinInsync(metadata.StreamConfig{Replicas: 2}, 3); m != 1 {
		t.Errorf("2 replicas, and a third during a reassignment: min_insync %d, want 1", m)
	}
}

func TestPutStream(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.stream("s", 3, 0, 0)
	first := s.img.Streams["s"]
	s.stream("s", 3, 0, 0) // repeated
	if s.img.Streams["s"] != first {
		t.Fatal("a repeated PutStream created another stream")
	}
	leads := map[metadata.NodeID]int{}
	forEachPartition(s.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		leads[p.Leader]++
		if len(p.Replicas) != 3 || !slices.Equal(p.Replicas, p.ISR) || p.Leader != p.Replicas[0] {
			t.Errorf("%s: got %+v, want 3 in-sync replicas, led by the first", id, p)
		}
	})
	if len(leads) != 3 {
		t.Errorf("3 partitions are led by %v, want 3 leaders", leads)
	}
	c := first.Config
	c.Partitions, c.RetentionBytes = 5, 1<<20
	s.do(metadata.Change{PutStream: &metadata.PutStream{Config: c, Alter: true}})
	now := s.img.Streams["s"]
	if len(now.Partitions) != 5 {
		t.Fatalf("now.Partitions = %+v, want length 5", now.Partitions)
	}
	if now.ID != first.ID {
		t.Fatalf("now.ID = %v, want %v", now.ID, first.ID)
	}
	if now.Config != c {
		t.Fatalf("now.Config = %v, want %v", now.Config, c)
	}
	if !equalState(&now.Partitions[0], &first.Partitions[0]) {
		t.Fatalf("now.Partitions[0] = %v, want %v", now.Partitions[0], first.Partitions[0])
	}

	s.do(metadata.Change{PutDrain: &metadata.PutDrain{Partition: s0, Cursor: []byte("here")}})
	s.do(metadata.Change{DeleteStream: &metadata.DeleteStream{Name: "s"}})
	if len(s.img.Streams)+len(s.img.Drains) != 0 {
		t.Fatalf("after DeleteStream: got %+v, want no stream and no cursor", s.img)
	}
	s.stream("s", 1, 0, 0)
	if s.img.Streams["s"].ID == first.ID {
		t.Fatal("a stream that was deleted and created again has the old ID")
	}
}

func TestCursorOfPreviousLeader(t *testing.T) {
	s := newThreeNodeSite(t)
	put := func(epoch int32, cursor string) metadata.Change {
		return metadata.Change{PutDrain: &metadata.PutDrain{Partition: s0, LeaderEpoch: epoch, Cursor: []byte(cursor)}}
	}
	e := s.epoch()
	s.do(put(e, "one"))
	s.fence(1)
	s.rejected(put(e, "from the previous leader"), metadata.ErrFencedLeaderEpoch)
	s.do(put(e+1, "two"))
	if d := s.img.Drains[s0]; string(d.Cursor) != "two" || d.LeaderEpoch != e+1 {
		t.Fatalf("got %+v, want cursor \"two\" of epoch %d", d, e+1)
	}
	s.fence(2)
	s.fence(3)
	s.rejected(put(s.epoch(), "no leader"), metadata.ErrFencedLeaderEpoch)
}

func TestReassign(t *testing.T) {
	s := newSite(t, "a", "b", "c", "d")
	s.stream("s", 1, 3, 0)
	s.setReplicas(s0, 1, 2, 3)
	to := func(n ...metadata.NodeID) metadata.Change {
		return metadata.Change{Reassign: &metadata.Reassign{Partition: s0, PartitionEpoch: s.img.Partition(s0).PartitionEpoch, Replicas: n}}
	}
	s.do(to(4, 2, 3))
	p := s.want(s0, "1/0 [4 2 3 1] [1 2 3]")
	if p.Settled() != 3 {
		t.Fatalf("got %+v, want 3 settled replicas", p)
	}
	s.do(s.alter(s0, 1, 2, 3, 4))
	s.want(s0, "4/1 [4 2 3] [4 2 3]") // done: the preferred leader leads

	// A second reassignment begins during the first. In-sync replicas stay until there are enough others.
	s.do(to(1, 2, 3))
	s.fence(2)
	s.fence(3)
	s.do(s.alter(s0, 4, 1))
	s.want(s0, "4/1 [1 2 3 4] [1 4]") // 1 on its own would be below min_insync
	s.registerAgain("b")
	s.registerAgain("c")
	s.catchUp()
	s.want(s0, "1/2 [1 2 3] [1 2 3]")

	// A reassignment is reverted immediately.
	s.do(to(1, 2, 4))
	s.do(to(1, 2, 3))
	if p := s.want(s0, "1/2 [1 2 3] [1 2 3]"); len(p.Adding)+len(p.Removing) != 0 {
		t.Fatalf("got %+v, want no reassignment in progress", p)
	}

	// Reducing the number of replicas needs no waiting.
	s.do(to(1, 2))
	s.want(s0, "1/2 [1 2] [1 2]")
}

func TestReassignWaitsForMinInsync(t *testing.T) {
	s := newThreeNodeSite(t) // min_insync 2
	s.start("d")
	s.do(s.alter(s0, 1, 3))
	s.do(metadata.Change{Reassign: &metadata.Reassign{Partition: s0, PartitionEpoch: AnyEpoch, Replicas: []metadata.NodeID{1, 2}}})
	if p := s.want(s0, "1/0 [1 2 3] [1 3]"); !slices.Equal(p.Removing, []metadata.NodeID{3}) {
		t.Fatalf("got %+v, want 3 marked for removal but not removed yet", p)
	}
	s.do(s.alter(s0, 1, 2, 3))
	s.want(s0, "1/0 [1 2] [1 2]")
}

// The only in-sync replica was added by a reassignment. The next reassignment removes it only when another is in sync.
func TestReassignKeepsLastInSync(t *testing.T) {
	s := newSite(t, "a", "b", "c", "d")
	s.stream("s", 1, 1, 1)
	s.setReplicas(s0, 1)
	to := func(n ...metadata.NodeID) metadata.Change {
		return metadata.Change{Reassign: &metadata.Reassign{Partition: s0, PartitionEpoch: AnyEpoch, Replicas: n}}
	}
	s.do(to(2, 3))
	s.do(s.alter(s0, 1, 2))
	s.fence(1)
	s.want(s0, "2/1 [2 3 1] [2]")
	s.do(to(4))
	s.want(s0, "2/1 [4 2 1] [2]")
	s.do(s.alter(s0, 2, 4))
	s.want(s0, "4/2 [4] [4]")
}

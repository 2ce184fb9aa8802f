package controller

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"cistern/gossip/metadata"
)

func (s *site) assign(id metadata.PartitionID, n metadata.NodeID) metadata.Change {
	return metadata.Change{AssignDrain: &metadata.AssignDrain{Partition: id, Node: n, Epoch: s.img.Drains[id].Epoch}}
}

// wantDrainer checks the drainer of s/0 and its epoch.
func (s *site) wantDrainer(t *testing.T, want metadata.NodeID, epoch int32) {
	t.Helper()
	if n, _, e := s.img.Drainer(s0); n != want || e != epoch {
		t.Fatalf("%d drains in epoch %d, want %d in %d", n, e, want, epoch)
	}
}

// An assigned drainer drains until it becomes the leader, leaves the ISR, or restarts. After that, its
// cursors are rejected.
func TestAssignDrain(t *testing.T) {
	s := newThreeNodeSite(t)
	put := func(cursor string) metadata.Change {
		_, leaderEpoch, epoch := s.img.Drainer(s0)
		return metadata.Change{PutDrain: &metadata.PutDrain{Partition: s0, LeaderEpoch: leaderEpoch, Epoch: epoch, Cursor: []byte(cursor)}}
	}
	s.wantDrainer(t, 1, 0)
	s.do(put("leader"))
	late := put("late")
	s.do(s.assign(s0, 1)) // no change
	s.wantDrainer(t, 1, 0)
	s.do(s.assign(s0, 2))
	s.wantDrainer(t, 2, 1)
	s.rejected(late, metadata.ErrFencedLeaderEpoch)
	s.do(put("second"))
	s.do(s.assign(s0, metadata.NoNode))
	s.wantDrainer(t, 1, 2)
	if c := string(s.img.Drains[s0].Cursor); c != "second" {
		t.Fatalf("the cursor is %q, want \"second\"", c)
	}

	s.rejected(s.assign(s0, 4), metadata.ErrIneligibleReplica)
	s.rejected(s.assign(s0, 0), metadata.ErrIneligibleReplica)
	s.rejected(s.assign(part("x", 0), 1), metadata.ErrUnknownPartition)
	stale := s.assign(s0, 2)
	s.do(s.assign(s0, 3))
	s.rejected(stale, metadata.ErrInvalidUpdateVersion)
	s.do(s.alter(s0, 1, 2))
	s.wantDrainer(t, 1, 4)
	s.rejected(s.assign(s0, 3), metadata.ErrIneligibleReplica)

	s.do(s.assign(s0, 2))
	s.start("b") // a new process, whose uplink is unknown
	s.wantDrainer(t, 1, 6)
	s.do(s.assign(s0, 2))
	s.fence(1)
	s.wantDrainer(t, 2, 8) // it is now the leader
	if d := s.img.Drains[s0]; d.Node != 0 {
		t.Fatalf("got %+v, want the leader as drainer", d)
	}
	s.fence(2)
	s.wantDrainer(t, metadata.NoNode, 8)
	s.rejected(s.assign(s0, 2), metadata.ErrIneligibleReplica)
}

// A cursor that arrives after a newer one is rejected. A repeated one is accepted.
func TestPutDrainOutOfOrder(t *testing.T) {
	s := newThreeNodeSite(t)
	put := func(seq int64, cursor string) metadata.Change {
		_, leaderEpoch, epoch := s.img.Drainer(s0)
		return metadata.Change{PutDrain: &metadata.PutDrain{Partition: s0, LeaderEpoch: leaderEpoch, Epoch: epoch, Seq: seq, Cursor: []byte(cursor)}}
	}
	s.do(put(2, "two"))
	s.do(put(2, "two"))
	s.rejected(put(1, "one"), metadata.ErrInvalidUpdateVersion)
	s.rejected(put(2, "other"), metadata.ErrInvalidUpdateVersion)
	s.do(s.assign(s0, 2)) // Seq restarts at 1
	s.do(put(1, "first of 2"))
	s.fence(1) // 2 leads now
	s.do(put(1, "next epoch"))
	s.do(put(0, "without a number"))
	s.do(put(1, "with a number"))
}

// If some cursors in a change are rejected, the others are still applied.
func TestPutDrains(t *testing.T) {
	s := newThreeNodeSite(t)
	s.stream("u", 4, 3, 2)
	many := func(n int) metadata.Change {
		c := &metadata.PutDrains{}
		for i := range n {
			c.Drains = append(c.Drains, metadata.PutDrain{Partition: part("u", int32(i)), Cursor: []byte{1}})
		}
		return metadata.Change{PutDrains: c}
	}
	if r := s.do(many(4)); r.Detail != "" {
		t.Fatalf("got %+v, want no rejected cursor", r)
	}
	c := many(6)
	c.PutDrains.Drains[1].LeaderEpoch = 5
	c.PutDrains.Drains[2].Epoch = 5
	c.PutDrains.Drains[3].Cursor = []byte{3}
	if r := s.do(c); !strings.HasPrefix(r.Detail, "4 of 6 cursors were rejected") {
		t.Fatalf("got %+v, want 4 of 6 rejected", r)
	}
	for i, want := range []byte{1, 1, 1, 3} {
		if got := s.img.Drains[part("u", int32(i))].Cursor; got[0] != want {
			t.Errorf("cursor %d is %v, want %d", i, got, want)
		}
	}
	s.rejected(many(0), metadata.ErrInvalid)
	s.rejected(many(metadata.MaxDrains+1), metadata.ErrInvalid)
}

// The time of one boot dates all boots that are related to it, in whatever order the site learns of them.
func TestRelativeClocks(t *testing.T) {
	times := map[string]int64{"": 0, "a": 1000, "b": 700, "c": 1500, "d": 90}
	pairs := [][2]string{{"a", "b"}, {"b", "a"}, {"a", "a"}, {"c", "d"}, {"c", "a"}, {"d", ""}}
	for seed := range uint64(100) {
		s := newThreeNodeSite(t)
		for _, i := range rand.New(rand.NewPCG(seed, 0)).Perm(len(pairs)) {
			boot, base := pairs[i][0], pairs[i][1]
			s.do(metadata.Change{PutClock: &metadata.PutClock{Boot: boot, Node: 1, Base: base, BootAt: times[boot] - times[base]}})
		}
		for boot, want := range times {
			if got := s.img.ClockOf(boot); got.Base != "" || got.BootAt != want {
				t.Fatalf("seed %d, boot %q: got %+v, want time %d", seed, boot, got, want)
			}
		}
	}
}

// If there are more than MaxClocks clocks, the one that was added first is deleted.
func TestPutClock(t *testing.T) {
	s := newThreeNodeSite(t)
	put := func(boot string, at int64) metadata.Change {
		return metadata.Change{PutClock: &metadata.PutClock{Boot: boot, Node: 1, BootAt: at}}
	}
	for i := range metadata.MaxClocks {
		s.do(put(fmt.Sprint("boot-", i), int64(i)))
	}
	s.do(put("boot-0", 7)) // a correction; it is still the oldest entry
	if c := s.img.Clocks["boot-0"]; c.BootAt != 7 || len(s.img.Clocks) != metadata.MaxClocks {
		t.Fatalf("got %+v of %d clocks, want time 7 of %d", c, len(s.img.Clocks), metadata.MaxClocks)
	}
	s.do(put("one more", 8))
	_, first := s.img.Clocks["boot-0"]
	_, second := s.img.Clocks["boot-1"]
	if first || !second || len(s.img.Clocks) != metadata.MaxClocks {
		t.Fatalf("boot-0 is stored: %v, boot-1: %v, %d clocks; want false, true, %d", first, second, len(s.img.Clocks), metadata.MaxClocks)
	}
	s.rejected(put("", 1), metadata.ErrInvalid)
	s.rejected(metadata.Change{PutClock: &metadata.PutClock{Boot: "x", Node: 9}}, metadata.ErrUnknownMember)
}

package controller

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"
)

// uplinks holds the uplink state of a site's gateways, by node ID.
type uplinks map[metadata.NodeID]Liveness

func (u uplinks) set(state Uplink, since time.Duration, nodes ...metadata.NodeID) {
	for _, n := range nodes {
		u[n] = Liveness{Uplink: state, UplinkFor: since}
	}
}

// live returns the state of all gateways.
func (u uplinks) live(img *metadata.Image) (out []Liveness) {
	for _, n := range members(img) {
		m, one := img.Members[n], u[n]
		one.Name, one.Alive, one.For = m.Name, !m.Fenced, time.Minute
		out = append(out, one)
	}
	return out
}

// assignments returns the drainers that Decide proposes.
func assignments(s *site, l uplinks) (due []metadata.Change) {
	for _, c := range Decide(time.UnixMilli(1), s.img, l.live(s.img), DefaultPolicy()) {
		if c.AssignDrain != nil {
			due = append(due, c)
		}
	}
	return due
}

// settleDrains applies drainer changes until none is due, and returns how many it applied.
func settleDrains(t *testing.T, s *site, l uplinks) (made int) {
	t.Helper()
	for range 200 {
		due := assignments(s, l)
		if len(due) == 0 {
			return made
		}
		for _, c := range due {
			s.do(c)
			made++
		}
	}
	t.Fatal("drainer changes are still due")
	return 0
}

// drains returns the number of partitions that each gateway drains.
func drains(s *site) map[metadata.NodeID]int {
	by := map[metadata.NodeID]int{}
	forEachPartition(s.img, func(id metadata.PartitionID, _ *metadata.PartitionState) {
		n, _, _ := s.img.Drainer(id)
		by[n]++
	})
	return by
}

// Gateways with an uplink drain on behalf of those without one. Leaders take their partitions back once their
// uplinks have worked for DrainBackAfter.
func TestDrainersFollowUplinks(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.stream("s", 30, 3, 2)
	policy, l := DefaultPolicy(), uplinks{}
	step := func(name string, moves int, want ...int) {
		t.Helper()
		made, by := settleDrains(t, s, l), drains(s)
		if made != moves {
			t.Errorf("%s: %d moves, want %d", name, made, moves)
		}
		for i, n := range want {
			if got := by[metadata.NodeID(i+1)]; got < n-1 || got > n+1 || (n == 0 && got != 0) {
				t.Errorf("%s: drained by %v, want %v", name, by, want)
			}
		}
	}
	step("no uplink is known", 0, 10, 10, 10)
	l.set(UplinkDown, time.Hour, 1, 2, 3)
	step("no gateway has an uplink", 0, 10, 10, 10)
	l.set(UplinkUp, policy.DrainAfter-1, 1)
	step("a has had an uplink for DrainAfter-1", 0, 10, 10, 10)
	l.set(UplinkUp, time.Hour, 1)
	l.set(UplinkDown, policy.DrainAfter-1, 2)
	step("b has had none for DrainAfter-1", 10, 20, 10, 0)
	l.set(UplinkDown, policy.DrainAfter, 2)
	step("only a has an uplink", 10, 30, 0, 0)
	l.set(UplinkDown, time.Hour, 1)
	step("a has lost it", 0, 30, 0, 0)
	l.set(UplinkUp, policy.DrainAfter, 2, 3)
	step("b and c have uplinks", 30, 0, 15, 15)
	l.set(UplinkUp, policy.DrainBackAfter-1, 1, 2, 3)
	step("all have uplinks", 0, 0, 15, 15)
	l.set(UplinkUp, policy.DrainBackAfter, 1, 2, 3)
	if by := drains(s); settleDrains(t, s, l) == 0 || by[1] != 0 {
		t.Errorf("drained by %v, want no partition drained by 1 yet", by)
	}
	step("all have had uplinks for DrainBackAfter", 0, 10, 10, 10)
}

// After an outage, the gateways reconnect to the upstream one by one. No drainer changes.
func TestDrainersAfterOutage(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.stream("s", 9, 3, 2)
	policy := DefaultPolicy()
	for at := time.Duration(0); at < 2*policy.DrainBackAfter; at += time.Second {
		l := uplinks{}
		for n := range metadata.NodeID(3) {
			if back := time.Duration(n) * (policy.DrainAfter - time.Second) / 2; at < back {
				l.set(UplinkDown, time.Hour+at, n+1)
			} else {
				l.set(UplinkUp, at-back, n+1)
			}
		}
		if due := assignments(s, l); len(due) > 0 {
			t.Fatalf("%s after the outage: %d partitions change drainers, want none", at, len(due))
		}
	}
}

// An evacuated gateway stops draining on behalf of others.
func TestDrainersLeaveEvacuated(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.stream("s", 3, 3, 2)
	l := uplinks{}
	l.set(UplinkDown, time.Hour, 1)
	l.set(UplinkUp, time.Hour, 2, 3)
	settleDrains(t, s, l)
	s.do(metadata.Change{Evacuate: &metadata.Evacuate{Node: 2, On: true}})
	settleDrains(t, s, l)
	if by := drains(s); by[3] != 3 {
		t.Fatalf("drained by %v, want all 3 partitions drained by 3", by)
	}
}

// TestDrainersRandomly randomly changes uplinks, restarts gateways and removes them from ISRs, and applies
// some decisions late. After each change, site.apply checks that every partition has one drainer, which is in
// sync. In the end, every drainer must have an uplink if any in-sync gateway has one.
func TestDrainersRandomly(t *testing.T) {
	testsize.SkipIfShort(t)
	policy, moves, rejected := DefaultPolicy(), 0, 0
	for seed := range uint64(20) {
		r := rand.New(rand.NewPCG(seed, 1))
		s := newSite(t, "a", "b", "c", "d", "e")
		s.stream("s", 12, 3, 2)
		l := uplinks{}
		var late []metadata.Change
		for range 120 {
			n := metadata.NodeID(r.IntN(5) + 1)
			l.set(Uplink(r.IntN(3)), time.Duration(r.Int64N(int64(2*policy.DrainBackAfter))), n)
			disturb(s, r, n)
			due := assignments(s, l)
			if len(due) > policy.MaxDrainers {
				t.Fatalf("%d moves at once, want at most %d", len(due), policy.MaxDrainers)
			}
			if r.IntN(4) == 0 { // apply this decision one round later
				late, due = due, late
			}
			for _, c := range due {
				if made := s.apply(c); made.Error == "" {
					moves++
				} else {
					rejected++
				}
			}
		}
		checkSettled(t, seed, s, l)
	}
	if moves < 300 || rejected < 50 {
		t.Fatalf("%d moves and %d rejected ones; want at least 300 and 50, or this test proves little", moves, rejected)
	}
}

// disturb makes a random change to a gateway or a partition.
func disturb(s *site, r *rand.Rand, n metadata.NodeID) {
	m := s.img.Members[n]
	id := part("s", int32(r.IntN(12)))
	switch p := s.img.Partition(id); r.IntN(5) {
	case 0:
		s.fence(n)
	case 1:
		s.start(m.Name)
	case 2:
		s.catchUp()
	case 3:
		if len(p.ISR) > 1 && p.Leader != metadata.NoNode {
			s.apply(s.alter(id, p.Leader))
		}
	case 4:
		s.apply(metadata.Change{Elect: &metadata.Elect{Partition: id, Node: n, PartitionEpoch: AnyEpoch}})
	}
}

// checkSettled checks the drainers after a long quiet period.
func checkSettled(t *testing.T, seed uint64, s *site, l uplinks) {
	t.Helper()
	for n, one := range l {
		one.UplinkFor = time.Hour
		l[n] = one
	}
	made := settleDrains(t, s, l)
	if n := countPartitions(s.img); made > n {
		t.Errorf("seed %d: %d moves, want at most %d", seed, made, n)
	}
	forEachPartition(s.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		n, _, _ := s.img.Drainer(id)
		if l[p.Leader].Uplink == UplinkUp && n != p.Leader {
			t.Errorf("seed %d: %s is drained by %d, although its leader %d has an uplink", seed, id, n, p.Leader)
		}
		for _, other := range p.ISR {
			if l[n].Uplink == UplinkDown && l[other].Uplink == UplinkUp && !s.img.Members[other].Fenced {
				t.Errorf("seed %d: %s is drained by %d, which has no uplink, and %d has one: %s", seed, id, n, other, fmt.Sprintf("%+v", p))
			}
		}
	})
}

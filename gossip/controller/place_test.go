package controller

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"cistern/gossip/metadata"
)

func gateways(n int, f func(m *metadata.Member)) []metadata.Member {
	var out []metadata.Member
	for i := range n {
		m := metadata.Member{ID: metadata.NodeID(i + 1), Name: fmt.Sprintf("gw-%d", i+1)}
		if f != nil {
			f(&m)
		}
		out = append(out, m)
	}
	return out
}

// Every gateway applies a placement on its own, so all versions and architectures must compute the same scores.
func TestScoreIsStable(t *testing.T) {
	const want uint64 = 0xa153e5e176ff765d
	if got := scoreFor(part("mqtt", 7), &metadata.Member{Name: "gw-1"}).hash; got != want {
		t.Errorf("got %#x, want %#x", got, want)
	}
}

func TestPlaceAfterJoin(t *testing.T) {
	members := gateways(16, nil)
	moved, onto := 0, map[metadata.NodeID]int{}
	const partitions = 1024
	for i := range int32(partitions) {
		before, after := Place(members[:15], part("s", i), 3), Place(members, part("s", i), 3)
		for _, n := range without(after, before...) {
			moved++
			onto[n]++
		}
	}
	if len(onto) != 1 || onto[16] == 0 {
		t.Fatalf("replicas moved to %v, want only the new gateway", onto)
	}
	if share := partitions * 3 / 16; moved < share*8/10 || moved > share*12/10 {
		t.Fatalf("%d replicas moved, want about %d", moved, share)
	}
}

func TestPlaceByZone(t *testing.T) {
	for zones, want := range map[int]int{1: 1, 2: 2, 3: 3, 5: 3} {
		members := gateways(10, func(m *metadata.Member) { m.Zone = fmt.Sprint(int(m.ID) % zones) })
		for i := range int32(100) {
			var seen []string
			for _, n := range Place(members, part("s", i), 3) {
				if z := members[n-1].Zone; !slices.Contains(seen, z) {
					seen = append(seen, z)
				}
			}
			if len(seen) != want {
				t.Fatalf("%d zones: the replicas of s/%d are in %v, want %d zones", zones, i, seen, want)
			}
		}
	}
	if got := Place(gateways(2, nil), s0, 5); len(got) != 2 {
		t.Fatalf("5 replicas on 2 gateways: placed on %v, want both", got)
	}
	if got := Place(nil, s0, 3); len(got) != 0 {
		t.Fatalf("without gateways: placed on %v, want none", got)
	}
}

// Replica and leadership counts differ by at most one or two between gateways.
func TestBalance(t *testing.T) {
	var names []string
	for i := range 16 {
		names = append(names, fmt.Sprintf("gw-%d", i))
	}
	s := newSite(t, names...)
	s.stream("s", 200, 3, 2)
	s.stream("t", 56, 3, 2)
	s.wantBalance(16*3, 0.02, 1)
}

// wantBalance checks that each gateway has share replicas, within a relative tolerance of slack, and that the
// gateways' preferred-leader counts differ by at most leads+1.
func (s *site) wantBalance(share float64, slack float64, leads int) {
	s.t.Helper()
	pl := newPlacement(s.img, membersByID(s.img, func(*metadata.Member) bool { return true }), 0)
	least, most := math.MaxInt, 0
	for _, m := range pl.members {
		if n := float64(pl.replicas[m.ID]); math.Abs(n-share) > share*slack+1 {
			s.t.Errorf("%s has %v replicas, want about %v", m.Name, n, share)
		}
		least, most = min(least, pl.leads[m.ID]), max(most, pl.leads[m.ID])
	}
	if most-least > leads+1 {
		s.t.Errorf("gateways are preferred by %d to %d partitions, want a difference of at most %d", least, most, leads+1)
	}
}

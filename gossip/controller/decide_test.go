package controller

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/metadata"
)

func TestDecideFences(t *testing.T) {
	s := newSite(t, "a", "b", "c", "d")
	s.stream("s", 1, 3, 2)
	p := DefaultPolicy()
	p.FenceAfter = time.Second
	live := []Liveness{
		{Name: "a", Alive: false, For: time.Second},
		{Name: "b", Alive: false, For: time.Second - 1},
		{Name: "c", Alive: true, For: time.Hour, Unregistered: p.RegisterWithin},
		// d is not listed, and there is no gateway x.
		{Name: "x", Alive: false, For: time.Hour},
	}
	due := Decide(time.UnixMilli(7), s.img, live, p)
	if len(due) != 2 || due[0].Fence == nil || due[1].Fence == nil {
		t.Fatalf("got %+v, want two fences", due)
	}
	if diff := cmp.Diff([]metadata.NodeID{1, 3}, []metadata.NodeID{due[0].Fence.Node, due[1].Fence.Node}); diff != "" {
		t.Fatalf("fenced nodes (-want +got):\n%s", diff)
	}
	if due[0].At != 7 {
		t.Fatalf("got a fence at time %d, want 7", due[0].At)
	}
	for _, c := range due {
		s.do(c)
	}
	if s.img.Members[1].FencedAt != 7 {
		t.Fatalf("gateway a was fenced at %d, want 7", s.img.Members[1].FencedAt)
	}
	if due := Decide(time.UnixMilli(8), s.img, live, p); len(due) != 0 {
		t.Fatalf("after the fences: got %+v, want no change", due)
	}
}

// A gateway with a new disk can't register until its old incarnation is fenced. Decide fences it even though
// the gateway is alive.
func TestDecideFencesForNewDisk(t *testing.T) {
	s := newThreeNodeSite(t)
	r := s.registration("a")
	r.StoreID = "card-new"
	s.rejected(metadata.Change{Register: r}, metadata.ErrNotAllowed)
	live := s.alive(time.Hour)
	for i := range live {
		if live[i].Name == "a" {
			live[i].Unregistered = time.Minute
		}
	}
	for _, c := range Decide(time.UnixMilli(0), s.img, live, DefaultPolicy()) {
		s.do(c)
	}
	s.do(metadata.Change{Register: r})
}

// Two gateways join a one-node site. Streams with the default configuration get replicas on them, and
// min_insync stays 1 until those have caught up.
func TestDecideAddsReplicas(t *testing.T) {
	s := newSite(t, "a")
	s.stream("s", 2, 0, 0)
	s.stream("one", 1, 1, 0)
	s.start("b")
	s.start("c")
	for _, c := range Decide(time.UnixMilli(0), s.img, s.alive(0), DefaultPolicy()) {
		s.do(c)
	}
	config := s.img.Streams["s"].Config
	p := s.img.Partition(s0)
	if len(p.Replicas) != 3 || MinInsync(config, p.Settled()) != 1 {
		t.Fatalf("got %+v, want 3 replicas and min_insync 1", p)
	}
	s.decide(0)
	p = s.img.Partition(s0)
	if len(p.ISR) != 3 || MinInsync(config, p.Settled()) != 2 {
		t.Fatalf("got %+v, want 3 in-sync replicas and min_insync 2", p)
	}
	if p := s.img.Partition(part("one", 0)); len(p.Replicas) != 1 {
		t.Fatalf("stream \"one\": got %+v, want 1 replica", p)
	}
	s.decide(time.Hour) // moves leaderships
	s.wantBalance(7./3, 0.5, 0)
}

func TestDecideChangesNumberOfReplicas(t *testing.T) {
	s := newSite(t, "a", "b", "c", "d", "e")
	s.stream("s", 4, 5, 2)
	for _, n := range []int{2, 4, 1} {
		c := s.img.Streams["s"].Config
		c.Replicas, c.MinInsync = n, 1
		s.do(metadata.Change{PutStream: &metadata.PutStream{Config: c, Alter: true}})
		s.decide(time.Hour)
		forEachPartition(s.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
			if len(p.Replicas) != n || len(p.ISR) != n {
				t.Errorf("%s: %+v, want %d replicas", id, p, n)
			}
		})
	}
}

// The replicas of a dead gateway are replaced after ReplaceAfter, and few other replicas move.
func TestDecideReplacesDeadGateway(t *testing.T) {
	s := newSite(t, "a", "b", "c", "d", "e")
	s.stream("s", 20, 3, 2)
	s.decide(0, 1) // fenced
	before := deepClone(s.img)
	if due := s.decide(DefaultPolicy().ReplaceAfter-1, 1); slices.ContainsFunc(due, func(c metadata.Change) bool {
		return c.Reassign != nil && len(without(c.Reassign.Replicas, before.Partition(c.Reassign.Partition).Replicas...)) > 0
	}) {
		t.Fatalf("replicas were added before ReplaceAfter: %+v", due)
	}
	s.decide(DefaultPolicy().ReplaceAfter, 1)
	lost, added := 0, 0
	forEachPartition(s.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		old := before.Partition(id)
		if old.IsReplica(1) {
			lost++
		}
		added += len(without(p.Replicas, old.Replicas...))
		if p.IsReplica(1) || len(p.ISR) != 3 {
			t.Errorf("%s: got %+v, want 3 in-sync replicas without gateway 1", id, p)
		}
	})
	if added < lost || added > lost+2 { // up to two more moves rebalance the site
		t.Errorf("%d replicas added, want %d to %d", added, lost, lost+2)
	}
}

// With three gateways and three replicas, a dead gateway keeps its replicas.
func TestDecideKeepsReplicasWithoutSpareGateway(t *testing.T) {
	s := newThreeNodeSite(t)
	s.decide(time.Hour, 3)
	if p := s.img.Partition(s0); len(p.Replicas) != 3 || MinInsync(s.img.Streams["s"].Config, p.Settled()) != 2 {
		t.Fatalf("got %+v, want 3 replicas and min_insync 2", p)
	}
}

func TestDecideLimitsMoves(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.stream("s", 30, 3, 2)
	s.start("d")
	for range 5 { // the followers don't catch up
		for _, c := range Decide(time.UnixMilli(0), s.img, s.alive(time.Hour), DefaultPolicy()) {
			s.do(c)
		}
	}
	moving := 0
	forEachPartition(s.img, func(_ metadata.PartitionID, p *metadata.PartitionState) { moving += len(p.Adding) })
	if moving != DefaultPolicy().MaxMoves {
		t.Fatalf("%d replicas are being added, want %d", moving, DefaultPolicy().MaxMoves)
	}
	p := DefaultPolicy()
	p.MaxChanges = 1
	if n := len(Decide(time.UnixMilli(0), siteWithNewGateway(t).img, siteWithNewGateway(t).alive(time.Hour), p)); n != 1 {
		t.Fatalf("%d changes, want 1", n)
	}
}

// siteWithNewGateway returns a site whose gateway d has no replicas yet.
func siteWithNewGateway(t *testing.T) *site {
	s := newSite(t, "a", "b", "c")
	s.stream("s", 30, 3, 2)
	s.start("d")
	return s
}

// A new gateway gets its fair share of replicas and leaderships. No replica moves between the other gateways.
func TestDecideBalancesNewGateway(t *testing.T) {
	s := siteWithNewGateway(t)
	if due := s.decide(time.Minute); len(due) != 0 {
		t.Fatalf("got %+v before RebalanceAfter, want no changes", due)
	}
	before := deepClone(s.img)
	s.decide(time.Hour)
	moved := 0
	forEachPartition(s.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		added := without(p.Replicas, before.Partition(id).Replicas...)
		moved += len(added)
		if len(added) > 1 || (len(added) == 1 && added[0] != 4) {
			t.Errorf("%s: replicas were added at %v, want only gateway 4", id, added)
		}
	})
	if share := 90 / 4; moved > share || moved < share*9/10 {
		t.Fatalf("%d replicas moved, want about %d", moved, share)
	}
	s.wantBalance(90./4, 0.13, 1)
}

func TestDecideUsesNewZone(t *testing.T) {
	s := newSite(t, "a@hall", "b@hall", "c@hall")
	s.stream("s", 6, 2, 1)
	s.start("d@roof")
	s.decide(time.Hour)
	forEachPartition(s.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if !p.IsReplica(4) || len(p.ISR) != 2 {
			t.Errorf("%s has all replicas in one zone: %+v", id, p)
		}
	})
}

// A gateway with a slow disk loses its leaderships, unless all gateways have slow disks. It gets them back
// once its disk is fast again.
func TestDecideMovesLeadersFromSlowDisk(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.stream("s", 6, 3, 2)
	for _, step := range []struct {
		slow []metadata.NodeID
		want int // number of partitions that a leads
	}{{nil, 2}, {[]metadata.NodeID{1}, 0}, {[]metadata.NodeID{1, 2, 3}, 0}, {nil, 2}, {[]metadata.NodeID{1, 2, 3}, 2}} {
		s.slow = step.slow
		s.decide(time.Hour)
		leads := 0
		forEachPartition(s.img, func(_ metadata.PartitionID, p *metadata.PartitionState) {
			if p.Leader == 1 {
				leads++
			}
		})
		if leads != step.want {
			t.Errorf("slow disks: %v: a leads %d partitions, want %d", step.slow, leads, step.want)
		}
	}
}

// A disk that is failing now is worse than one that stalled a minute ago.
func TestDecideMovesLeadersFromFailingDisk(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.stream("s", 1, 3, 2)
	s.slow = []metadata.NodeID{1, 2, 3}
	leader, live := s.img.Partition(s0).Leader, s.alive(time.Hour)
	live[leader-1].Disk = DiskFailing
	for _, c := range Decide(time.UnixMilli(0), s.img, live, DefaultPolicy()) {
		s.do(c)
	}
	if s.img.Partition(s0).Leader == leader {
		t.Errorf("gateway %d still leads", leader)
	}
}

// A bridge's reader is replaced if its disk fails, unless all other disks are failing too.
func TestDecideMovesBridgeFromFailingDisk(t *testing.T) {
	s := newSite(t)
	for _, name := range []string{"a", "b"} {
		r := s.registration(name)
		r.Bridges = []string{"mosquitto"}
		s.do(metadata.Change{Register: r})
		s.decide(0)
	}
	for _, step := range []struct {
		a, b Disk
		want metadata.NodeID
	}{{DiskStalling, DiskHealthy, 1}, {DiskFailing, DiskFailing, 1}, {DiskFailing, DiskStalling, 2}, {DiskHealthy, DiskStalling, 2},
		{DiskSlow, DiskSlow, 2}, {DiskSlow, DiskFailing, 1}} {
		live := s.alive(0)
		live[0].Disk, live[1].Disk = step.a, step.b
		for _, c := range Decide(time.UnixMilli(0), s.img, live, DefaultPolicy()) {
			s.do(c)
		}
		if got := s.img.Bridges["mosquitto"]; got != step.want {
			t.Fatalf("%+v: gateway %d reads the bridge", step, got)
		}
	}
}

func TestDecideBridges(t *testing.T) {
	s := newSite(t, "a")
	reader := func(name string) {
		r := s.registration(name)
		r.Bridges = []string{"mosquitto"}
		s.do(metadata.Change{Register: r})
	}
	reader("b")
	s.decide(0)
	if s.img.Bridges["mosquitto"] != 2 {
		t.Fatalf("bridges are read by %v, want gateway 2", s.img.Bridges)
	}
	for i := range 6 {
		reader(fmt.Sprint("r", i))
	}
	if due := s.decide(0); len(due) != 0 {
		t.Fatalf("got %+v, want the live gateway to keep the bridge", due)
	}
	s.decide(0, 2)
	next := s.img.Bridges["mosquitto"]
	if next < 3 {
		t.Fatalf("after the death of gateway 2: bridges are read by %v, want another gateway that has the bridge", s.img.Bridges)
	}
	s.registerAgain("b") // registers without bridges
	s.do(metadata.Change{Evacuate: &metadata.Evacuate{Node: next, On: true}})
	s.decide(0)
	if n := s.img.Bridges["mosquitto"]; n == next || n < 3 {
		t.Fatalf("the bridge is read by %d, want a gateway other than %d, which is evacuated", n, next)
	}
	for i := range 6 {
		s.start(fmt.Sprint("r", i)) // no gateway is configured with the bridge anymore
	}
	s.decide(0)
	if len(s.img.Bridges) != 0 {
		t.Fatalf("bridges are read by %v, want none", s.img.Bridges)
	}
}

// One of sixteen gateways is removed and another joins. Only their share of the replicas moves.
func TestDecideWithSixteenGateways(t *testing.T) {
	var names []string
	for i := range 16 {
		names = append(names, fmt.Sprintf("gw-%d@zone-%d", i, i%4))
	}
	s := newSite(t, names...)
	s.stream("s", 64, 3, 2)
	kept := 0
	forEachPartition(s.img, func(_ metadata.PartitionID, p *metadata.PartitionState) {
		if p.IsReplica(5) {
			kept++
		}
	})
	before := deepClone(s.img)
	s.decide(time.Hour, 5)
	moved := func() (n int) {
		forEachPartition(s.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
			n += len(without(p.Replicas, before.Partition(id).Replicas...))
		})
		return n
	}
	if n := moved(); n < kept || n > kept+3 {
		t.Fatalf("%d replicas added, want %d to %d", n, kept, kept+3)
	}
	s.do(metadata.Change{RemoveMember: &metadata.RemoveMember{Node: 5}})
	before = deepClone(s.img)
	s.start("gw-16@zone-0")
	s.decide(time.Hour)
	if n := moved(); n < 9 || n > 14 {
		t.Fatalf("%d replicas moved to the new gateway, want about 12", n)
	}
	s.wantBalance(12, 0.15, 1)
}

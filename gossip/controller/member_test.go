package controller

import (
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/gossip/metadata"
)

func TestSecondFormIsIgnored(t *testing.T) {
	s := newSite(t)
	s.do(metadata.Change{Form: &metadata.Form{Site: "one"}})
	s.do(metadata.Change{Form: &metadata.Form{Site: "two"}})
	if s.img.Site != "one" {
		t.Fatalf("the site is %q, want \"one\"", s.img.Site)
	}
}

func TestRegisterIncarnations(t *testing.T) {
	s := newSite(t, "a", "b")
	for _, x := range []struct {
		event       string
		do          func() metadata.Result
		node        metadata.NodeID
		incarnation uint64
	}{
		{"repeated", func() metadata.Result { return s.registerAgain("a") }, 1, 1},
		{"restarted", func() metadata.Result { return s.start("a") }, 1, 2},
		{"new gateway", func() metadata.Result { return s.start("c") }, 3, 1},
		{"alive again after a fence", func() metadata.Result { s.fence(1); return s.registerAgain("a") }, 1, 3},
	} {
		if r := x.do(); r.Node != x.node || r.Incarnation != x.incarnation {
			t.Errorf("%s: %+v, want node %d, incarnation %d", x.event, r, x.node, x.incarnation)
		}
	}
	m := s.img.Members[1]
	if m.Fenced || m.FencedAt != 0 || m.Address != "a:7072" {
		t.Fatalf("got %+v, want a gateway at a:7072 that is not fenced", m)
	}
}

// A gateway with a new disk can register once its old incarnation is fenced. It leaves every ISR, since its
// disk is empty.
func TestRegisterWithNewDisk(t *testing.T) {
	s := newThreeNodeSite(t)
	r := s.registration("a")
	r.StoreID = "card-new"
	s.rejected(metadata.Change{Register: r}, metadata.ErrNotAllowed)
	s.fence(1)
	s.do(metadata.Change{Register: r})
	s.want(s0, "2/1 [1 2 3] [2 3]")
	s.catchUp()
	s.want(s0, "2/1 [1 2 3] [1 2 3]")
}

// An Unclean registration is retried because its response was lost. It removes the gateway from ISRs only
// once.
func TestRepeatedUncleanRegistration(t *testing.T) {
	s := newThreeNodeSite(t)
	r := s.registration("a")
	r.Unclean = true
	s.do(metadata.Change{Register: r})
	s.want(s0, "2/1 [1 2 3] [2 3]")
	s.catchUp()
	s.fence(2)
	s.fence(3)
	s.want(s0, "1/2 [1 2 3] [1]")
	if res := s.do(metadata.Change{Register: r}); res.Incarnation != 2 {
		t.Fatalf("got %+v, want incarnation 2", res)
	}
	s.want(s0, "1/2 [1 2 3] [1]")

	// The same process registers again with Unclean, because its disk has since lost records.
	s = newThreeNodeSite(t)
	r = s.registration("a")
	s.do(metadata.Change{Register: r})
	again := *r
	again.Unclean = true
	if res := s.do(metadata.Change{Register: &again}); res.Incarnation != 3 || s.img.Partition(s0).InISR(1) {
		t.Fatalf("got %+v, %+v, want incarnation 3 and a not in sync", res, s.img.Partition(s0))
	}
}

// The last in-sync replica registers with Unclean, and later with a new disk.
func TestUncleanThenNewDisk(t *testing.T) {
	s := newSite(t, "a")
	s.stream("s", 1, 1, 1)
	r := s.registration("a")
	r.Unclean = true
	s.do(metadata.Change{Register: r})
	s.fence(1)
	r = s.registration("a")
	r.StoreID = "card-new"
	s.do(metadata.Change{Register: r})
	if p := s.img.Partition(s0); p.Leader != metadata.NoNode {
		t.Fatalf("got %+v, want no leader", p)
	}
	s.do(metadata.Change{Elect: &metadata.Elect{Partition: s0, Node: 1, PartitionEpoch: AnyEpoch, Unclean: true}})
	s.want(s0, "1/2 [1] [1]")
}

func TestEvacuate(t *testing.T) {
	s := newThreeNodeSite(t)
	evacuate := func(n metadata.NodeID, on bool) {
		t.Helper()
		s.do(metadata.Change{Evacuate: &metadata.Evacuate{Node: n, On: on}})
	}
	evacuate(1, true)
	s.want(s0, "2/1 [1 2 3] [1 2 3]")
	evacuate(1, true)
	evacuate(2, true)
	s.want(s0, "3/2 [1 2 3] [1 2 3]")
	s.fence(3) // only evacuated gateways are left
	s.want(s0, "1/3 [1 2 3] [1 2]")
	s.registerAgain("c")
	s.catchUp()
	if due := s.decide(time.Second); len(due) != 1 || due[0].Elect == nil || due[0].Elect.Node != 3 {
		t.Fatalf("got %+v, want the election of c", due)
	}
	evacuate(1, false)
	evacuate(2, false)
	s.want(s0, "3/4 [1 2 3] [1 2 3]") // Decide moves the leaderships back later
}

// The leader has restarted, and an evacuated gateway has records that it lacks. The leader therefore asks for
// that gateway to be elected, and leads again once it has those records.
func TestEvacuatedGatewayLeadsBriefly(t *testing.T) {
	s := newThreeNodeSite(t)
	for _, n := range []metadata.NodeID{2, 3} {
		s.do(metadata.Change{Evacuate: &metadata.Evacuate{Node: n, On: true}})
	}
	s.want(s0, "1/0 [1 2 3] [1 2 3]")
	s.do(metadata.Change{Elect: &metadata.Elect{Partition: s0, Node: 3, PartitionEpoch: AnyEpoch}})
	s.want(s0, "3/1 [1 2 3] [1 2 3]")
	if due := s.decide(time.Second); len(due) != 1 || due[0].Elect == nil || due[0].Elect.Node != 1 {
		t.Fatalf("got %+v, want the election of a", due)
	}
}

func TestRemoveMember(t *testing.T) {
	s := newSite(t, "a", "b", "c", "d")
	s.stream("s", 8, 3, 2)
	s.do(metadata.Change{Register: func() *metadata.Register { r := s.registration("b"); r.Bridges = []string{"mosquitto"}; return r }()})
	s.do(metadata.Change{AssignBridge: &metadata.AssignBridge{Bridge: "mosquitto", Node: 2}})
	s.fence(2)
	s.do(metadata.Change{RemoveMember: &metadata.RemoveMember{Node: 2}})
	forEachPartition(s.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if len(p.Replicas) != 3 || p.IsReplica(2) || MinInsync(s.img.Streams["s"].Config, p.Settled()) != 2 {
			t.Errorf("%s: got %+v, want 3 replicas without gateway 2, and min_insync 2", id, p)
		}
	})
	if len(s.img.Bridges) != 0 {
		t.Fatal("a removed gateway still reads a bridge")
	}
	s.catchUp()
	s.fence(3)
	s.do(metadata.Change{RemoveMember: &metadata.RemoveMember{Node: 3}}) // no gateway is left to take a replacement replica
	forEachPartition(s.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if len(p.Replicas) != 2 || len(p.ISR) != 2 {
			t.Errorf("%s: got %+v, want 2 in-sync replicas", id, p)
		}
	})
	s.fence(1)
	s.fence(4)
	r := s.rejected(metadata.Change{RemoveMember: &metadata.RemoveMember{Node: 4}}, metadata.ErrNotAllowed)
	if !strings.Contains(r.Detail, "s/0, s/1") || !strings.Contains(r.Detail, "and others") {
		t.Fatalf("got %q, want the names of some partitions", r.Detail)
	}
}

// Gateways are removed while their replicas are being replaced.
func TestRemoveDuringReassignment(t *testing.T) {
	s := newSite(t, "a", "b", "c", "d")
	s.stream("s", 1, 2, 1)
	s.setReplicas(s0, 1, 2)
	s.do(metadata.Change{Reassign: &metadata.Reassign{Partition: s0, PartitionEpoch: AnyEpoch, Replicas: []metadata.NodeID{3, 4}}})
	s.want(s0, "1/0 [3 4 1 2] [1 2]")
	s.do(s.alter(s0, 1, 2, 3))
	s.fence(1)
	s.fence(2)
	for _, n := range []metadata.NodeID{1, 2} {
		s.do(metadata.Change{RemoveMember: &metadata.RemoveMember{Node: n}})
	}
	p := s.img.Partition(s0)
	if !slices.Equal(p.Replicas, []metadata.NodeID{3, 4}) || p.Leader != 3 || p.Settled() != 1 {
		t.Fatalf("got %+v, want replicas 3 and 4, leader 3, and 1 settled", p)
	}
	s.catchUp()
	if p := s.img.Partition(s0); len(p.ISR) != 2 || p.Settled() != 2 {
		t.Fatalf("got %+v, want 2 in-sync replicas, both settled", p)
	}
}

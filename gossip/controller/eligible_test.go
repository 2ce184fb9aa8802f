package controller

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
)

func (s *site) wantELR(id metadata.PartitionID, want ...metadata.NodeID) {
	s.t.Helper()
	if p := s.img.Partition(id); !slices.Equal(p.ELR, want) {
		s.t.Fatalf("%s has the ELR %v, want %v: %+v", id, p.ELR, want, p)
	}
}

func (s *site) alterStream(name string, change func(*metadata.StreamConfig)) {
	s.t.Helper()
	c := s.img.Streams[name].Config
	change(&c)
	s.do(metadata.Change{PutStream: &metadata.PutStream{Config: c, Alter: true}})
}

// wantAvailable checks that every partition has a leader and min_insync replicas in sync.
func (s *site) wantAvailable(history string) {
	s.t.Helper()
	forEachPartition(s.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if need := MinInsync(s.img.Streams[id.Stream].Config, p.Settled()); p.Leader == metadata.NoNode || len(p.ISR) < need || p.Unclean > 0 {
			s.t.Fatalf("%s: %s is %+v, want a leader and %d replicas in sync", history, id, p, need)
		}
	})
}

// A site is shut down in any order, and then any one of three gateways, or any two of five, stay down.
func TestShutdownInAnyOrder(t *testing.T) {
	for seed := range uint64(80) {
		r := rand.New(rand.NewPCG(seed, 0))
		names := []string{"a", "b", "c", "d", "e"}[:3+2*(seed%2)]
		s := newSite(t, names...)
		s.stream("s", 2, len(names), 0)
		s.stream(metadata.TablePrefix+"users", 1, 0, 0)
		for _, i := range r.Perm(len(names)) {
			s.fence(metadata.NodeID(i + 1))
		}
		var dead []metadata.NodeID
		for k, i := range r.Perm(len(names)) {
			if k < len(names)/2 {
				dead = append(dead, metadata.NodeID(i+1))
			} else {
				s.start(names[i])
			}
		}
		s.decide(time.Second, dead...)
		s.wantAvailable("after a shutdown")
	}
}

// Gateway 2 is eligible, gateway 1 is the last in-sync replica, and both are down.
func TestEligibilityEnds(t *testing.T) {
	register := func(change func(*metadata.Register)) func(*site) {
		return func(s *site) {
			r := s.registration("b")
			change(r)
			s.do(metadata.Change{Register: r})
		}
	}
	alter := func(change func(*metadata.StreamConfig)) func(*site) {
		return func(s *site) { s.alterStream("s", change) }
	}
	for name, c := range map[string]struct {
		do       func(*site)
		eligible bool
	}{
		"restart":           {register(func(*metadata.Register) {}), true},
		"higher min_insync": {alter(func(c *metadata.StreamConfig) { c.MinInsync = 3 }), true},
		"lost records":      {register(func(r *metadata.Register) { r.Unclean = true }), false},
		"new disk":          {register(func(r *metadata.Register) { r.StoreID = "new" }), false},
		"restored disk":     {register(func(r *metadata.Register) { r.Restored = true }), false},
		"min_insync 1":      {alter(func(c *metadata.StreamConfig) { c.MinInsync = 1 }), false},
		"acks leader":       {alter(func(c *metadata.StreamConfig) { c.Acks = metadata.AcksLeader }), false},
		"removal":           {func(s *site) { s.do(metadata.Change{RemoveMember: &metadata.RemoveMember{Node: 2}}) }, false},
		"unclean election": {func(s *site) {
			s.start("c")
			s.do(metadata.Change{Elect: &metadata.Elect{Partition: s0, Node: 3, PartitionEpoch: AnyEpoch, Unclean: true}})
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := newThreeNodeSite(t)
			s.fence(3)
			s.wantELR(s0)
			s.fence(2)
			s.fence(1)
			s.wantELR(s0, 2)
			c.do(s)
			if c.eligible {
				s.wantELR(s0, 2)
			} else {
				s.wantELR(s0)
			}
		})
	}
}

func TestIncompleteFollowerIsNotEligible(t *testing.T) {
	s := newThreeNodeSite(t)
	shrink := s.alter(s0, 1)
	shrink.AlterPartition.Incomplete = []metadata.NodeID{2}
	s.do(shrink)
	s.wantELR(s0, 3)
	s.do(s.alter(s0, 1, 2))
	s.wantELR(s0)
}

// The eligible replica reports a loss between Decide and Apply.
func TestEligibleReplicaRegistersAgain(t *testing.T) {
	s := newThreeNodeSite(t)
	for _, n := range []metadata.NodeID{3, 2, 1} {
		s.fence(n)
	}
	s.start("b")
	election, _ := ElectEligible(s.img, s0)
	r := s.registration("b")
	r.Unclean = true
	s.do(metadata.Change{Register: r})
	s.rejected(election, metadata.ErrStaleIncarnation)
}

func TestEligibleReplicaWaitsForReturningLeader(t *testing.T) {
	s := newThreeNodeSite(t)
	for _, n := range []metadata.NodeID{3, 2, 1} {
		s.fence(n)
	}
	s.start("b")
	s.decide(time.Second, 3)
	s.want(s0, "-1/1 [1 2 3] [1]")
	s.decide(DefaultPolicy().RegisterWithin, 3)
	s.want(s0, "2/2 [1 2 3] [2]")
	s.wantELR(s0, 1)
}

// The only in-sync replica is alive, but its disk has failed, so no follower can catch up.
func TestEligibleReplicaReplacesStalledLeader(t *testing.T) {
	s := newThreeNodeSite(t)
	s.fence(3)
	s.fence(2)
	s.start("b")
	s.slow = []metadata.NodeID{1}
	for range 2 {
		for _, c := range Decide(time.UnixMilli(1), s.img, s.alive(time.Second, 3), DefaultPolicy()) {
			s.do(c)
		}
	}
	s.want(s0, "2/1 [1 2 3] [1 2]")
}

// Two of five gateways fail at once. Partitions that had replicas on both get a new one long before
// ReplaceAfter.
func TestRescue(t *testing.T) {
	s := newSite(t, "a", "b", "c", "d", "e")
	s.stream("s", 30, 3, 0)
	s.fence(4)
	s.fence(5)
	short := 0
	forEachPartition(s.img, func(_ metadata.PartitionID, p *metadata.PartitionState) {
		if len(p.ISR) == 1 {
			short++
		}
	})
	if due := s.decide(time.Second, 4, 5); len(due) > 0 {
		t.Errorf("got %d changes after a second, want none", len(due))
	}
	if due := s.decide(DefaultPolicy().RescueAfter, 4, 5); len(due) != short || short <= DefaultPolicy().MaxMoves {
		t.Errorf("got %d changes for %d partitions below min_insync, want one each, and more than MovesMax", len(due), short)
	}
	s.wantAvailable("after two failures")
}

// A follower stays alive, but its disk fails. A partition that can't reach min_insync without it gets another replica.
func TestRescueFromFailingDisk(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.stream("s", 1, 2, 2)
	p := &s.img.Streams["s"].Partitions[0]
	p.Replicas, p.ISR, p.Leader = []metadata.NodeID{1, 2}, []metadata.NodeID{1}, 1
	live := s.alive(time.Second)
	for _, spare := range []Disk{DiskHealthy, DiskSlow} {
		live[1].Disk, live[2].Disk = DiskFailing, spare
		due := Decide(time.UnixMilli(0), s.img, live, DefaultPolicy())
		if len(due) != 1 || due[0].Reassign == nil || !slices.Equal(due[0].Reassign.Replicas, []metadata.NodeID{1, 3}) {
			t.Errorf("with disk state %d at gateway 3: got %+v, want one reassignment to gateways 1 and 3", spare, due)
		}
	}
}

// A stream is created during a shutdown, when only one gateway is still registered. That gateway then stays
// down.
func TestStreamCreatedWhileGatewaysAreDown(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.fence(1)
	s.fence(2)
	c := metadata.DefaultStreamConfig("s")
	s.do(metadata.Change{PutStream: &metadata.PutStream{Config: c}})
	if p := s.img.Partition(part("s", 0)); MinInsync(c, p.Settled()) != 2 {
		t.Errorf("got %+v, want three replicas, so that one gateway can't acknowledge records alone", p)
	}
	s.fence(3)
	s.start("a")
	s.start("b")
	s.decide(time.Minute, 3)
	s.wantAvailable("without the last gateway")
}

// With the default configuration, any two of five gateways may stay down after a shutdown, even the last two
// that were in sync.
func TestTwoOfFiveStayDown(t *testing.T) {
	s := newSite(t, "a", "b", "c", "d", "e")
	s.stream("s", 10, 0, 0)
	s.decide(time.Second)
	for _, n := range members(s.img) {
		s.fence(n)
	}
	for _, name := range []string{"a", "b", "c"} {
		s.start(name)
	}
	s.decide(time.Minute, 4, 5)
	s.wantAvailable("without the last two")
}

func TestMostComplete(t *testing.T) {
	type ends = map[metadata.NodeID]metadata.LogEnd
	p := &metadata.PartitionState{Replicas: []metadata.NodeID{1, 2, 3}}
	for name, c := range map[string]struct {
		ends ends
		want metadata.NodeID
	}{
		"no response":        {nil, metadata.NoNode},
		"more records":       {ends{1: {Epoch: 4, Offset: 10}, 2: {Epoch: 4, Offset: 11}}, 2},
		"later epoch":        {ends{1: {Epoch: 4, Offset: 90}, 3: {Epoch: 5, Offset: 11}}, 3},
		"equal":              {ends{2: {Epoch: 4, Offset: 10}, 3: {Epoch: 4, Offset: 10}}, 2},
		"new disk":           {ends{1: {Epoch: -1}, 2: {Epoch: 0, Offset: 1}}, 2},
		"everything expired": {ends{1: {Epoch: 4, Offset: 10}, 2: {Epoch: -1, Offset: 50}}, 2},
	} {
		if got := MostComplete(p, c.ends); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

// A replica is being moved while another is out of sync. The departing replica fails just after the new one
// has caught up, and the new one fails next. They are the only two with all acknowledged records.
func TestDepartingReplicaStaysEligible(t *testing.T) {
	s := newThreeNodeSite(t) // min_insync 2
	s.start("d")
	s.do(s.alter(s0, 1))
	s.fence(3)
	d := &decider{img: s.img, policy: DefaultPolicy()}
	d.reassign(s0, s.img.Partition(s0), []metadata.NodeID{4, 2, 3})
	s.do(d.changes[0])
	s.do(s.alter(s0, 1, 4))
	s.fence(1)
	s.want(s0, "4/1 [4 2 3 1] [4]")
	s.wantELR(s0, 1)

	s.fence(4)
	s.start("a")
	s.start("c")
	s.decide(time.Minute, 4)
	s.wantAvailable("without the new replica")

	s.start("d")
	s.catchUp()
	if p := s.img.Partition(s0); p.IsReplica(1) || len(p.Removing) > 0 {
		t.Errorf("got %+v, want the reassignment to be complete", p)
	}
}

// Of two new replicas, one catches up, acknowledges records with the leader, and fails. A second reassignment
// replaces it, and then the leader fails too.
func TestReplacedNewReplicaStaysEligible(t *testing.T) {
	s := newThreeNodeSite(t) // min_insync 2
	reassign := func(to ...metadata.NodeID) {
		d := &decider{img: s.img, policy: DefaultPolicy()}
		d.reassign(s0, s.img.Partition(s0), to)
		s.do(d.changes[0])
	}
	s.start("d")
	s.start("e")
	reassign(1, 4, 5)
	s.do(s.alter(s0, 1, 4))
	s.fence(4)
	s.wantELR(s0, 4)
	reassign(1, 2, 5)
	s.wantELR(s0, 4)

	s.fence(1)
	s.start("d")
	s.decide(time.Minute, 1)
	s.wantAvailable("without the old leader")
	if p := s.img.Partition(s0); p.IsReplica(4) {
		t.Errorf("got %+v, want the reassignment to be complete", p)
	}
}

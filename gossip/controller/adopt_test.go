package controller

import (
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
)

var adopted = part(metadata.AdoptedName(1, 2, "s"), 0)

// adoption returns the change by which gateway n offers an orphaned log with 200 undrained records.
func (s *site) adoption(n metadata.NodeID) metadata.Change {
	c := metadata.DefaultStreamConfig(adopted.Stream)
	c.MinInsync = 1
	return metadata.Change{Adopt: &metadata.Adopt{Node: n, Incarnation: s.img.Incarnation(n), Config: c, LeaderEpoch: 70_000,
		Cursors: [][]byte{{1}}, Backlogs: []int64{200}}}
}

// replaceDisk registers a gateway with an empty disk.
func (s *site) replaceDisk(name string) {
	s.t.Helper()
	r := s.registration(name)
	r.StoreID += "-new"
	s.do(metadata.Change{Register: r})
}

func (s *site) wantLosses(want ...metadata.Loss) {
	s.t.Helper()
	if !slices.Equal(s.img.Losses, want) {
		s.t.Fatalf("the losses are %+v, want %+v", s.img.Losses, want)
	}
}

// An adopted stream is fully replicated. Afterward any replica can lead, regardless of the order in which the
// gateways stop.
func TestAdoptedStreamIsReplicated(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.do(s.adoption(2))
	s.do(s.adoption(2)) // a retry after a lost response
	s.want(adopted, "2/70000 [2] [2]")
	s.rejected(metadata.Change{DeleteStream: &metadata.DeleteStream{Name: adopted.Stream}}, metadata.ErrNotAllowed)
	s.decide(time.Minute)
	if p := s.img.Partition(adopted); len(p.ISR) != 3 {
		t.Fatalf("got %+v, want three replicas in sync", p)
	}
	s.fence(1)
	s.fence(3)
	s.fence(2)
	s.start("a")
	s.decide(time.Minute, 2, 3)
	if p := s.img.Partition(adopted); p.Leader != 1 {
		t.Errorf("got %+v, want the first gateway that stopped as the leader", p)
	}
	s.wantLosses()
}

func TestAdoptionIsRejected(t *testing.T) {
	s := newSite(t, "a", "b")
	for want, change := range map[error]func(*metadata.Adopt){
		metadata.ErrStaleIncarnation: func(a *metadata.Adopt) { a.Incarnation++ },
		metadata.ErrUnknownMember:    func(a *metadata.Adopt) { a.Node = 9 },
		metadata.ErrInvalid:          func(a *metadata.Adopt) { a.Config.Name = "s" },
	} {
		c := s.adoption(1)
		change(c.Adopt)
		s.rejected(c, want)
	}
	s.rejected(metadata.Change{PutStream: &metadata.PutStream{Config: s.adoption(1).Adopt.Config}}, metadata.ErrNotAllowed)
	for _, name := range []string{"x", "y", "z"} {
		s.stream(name, MaxPartitions/4, 1, 1)
	}
	s.rejected(s.adoption(1), metadata.ErrNotAllowed)
}

// The only disk with an orphaned backlog is replaced before the backlog was replicated. The site waits for an
// operator and then remembers the loss.
func TestLossOfAdoptedStream(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.do(s.adoption(1))
	s.fence(1)
	missing := s.diskOf("a")
	s.replaceDisk("a")
	s.decide(time.Minute)
	if p := s.img.Partition(adopted); p.Leader != metadata.NoNode {
		t.Fatalf("got %+v, want no leader", p)
	}
	s.do(metadata.Change{Elect: &metadata.Elect{Partition: adopted, Node: 1, PartitionEpoch: AnyEpoch, Unclean: true}})
	loss := metadata.Loss{Cause: metadata.LossUncleanElection, Gateway: "a", Stream: "s", Records: 200, Missing: missing}
	s.wantLosses(loss)
	if p := s.img.Partition(adopted); p.UncleanEpoch != p.LeaderEpoch {
		t.Errorf("got %+v, want the leader epoch as UncleanEpoch", p)
	}

	damaged := metadata.Loss{Cause: metadata.LossDamaged, Gateway: "b", Store: "1f", Records: 3}
	seen := []metadata.Loss{loss.WithoutDisk(), damaged}
	s.do(metadata.Change{PutLoss: &seen[1]})
	damaged.Records++
	s.do(metadata.Change{PutLoss: &damaged})
	s.do(metadata.Change{DismissLosses: &metadata.DismissLosses{Losses: seen}})
	s.wantLosses(damaged) // it grew after the operator saw it
}

// A gateway that was not the last in-sync replica takes no records with it, even if one copy is enough.
func TestNoLossWithReplicatedDisk(t *testing.T) {
	gone := map[string]func(*site){
		"new disk": func(s *site) { s.replaceDisk("a") },
		"removed":  func(s *site) { s.do(metadata.Change{RemoveMember: &metadata.RemoveMember{Node: 1}}) },
	}
	for name, goes := range gone {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, "a", "b", "c")
			s.stream("s", 1, 3, 1)
			s.do(metadata.Change{Fence: &metadata.Fence{Node: 1, Incarnation: s.img.Incarnation(1)}})
			goes(s)
			s.wantLosses()
		})
	}
}

// A gateway holds records outside the site's partitions: an orphaned log that it has not offered yet, or a
// dead-letter queue.
func TestLossOfUnreplicatedRecords(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.stream("s", 1, 0, 0)
	r := s.registration("d")
	r.Unreplicated = 205
	d := s.do(metadata.Change{Register: r})
	s.do(s.adoption(d.Node))
	if got := s.img.Members[d.Node].Unreplicated; got != 5 {
		t.Errorf("%d unreplicated records after the adoption of 200, want 5", got)
	}
	s.do(metadata.Change{PutUnreplicated: &metadata.PutUnreplicated{Node: d.Node, Incarnation: d.Incarnation, Records: 7}})
	s.do(metadata.Change{Fence: &metadata.Fence{Node: d.Node, Incarnation: d.Incarnation}})
	missing := s.diskOf("d")
	s.replaceDisk("d")
	loss := metadata.Loss{Cause: metadata.LossReplaced, Gateway: "d", Records: 7, Missing: missing}
	s.wantLosses(loss)

	// The next disk fails too. The return of the first one must not end the warning.
	s.do(metadata.Change{PutUnreplicated: &metadata.PutUnreplicated{Node: d.Node, Incarnation: s.img.Incarnation(d.Node), Records: 1}})
	s.fence(d.Node)
	r.StoreID = "third disk"
	s.do(metadata.Change{Register: r})
	s.do(metadata.Change{DismissLosses: &metadata.DismissLosses{Losses: []metadata.Loss{loss}}})
	s.wantLosses(metadata.Loss{Cause: metadata.LossReplaced, Gateway: "d", Records: 8})
}

func (s *site) diskOf(name string) metadata.MissingDisk {
	m, _ := s.img.Member(name)
	return metadata.MissingDisk{Logs: m.Logs()}
}

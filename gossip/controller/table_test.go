package controller

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
)

// A table has a replica on every gateway, including new and dead ones.
func TestTableReplicas(t *testing.T) {
	s := newSite(t, "a", "b", "c", "d", "e", "f")
	name := metadata.TablePrefix + "users"
	s.stream(name, 1, 0, 0)
	s.stream("s", 12, 3, 2)
	for i := range 3 {
		s.start(fmt.Sprint("later", i))
	}
	s.decide(time.Hour)
	s.decide(time.Hour, 2)
	p := s.img.Partition(part(name, 0))
	if len(p.Replicas) != 9 || len(p.ISR) != 8 || MinInsync(s.img.Streams[name].Config, p.Settled()) != 3 {
		t.Errorf("got %+v, want 9 replicas, 8 in sync, and min_insync 3", p)
	}
	s.do(metadata.Change{RemoveMember: &metadata.RemoveMember{Node: 2}})
	if p := s.img.Partition(part(name, 0)); len(p.Replicas) != 8 || slices.Contains(p.Replicas, 2) {
		t.Errorf("got %+v, want 8 replicas without gateway 2", p)
	}
}

// Devices still connect to an evacuated gateway, so it gets a replica of a new table, but not of other
// streams.
func TestTableOfEvacuatedGateway(t *testing.T) {
	s := newSite(t, "a", "b", "c")
	s.do(metadata.Change{Evacuate: &metadata.Evacuate{Node: 2, On: true}})
	name := metadata.TablePrefix + "users"
	s.stream(name, 1, 0, 0)
	s.stream("s", 1, 3, 0)
	s.decide(time.Hour)
	if p := s.img.Partition(part(name, 0)); len(p.ISR) != 3 || p.Leader == 2 {
		t.Errorf("got %+v, want a table with 3 replicas in sync, and a leader other than 2", p)
	}
	if p := s.img.Partition(s0); len(p.Replicas) != 2 {
		t.Errorf("got %+v, want 2 replicas", p)
	}
}

// A new gateway admits no clients without the tables, so they don't wait for backlogs to be copied.
func TestTableDoesNotWaitForOtherMoves(t *testing.T) {
	s := newSite(t, "a")
	name := metadata.TablePrefix + "users"
	s.stream(name, 1, 0, 0)
	s.stream("s", 24, 0, 0)
	for _, gateway := range []string{"b", "c"} {
		node := s.start(gateway).Node
		for _, c := range Decide(time.UnixMilli(1), s.img, s.alive(time.Second), DefaultPolicy()) {
			s.do(c)
		}
		if p := s.img.Partition(part(name, 0)); !p.IsReplica(node) {
			t.Errorf("got %+v, want a replica on %s", p, gateway)
		}
	}
}

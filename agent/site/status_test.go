package site

import (
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/gossip/metadata"
	"cistern/segstore/forward"
)

// The reason names the gateways that the records are waiting for.
func TestUnackedReason(t *testing.T) {
	image := metadata.NewImage()
	for i, name := range []string{"g1", "g2", "g3"} {
		image.Members[metadata.NodeID(i+1)] = metadata.Member{ID: metadata.NodeID(i + 1), Name: name}
	}
	state := metadata.PartitionState{Leader: 2, ISR: []metadata.NodeID{2, 1, 3}}
	leaderless := metadata.PartitionState{Leader: metadata.NoNode}
	image.Streams["s"] = &metadata.StreamState{Partitions: []metadata.PartitionState{state, leaderless}}
	for _, test := range []struct {
		partition int32
		alive     string // names
		cause     string
		want      string
	}{
		{0, "g1 g3", "", "s/0 is led by g2, which is unreachable"},
		{0, "g2", "", "the leader of s/0 can't reach g1, g3"},
		{0, "g1 g2 g3", "s/0: its disk is full", "g2, which leads s/0, has a problem: its disk is full"},
		{0, "g1 g2 g3", "s/0: gateway g2: s/0: its disk is full", "g2, which leads s/0, has a problem: its disk is full"},
		{0, "g1 g2 g3", "", ""},
		{1, "g1 g2 g3", "s/1: the partition has no leader", "s/1 has no leader"},
	} {
		site := &api.Site{}
		for _, name := range strings.Fields(test.alive) {
			site.Members = append(site.Members, api.Member{Name: name, State: api.MemberAlive})
		}
		p := forward.PartitionStatus{Partition: metadata.PartitionID{Stream: "s", Partition: test.partition}, Cause: test.cause}
		if got := unackedReason(&p, image, site); got != test.want {
			t.Errorf("with %s alive: got %q, want %q", test.alive, got, test.want)
		}
	}
}

// A leaderless partition waits for gateways, or for a disk.
func TestAwaited(t *testing.T) {
	image := metadata.NewImage()
	for i, name := range []string{"g1", "g2", "g3"} {
		image.Members[metadata.NodeID(i+1)] = metadata.Member{ID: metadata.NodeID(i + 1), Name: name, StoreID: "store " + name, Fenced: i == 2}
	}
	last, all := metadata.Logs{Store: "disk", Incarnation: metadata.StartStep}, []metadata.NodeID{1, 2, 3}
	empty := metadata.PartitionState{Replicas: all, LastISR: []metadata.NodeID{1}, LastLogs: last}
	for _, test := range []struct {
		p          metadata.PartitionState
		orphanedAt uint64 // the start at which g2 orphaned the last logs
		want       string
	}{
		{metadata.PartitionState{Replicas: all, ISR: []metadata.NodeID{3}}, 0, "g3"},
		{metadata.PartitionState{Replicas: all, ISR: []metadata.NodeID{3}, ELR: []metadata.NodeID{2}}, 0, "g2 or g3"},
		{empty, 0, "the previous disk of g1"},
		{empty, 1, "the previous disk of g1"},
		{empty, 2, "`cistern partitions elect --unclean` (its last in-sync log was orphaned)"},
		{metadata.PartitionState{Replicas: all, LastISR: []metadata.NodeID{1}}, 0, "records that the disk of g1 lost"},
	} {
		m := image.Members[2]
		m.Orphans = []metadata.Logs{{Store: "disk", Incarnation: test.orphanedAt * metadata.StartStep}}
		image.Members[2] = m
		if got := awaited(&test.p, image); got != test.want {
			t.Errorf("%+v, orphaned at start %d: got %q, want %q", test.p, test.orphanedAt, got, test.want)
		}
	}
}

package controller

import (
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
)

// Gateway a leads the partition and c leads the quorum. Leadership moves away from a gateway that others
// can't connect to, if that helps, and then stays put.
func TestDecideMovesIsolatedLeader(t *testing.T) {
	type links = map[string][]string // the gateways that each one can't connect to
	a, both := []string{"a"}, []string{"b", "c"}
	for name, test := range map[string]struct {
		replicas  []metadata.NodeID
		minInsync int
		unreached links
		slow      []metadata.NodeID
		want      metadata.NodeID
	}{
		"both directions":            {[]metadata.NodeID{1, 2, 3}, 2, links{"a": both, "b": a, "c": a}, nil, 2},
		"only to the leader":         {[]metadata.NodeID{1, 2, 3}, 2, links{"b": a, "c": a}, nil, 2},
		"only from the leader":       {[]metadata.NodeID{1, 2, 3}, 2, links{"a": both}, nil, 1},
		"one follower is left":       {[]metadata.NodeID{1, 2, 3}, 2, links{"a": {"b"}, "b": a}, nil, 1},
		"no link to the raft leader": {[]metadata.NodeID{1, 2, 3}, 2, links{"a": {"c"}, "c": a}, nil, 2},
		"all links":                  {[]metadata.NodeID{1, 2, 3}, 2, links{"a": both, "b": {"a", "c"}, "c": {"a", "b"}}, nil, 1},
		"only c reaches all":         {[]metadata.NodeID{1, 2, 3}, 3, links{"a": {"b"}, "b": a}, nil, 3},
		"the others have slow disks": {[]metadata.NodeID{1, 2, 3}, 2, links{"b": a, "c": a}, []metadata.NodeID{2, 3}, 2},
		"two replicas, one needed":   {[]metadata.NodeID{1, 2}, 1, links{"a": both, "b": a, "c": a}, nil, 2},
		"two replicas, both needed":  {[]metadata.NodeID{1, 2}, 2, links{"a": both, "b": a, "c": a}, nil, 1},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, "a", "b", "c")
			s.stream("s", 1, len(test.replicas), test.minInsync)
			p := &s.img.Streams["s"].Partitions[0]
			p.Replicas, p.ISR, p.Leader = test.replicas, slices.Clone(test.replicas), 1
			s.slow = test.slow
			live := s.alive(time.Hour)
			for i := range live {
				live[i].Unreachable, live[i].LeadsQuorum = test.unreached[live[i].Name], live[i].Name == "c"
			}
			elections := 0
			for range 5 {
				for _, c := range Decide(time.UnixMilli(0), s.img, live, DefaultPolicy()) {
					if c.Elect != nil {
						s.do(c)
						elections++
					}
				}
			}
			if got := s.img.Partition(s0).Leader; got != test.want || elections > 1 {
				t.Errorf("gateway %d leads after %d elections, want %d after at most one", got, elections, test.want)
			}
		})
	}
}

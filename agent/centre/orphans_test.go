package centre

import (
	"testing"
	"time"

	"cistern/gossip/metadata"
)

// A drained, adopted stream is kept through an election: upstream may still lose its records.
func TestAdoptedStreamSurvivesElections(t *testing.T) {
	o, start := NewOrphans(OrphansConfig{}), time.Now()
	for _, step := range []struct {
		at     time.Duration
		leader metadata.NodeID
		want   bool
	}{
		{0, metadata.NoNode, false},
		{time.Second, 1, false},
		{2 * goneAfter, metadata.NoNode, false},
		{3 * goneAfter, metadata.NoNode, true},
	} {
		s := &metadata.StreamState{Partitions: []metadata.PartitionState{{Leader: 1}, {Leader: step.leader}}}
		if got := o.isGone(s, start.Add(step.at)); got != step.want {
			t.Errorf("at %s with leader %d: gone is %t, want %t", step.at, step.leader, got, step.want)
		}
	}
}

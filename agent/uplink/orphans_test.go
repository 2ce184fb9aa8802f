package uplink

import (
	"testing"
	"time"

	"cistern/gossip/metadata"
)

// A drained, adopted stream is kept as long as any gateway may have its records: upstream may still lose them.
func TestAdoptedStreamIsKeptUntilItExpires(t *testing.T) {
	const retention = time.Hour
	type step struct {
		at     time.Duration
		leader metadata.NodeID // of the second partition
		local  localCopies
		want   bool
	}
	kept, empty, partial := localCopies{isLeader: true, hasRecords: true}, localCopies{isLeader: true}, localCopies{isLeader: true, isPartial: true}
	for name, steps := range map[string][]step{
		"expired here":             {{0, 1, kept, false}, {2 * retention, 1, kept, false}, {2 * retention, 1, empty, true}},
		"expired on a follower":    {{2 * retention, 1, localCopies{}, false}},
		"a partition is elsewhere": {{retention / 2, 2, partial, false}, {retention, 2, partial, true}},
		"an election, and then none": {
			{0, metadata.NoNode, kept, false}, {time.Second, 1, kept, false},
			{2 * goneAfter, metadata.NoNode, kept, false}, {3 * goneAfter, metadata.NoNode, kept, true},
		},
	} {
		d := &drainedStream{since: time.Now()}
		for _, x := range steps {
			s := &metadata.StreamState{Partitions: []metadata.PartitionState{{Leader: 1}, {Leader: x.leader}}}
			s.Config.RetentionTime = retention
			if got := d.isExpired(s, x.local, d.since.Add(x.at)); got != x.want {
				t.Errorf("%s, at %s: over is %t, want %t", name, x.at, got, x.want)
			}
		}
	}
}

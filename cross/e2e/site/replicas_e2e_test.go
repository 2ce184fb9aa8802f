//go:build e2e && verify

package site

import (
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/guarantees"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// Both followers are cut off, so the ISR falls below min_insync. The leader acknowledges nothing, and its
// high watermark does not move. Then it is killed. Other gateways take over, and it truncates its
// unacknowledged records. (15 s)
func TestIsolatedLeaderAcksNothing(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 2))
	ctx := t.Context()
	alone := s.Gateways[0]
	f := s.StartFleet(ctx, 6, interval, devicesStay, alone)
	awaitAcked(t, s, 300)
	before := elections(t, s)
	must(t, s.Net.CutOff(alone.Host, Hosts(s.Others(alone)...)...))
	time.Sleep(3 * time.Second) // longer than max_replica_lag, so the ISR shrinks
	was, err := alone.quickStatus(ctx)
	must(t, err)
	acked := s.Ledger.Tally().Acked
	time.Sleep(2 * time.Second)
	now, err := alone.quickStatus(ctx)
	must(t, err)
	if n := s.Ledger.Tally().Acked - acked; n > 0 {
		t.Errorf("%d messages were acknowledged with 1 replica in sync and min_insync 2, want 0", n)
	}
	partitionsBefore := Partitions(was)
	unacked := int64(0)
	for i, p := range Partitions(now) {
		if p.HighWatermark != partitionsBefore[i].HighWatermark {
			t.Errorf("partition %d: the high watermark moved from %d to %d", p.Partition, partitionsBefore[i].HighWatermark, p.HighWatermark)
		}
		unacked += p.EndOffset - p.HighWatermark
	}
	alone.Kill()
	must(t, s.Net.EndCuts())
	must(t, alone.Start(ctx))
	awaitAcked(t, s, 100)
	n := elections(t, s) - before
	t.Logf("%d records above the high watermark, %d more in memory; %d elections", unacked, now.UnackedTotal().Records, n)
	if n == 0 || dropped(t, s) == 0 || unacked+now.UnackedTotal().Records == 0 {
		t.Errorf("got %d elections, %d dropped frames and %d unacknowledged records, want some of each", n, dropped(t, s), unacked+now.UnackedTotal().Records)
	}
	finishAndCheck(t, s, f)
}

// A partition's last in-sync replica is lost. The partition has no leader, which raises a warning. An
// operator elects another replica in an unclean election. The command prints the lost records, and the
// election is counted. When the lost gateway comes back, it drains those records. (30 s)
func TestUncleanElectionReportsLostRecords(t *testing.T) {
	t.Parallel()
	s := startSite(t, 4, Stream(3, 1))
	ctx := t.Context()
	// The fourth gateway has no replica of this partition. It is needed for the quorum.
	d, err := s.AnyStatus(ctx)
	must(t, err)
	p := Partitions(d)[0]
	last := s.byName(p.Replicas[0])
	others := []*Gateway{s.byName(p.Replicas[1]), s.byName(p.Replicas[2])}
	s.Uplink.Cut()
	f := s.StartFleet(ctx, 12, interval, devicesStay, last)
	awaitAcked(t, s, 300)
	others[0].Kill()
	awaitPartitions(t, s, func(q *api.Partition) bool {
		return q.Partition != p.Partition || !slices.Contains(q.ISR, others[0].Gateway.Name)
	})
	others[1].Kill()
	// Two of four gateways are not a quorum: without a third, the ISR can't shrink. It is cut off from the
	// leader before it starts, or it could catch up, rejoin the ISR and win a clean election.
	must(t, s.Net.CutOff(others[0].Host, last.Host))
	must(t, others[0].Start(ctx))
	awaitPartitions(t, s, func(q *api.Partition) bool {
		return q.Partition != p.Partition || (len(q.ISR) == 1 && q.ISR[0] == last.Gateway.Name)
	})
	awaitAcked(t, s, 300) // with one replica
	must(t, f.Stop())
	last.Kill()
	lastBeforeElection := map[string]int64{}
	s.Ledger.EachAcked(func(topic string, seq int64) { lastBeforeElection[topic] = seq })
	must(t, s.Net.EndCuts())
	must(t, others[1].Start(ctx))
	must(t, others[0].AwaitStatus(await.Context(t), func(d *api.Document) bool {
		return len(Partitions(d)) > 0 && Partitions(d)[p.Partition].Leader == "" &&
			slices.ContainsFunc(d.Health, func(a api.ActiveWarning) bool { return a.Code == api.PartitionLeaderless })
	}))
	if out, err := others[0].Run("partitions", "elect", partitionName(p.Partition)); err == nil {
		t.Errorf("elected without --unclean, want an error:\n%s", out)
	}
	out, err := others[0].Run("partitions", "elect", partitionName(p.Partition), "--unclean", "--yes")
	must(t, err)
	t.Logf("%s", out)
	if !strings.Contains(out, "Discarded") || !strings.Contains(out, "offset") {
		t.Errorf("the output of an unclean election does not name the lost records:\n%s", out)
	}
	led := awaitPartitions(t, s, func(q *api.Partition) bool { return q.Partition != p.Partition || q.Leader != "" })
	if n := Partitions(led)[p.Partition].Unclean; n != 1 {
		t.Errorf("got %d unclean elections, want 1", n)
	}

	s.Uplink.Restore(s.Upstream.Address())
	f = s.StartFleet(ctx, 12, interval, devicesStay, others[0])
	awaitAcked(t, s, 300) // some reuse the offsets of discarded records
	// It may be the last in-sync replica of other partitions too, whose devices are waiting for their PUBACKs.
	must(t, last.Start(ctx))
	must(t, f.Stop())
	await.True(t, func() bool {
		v, err := s.Upstream.Compare(ctx, s.Ledger, stream)
		must(t, err)
		return v.Lost == 0
	}, "the records that only the lost gateway had to reach the upstream")
	awaitState(t, others[0], "the end of the warning", func(d *api.Document) bool { return !mayHaveLost(d) })
	v, err := s.Upstream.Compare(ctx, s.Ledger, stream)
	must(t, err)
	for _, f := range v.Faults {
		isOrphan := f.Seq <= lastBeforeElection[f.Topic] && f.After > lastBeforeElection[f.Topic]
		if f.Kind != rig.Reordered || !isOrphan {
			t.Fatalf("got the fault %+v, want none but %s, for records from before the election", f, guarantees.OrphanedOrder)
		}
	}
}

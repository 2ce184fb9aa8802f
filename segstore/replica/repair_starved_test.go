package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// bounds returns the start and end offsets of testPartition on a gateway.
func (g *fakeGateway) bounds() (start, end int64) {
	log := g.store.Log(testPartition)
	return log.StartOffset(), log.EndOffset()
}

func (g *fakeGateway) wantBounds(start, end int64) {
	g.site.t.Helper()
	if s, e := g.bounds(); s != start || e != end {
		g.site.t.Fatalf("gateway %d has offsets %d to %d, want %d to %d", g.node, s, e-1, start, end-1)
	}
}

// The leader has lost the first records of its log, and no other replica has them. A follower with an empty
// disk gets the remaining records.
func TestFollowerStartsAfterLostRecords(t *testing.T) {
	for name, restarted := range map[string]bool{"leader keeps running": false, "leader restarts": true} {
		t.Run(name, inBubble(func(t *testing.T) {
			site := newFakeSite(t, 2, 2, 1)
			site.produce((&fakeProducer{id: 1<<40 + 9}).batch(t, 10), metadata.PartitionID{Stream: "s", Partition: 1})
			sent := site.fill(&fakeProducer{id: 1<<40 + 7}, 30)
			site.awaitEqualLogs(testPartition, 300)
			lead := site.leader(testPartition)
			fresh := site.others(lead)[0]
			fresh.fail()
			if restarted {
				lead.fail()
			}
			lead.damage(sent[0], sent[1])
			if restarted {
				lead.start()
				elect := &metadata.Elect{Partition: testPartition, Node: lead.node, PartitionEpoch: -1, Unclean: true}
				site.change(metadata.Change{Elect: elect})
			}
			fresh.startEmpty()
			site.awaitInSync(fresh)
			fresh.awaitEnd(testPartition, 300)
			fresh.wantBounds(20, 300)
			lead.wantRead(nil, 20)
			l := lead.store.Losses()
			if len(l) == 0 {
				t.Fatal("no loss is reported")
			}
			got := map[string]any{"stream": l[0].Stream, "first": l[0].First, "last": l[len(l)-1].Last}
			want := map[string]any{"stream": testPartition.Stream, "first": int64(0), "last": int64(19)}
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("losses (-want +got):\n%s", diff)
			}
		}))
	}
}

// Some records in the middle of the log are not on any replica. A follower with an empty disk fetches the
// records before them, waits until those have been drained, and then skips the lost ones.
func TestFollowerWaitsForDrainBeforeLostRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, sent := newFilledSite(t, 2, 1, 1, 30)
		lead := site.leader(testPartition)
		fresh := site.others(lead)[0]
		fresh.fail()
		lead.damage(sent[7], sent[20])
		fresh.startEmpty()
		await.True(t, func() bool {
			s := lead.m.Views()[0].Starved
			return s != nil && *s == StarvedRange{First: 70, Last: 79}
		}, "the leader to report that a follower is blocked")
		time.Sleep(3 * tickInterval) // enough time for the follower to reset its log
		if start, end := fresh.bounds(); start != 0 || end != 70 || site.isInSync(fresh) {
			t.Fatalf("the follower has offsets %d to %d and is in sync: %v; want 0 to 69 and false", start, end-1, site.isInSync(fresh))
		}
		lead.store.Log(testPartition).Release(79)
		time.Sleep(maxFetchRetry)
		fresh.wantBounds(0, 70)
		lead.store.Log(testPartition).Release(80)
		await.True(t, func() bool { _, end := fresh.bounds(); return end == 200 }, "the follower to reach the next lost records")
		if start, _ := fresh.bounds(); start != 80 {
			t.Errorf("the follower's log starts at %d, want 80", start)
		}
		lead.store.Log(testPartition).Release(210)
		site.awaitInSync(fresh)
		fresh.awaitEnd(testPartition, 300)
		fresh.wantBounds(210, 300)
		if start, _ := lead.bounds(); start != 0 {
			t.Errorf("the leader's log starts at %d, want 0", start)
		}
	})
}

package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
)

// The released offset of the drainer reaches all replicas, also when it falls because the centre has lost records. The drain of a
// gateway that is not the drainer changes nothing.
func TestReleasedOffsetFollowsTheDrainer(t *testing.T) {
	for name, pick := range roles {
		t.Run(name, inBubble(func(t *testing.T) {
			site, _ := newFilledSite(t, 3, 1, 2, 10)
			drainer := pick(site)
			site.change(metadata.Change{AssignDrain: &metadata.AssignDrain{Partition: testPartition, Node: drainer.node}})
			for _, cursor := range []int64{95, 40, 0, 60} {
				drainer.m.SetCursor(drainer.store.Log(testPartition), cursor)
				for _, g := range site.others(drainer) {
					g.m.SetCursor(g.store.Log(testPartition), 100)
				}
				time.Sleep(3 * MaxFetchWait)
				synctest.Wait()
				for _, g := range site.gateways {
					if got := g.store.Log(testPartition).Released(); got != cursor {
						t.Fatalf("gateway %d has the released offset %d, want %d", g.node, got, cursor)
					}
				}
			}
		}))
	}
}

// The drain begins its tenure behind the records of earlier epochs. So a follower drains only when it has them all, also if no
// new record comes.
func TestFollowerDrainsWhenItHasEarlierEpochs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		d := &fakeProducer{id: 1}
		site.fill(d, 1)
		site.awaitEqualLogs(testPartition, 10)
		previous := site.leader(testPartition)
		next, drainer := site.others(previous)[0], site.others(previous)[1]
		drainer.flash.blockSyncs.Store(true)
		for range 2 { // the drainer is still writing the first batch when the second one comes
			previous.m.Deliver([]*Append{{Partition: testPartition, Batch: d.batch(t, 10), Acks: metadata.AcksAll, Done: func(*Append) {}}})
			time.Sleep(2 * maxRoundWait)
		}
		site.change(metadata.Change{Elect: &metadata.Elect{Partition: testPartition, Node: next.node, PartitionEpoch: site.state(testPartition).PartitionEpoch}})
		site.change(metadata.Change{AssignDrain: &metadata.AssignDrain{Partition: testPartition, Node: drainer.node}})
		if _, drains := drainer.m.Drains(testPartition); drains {
			t.Error("the follower drains while it lacks records of the former epoch")
		}
		close(drainer.flash.unblock)
		time.Sleep(time.Second)
		if _, drains := drainer.m.Drains(testPartition); !drains || drainer.store.Log(testPartition).EndOffset() != 30 {
			t.Errorf("the follower drains: %v, with %d of 30 records", drains, drainer.store.Log(testPartition).EndOffset())
		}
	})
}

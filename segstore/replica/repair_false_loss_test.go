package replica

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/replica/repair"
)

// expire deletes the records below end, as retention does once they are drained.
func (g *fakeGateway) expire(end int64) {
	log := g.store.Log(testPartition)
	log.Release(end)
	log.ExpireReleased(end)
	ctx, cancel := context.WithCancel(context.Background())
	defer synctest.Wait()
	defer cancel()
	go g.store.Run(ctx)
	await.True(g.site.t, func() bool { return log.StartOffset() == end }, "the records to expire")
}

// A gateway returns with damaged records, and has not heard yet that they were drained. They are lost only if the other
// replica has not deleted them, and can't read them either.
func TestRecordsDeletedElsewhereAreNotLost(t *testing.T) {
	for deletedEnd, wantLost := range map[int64]int64{10: 20, 20: 10, 30: 0} {
		synctest.Test(t, func(t *testing.T) {
			site, sent := newFilledSite(t, 2, 1, 1, 5)
			g := site.follower()
			leader := site.others(g)[0]
			g.fail()
			g.damage(sent[1], sent[2])
			leader.expire(deletedEnd)
			leader.damage(sent[1], sent[2])
			g.start()
			await.True(t, func() bool { return !repair.MayLackRecords(g.store.State(), testPartition) }, "the end of the repair")
			lost := int64(0)
			for _, l := range g.store.Losses() {
				lost += l.Records
			}
			if lost != wantLost {
				t.Errorf("with the records below %d deleted, %d are lost, want %d", deletedEnd, lost, wantLost)
			}
		})
	}
}

// All replicas find damaged records before they hear that the drain has passed them. Afterward only the drainer
// reports a loss, and only if it had to continue without the records.
func TestOnlyOmittedRecordsStayLost(t *testing.T) {
	for role, pick := range roles {
		for outcome, omitted := range map[string]int64{"delivered": 0, "omitted": 10} {
			t.Run(role+" has "+outcome, inBubble(func(t *testing.T) {
				site, sent := newFilledSite(t, 3, 1, 2, 3)
				drainer := pick(site)
				site.change(metadata.Change{AssignDrain: &metadata.AssignDrain{Partition: testPartition, Node: drainer.node}})
				time.Sleep(3 * MaxFetchWait) // all replicas learn the high watermark
				for _, g := range site.gateways {
					g.damage(sent[1])
				}
				ctx, cancel := context.WithCancel(t.Context())
				defer synctest.Wait()
				defer cancel()
				for _, g := range site.gateways {
					go g.store.Run(ctx)
					g.awaitRepair(10, 19)
				}
				wantLost := func(g *fakeGateway, want int64) {
					t.Helper()
					lost := int64(0)
					for _, l := range g.store.Losses() {
						lost += l.Records
					}
					if lost != want {
						t.Errorf("gateway %d reports %d lost records, want %d", g.node, lost, want)
					}
				}
				time.Sleep(time.Minute)
				for _, g := range site.gateways {
					wantLost(g, 10) // they are still in the backlog
				}

				log := drainer.store.Log(testPartition)
				if omitted > 0 {
					log.ConfirmLoss(10, 19)
				}
				drainer.m.SetCursor(log, 30)
				time.Sleep(time.Minute)
				wantLost(drainer, omitted)
				for _, g := range site.others(drainer) {
					wantLost(g, 0)
				}
			}))
		}
	}
}

// A gateway that is catching up with the site's metadata may not know all replicas yet, so it rules out none.
func TestNoLossWithOutdatedMetadata(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, sent := newFilledSite(t, 1, 1, 1, 3)
		g := site.gateways[0]
		g.damage(sent[1])
		_, incarnation := g.m.Self()
		await.NoError(t, g.m.Registered(g.node, incarnation+1))
		g.awaitReason(10, 19)
		time.Sleep(time.Minute)
		if lost := g.store.Losses(); len(lost) > 0 {
			t.Errorf("got the losses %+v, want none yet", lost)
		}
		site.change(metadata.Change{Register: &metadata.Register{Name: "g1", Address: "x", StoreID: site.image.Members[g.node].StoreID,
			StoreIncarnation: g.store.Incarnation() + 1}})
		g.wantRead(nil, 10)
	})
}

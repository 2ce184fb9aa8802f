package replica

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/await"
	"cistern/gossip/metadata"
	"cistern/segstore/replica/repair"
)

// awaitBlocked waits until a gateway reports why its lost records are not restored.
func (g *fakeGateway) awaitBlocked() {
	g.site.t.Helper()
	await.True(g.site.t, func() bool { all := g.m.repairer.Pending(); return len(all) == 1 && all[0].Reason != "" },
		"gateway %d to report why its lost records are not restored", g.node)
}

func (g *fakeGateway) awaitRepaired(records int64) {
	g.site.t.Helper()
	await.True(g.site.t, func() bool { return g.m.Stats().Mended == records }, "gateway %d to repair %d records", g.node, records)
}

// restartDamaged restarts the leader or a follower. Its flash has lost two batches meanwhile.
func restartDamaged(t *testing.T, site *fakeSite, leads bool) (g *fakeGateway, want []byte) {
	sent := site.fill(&fakeProducer{id: 1<<40 + 7}, 30)
	site.awaitEqualLogs(testPartition, 300)
	if g = site.leader(testPartition); !leads {
		g = site.others(g)[0]
	}
	want = g.readAll()
	g.kill()
	site.fence(g)
	g.damage(sent[7])
	g.damage(sent[20])
	g.start()
	if !repair.MayLackRecords(g.store.State(), testPartition) {
		t.Fatal("the replica has no mark that it lacks records")
	}
	return g, want
}

// A gateway finds at its start that flash lost records. It fetches them first, and is in sync only then.
func TestRepairAllBeforeInSync(t *testing.T) {
	for name, leads := range map[string]bool{"leader": true, "follower": false} {
		t.Run(name, inBubble(func(t *testing.T) {
			site := newFakeSite(t, 3, 1, 2)
			site.setNoRecalls(true)
			g, want := restartDamaged(t, site, leads)
			g.awaitBlocked()
			time.Sleep(3 * tickInterval) // enough to catch up
			if site.isInSync(g) {
				t.Fatal("the replica is in sync, but lacks records")
			}
			site.setNoRecalls(false)
			site.awaitInSync(g)
			if n := g.m.Stats().Mended; n != 20 {
				t.Errorf("%d records repaired before the replica is in sync, want 20", n)
			}
			site.awaitEqualLogs(testPartition, 300)
			if got := g.readAll(); !bytes.Equal(got, want) {
				t.Errorf("the log has %d bytes, want %d", len(got), len(want))
			}
			if repair.MayLackRecords(g.store.State(), testPartition) {
				t.Error("the mark of missing records is still set")
			}
		}))
	}
}

// A gateway restarts while it lacks records. It fetches them after the restart, before it follows.
func TestRepairAllContinuesAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		site.setNoRecalls(true)
		g, want := restartDamaged(t, site, false)
		await.True(t, func() bool { return len(g.m.repairer.Pending()) == 1 }, "the replica to request its lost records")
		g.kill()
		site.fence(g)
		g.start()
		if len(Unclean(g.store)) > 0 {
			t.Error("Unclean reports the same loss again, so the gateway would leave every ISR again")
		}
		g.awaitBlocked()
		if site.isInSync(g) {
			t.Fatal("the replica is in sync, but lacks records")
		}
		site.setNoRecalls(false)
		site.awaitInSync(g)
		if got := g.readAll(); !bytes.Equal(got, want) {
			t.Errorf("the log has %d bytes, want %d", len(got), len(want))
		}
	})
}

// The lost records can't be fetched for repairWaitMax. The replica follows its leader then, and fetches them later.
func TestReplicaFollowsAfterRepairWaitMax(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		site.setNoRecalls(true)
		g, want := restartDamaged(t, site, false)
		g.awaitBlocked()
		site.awaitInSync(g)
		if g.m.Stats().Mended != 0 {
			t.Fatal("records were repaired before repairWaitMax, want none")
		}
		site.setNoRecalls(false)
		g.awaitRepaired(20)
		site.awaitEqualLogs(testPartition, 300)
		if got := g.readAll(); !bytes.Equal(got, want) {
			t.Errorf("the log has %d bytes, want %d", len(got), len(want))
		}
	})
}

// No replica has some of the lost records. The replica does not wait for them.
func TestRepairAllWithoutUnavailableRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 2, 1, 1)
		sent := site.fill(&fakeProducer{id: 1<<40 + 7}, 30)
		site.awaitEqualLogs(testPartition, 300)
		lead := site.leader(testPartition)
		g := site.others(lead)[0]
		g.kill()
		site.fence(g)
		g.damage(sent[7])
		lead.damage(sent[7])
		g.damage(sent[20])
		g.start()
		site.awaitInSync(g)
		if n := g.m.Stats().Mended; n != 10 {
			t.Errorf("%d records repaired, want the 10 of the other batch", n)
		}
		if _, lost := g.readRepairing(); lost != 10 {
			t.Errorf("%d records lost, want 10", lost)
		}
	})
}

// A log without missing records gets no mark.
func TestMarkMissingOnlyInDamagedLogs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 1, 1, 1)
		site.fill(&fakeProducer{id: 1<<40 + 7}, 3)
		g := site.gateways[0]
		if err := repair.MarkMissing(g.store, []metadata.PartitionID{testPartition}); err != nil || repair.MayLackRecords(g.store.State(), testPartition) {
			t.Errorf("the log has a mark, or MarkMissing failed: %v", err)
		}
	})
}

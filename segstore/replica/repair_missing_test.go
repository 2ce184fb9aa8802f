package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/replica/repair"
)

// awaitBlocked waits until a gateway reports why its lost records have not been repaired.
func (g *fakeGateway) awaitBlocked() {
	g.site.t.Helper()
	await.True(g.site.t, func() bool { all := g.m.repairer.Pending(); return len(all) == 1 && all[0].Reason != "" },
		"gateway %d to report why its lost records are not repaired", g.node)
}

func (g *fakeGateway) awaitRepaired(records int64) {
	g.site.t.Helper()
	await.True(g.site.t, func() bool { return g.m.Stats().Repaired == records }, "gateway %d to repair %d records", g.node, records)
}

// restartDamaged restarts the leader or a follower with two batches missing from its disk. Repair fetches get
// no response.
func restartDamaged(t *testing.T, pick func(*fakeSite) *fakeGateway) (site *fakeSite, g *fakeGateway, want []byte) {
	site, sent := newFilledSite(t, 3, 1, 2, 30)
	site.setNoRepairFetches(true)
	g = pick(site)
	want = g.readAll()
	g.fail()
	g.damage(sent[7], sent[20])
	g.start()
	if !repair.MayLackRecords(g.store.State(), testPartition) {
		t.Fatal("the replica is not marked as missing records")
	}
	return site, g, want
}

// A gateway finds at startup that its disk has lost records. It must fetch them before it rejoins the ISR.
func TestRepairAllBeforeInSync(t *testing.T) {
	for name, pick := range roles {
		t.Run(name, inBubble(func(t *testing.T) {
			site, g, want := restartDamaged(t, pick)
			g.awaitBlocked()
			time.Sleep(3 * tickInterval) // enough time to catch up
			if site.isInSync(g) {
				t.Fatal("the replica is in sync, but lacks records")
			}
			site.setNoRepairFetches(false)
			site.awaitInSync(g)
			g.wantRepaired(20)
			site.awaitEqualLogs(testPartition, 300)
			g.wantLog(want)
			if repair.MayLackRecords(g.store.State(), testPartition) {
				t.Error("the missing-records mark is still set")
			}
		}))
	}
}

// A gateway restarts while it is still missing records. After the restart, it fetches them before following
// its leader.
func TestRepairAllContinuesAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, g, want := restartDamaged(t, (*fakeSite).follower)
		await.True(t, func() bool { return len(g.m.repairer.Pending()) == 1 }, "the replica to request its lost records")
		g.fail()
		g.start()
		if len(Unclean(g.store)) > 0 {
			t.Error("Unclean reports the same loss again, so the gateway would leave every ISR again")
		}
		g.awaitBlocked()
		if site.isInSync(g) {
			t.Fatal("the replica is in sync, but lacks records")
		}
		site.setNoRepairFetches(false)
		site.awaitInSync(g)
		g.wantLog(want)
	})
}

// If the lost records cannot be fetched within maxRepairWait, the replica follows its leader anyway and
// fetches them later.
func TestReplicaFollowsAfterMaxRepairWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, g, want := restartDamaged(t, (*fakeSite).follower)
		g.awaitBlocked()
		site.awaitInSync(g)
		if g.m.Stats().Repaired != 0 {
			t.Fatal("records were repaired before maxRepairWait, want none")
		}
		site.setNoRepairFetches(false)
		g.awaitRepaired(20)
		site.awaitEqualLogs(testPartition, 300)
		g.wantLog(want)
	})
}

// Some of the lost records are not on any replica. The replica must not wait for them.
func TestRepairAllWithoutUnavailableRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, sent := newFilledSite(t, 2, 1, 1, 30)
		lead := site.leader(testPartition)
		g := site.others(lead)[0]
		g.fail()
		g.damage(sent[7])
		lead.damage(sent[7])
		g.damage(sent[20])
		g.start()
		site.awaitInSync(g)
		g.wantRepaired(10)
		g.wantRead(nil, 10)
	})
}

// A log with no missing records is not marked.
func TestMarkMissingOnlyInDamagedLogs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, _ := newFilledSite(t, 1, 1, 1, 3)
		g := site.gateways[0]
		if err := repair.MarkMissing(g.store, []metadata.PartitionID{testPartition}); err != nil || repair.MayLackRecords(g.store.State(), testPartition) {
			t.Errorf("the log is marked, or MarkMissing failed: %v", err)
		}
	})
}

// A follower's disk loses the batches with which leader epochs began, so it starts without knowing their epochs.
func TestRepairAllAtEpochStart(t *testing.T) {
	for name, lost := range map[string][2]int{
		"the start of the log":       {0, 1},
		"the first epoch":            {0, 2},
		"a whole epoch":              {2, 4},
		"the start of a later epoch": {4, 5},
		"parts of three epochs":      {1, 5},
	} {
		t.Run(name, inBubble(func(t *testing.T) {
			site := newFakeSite(t, 3, 1, 2)
			producer := &fakeProducer{id: 1<<40 + 7}
			var sent [][]byte
			for range 3 { // two batches per epoch
				g := site.leader(testPartition)
				g.fail()
				g.start()
				site.awaitInSync(g)
				sent = append(sent, site.fill(producer, 2)...)
			}
			site.awaitEqualLogs(testPartition, 60)
			g := site.follower()
			g.fail()
			g.damage(sent[lost[0]:lost[1]]...)
			g.start()
			g.awaitRepaired(int64(10 * (lost[1] - lost[0])))
			site.awaitInSync(g)
			site.awaitEqualLogs(testPartition, 60)
		}))
	}
}

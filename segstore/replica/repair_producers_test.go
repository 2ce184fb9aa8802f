package replica

import (
	"testing"
	"testing/synctest"

	"cistern/gossip/base/await"
)

// killWithCheckpoint kills a gateway and replaces its replica's checkpoint. With an empty checkpoint, the
// next process replays the log from the start.
func (g *fakeGateway) killWithCheckpoint(checkpoint []byte) {
	g.stopProcess()
	if err := g.store.State().PutSync(checkpointKey(testPartition), checkpoint); err != nil {
		g.site.t.Fatal(err)
	}
	g.store.Close()
}

// damagedSite is a two-gateway site in which gateway g has restarted and is missing one producer's last two
// batches. Its log contains later batches from another producer.
type damagedSite struct {
	*fakeSite
	g, other *fakeGateway
	end      int64
	lost     [][]byte     // the batches that the disk lost
	producer fakeProducer // the producer that sent them
}

func newDamagedSite(t *testing.T) *damagedSite {
	site := &damagedSite{fakeSite: newFakeSite(t, 2, 1, 1), producer: fakeProducer{id: gatewayIDBit + 7}}
	others := &fakeProducer{id: gatewayIDBit + 8}
	site.fill(others, 10)
	site.fill(&site.producer, 2)
	site.lost = site.fill(&site.producer, 2)
	site.fill(others, 10)
	site.end = 240
	site.awaitEqualLogs(testPartition, site.end)
	site.setNoRepairFetches(true)
	site.g = site.leader(testPartition)
	site.other = site.others(site.g)[0]
	site.g.killWithCheckpoint(checkpoint{}.encode())
	site.fence(site.g)
	site.g.damage(site.lost...)
	site.g.start()
	site.g.awaitBlocked()
	return site
}

// makeLeader makes g the leader and kills the other gateway.
func (site *damagedSite) makeLeader() {
	site.t.Helper()
	site.awaitInSync(site.g)
	site.g.awaitEnd(testPartition, site.end)
	site.other.fail()
	site.awaitLead()
}

func (site *damagedSite) awaitLead() {
	site.t.Helper()
	await.True(site.t, func() bool { return site.leader(testPartition) == site.g }, "gateway %d to lead", site.g.node)
}

// wantNoDuplicates resends the lost batches and checks that they are not stored twice.
func (site *damagedSite) wantNoDuplicates() {
	site.t.Helper()
	for i := len(site.lost) - 1; i >= 0; i-- {
		if err := site.g.deliver(site.lost[i], testPartition); err != nil {
			site.t.Errorf("retry of a repaired batch: %v", err)
		}
	}
	if end := site.g.store.Log(testPartition).EndOffset(); end != site.end {
		site.t.Errorf("the log ends at %d, want %d: batches were stored twice", end, site.end)
	}
	if err := site.g.deliver(site.producer.batch(site.t, 10), testPartition); err != nil {
		site.t.Errorf("next batch of the producer: %v", err)
	}
}

// Lost batches are repaired before the replica becomes the leader. It must recognize retries of them.
func TestRepairedBatchesAreNotStoredTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newDamagedSite(t)
		site.setNoRepairFetches(false)
		site.makeLeader()
		site.wantNoDuplicates()
	})
}

// Lost batches are repaired while the replica is the leader. It must recognize retries of them.
func TestBatchesRepairedByLeaderAreNotStoredTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newDamagedSite(t)
		site.makeLeader()
		site.setNoRepairFetches(false)
		site.other.start()
		site.g.awaitRepaired(20)
		site.awaitLead()
		site.wantNoDuplicates()
	})
}

// Batches are repaired, but the process is killed before it stores the updated producer table. After the
// restart, retries of the repaired batches must still be recognized.
func TestRepairedBatchesAfterCrashAreNotStoredTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newDamagedSite(t)
		site.awaitInSync(site.g)
		site.g.awaitEnd(testPartition, site.end)
		l := site.g.m.local(testPartition)
		l.mu.Lock()
		l.save()
		l.mu.Unlock()
		old := site.g.store.State().Get(checkpointKey(testPartition))
		if f, err := loadCheckpoint(site.g.store.State(), testPartition); err != nil || f.HighWatermark != site.end {
			t.Fatalf("stored high watermark %d, want %d; %v", f.HighWatermark, site.end, err)
		}
		site.setNoRepairFetches(false)
		site.g.awaitRepaired(20)
		site.g.killWithCheckpoint(old)
		site.fence(site.g)
		site.g.start()
		site.makeLeader()
		site.wantNoDuplicates()
	})
}

// The log is truncated while lost batches are being repaired. Batches beyond the truncation point must not be
// added to the producer table.
func TestRepairedBatchesBeyondTruncation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 1, 1, 1)
		d := &fakeProducer{id: gatewayIDBit + 7}
		site.fill(d, 4)
		l := site.gateways[0].m.local(testPartition)
		l.mu.Lock()
		l.p.truncating, l.p.truncateTo = true, 20
		l.p.rollback(20)
		l.mu.Unlock()
		l.addRepaired(10, 40)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.p.truncating = false
		if p := l.p.producers.byID[d.id]; p == nil || p.lastEnd() != 20 || l.p.producers.End() != 20 {
			t.Errorf("producers %+v, want one whose last batch ends at 20", l.p.producers)
		}
	})
}

// A follower that is reset past lost records still recognizes a retry of them, which may have been drained.
func TestResetPastLostRecordsKeepsProducers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 2, 1, 1)
		lost := site.fill(&fakeProducer{id: gatewayIDBit + 7}, 1)[0]
		site.fill(&fakeProducer{id: gatewayIDBit + 8}, 29)
		site.awaitEqualLogs(testPartition, 300)
		lead := site.leader(testPartition)
		fresh := site.others(lead)[0]
		fresh.fail()
		lead.damage(lost)
		fresh.startEmpty()
		site.awaitInSync(fresh)
		lead.fail()
		await.True(t, func() bool { return site.leader(testPartition) == fresh }, "the follower to lead")
		await.NoError(t, fresh.deliver(lost, testPartition))
		fresh.wantBounds(10, 300)
	})
}

package replica

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica/repair"
)

// awaitRepair calls Repair until the range is no longer Underway, and returns the result.
func (g *fakeGateway) awaitRepair(first, last int64) (result repair.State) {
	g.site.t.Helper()
	await.True(g.site.t, func() bool {
		result = g.m.repairer.Repair(testPartition, first, last)
		return result != repair.Underway
	}, "the result of repairing offsets %d to %d", first, last)
	return result
}

// readRepairing returns all confirmed batches, like a drain: it waits until lost records are repaired. It counts the records
// that no replica has.
func (g *fakeGateway) readRepairing() (all []byte, lost int64) {
	t := g.site.t
	t.Helper()
	log := g.store.Log(testPartition)
	for at := log.StartOffset(); at < log.HighWatermark(); {
		n := len(all)
		var err error
		all, err = log.Read(at, all, 1<<20)
		c := (*segstore.CorruptError)(nil)
		switch {
		case errors.As(err, &c):
			if g.awaitRepair(c.FirstOffset, c.LastOffset) == repair.Nowhere {
				lost += c.LastOffset + 1 - at
				at = c.LastOffset + 1
			}
			continue
		case err != nil:
			t.Fatal(err)
		}
		for rest := all[n:]; len(rest) > 0; {
			h, err := batch.Verify(rest[:must(batch.ParseHeader(rest)).Size()])
			if err != nil {
				t.Fatal(err)
			}
			at, rest = h.NextOffset(), rest[h.Size():]
		}
	}
	return all, lost
}

// The flash of one gateway lost records. They are fetched from the other replicas, and stored.
func TestLostRecordsAreRepaired(t *testing.T) {
	for name, pick := range map[string]func(site *fakeSite) *fakeGateway{
		"leader":   func(site *fakeSite) *fakeGateway { return site.leader(testPartition) },
		"follower": func(site *fakeSite) *fakeGateway { return site.others(site.leader(testPartition))[0] },
	} {
		t.Run(name, inBubble(func(t *testing.T) {
			site := newFakeSite(t, 3, 1, 2)
			sent := site.fill(&fakeProducer{id: 1<<40 + 7}, 40)
			site.awaitEqualLogs(testPartition, 400)
			g := pick(site)
			want := g.readAll()
			for _, i := range []int{1, 7, 8, 9, 25, 39} { // three in a row, and the last
				g.damage(sent[i])
			}
			got, lost := g.readRepairing()
			if lost != 0 || !bytes.Equal(got, want) {
				t.Fatalf("%d records lost, %d bytes read; want none and %d", lost, len(got), len(want))
			}
			if n := g.m.Stats().Mended; n != 60 {
				t.Errorf("%d records repaired, want 60", n)
			}
			if n := len(g.m.repairer.Pending()); n != 0 {
				t.Errorf("%d ranges are not restored, want none", n)
			}
			// The records survive a restart without the other gateways.
			g.kill()
			for _, o := range site.others(g) {
				o.kill()
			}
			g.start()
			log := g.store.Log(testPartition)
			if got, err := log.ReadPlaced(0, nil, 1<<20); err != nil || !bytes.HasPrefix(want, got) || len(got) == 0 {
				t.Errorf("after a restart: %d bytes of %d, error %v, batches at %v", len(got), len(want), err, offsetsOf(got))
			}
		}))
	}
}

// Each replica lacks other records. The leader gets its lost records from both followers. Only the records that no
// replica has are lost.
func TestRepairFromSeveralReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		sent := site.fill(&fakeProducer{id: 1<<40 + 7}, 20)
		site.awaitEqualLogs(testPartition, 200)
		g := site.leader(testPartition)
		one, other := site.others(g)[0], site.others(g)[1]
		for i := 5; i < 11; i++ {
			g.damage(sent[i])
		}
		one.damage(sent[5])
		other.damage(sent[6])
		one.damage(sent[8])
		other.damage(sent[8]) // no replica has offsets 80 to 89
		_, lost := g.readRepairing()
		if n := g.m.Stats().Mended; lost != 10 || n != 50 {
			t.Errorf("%d records lost and %d repaired, want 10 and 50", lost, n)
		}
		if got := g.awaitRepair(80, 109); got != repair.Repaired { // since a part of the range is restored
			t.Errorf("offsets 80 to 109: %d, want Repaired", got)
		}
		if got := g.awaitRepair(80, 89); got != repair.Nowhere {
			t.Errorf("offsets 80 to 89: %d, want Nowhere", got)
		}
	})
}

// The only other replica is unreachable. The leader reports that it waits for that gateway, and gives up no record. When
// the gateway is back, the records are fetched at once, not after its 10 s without requests.
func TestRepairWaitsForUnreachableReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 2, 1, 1)
		sent := site.fill(&fakeProducer{id: 1<<40 + 7}, 4)
		site.awaitEqualLogs(testPartition, 40)
		g := site.leader(testPartition)
		other := site.others(g)[0]
		want := g.readAll()
		other.kill()
		site.fence(other)
		g.damage(sent[1])
		site.awaitNeeds(g, other, 10)
		other.start()
		began := time.Now()
		if got, lost := g.readRepairing(); lost != 0 || !bytes.Equal(got, want) {
			t.Fatalf("%d records lost, %d bytes read; want none and %d", lost, len(got), len(want))
		}
		if took := time.Since(began); took >= 5*time.Second {
			t.Errorf("repaired after %s, want less than 5 s", took)
		}
	})
}

// awaitNeeds waits until g reports that it needs another gateway for ten lost records.
func (site *fakeSite) awaitNeeds(g, other *fakeGateway, first int64) {
	site.t.Helper()
	await.True(site.t, func() bool {
		if got := g.m.repairer.Repair(testPartition, first, first+9); got != repair.Underway {
			site.t.Fatalf("Repair: %d, want Underway while the other replica does not answer", got)
		}
		waits := g.m.repairer.Pending()
		if len(waits) != 1 || len(waits[0].Awaits) != 1 {
			return false
		}
		if s := waits[0]; s.Awaits[0] != other.node || s.First != first || s.Last != first+9 || s.Reason == "" {
			site.t.Fatalf("status %+v, want offsets %d to %d, gateway %d and a reason", s, first, first+9, other.node)
		}
		return true
	}, "gateway %d to report that it needs gateway %d", g.node, other.node)
}

// A partition has one replica. Its lost records are given up at once.
func TestRepairWithoutOtherReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 1, 1, 1)
		sent := site.fill(&fakeProducer{id: 1<<40 + 7}, 3)
		g := site.gateways[0]
		g.damage(sent[1])
		if got := g.m.repairer.Repair(testPartition, 10, 19); got != repair.Nowhere {
			t.Errorf("Repair: %d, want Nowhere", got)
		}
		if _, lost := g.readRepairing(); lost != 10 {
			t.Errorf("%d records lost, want 10", lost)
		}
	})
}

// The leader lost records that a follower with an empty card needs. The leader gets them from the other follower, and
// sends them.
func TestEmptyFollowerGetsRepairedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		sent := site.fill(&fakeProducer{id: 1<<40 + 7}, 30)
		site.awaitEqualLogs(testPartition, 300)
		lead := site.leader(testPartition)
		want := lead.readAll()
		fresh := site.others(lead)[0]
		fresh.kill()
		site.fence(fresh)
		for _, i := range []int{3, 17, 18} {
			lead.damage(sent[i])
		}
		fresh.startEmpty()
		fresh.awaitEnd(testPartition, 300)
		if got := fresh.readAll(); !bytes.Equal(got, want) {
			t.Errorf("the follower has %d bytes, want the %d of the leader", len(got), len(want))
		}
		if n := lead.m.Stats().Mended; n != 30 {
			t.Errorf("%d records repaired, want 30", n)
		}
	})
}

// wrongPeers answers each Recall request with the same answer.
type wrongPeers struct {
	Peers
	answer *RecallAnswer
}

func (p *wrongPeers) Recall(context.Context, metadata.Member, *RecallRequest) (*RecallAnswer, error) {
	return p.answer, nil
}

// A replica sends records that can't be proved to be the lost ones. The status lists its gateway as unproven, not as
// unreachable.
func TestRepairReportsUnprovenRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 2, 1, 1)
		sent := site.fill(&fakeProducer{id: 1<<40 + 7}, 4)
		site.awaitEqualLogs(testPartition, 40)
		g := site.leader(testPartition)
		other := site.others(g)[0]
		g.damage(sent[1])
		g.m.cfg.Peers = &wrongPeers{Peers: g.m.cfg.Peers, answer: &RecallAnswer{Records: bytes.Repeat([]byte{7}, 200)}}
		s := g.awaitReason(10, 19)
		if len(s.Awaits) != 0 || !slices.Equal(s.Unproven, []metadata.NodeID{other.node}) || !strings.Contains(s.Reason, "gateway g2") && !strings.Contains(s.Reason, "gateway g1") {
			t.Errorf("status %+v, want gateway %d only as unproven, with its name in the reason", s, other.node)
		}
		g.m.cfg.Peers = &wrongPeers{Peers: g.m.cfg.Peers, answer: &RecallAnswer{Err: ErrNoLeader}}
		await.True(t, func() bool { s = g.awaitReason(10, 19); return len(s.Awaits) == 1 && len(s.Unproven) == 0 },
			"the status to list gateway %d as unreachable", other.node)
	})
}

// Flash is full, so fetched records can't be stored. They are read from memory, one piece at a time. When flash has room
// again, they are stored.
func TestRepairWithFullFlash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 2, 1, 1)
		sent := site.fill(&fakeProducer{id: 1<<40 + 7}, 12)
		site.awaitEqualLogs(testPartition, 120)
		g := site.leader(testPartition)
		want := g.readAll()
		for _, i := range []int{1, 2, 5, 9} {
			g.damage(sent[i])
		}
		g.flash.isFull.Store(true)
		if got, lost := g.readRepairing(); lost != 0 || !bytes.Equal(got, want) {
			t.Errorf("%d records lost, %d bytes read; want none and %d", lost, len(got), len(want))
		}
		all := g.m.repairer.Pending()
		if len(all) != 1 || len(all[0].Awaits)+len(all[0].Unproven) != 0 {
			t.Fatalf("status %+v, want one range that needs no other gateway", all)
		}
		for _, part := range []string{errFull.Error(), "from memory", "replace the card, or make room"} {
			if !strings.Contains(all[0].Reason, part) {
				t.Errorf("got reason %q, want %q in it", all[0].Reason, part)
			}
		}
		if n := g.m.Stats().Mended; n != 0 {
			t.Errorf("%d records repaired, want none", n)
		}
		g.flash.isFull.Store(false)
		await.True(t, func() bool {
			g.m.repairer.Repair(testPartition, 90, 99)
			return len(g.m.repairer.Pending()) == 0
		}, "the records to be stored")
		if st := g.store.Stats(); st.PatchedRecords != 10 || g.m.Stats().Mended != 10 {
			t.Errorf("%d patched and %d repaired records, want 10 of each", st.PatchedRecords, g.m.Stats().Mended)
		}
	})
}

// Flash is full, and no replica has the first part of a lost range. That part is given up, and the rest is read from
// memory.
func TestRepairPartOfRangeWithFullFlash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 2, 1, 1)
		sent := site.fill(&fakeProducer{id: 1<<40 + 7}, 4)
		site.awaitEqualLogs(testPartition, 40)
		g := site.leader(testPartition)
		g.damage(sent[1])
		g.damage(sent[2])
		site.others(g)[0].damage(sent[1])
		g.flash.isFull.Store(true)
		if got := g.awaitRepair(10, 29); got != repair.Repaired || !g.store.Log(testPartition).IsInMemory(20) {
			t.Errorf("offsets 10 to 29: %d, in memory: %v; want Repaired and true", got, g.store.Log(testPartition).IsInMemory(20))
		}
		if got := g.m.repairer.Repair(testPartition, 10, 19); got != repair.Nowhere {
			t.Errorf("offsets 10 to 19: %d, want Nowhere", got)
		}
	})
}

// Records that can still be read do not count as repaired.
func TestRepairReadableRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 2, 1, 1)
		site.fill(&fakeProducer{id: 1<<40 + 7}, 4)
		site.awaitEqualLogs(testPartition, 40)
		g := site.leader(testPartition)
		if got := g.awaitRepair(10, 19); got != repair.Repaired || g.m.Stats().Mended != 0 {
			t.Errorf("result %d and %d repaired records, want Repaired and none", got, g.m.Stats().Mended)
		}
	})
}

// awaitReason waits until the status has the reason why a range is not restored.
func (g *fakeGateway) awaitReason(first, last int64) (s repair.Status) {
	g.site.t.Helper()
	await.True(g.site.t, func() bool {
		if got := g.m.repairer.Repair(testPartition, first, last); got != repair.Underway {
			g.site.t.Fatalf("Repair: %d, want Underway", got)
		}
		all := g.m.repairer.Pending()
		if len(all) == 1 {
			s = all[0]
		}
		return s.Reason != ""
	}, "the reason why offsets %d to %d are not restored", first, last)
	return s
}

// offsetsOf returns the base offsets of batches.
func offsetsOf(run []byte) (all []int64) {
	for len(run) > 0 {
		h := must(batch.ParseHeader(run))
		all, run = append(all, h.BaseOffset), run[h.Size():]
	}
	return all
}

// Records that no replica has are no loss unless they were confirmed. Once they are, other replicas are asked again.
func TestUnconfirmedRecordsAreNotLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		d := &fakeProducer{id: 1}
		site.fill(d, 1)
		site.awaitEqualLogs(testPartition, 10)
		leader := site.leader(testPartition)
		for _, g := range site.others(leader) {
			g.flash.blockSyncs.Store(true)
		}
		one := d.batch(t, 10)
		leader.m.Deliver([]*Append{{Partition: testPartition, Batch: one, Acks: metadata.AcksAll, Done: func(*Append) {}}})
		await.True(t, func() bool { return leader.store.Log(testPartition).EndOffset() == 20 }, "the leader's commit")
		leader.damage(one)
		if got := leader.awaitRepair(10, 19); got != repair.Nowhere {
			t.Errorf("before the followers have the records: %d, want Nowhere", got)
		}
		for _, g := range site.others(leader) {
			close(g.flash.unblock)
		}
		leader.awaitEnd(testPartition, 20)
		if got := leader.awaitRepair(10, 19); got != repair.Repaired {
			t.Errorf("after the confirmation: %d, want Repaired", got)
		}
		if lost := leader.store.Losses(); len(lost) > 0 {
			t.Errorf("losses %+v, want none", lost)
		}
	})
}

// Records that flash lost are found and repaired without a reader, on the leader and on followers. Later rounds find nothing.
func TestScrubRepairsLostRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 3, 2)
		sent := site.fill(&fakeProducer{id: 1<<40 + 7}, 40)
		site.awaitEqualLogs(testPartition, 400)
		want := site.gateways[0].readAll()
		for i, g := range site.gateways {
			for _, k := range []int{7 + i, 8 + i, []int{0, 20, 39}[i]} { // at least one replica has each batch
				g.damage(sent[k])
			}
		}
		for _, g := range site.gateways {
			g.m.Go(func(ctx context.Context) { g.m.repairer.Scrub(ctx, time.Millisecond) })
			g.awaitRepaired(30)
			scrubbed := g.m.Stats().Scrubbed
			await.True(t, func() bool { return g.m.Stats().Scrubbed > scrubbed+2*int64(len(want)) }, "two more rounds")
			if got, lost := g.readAll(), g.m.repairer.Pending(); !bytes.Equal(got, want) || len(lost) > 0 || g.m.Stats().Mended != 30 {
				t.Errorf("gateway %d has %d of %d bytes, the losses %v and %d repaired records; want none and 30", g.node, len(got), len(want), lost, g.m.Stats().Mended)
			}
		}
	})
}

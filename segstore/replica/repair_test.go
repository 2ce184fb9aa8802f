package replica

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica/repair"
)

// awaitRepair calls Repair until the repair of the range is no longer in progress, and returns the result.
func (g *fakeGateway) awaitRepair(first, last int64) (result repair.State) {
	g.site.t.Helper()
	await.True(g.site.t, func() bool {
		result = g.m.repairer.Repair(testPartition, first, last)
		return result != repair.InProgress
	}, "the result of repairing offsets %d to %d", first, last)
	return result
}

func (g *fakeGateway) wantRepaired(records int64) {
	g.site.t.Helper()
	if n := g.m.Stats().Repaired; n != records {
		g.site.t.Errorf("gateway %d has repaired %d records, want %d", g.node, n, records)
	}
}

// wantRead reads all committed batches the way a drain does, waiting for lost records to be repaired. It
// compares them with want unless that is nil. wantLost is the number of records that no replica has.
func (g *fakeGateway) wantRead(want []byte, wantLost int64) {
	all, lost := []byte(nil), int64(0)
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
			if g.awaitRepair(c.FirstOffset, c.LastOffset) == repair.Unrecoverable {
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
	if lost != wantLost || (want != nil && !bytes.Equal(all, want)) {
		t.Fatalf("%d records lost, %d bytes read; want %d and %d", lost, len(all), wantLost, len(want))
	}
}

// One gateway's disk has lost records. They are fetched from the other replicas and stored.
func TestLostRecordsAreRepaired(t *testing.T) {
	for name, pick := range roles {
		t.Run(name, inBubble(func(t *testing.T) {
			site, sent := newFilledSite(t, 3, 1, 2, 40)
			g := pick(site)
			want := g.readAll()
			g.damage(sent[1], sent[7], sent[8], sent[9], sent[25], sent[39]) // includes three in a row and the last batch
			g.wantRead(want, 0)
			g.wantRepaired(60)
			if n := len(g.m.repairer.Pending()); n != 0 {
				t.Errorf("%d ranges are not repaired, want none", n)
			}
			// The records survive a restart without the other gateways.
			g.kill()
			for _, o := range site.others(g) {
				o.kill()
			}
			g.start()
			log := g.store.Log(testPartition)
			if got, err := log.ReadUnsynced(0, nil, 1<<20); err != nil || !bytes.HasPrefix(want, got) || len(got) == 0 {
				t.Errorf("after a restart: %d bytes of %d, error %v", len(got), len(want), err)
			}
		}))
	}
}

// Each replica is missing different records. The leader repairs its own from both followers, so only the
// records that no replica has are lost.
func TestRepairFromSeveralReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, sent := newFilledSite(t, 3, 1, 2, 20)
		g := site.leader(testPartition)
		one, other := site.others(g)[0], site.others(g)[1]
		g.damage(sent[5:11]...)
		one.damage(sent[5])
		other.damage(sent[6])
		one.damage(sent[8])
		other.damage(sent[8]) // no replica has offsets 80 to 89
		g.wantRead(nil, 10)
		g.wantRepaired(50)
		if got := g.awaitRepair(80, 109); got != repair.Repaired { // because part of the range is repaired
			t.Errorf("offsets 80 to 109: %d, want Repaired", got)
		}
		if got := g.awaitRepair(80, 89); got != repair.Unrecoverable {
			t.Errorf("offsets 80 to 89: %d, want Unrecoverable", got)
		}
	})
}

// The only other replica is unreachable. The leader reports that it is waiting for that gateway and discards
// nothing. When the gateway comes back, the records are fetched immediately rather than after the 10-second
// backoff.
func TestRepairWaitsForUnreachableReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, sent := newFilledSite(t, 2, 1, 1, 4)
		g := site.leader(testPartition)
		other := site.others(g)[0]
		want := g.readAll()
		other.fail()
		g.damage(sent[1])
		site.awaitNeeds(g, other, 10)
		other.start()
		began := time.Now()
		g.wantRead(want, 0)
		if took := time.Since(began); took >= 5*time.Second {
			t.Errorf("repaired after %s, want less than 5 s", took)
		}
	})
}

// awaitNeeds waits until g reports that it needs another gateway for ten lost records.
func (site *fakeSite) awaitNeeds(g, other *fakeGateway, first int64) {
	site.t.Helper()
	await.True(site.t, func() bool {
		if got := g.m.repairer.Repair(testPartition, first, first+9); got != repair.InProgress {
			site.t.Fatalf("Repair: %d, want InProgress while the other replica is not responding", got)
		}
		waits := g.m.repairer.Pending()
		if len(waits) != 1 || len(waits[0].WaitingFor) != 1 {
			return false
		}
		s := waits[0]
		gotFields := map[string]any{"waiting for": s.WaitingFor[0], "first": s.First, "last": s.Last}
		wantFields := map[string]any{"waiting for": other.node, "first": first, "last": first + 9}
		if diff := cmp.Diff(wantFields, gotFields); diff != "" {
			site.t.Fatalf("repair status (-want +got):\n%s", diff)
		}
		if s.Reason == "" {
			site.t.Fatalf("the status %+v has no reason", s)
		}
		return true
	}, "gateway %d to report that it needs gateway %d", g.node, other.node)
}

// A partition has only one replica, so its lost records are discarded immediately.
func TestRepairWithoutOtherReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, sent := newFilledSite(t, 1, 1, 1, 3)
		g := site.gateways[0]
		g.damage(sent[1])
		if got := g.m.repairer.Repair(testPartition, 10, 19); got != repair.Unrecoverable {
			t.Errorf("Repair: %d, want Unrecoverable", got)
		}
		g.wantRead(nil, 10)
	})
}

// The leader has lost records that a follower with an empty disk needs. It fetches them from the other
// follower and passes them on.
func TestEmptyFollowerGetsRepairedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, sent := newFilledSite(t, 3, 1, 2, 30)
		lead := site.leader(testPartition)
		want := lead.readAll()
		fresh := site.others(lead)[0]
		fresh.fail()
		lead.damage(sent[3], sent[17], sent[18])
		fresh.startEmpty()
		fresh.awaitEnd(testPartition, 300)
		fresh.wantLog(want)
		lead.wantRepaired(30)
	})
}

// wrongPeers returns the same response to every repair fetch.
type wrongPeers struct {
	Peers
	response *RepairFetchResponse
}

func (p *wrongPeers) RepairFetch(context.Context, metadata.Member, *RepairFetchRequest) (*RepairFetchResponse, error) {
	return p.response, nil
}

// A replica sends records that cannot be verified as the lost ones. The status lists its gateway as
// unverified rather than unreachable.
func TestRepairReportsUnverifiedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, sent := newFilledSite(t, 2, 1, 1, 4)
		g := site.leader(testPartition)
		other := site.others(g)[0]
		g.damage(sent[1])
		g.m.cfg.Peers = &wrongPeers{Peers: g.m.cfg.Peers, response: &RepairFetchResponse{Records: bytes.Repeat([]byte{7}, 200)}}
		s := g.awaitReason(10, 19)
		if len(s.WaitingFor) != 0 || !slices.Equal(s.Unverified, []metadata.NodeID{other.node}) || (!strings.Contains(s.Reason, "gateway g2") && !strings.Contains(s.Reason, "gateway g1")) {
			t.Errorf("status %+v, want gateway %d only as unverified, with its name in the reason", s, other.node)
		}
		g.m.cfg.Peers = &wrongPeers{Peers: g.m.cfg.Peers, response: &RepairFetchResponse{Err: ErrNoLeader}}
		await.True(t, func() bool { s = g.awaitReason(10, 19); return len(s.WaitingFor) == 1 && len(s.Unverified) == 0 },
			"the status to list gateway %d as unreachable", other.node)
	})
}

// The disk is full, so fetched records cannot be stored and are served from memory, one chunk at a time. They
// are stored once there is free space again.
func TestRepairWithFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, sent := newFilledSite(t, 2, 1, 1, 12)
		g := site.leader(testPartition)
		want := g.readAll()
		g.damage(sent[1], sent[2], sent[5], sent[9])
		g.disk.full.Store(true)
		g.wantRead(want, 0)
		all := g.m.repairer.Pending()
		if len(all) != 1 || len(all[0].WaitingFor)+len(all[0].Unverified) != 0 {
			t.Fatalf("status %+v, want one range that needs no other gateway", all)
		}
		for _, part := range []string{errFull.Error(), "from memory", "replace the disk, or free up space"} {
			if !strings.Contains(all[0].Reason, part) {
				t.Errorf("got reason %q, want %q in it", all[0].Reason, part)
			}
		}
		g.wantRepaired(0)
		g.disk.full.Store(false)
		await.True(t, func() bool { return len(g.m.repairer.Pending()) == 0 }, "the records to be stored, although no reader asks for them")
		if st := g.store.Stats(); st.PatchedRecords != 10 || g.m.Stats().Repaired != 10 {
			t.Errorf("%d patched and %d repaired records, want 10 of each", st.PatchedRecords, g.m.Stats().Repaired)
		}
	})
}

// The disk is full, and no replica has the first part of a lost range. That part is discarded, and the rest
// is served from memory.
func TestRepairPartOfRangeWithFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, sent := newFilledSite(t, 2, 1, 1, 4)
		g := site.leader(testPartition)
		g.damage(sent[1], sent[2])
		site.others(g)[0].damage(sent[1])
		g.disk.full.Store(true)
		if got := g.awaitRepair(10, 29); got != repair.Repaired || !g.store.Log(testPartition).IsInMemory(20) {
			t.Errorf("offsets 10 to 29: %d, in memory: %v; want Repaired and true", got, g.store.Log(testPartition).IsInMemory(20))
		}
		if got := g.m.repairer.Repair(testPartition, 10, 19); got != repair.Unrecoverable {
			t.Errorf("offsets 10 to 19: %d, want Unrecoverable", got)
		}
	})
}

// Records that are still readable do not count as repaired.
func TestRepairReadableRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, _ := newFilledSite(t, 2, 1, 1, 4)
		g := site.leader(testPartition)
		if got := g.awaitRepair(10, 19); got != repair.Repaired || g.m.Stats().Repaired != 0 {
			t.Errorf("result %d and %d repaired records, want Repaired and none", got, g.m.Stats().Repaired)
		}
	})
}

// awaitReason waits until the status says why a range has not been repaired.
func (g *fakeGateway) awaitReason(first, last int64) (s repair.Status) {
	g.site.t.Helper()
	await.True(g.site.t, func() bool {
		if got := g.m.repairer.Repair(testPartition, first, last); got != repair.InProgress {
			g.site.t.Fatalf("Repair: %d, want InProgress", got)
		}
		all := g.m.repairer.Pending()
		if len(all) == 1 {
			s = all[0]
		}
		return s.Reason != ""
	}, "the reason why offsets %d to %d are not repaired", first, last)
	return s
}

// Records that no replica has do not count as lost unless they were committed. Once they are committed, the
// other replicas are asked again.
func TestUnackedRecordsAreNotLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		d := &fakeProducer{id: 1}
		site.fill(d, 1)
		site.awaitEqualLogs(testPartition, 10)
		leader := site.leader(testPartition)
		for _, g := range site.others(leader) {
			g.disk.blockSyncs.Store(true)
		}
		one := d.batch(t, 10)
		leader.m.Deliver([]*Append{{Partition: testPartition, Batch: one, Acks: metadata.AcksAll, Done: func(*Append) {}}})
		await.True(t, func() bool { return leader.store.Log(testPartition).EndOffset() == 20 }, "the leader's commit")
		leader.damage(one)
		if got := leader.awaitRepair(10, 19); got != repair.Unrecoverable {
			t.Errorf("before the followers have the records: %d, want Unrecoverable", got)
		}
		for _, g := range site.others(leader) {
			close(g.disk.unblock)
		}
		leader.awaitEnd(testPartition, 20)
		if got := leader.awaitRepair(10, 19); got != repair.Repaired {
			t.Errorf("after the records are committed: %d, want Repaired", got)
		}
		if lost := leader.store.Losses(); len(lost) > 0 {
			t.Errorf("losses %+v, want none", lost)
		}
	})
}

// The scrubber finds and repairs lost records without any reader, on both the leader and the followers. Later
// passes find nothing.
func TestScrubRepairsLostRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, sent := newFilledSite(t, 3, 3, 2, 40)
		want := site.gateways[0].readAll()
		for i, g := range site.gateways {
			g.damage(sent[7+i], sent[8+i], sent[[]int{0, 20, 39}[i]]) // at least one replica has each batch
		}
		for _, g := range site.gateways {
			g.m.Go(func(ctx context.Context) { g.m.repairer.Scrub(ctx, time.Millisecond) })
			g.awaitRepaired(30)
			scrubbed := g.m.Stats().Scrubbed
			await.True(t, func() bool { return g.m.Stats().Scrubbed > scrubbed+2*int64(len(want)) }, "two more passes")
			if got, lost := g.readAll(), g.m.repairer.Pending(); !bytes.Equal(got, want) || len(lost) > 0 || g.m.Stats().Repaired != 30 {
				t.Errorf("gateway %d has %d of %d bytes, the losses %v and %d repaired records; want none and 30", g.node, len(got), len(want), lost, g.m.Stats().Repaired)
			}
		}
	})
}

// Records that the disk fails to read are fetched from another replica, no matter who tried to read them. If
// there is no other replica, they are never discarded.
func TestUnreadableRecords(t *testing.T) {
	for _, gateways := range []int{1, 2} {
		synctest.Test(t, func(t *testing.T) {
			site, sent := newFilledSite(t, gateways, 1, 1, 1)
			g := site.gateways[0]
			log := g.store.Log(testPartition)
			await.True(t, func() bool { return log.HighWatermark() == 10 }, "the high watermark")
			g.disk.badSegments.Store(true)
			for range 60 {
				if _, err := g.m.ReadCommitted(log, 0, nil, 1); errors.As(err, new(*segstore.CorruptError)) {
					t.Fatalf("%d gateways: %v", gateways, err)
				}
				time.Sleep(time.Second)
			}
			g.wantRepaired(int64(gateways-1) * 10)
			g.disk.badSegments.Store(false)
			if got := g.readAll(); len(got) != len(sent[0]) || len(g.store.Losses()) > 0 {
				t.Errorf("%d gateways: %d bytes and the losses %v, want %d and none", gateways, len(got), g.store.Losses(), len(sent[0]))
			}
		})
	}
}

// A gateway that does not know the partition, or temporarily cannot read it, must not report that it lacks
// the records.
func TestRepairFetchOfUnknownOrUnreadableLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, _ := newFilledSite(t, 1, 1, 1, 1)
		g, fail := site.gateways[0], func() error { return syscall.EIO }
		g.disk.beforeRead.Store(&fail)
		for p, want := range map[metadata.PartitionID]error{testPartition: ErrJournal, {Stream: "unknown"}: ErrNoLeader} {
			if a := g.m.RepairFetch(&RepairFetchRequest{Partition: p, MaxBytes: 1}); a.Err != want {
				t.Errorf("%s: got %v, want %v", p, a.Err, want)
			}
		}
	})
}

// A tail or the scrubber reads a damaged record only once. That must be enough to report it.
func TestOneReadReportsLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, sent := newFilledSite(t, 3, 1, 2, 4)
		for _, g := range site.gateways {
			g.damage(sent[1])
		}
		reader := site.others(site.leader(testPartition))[0]
		reader.m.ReadCommitted(reader.store.Log(testPartition), 10, nil, 1)
		await.True(t, func() bool { return len(reader.m.repairer.Pending()) == 0 }, "the end of the repair")
		if lost := reader.store.Losses(); len(lost) != 1 || lost[0].First != 10 || lost[0].Last != 19 {
			t.Errorf("got the losses %+v, want offsets 10 to 19", lost)
		}
		for _, g := range site.gateways {
			if n := g.store.Stats().Damaged; n != 1 {
				t.Errorf("gateway %d counts %d damaged places, want 1", g.node, n)
			}
		}
	})
}

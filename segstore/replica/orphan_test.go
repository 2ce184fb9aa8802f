package replica

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// A replica moves to another gateway under load. The log left behind may end with uncommitted records, but
// all of its records must still expire.
func TestRetentionAfterReplicaMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSiteWithSegments(t, segstore.MinSegmentBytes, 4, 1, 2)
		moves, stays := site.addStream("moves", 3), site.addStream("stays", 4)
		before := site.state(moves)
		left, added := before.Replicas[2], 10-before.Replicas[0]-before.Replicas[1]-before.Replicas[2]
		var stop atomic.Bool
		var load sync.WaitGroup
		d := &fakeProducer{id: 5}
		for range 20 {
			site.produce(d.batch(t, 10), moves)
		}
		load.Go(func() {
			for !stop.Load() {
				site.produce(d.batch(t, 10), moves)
				time.Sleep(time.Millisecond) // otherwise the fake clock never advances
			}
		})
		site.change(metadata.Change{Reassign: &metadata.Reassign{Partition: moves, PartitionEpoch: -1, Replicas: []metadata.NodeID{before.Replicas[0], before.Replicas[1], added}}})
		await.True(t, func() bool { s := site.state(moves); return !s.IsReplica(left) }, "the replica to move")
		stop.Store(true)
		load.Wait()
		e := &fakeProducer{id: 6}
		for range 40 {
			site.produce(e.batch(t, 1000), stays)
		}
		site.awaitEqualLogs(stays, 40_000)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var stores sync.WaitGroup
		for _, g := range site.gateways {
			stores.Go(func() { g.store.Run(ctx) })
		}
		await.True(t, func() bool {
			expired := true
			for _, g := range site.gateways {
				for _, l := range g.store.Logs() {
					l.Release(l.EndOffset())
				}
				expired = expired && g.store.Log(stays).StartOffset() > 0
			}
			return expired
		}, "records to expire on all gateways")
		cancel()
		stores.Wait()
	})
}

// While a leader rereads its whole log to find one producer's batches, it keeps serving all other producers.
// It rejects batches from that producer until it knows which ones it already has.
func TestRestoringProducersBlocksOnlyOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 1, 2, 1)
		d, e, other := &fakeProducer{id: 5}, &fakeProducer{id: 6}, metadata.PartitionID{Stream: "s", Partition: 1}
		sent := site.fill(d, 30)
		site.produce(e.batch(t, 1), other)
		g, reads, unblock := site.gateways[0], make(chan struct{}, 100), make(chan struct{})
		read := func() error { reads <- struct{}{}; <-unblock; return nil }
		g.disk.beforeRead.Store(&read)
		l := g.m.local(testPartition)
		l.mu.Lock() // the same state as after an unclean election that truncated many records
		l.p.producers.byID[d.id] = &producer{hasOlder: true}
		l.p.producers.maybeIncomplete = true
		l.mu.Unlock()
		await.Value(t, reads, "a read of the log")
		if err := g.deliver(e.batch(t, 1), other); err != nil {
			t.Errorf("batch for another partition: %v", err)
		}
		f := &fakeProducer{id: 7}
		if err := g.deliver(f.batch(t, 1), testPartition); err != nil {
			t.Errorf("batch from another producer: %v", err)
		}
		if err := g.deliver(sent[29], testPartition); !errors.Is(err, ErrNoLeader) {
			t.Errorf("batch that the log may already have: %v, want ErrNoLeader", err)
		}
		g.disk.beforeRead.Store(nil)
		close(unblock)
		site.produce(sent[29], testPartition)
		site.produce(d.batch(t, 10), testPartition)
		site.awaitEqualLogs(testPartition, 311)
	})
}

// A stream is deleted and recreated. Its old records are kept under another name and the new logs start
// empty, even on a gateway that was offline at the time.
func TestRecreatedStream(t *testing.T) {
	for name, offline := range map[string]bool{"gateway is online": false, "gateway is offline": true} {
		t.Run(name, inBubble(func(t *testing.T) {
			site, _ := newFilledSite(t, 2, 2, 1, 3)
			g := site.follower()
			want := g.readAll()
			if offline {
				g.fail()
			}
			site.change(metadata.Change{DeleteStream: &metadata.DeleteStream{Name: "s"}})
			c := metadata.DefaultStreamConfig("s")
			c.Partitions, c.MinInsync = 2, 1
			site.change(metadata.Change{PutStream: &metadata.PutStream{Config: c}})
			site.produce((&fakeProducer{id: 9}).batch(t, 5), testPartition)
			if offline {
				g.start()
				if s := site.state(testPartition); !s.IsReplica(g.node) {
					site.change(metadata.Change{Reassign: &metadata.Reassign{Partition: testPartition, PartitionEpoch: -1, Replicas: []metadata.NodeID{3 - g.node, g.node}}})
				}
			}
			site.awaitEqualLogs(testPartition, 5)
			var kept []byte
			var committed int64
			for _, l := range g.store.Logs() {
				if p := l.Partition(); metadata.IsOrphan(p.Stream) && metadata.Origin(p.Stream) == "s" && p.Partition == 0 {
					kept = readLog(t, l)
					f, err := loadCheckpoint(g.store.State(), p)
					committed = f.HighWatermark
					if err != nil {
						t.Error(err)
					}
				}
			}
			if !bytes.Equal(kept, want) {
				t.Errorf("%d of %d bytes are kept; losses: %v", len(kept), len(want), g.store.Losses())
			}
			if committed != 30 {
				t.Errorf("stored high watermark %d, want 30", committed)
			}
			if id := g.store.State().Get(streamKey(testPartition)); binary.BigEndian.Uint64(id) != site.image.Streams["s"].ID {
				t.Errorf("the log belongs to stream %x, want %x", id, site.image.Streams["s"].ID)
			}
		}))
	}
}

// The leader can no longer read from its disk. Its followers stay in sync, and one of them takes over.
func TestUnreadableLeaderIsReplaced(t *testing.T) {
	for name, read := range map[string]func() error{
		"reads fail":     func() error { return errors.New("input/output error") },
		"reads are slow": func() error { time.Sleep(time.Minute); return nil },
	} {
		t.Run(name, inBubble(func(t *testing.T) { testUnreadableLeader(t, read) }))
	}
}

func testUnreadableLeader(t *testing.T, read func() error) {
	site := newFakeSite(t, 3, 1, 2)
	d := &fakeProducer{id: 1<<40 + 7}
	site.fill(d, 5)
	site.awaitEqualLogs(testPartition, 50)
	lead := site.leader(testPartition)
	lead.disk.beforeRead.Store(&read)
	await.True(t, func() bool {
		site.produce(d.batch(t, 10), testPartition)
		s := site.state(testPartition)
		if len(s.ISR) == 1 {
			t.Fatalf("only gateway %d is in sync, want at least two", s.ISR[0])
		}
		return s.Leader != lead.node
	}, "another leader")
	lead.disk.beforeRead.Store(nil)
	lead.fail()
	site.produce(d.batch(t, 10), testPartition)
}

// newSiteWithStaleDisks returns a site of three stopped gateways. Two of the disks were restored from older
// images and are missing the last 20 of 50 committed records. The third has all of them.
func newSiteWithStaleDisks(t *testing.T) (site *fakeSite, whole *fakeGateway) {
	site = newFakeSite(t, 3, 1, 2)
	d := &fakeProducer{id: 1<<40 + 7}
	site.fill(d, 3)
	site.awaitEqualLogs(testPartition, 30)
	images := map[*fakeGateway]string{} // directories
	whole = site.follower()
	for _, g := range site.others(whole) {
		g.kill()
		images[g] = t.TempDir()
		if err := os.CopyFS(images[g], os.DirFS(g.dir)); err != nil {
			t.Fatal(err)
		}
		g.start()
		site.awaitInSync(g)
	}
	site.fill(d, 2)
	site.awaitEqualLogs(testPartition, 50)
	for _, g := range site.gateways {
		g.kill()
	}
	for g, dir := range images {
		g.dir, g.incarnationsLost = dir, 100
	}
	return site, whole
}

// Two of three disks are restored from older images. The committed records on the third must survive.
func TestDisksRestoredFromOlderImages(t *testing.T) {
	t.Run("all gateways start", inBubble(func(t *testing.T) {
		site, whole := newSiteWithStaleDisks(t)
		for _, g := range append(site.others(whole), whole) {
			g.start()
		}
		site.awaitEqualLogs(testPartition, 50)
		site.fill(&fakeProducer{id: 9}, 1)
		site.awaitEqualLogs(testPartition, 60)
	}))
	t.Run("the complete replica starts late", inBubble(func(t *testing.T) {
		site, whole := newSiteWithStaleDisks(t)
		for _, g := range site.others(whole) {
			g.start()
		}
		site.fence(whole)
		site.fill(&fakeProducer{id: 9}, 1)
		whole.start()
		want := whole.readAll()
		site.awaitEqualLogs(testPartition, 40)
		if kept := whole.readOrphan(testPartition); !bytes.Equal(kept, want) {
			t.Errorf("the orphaned log has %d bytes, want the %d of the complete replica", len(kept), len(want))
		}
	}))
}

// readOrphan returns the batches in a partition's orphaned log, or nil if there is none.
func (g *fakeGateway) readOrphan(id metadata.PartitionID) []byte {
	for _, l := range g.store.Logs() {
		p := l.Partition()
		if metadata.IsOrphan(p.Stream) && metadata.Origin(p.Stream) == id.Stream && p.Partition == id.Partition {
			return readLog(g.site.t, l)
		}
	}
	return nil
}

// A replica returns after an unclean election with acknowledged records that the new leader lacks. They must
// be kept, even though its stored high watermark does not show that they were acknowledged, and even though
// another partition has no other replica.
func TestAcknowledgedTailSurvivesUncleanElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 2, 2, 1)
		d, other := &fakeProducer{id: 5}, metadata.PartitionID{Stream: "s", Partition: 1}
		site.fill(d, 3)
		site.produce((&fakeProducer{id: 6}).batch(t, 7), other)
		site.awaitEqualLogs(testPartition, 30)
		site.awaitEqualLogs(other, 7)
		last, first := site.leader(testPartition), site.follower()
		first.fail()
		site.fill(d, 2)
		want := last.readAll()
		last.fail()
		last.forgetCheckpoint(testPartition)

		first.start()
		site.change(metadata.Change{Elect: &metadata.Elect{Partition: testPartition, Node: first.node, PartitionEpoch: -1, Unclean: true}})
		site.fill(&fakeProducer{id: 9}, 1)
		last.start()
		site.awaitEqualLogs(testPartition, 40)
		if kept := last.readOrphan(testPartition); !bytes.Equal(kept, want) {
			t.Errorf("the orphaned log has %d bytes, want %d", len(kept), len(want))
		}
		if kept := last.readOrphan(other); len(kept) > 0 {
			t.Errorf("the other partition has %d bytes in an orphaned log, want none", len(kept))
		}
		site.awaitEqualLogs(other, 7)
	})
}

// Like the previous test, but another gateway has replaced the replica by the time it returns.
func TestTailOfPreviousReplicaSurvivesUncleanElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 2, 1, 1)
		d := &fakeProducer{id: 5}
		site.fill(d, 3)
		site.awaitEqualLogs(testPartition, 30)
		last, first := site.leader(testPartition), site.follower()
		first.fail()
		site.fill(d, 2)
		want := last.readAll()
		last.fail()
		first.start()
		site.change(metadata.Change{Elect: &metadata.Elect{Partition: testPartition, Node: first.node, PartitionEpoch: -1, Unclean: true}})
		site.change(metadata.Change{Reassign: &metadata.Reassign{Partition: testPartition, PartitionEpoch: -1, Replicas: []metadata.NodeID{first.node}}})
		last.start()
		if kept := last.readOrphan(testPartition); !bytes.Equal(kept, want) {
			t.Errorf("the orphaned log has %d bytes, want %d", len(kept), len(want))
		}
	})
}

// Without an unclean election the site has all acknowledged records, so the rest must not remain as a backlog.
func TestReplicaRemovedWhileOffLosesItsTail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 2, 1, 1)
		site.fill(&fakeProducer{id: 5}, 3)
		site.awaitEqualLogs(testPartition, 30)
		leader, former := site.leader(testPartition), site.follower()
		former.fail()
		former.forgetCheckpoint(testPartition) // so all of its records are above its high watermark
		site.change(metadata.Change{Reassign: &metadata.Reassign{Partition: testPartition, PartitionEpoch: -1, Replicas: []metadata.NodeID{leader.node}}})
		former.start()
		time.Sleep(time.Minute)
		if end := former.store.Log(testPartition).EndOffset(); end != 0 {
			t.Errorf("the former replica ends at offset %d, want 0", end)
		}
	})
}

// A leader fails with an uncommitted batch, which its successor stores again. An unclean election then revives the first
// log, so both logs are drained with that batch. The drain reports what is above an orphan's stored high watermark.
func TestRetriesInOrphanAreNotMarkedAsShared(t *testing.T) {
	for name, test := range map[string]struct {
		hasTail, inNewEpoch bool
		want                int64
	}{
		"no uncommitted batch":     {want: 50},
		"in an epoch of both logs": {hasTail: true, want: 30},
		"in an epoch of its own":   {hasTail: true, inNewEpoch: true, want: 30},
	} {
		synctest.Test(t, func(t *testing.T) {
			site, d := newFakeSite(t, 2, 1, 1), &fakeProducer{id: 5}
			site.fill(d, 3)
			site.awaitEqualLogs(testPartition, 30)
			if test.inNewEpoch {
				site.change(metadata.Change{Elect: &metadata.Elect{Partition: testPartition, Node: site.follower().node, PartitionEpoch: -1}})
				time.Sleep(time.Second) // until the new leader has heard from its follower
			}
			first, successor := site.leader(testPartition), site.follower()
			retried := d.batch(t, 10)
			successor.kill()
			if test.hasTail {
				first.m.Deliver([]*Append{{Partition: testPartition, Batch: bytes.Clone(retried), Acks: metadata.AcksAll, Done: func(*Append) {}}})
				await.True(t, func() bool { return first.store.Log(testPartition).EndOffset() == 40 }, "the uncommitted batch")
			}
			first.fail()
			successor.start()
			site.produce(retried, testPartition)
			site.fill(d, 1)
			successor.fail()

			first.start()
			site.change(metadata.Change{Elect: &metadata.Elect{Partition: testPartition, Node: first.node, PartitionEpoch: -1, Unclean: true}})
			successor.start()
			site.awaitInSync(successor)
			orphan := metadata.PartitionID{Stream: metadata.OrphanName(0, testPartition.Stream)}
			if got := StoredHighWatermark(successor.store, orphan); got != test.want {
				t.Errorf("%s: the orphan's high watermark is %d, want %d", name, got, test.want)
			}
		})
	}
}

// forgetCheckpoint makes a stopped gateway's stored high watermark as stale as it can be after a crash.
func (g *fakeGateway) forgetCheckpoint(id metadata.PartitionID) {
	store, err := segstore.Open(g.storeConfig())
	if err != nil {
		g.site.t.Fatal(err)
	}
	_, err = store.State().Drop(checkpointKey(id), func(string) bool { return true })
	if err = errors.Join(err, store.Close()); err != nil {
		g.site.t.Fatal(err)
	}
}

// A follower copies an adopted stream up to three quarters of its capacity, no matter how fast the records
// arrive or how well they compress.
func TestOrphanBudget(t *testing.T) {
	const capacity, fetch = 64 << 20, 1 << 20
	for _, compression := range []int64{1, 10} {
		var space orphanBudget
		u := segstore.Usage{CapacityBytes: capacity}
		for u.BacklogBytes < capacity && space.reserve(fetch, 0, func() segstore.Usage { return u }) {
			u.BacklogBytes += fetch / compression
		}
		if want := int64(capacity * 3 / 4); u.BacklogBytes < want || u.BacklogBytes > want+fetch {
			t.Errorf("compression %d: the copy stops at %d bytes, want %d", compression, u.BacklogBytes, want)
		}
		u.BacklogBytes = 0
		if !space.reserve(fetch, 0, func() segstore.Usage { return u }) {
			t.Errorf("compression %d: the copy does not continue after the backlog is drained", compression)
		}
	}
}

package replica

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

func TestReplicasAreEqual(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 4, 2)
		var wg sync.WaitGroup
		for n := range 4 {
			wg.Go(func() {
				p := metadata.PartitionID{Stream: "s", Partition: int32(n)}
				d := &fakeProducer{id: int64(n) + 1}
				for i := range 50 {
					if err := site.gateways[(i+n)%3].deliver(d.batch(t, 3), p); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		wg.Wait()
		for n := range 4 {
			site.awaitEqualLogs(metadata.PartitionID{Stream: "s", Partition: int32(n)}, 150)
		}
	})
}

// The leader is killed while batches are unacknowledged. They are resent, and each is stored exactly once.
func TestFailoverStoresBatchesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		d := &fakeProducer{id: 7}
		for round := range 3 {
			for range 10 {
				site.produce(d.batch(t, 2), testPartition)
			}
			old := site.leader(testPartition)
			var batches [][]byte
			var responded sync.WaitGroup
			ingress := site.gateways[old.node%3]
			failed := make(map[int]bool)
			var mu sync.Mutex
			for i := range 5 {
				one := d.batch(t, 2)
				batches = append(batches, one)
				responded.Add(1)
				ingress.m.Deliver([]*Append{{Partition: testPartition, Batch: one, Acks: metadata.AcksAll, Done: func(a *Append) {
					mu.Lock()
					failed[i] = a.Err != nil
					mu.Unlock()
					responded.Done()
				}}})
			}
			old.fail()
			responded.Wait()
			for i, one := range batches {
				if failed[i] {
					site.produce(one, testPartition)
				}
			}
			site.produce(batches[len(batches)-1], testPartition) // retry an acknowledged batch
			old.start()
			site.awaitEqualLogs(testPartition, int64(round+1)*30)
		}
	})
}

// A leader that was restored from an image has begun a generation of its own. It has also forgotten the batches that it
// had stored, so it must not accept them from a gateway that has yet to learn of the restore.
func TestBatchFromOtherGenerationIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, _ := newFilledSite(t, 2, 1, 1, 1)
		sender := site.follower()
		one := (&fakeProducer{id: 7}).batch(t, 1)
		deliverWith := func(salt uint64) error {
			sender.m.mu.Lock()
			sender.m.image = sender.m.image.Clone()
			sender.m.image.Salt = salt
			sender.m.mu.Unlock()
			return sender.deliver(one, testPartition)
		}
		if err := deliverWith(42); !errors.Is(err, ErrNotLeader) {
			t.Errorf("from another generation: got %v, want %v", err, ErrNotLeader)
		}
		if err := deliverWith(0); err != nil {
			t.Errorf("from the leader's generation: got %v", err)
		}
	})
}

// A gateway loses leadership while its journal is syncing, and cannot fetch until it knows its synced end. It
// must start following after the sync, even though there is no further metadata change.
func TestPreviousLeaderFollowsAfterSlowSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		d := &fakeProducer{id: 3}
		site.produce(d.batch(t, 2), testPartition)
		old := site.leader(testPartition)
		old.disk.blockSyncs.Store(true)
		one := d.batch(t, 2)
		responded := make(chan struct{})
		old.m.Deliver([]*Append{{Partition: testPartition, Batch: one, Acks: metadata.AcksAll, Done: func(*Append) { close(responded) }}})
		next := site.gateways[old.node%3]
		await.True(t, func() bool { return next.store.Log(testPartition).EndOffset() == 4 }, "a follower to get the batch that its leader is writing")
		site.fence(old)
		old.disk.blockSyncs.Store(false)
		close(old.disk.unblock)
		<-responded
		site.produce(one, testPartition)
		site.produce(d.batch(t, 2), testPartition)
		site.awaitEqualLogs(testPartition, 6)
	})
}

// A gateway still recognizes duplicate batches after a restart.
func TestRestartKeepsProducers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 1, 1, 1)
		d := &fakeProducer{id: 9}
		var last []byte
		for range 20 {
			last = d.batch(t, 1)
			site.produce(last, testPartition)
		}
		g := site.gateways[0]
		g.kill()
		g.start()
		site.produce(last, testPartition)
		site.produce(d.batch(t, 1), testPartition)
		site.awaitEqualLogs(testPartition, 21)
		gap := &fakeProducer{id: 9, next: d.next + 5}
		if err := g.deliver(gap.batch(t, 1), testPartition); !errors.Is(err, ErrOutOfOrderSequence) {
			t.Errorf("gap in the sequence: %v, want ErrOutOfOrderSequence", err)
		}
		unknown := &fakeProducer{id: 11, next: 3}
		if err := g.deliver(unknown.batch(t, 1), testPartition); !errors.Is(err, ErrUnknownProducer) {
			t.Errorf("unknown producer: %v, want ErrUnknownProducer", err)
		}
	})
}

// While fewer than min_insync replicas are in sync, batches are rejected. They are accepted again once the
// other gateways are back.
func TestTooFewReplicasInSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		d := &fakeProducer{id: 3}
		site.produce(d.batch(t, 1), testPartition)
		lead := site.leader(testPartition)
		for _, g := range site.gateways {
			if g != lead {
				g.fail()
			}
		}
		one := d.batch(t, 1)
		if err := lead.deliver(one, testPartition); !errors.Is(err, ErrNotEnoughReplicas) {
			t.Fatalf("append with one replica in sync: %v, want ErrNotEnoughReplicas", err)
		}
		for _, g := range site.gateways {
			if g.dead {
				g.start()
			}
		}
		site.produce(one, testPartition)
		site.awaitEqualLogs(testPartition, 2)
	})
}

// The followers stop while a batch is waiting for them. The batch and every retry fail as soon as the
// followers lag, even if they remain in the ISR. Once they are back, the batch is acknowledged and stored
// exactly once.
func TestAppendsDoNotWaitForMissingReplicas(t *testing.T) {
	for _, c := range []struct{ minInsync, stopped int }{{3, 1}, {2, 2}} {
		synctest.Test(t, func(t *testing.T) {
			site, d := newFakeSite(t, 3, 1, c.minInsync), &fakeProducer{id: 3}
			site.produce(d.batch(t, 1), testPartition)
			lead := site.leader(testPartition)
			stopped := site.others(lead)[:c.stopped]
			for _, g := range stopped {
				g.kill()
			}
			one, began := d.batch(t, 1), time.Now()
			results := make(chan error, 100)
			for range cap(results) {
				lead.m.Produce([]*Append{{Partition: testPartition, Batch: one, Acks: metadata.AcksAll, Done: func(a *Append) { results <- a.Err }}})
			}
			time.Sleep(DefaultMaxReplicaLag / 4)
			if waiting := cap(results) - len(results); waiting != 1 {
				t.Errorf("%+v: %d copies of a batch are pending, want 1", c, waiting)
			}
			var last error
			for range cap(results) {
				last = <-results
			}
			for _, err := range []error{last, lead.deliver(one, testPartition)} {
				if !errors.Is(err, ErrNotEnoughReplicasAfterAppend) {
					t.Errorf("%+v: got %v, want ErrNotEnoughReplicasAfterAppend", c, err)
				}
			}
			next := d.batch(t, 1)
			if err := lead.deliver(next, testPartition); !errors.Is(err, ErrNotEnoughReplicas) {
				t.Errorf("%+v: the next batch: got %v, want ErrNotEnoughReplicas", c, err)
			}
			if took := time.Since(began); took > 2*DefaultMaxReplicaLag {
				t.Errorf("%+v: the errors took %s", c, took)
			}
			for _, g := range stopped {
				g.start()
			}
			site.produce(one, testPartition)
			site.produce(next, testPartition)
			site.awaitEqualLogs(testPartition, 3)
		})
	}
}

func BenchmarkManagerAppend(b *testing.B) {
	site := newFakeSite(b, 3, 1, 2)
	d := &fakeProducer{id: 5}
	lead := site.leader(testPartition)
	b.ReportAllocs()
	for b.Loop() {
		if err := lead.deliver(d.batch(b, 16), testPartition); err != nil {
			b.Fatal(err)
		}
	}
}

// While its leader is not responding, a follower reports why it gets no records.
func TestFollowerReportsUnresponsiveLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 2, 1, 1)
		site.fill(&fakeProducer{id: 1<<40 + 7}, 3)
		lead := site.leader(testPartition)
		other := site.others(lead)[0]
		site.awaitInSync(other)
		reason := func() string { return other.m.Views()[0].FetchError }
		if got := reason(); got != "" {
			t.Errorf("reason of an in-sync follower: %q, want none", got)
		}
		lead.kill()
		await.True(t, func() bool { return reason() == errNoConnection.Error() }, "the follower to report that its leader is not responding")
		lead.start()
		await.True(t, func() bool { return reason() == "" }, "the follower to get records again")
	})
}

// When a stream's config changes, every gateway with a replica applies it immediately.
func TestStreamConfigChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 1)
		c := site.image.Streams["s"].Config
		c.SiteOnly = true
		site.change(metadata.Change{PutStream: &metadata.PutStream{Config: c, Alter: true}})
		for _, g := range site.gateways {
			if got, _ := g.store.Stream("s"); got != c {
				t.Errorf("gateway %d has config %+v, want %+v", g.node, got, c)
			}
		}
	})
}

// A leader change interrupts all fetchers. A fetcher that is building a request may be waiting for goroutines
// that need the manager's lock, so that lock must not be held.
func TestInterruptWithoutManagerLock(t *testing.T) {
	m := NewManager(Config{})
	f := m.fetcher(2)
	f.mu.Lock()
	var running sync.WaitGroup
	running.Go(m.followLeaders)
	<-f.wake
	if !m.mu.TryLock() {
		t.Error("the manager is locked while a fetcher is interrupted")
	} else {
		m.mu.Unlock()
	}
	f.mu.Unlock()
	running.Wait()
}

// A gateway that cannot store a stream's new config still follows the new leader.
func TestRoleChangesDespiteInvalidConfig(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 1)
		g := site.leader(testPartition)
		own, _ := g.store.Stream("s")
		own.Partitions++ // so that the site's config has too few
		if err := g.store.PutStream(own); err != nil {
			t.Fatal(err)
		}
		site.mu.Lock()
		image := site.image.Clone()
		site.mu.Unlock()
		image.Index++
		image.Streams["s"] = image.Streams["s"].Clone()
		p := image.Partition(testPartition)
		p.Leader, p.LeaderEpoch, p.PartitionEpoch = p.ISR[1], p.LeaderEpoch+1, p.PartitionEpoch+1
		if err := g.m.Apply(image); err == nil {
			t.Error("Apply accepted the invalid config")
		}
		if _, role := g.m.RoleOf(testPartition); role != RoleFollower {
			t.Errorf("role %v, want follower", role)
		}
	})
}

// After the whole site restarts, the leader is recovering and does not drain until all in-sync followers are
// back.
func TestLeaderIsRecoveringAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		site.fill(&fakeProducer{id: 1}, 1)
		for _, g := range site.gateways {
			g.kill()
		}
		for started := 1; started <= 3; started++ {
			g := site.leader(testPartition) // its registration makes a different gateway the leader
			if !g.dead {
				g = site.gateways[slices.IndexFunc(site.gateways, func(g *fakeGateway) bool { return g.dead })]
			}
			g.start()
			time.Sleep(2 * time.Second)
			if _, drains := site.leader(testPartition).m.Drains(testPartition); started > 1 && drains != (started == 3) {
				t.Errorf("with %d gateways running, the leader drains: %v", started, drains)
			}
		}
	})
}

// A gateway with an empty disk starts at the leader's start offset. Once it leads, it must still recognize a
// retry of an earlier batch.
func TestResetLogKnowsEarlierProducers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSiteWithSegments(t, segstore.MinSegmentBytes, 3, 1, 2)
		p := site.addStream("r", 3)
		leader := site.leader(p)
		away, other := &fakeProducer{id: 1}, &fakeProducer{id: 2}
		retried := away.batch(t, 1)
		site.produce(retried, p)
		for range 40 {
			site.produce(other.batch(t, 1), p)
		}
		ctx, stop := context.WithCancel(t.Context())
		var retention sync.WaitGroup
		retention.Go(func() { leader.store.Run(ctx) })
		log := leader.store.Log(p)
		log.Release(41)
		await.True(t, func() bool { return log.StartOffset() > 0 }, "retention")
		stop()
		retention.Wait()

		g := site.others(leader)[0]
		g.fail()
		g.startEmpty()
		await.True(t, func() bool { state := site.state(p); return state.InISR(g.node) }, "the new disk to be in sync")
		site.change(metadata.Change{Elect: &metadata.Elect{Partition: p, Node: g.node, PartitionEpoch: site.state(p).PartitionEpoch}})
		site.produce(retried, p)
		if end := g.store.Log(p).EndOffset(); end != 41 {
			t.Errorf("the log has %d records after the retry, want 41", end)
		}
	})
}

// Otherwise one partition that another replica has more of would cost a healthy gateway all its leaderships.
func TestOnlyInabilityToLeadMakesGatewayUnfit(t *testing.T) {
	for successor, want := range map[metadata.NodeID]bool{metadata.NoNode: true, 2: false} {
		synctest.Test(t, func(t *testing.T) {
			m := newFakeSite(t, 3, 1, 2).gateways[0].m
			time.Sleep(2 * time.Minute)
			m.handOver(&metadata.Elect{Partition: testPartition, Node: successor})
			if got := m.IsUnfitToLead(time.Minute); got != want {
				t.Errorf("after a handover to node %d: got unfit=%t, want %t", successor, got, want)
			}
			synctest.Wait()
		})
	}
}

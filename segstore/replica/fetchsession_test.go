package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
)

func partitionOf(n int) metadata.PartitionID {
	return metadata.PartitionID{Stream: "s", Partition: int32(n)}
}

// After a record is produced, followers list only that record's partition in their requests.
func TestRequestsOmitIdlePartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const records = 20
		site := newFakeSite(t, 5, 100, 2)
		time.Sleep(time.Second)
		before, d := site.listed.Load(), &fakeProducer{id: 7}
		for range records {
			site.produce(d.batch(t, 1), testPartition)
			time.Sleep(2 * watermarkDelay)
		}
		// Each of the two followers acknowledges the record and then the new high watermark.
		if listed := site.listed.Load() - before; listed > 4*records {
			t.Errorf("the requests for %d records listed %d partitions, want at most %d", records, listed, 4*records)
		}
	})
}

// No partition drops out of its session, so every record is acknowledged long before the session ends.
func TestSessionsKeepAllPartitions(t *testing.T) {
	for name, disturb := range map[string]func(site *fakeSite, step int){
		"lost responses":         func(site *fakeSite, _ int) { site.loseEvery.Store(7) },
		"pauses across sessions": func(_ *fakeSite, step int) { time.Sleep(time.Duration(step) * 97 * time.Millisecond) },
		"forgotten sessions": func(site *fakeSite, step int) {
			all := &site.gateways[step%3].m.fetches
			all.mu.Lock()
			defer all.mu.Unlock()
			for node, s := range all.byNode {
				s.end()
				delete(all.byNode, node)
			}
		},
	} {
		t.Run(name, inBubble(func(t *testing.T) {
			const partitions = 7
			site := newFakeSite(t, 3, partitions, 3)
			time.Sleep(time.Second)
			for step := range 40 {
				disturb(site, step)
				began, d := time.Now(), &fakeProducer{id: int64(1 + step)}
				if err := site.gateways[0].deliver(d.batch(t, 1), partitionOf(step%partitions)); err != nil || time.Since(began) > tickInterval {
					t.Fatalf("record %d took %s, want at most %s (%v)", step, time.Since(began), tickInterval, err)
				}
			}
		}))
	}
}

// Partitions that do not fit in a response are included in later responses, even though the requests do not
// list them again.
func TestFullResponseDefersPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const partitions = 12
		site := newFakeSite(t, 3, partitions, 2)
		leader := site.leader(testPartition)
		follower := site.others(leader)[0]
		follower.fail()
		time.Sleep(time.Second)
		r := &FetchRequest{Node: follower.node, Incarnation: leader.m.Image().Incarnation(follower.node), MaxBytes: 1}
		for n := range partitions {
			if p := partitionOf(n); site.leader(p) == leader {
				site.produce((&fakeProducer{id: 1}).batch(t, 1), p)
				r.Partitions = append(r.Partitions, FetchPartition{Partition: p, LeaderEpoch: site.state(p).LeaderEpoch, LastEpoch: -1})
			}
		}
		r.MaxWait = MaxFetchWait
		for began, left := time.Now(), len(r.Partitions); left > 0; left-- {
			a := leader.m.Fetch(t.Context(), r)
			if len(a.Partitions) != 1 || len(a.Partitions[0].Records) == 0 || time.Since(began) > 0 {
				t.Fatalf("with %d partitions left, got %+v after %s; want the records of one immediately", left, a, time.Since(began))
			}
			r.Session, r.Partitions = FetchSession{ID: a.SessionID, Epoch: r.Session.Epoch + 1}, nil
		}
		r.Session.Epoch--
		if a := leader.m.Fetch(t.Context(), r); a.SessionID != 0 || len(a.Partitions) > 0 {
			t.Errorf("a repeated request got %+v, want an empty response without a session", a)
		}
	})
}

// A quiescent partition gets no ticks. Its follower must still be given exactly MaxReplicaLag to fetch the
// next record.
func TestLagCountsFromEndOfQuiescence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		d := &fakeProducer{id: 1}
		site.fill(d, 1)
		leader := site.leader(testPartition)
		site.others(leader)[0].kill()
		time.Sleep(MaxFetchWait - time.Second)
		if !leader.m.local(testPartition).quiescent.Load() {
			t.Error("the partition is not quiescent")
		}
		began := time.Now()
		site.fill(d, 1)
		if took := time.Since(began); took < DefaultMaxReplicaLag || took > DefaultMaxReplicaLag+2*tickInterval {
			t.Errorf("the record waited %s for a dead follower, want %s", took, DefaultMaxReplicaLag)
		}
	})
}

// A group commit that is waiting for a dead follower delays other partitions' batches only once, by
// maxGroupCommitWait.
func TestStalledGroupCommitDelaysOthersOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		leader := site.leader(testPartition)
		alone := site.addStream("alone", 1)
		for n := 0; site.leader(alone) != leader; n++ {
			alone = site.addStream("alone"+string(rune('a'+n)), 1)
		}
		time.Sleep(time.Second)
		site.others(leader)[0].kill()
		leader.m.Deliver([]*Append{{Partition: testPartition, Batch: (&fakeProducer{id: 1}).batch(t, 1), Acks: metadata.AcksAll, Done: func(*Append) {}}})
		began, d := time.Now(), &fakeProducer{id: 2}
		for range 10 {
			if err := leader.deliver(d.batch(t, 1), alone); err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(began); took != maxGroupCommitWait {
			t.Errorf("10 batches of another partition took %s, want %s", took, maxGroupCommitWait)
		}
	})
}

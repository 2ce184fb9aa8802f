package replica

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

// retainedSite is a one-gateway site in which retention has deleted a batch that its producer is about to
// resend.
type retainedSite struct {
	*fakeSite
	g       *fakeGateway
	p       metadata.PartitionID
	retried []byte
	busy    fakeProducer // produces the later batches
}

// newRetainedSite returns before the first checkpointInterval has elapsed.
func newRetainedSite(t *testing.T) *retainedSite {
	site := &retainedSite{fakeSite: newFakeSiteWithSegments(t, segstore.MinSegmentBytes, 1, 1, 1), p: metadata.PartitionID{Stream: "r"}, busy: fakeProducer{id: 2}}
	c := metadata.DefaultStreamConfig(site.p.Stream)
	c.RetentionBytes = 1
	site.change(metadata.Change{PutStream: &metadata.PutStream{Config: c}})
	site.g, site.retried = site.gateways[0], (&fakeProducer{id: 1}).batch(t, 1)
	site.produce(site.retried, site.p)
	for range 40 {
		site.produce(site.busy.batch(t, 1), site.p)
	}
	log := site.g.store.Log(site.p)
	log.Release(log.EndOffset())
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := site.g.store.Run(ended); err != nil || log.StartOffset() == 0 { // one retention pass
		t.Fatalf("retention deleted no records: %v", err)
	}
	return site
}

// wantNoDuplicate restarts the gateway with the given checkpoint, resends the deleted batch and checks that
// it is not stored again.
func (site *retainedSite) wantNoDuplicate(checkpoint []byte) {
	site.t.Helper()
	site.g.stopProcess()
	if err := site.g.store.State().PutSync(checkpointKey(site.p), checkpoint); err != nil {
		site.t.Fatal(err)
	}
	site.g.store.Close()
	site.g.start()
	log := site.g.store.Log(site.p)
	end := log.EndOffset()
	site.produce(site.retried, site.p)
	if log.EndOffset() != end {
		site.t.Errorf("the log ends at %d after the retry, want %d: the batch was stored twice", log.EndOffset(), end)
	}
}

// Retention deletes a batch right after it is acknowledged, and then the gateway crashes. After the restart,
// a retry must still be recognized.
func TestCheckpointCoversDeletedBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newRetainedSite(t)
		stored, err := loadCheckpoint(site.g.store.State(), site.p)
		if err != nil {
			t.Fatal(err)
		}
		site.wantNoDuplicate(stored.encode())
	})
}

// All known batches of one producer were uncommitted when the checkpoint was stored. After a restart the
// table must still contain the other producers, whose batches are no longer in the log.
func TestIncompleteCheckpointKeepsOtherProducers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newRetainedSite(t)
		l := site.g.m.local(site.p)
		l.mu.Lock()
		table := l.p.Producers()
		l.mu.Unlock()
		table.Rollback(table.End() - ProducerWindow)
		if !table.IsIncomplete() {
			t.Fatal("the table is complete, want it incomplete")
		}
		site.wantNoDuplicate(checkpoint{HighWatermark: table.End(), producers: table.Encode()}.encode())
		if err := site.g.deliver(site.busy.batch(t, 1), site.p); err != nil {
			t.Errorf("next batch of the producer without known batches: %v", err)
		}
	})
}

// A truncation has removed all batches that the leader remembers of a producer, and its disk can't read the older ones for
// a moment. It must still recognize a retry. If the disk stays unreadable, the producer must not be blocked forever.
func TestProducersAreRestoredAfterReadError(t *testing.T) {
	for _, recovers := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			site := newFakeSite(t, 1, 1, 1)
			batches := site.fill(&fakeProducer{id: 5}, ProducerWindow+2)
			g := site.leader(testPartition)
			g.kill() // empties the store's cache
			g.start()
			site.fill(&fakeProducer{id: 6}, 1)
			g.disk.badSegments.Store(true)
			l := g.m.local(testPartition)
			l.mu.Lock()
			l.p.producers.Rollback(20)
			l.applyAndUnlock(Effects{})

			time.Sleep(replayReadTimeout / 2)
			g.disk.badSegments.Store(!recovers)
			time.Sleep(replayReadTimeout)
			err := g.deliver(batches[1], testPartition)
			if (recovers && err != nil) || (!recovers && !errors.Is(err, ErrUnknownProducer)) {
				t.Errorf("the disk recovers: %t; the retry got %v", recovers, err)
			}
			g.wantBounds(0, 10*int64(len(batches)+1))
		})
	}
}

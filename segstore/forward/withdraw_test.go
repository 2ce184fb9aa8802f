package forward

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/segstore/ingest"
)

// withdrawer is a Completion that withdraws its records as soon as one is stalled.
type withdrawer struct {
	responses
	isWithdrawn atomic.Bool
}

func (w *withdrawer) Review(wait ingest.Wait) ingest.Decision {
	if wait.IsStalled {
		w.isWithdrawn.Store(true)
	}
	if w.isWithdrawn.Load() {
		return ingest.Withdraw
	}
	return ingest.Send
}

// Records delayed by an outage are withdrawn from both in-flight and queued batches. The other records in
// those batches are stored exactly once and in order, regardless of which batches reached the leader before
// the outage.
func TestWithdrawnRecords(t *testing.T) {
	for arrived := range 4 {
		for _, outage := range []time.Duration{StalledAfter / 2, 2 * StalledAfter} {
			t.Run(fmt.Sprint(arrived, " arrived, ", outage), func(t *testing.T) {
				inBubble(t, func(t *testing.T) { withdrawAfterOutage(t, arrived, outage) })
			})
		}
	}
}

func withdrawAfterOutage(t *testing.T, arrived int, outage time.Duration) {
	const records = 40
	g := newGateway(t, 2, "s")
	g.setLeaderError(errNoResponse)
	plain, w := &responses{}, &withdrawer{}
	isPlain := func(n int64) bool { return n%3 == 0 && n%8 < 4 } // every other batch has no such record
	for n := int64(1); n <= records; n++ {
		if isPlain(n) {
			g.publish(p0, n, n, plain)
		} else {
			g.publish(p0, n, n, w)
		}
		if n%4 == 3 {
			time.Sleep(60 * time.Millisecond) // so that the next records go into another batch
		}
	}
	g.mu.Lock()
	for _, a := range g.pending[:arrived] {
		_ = g.leader(p0).accept(a.Batch) // the response is lost
	}
	g.mu.Unlock()
	want := g.recordsOf(p0)
	for n := int64(len(want) + 1); n <= records+1; n++ {
		if isPlain(n) || outage < StalledAfter || n > records {
			want = append(want, n)
		}
	}
	time.Sleep(outage)
	g.setLeaderError(nil)
	g.failPending()
	g.publish(p0, records+1, records+1, plain)
	synctest.Sleep(time.Minute)
	if got := g.recordsOf(p0); !slices.Equal(got, want) {
		t.Errorf("the leader has %v, want %v", got, want)
	}
	responded, failed := plain.count()
	asked, withdrawn := w.count()
	if responded+asked != records+1 {
		t.Errorf("got %d plain records and %d others, want %d in total", responded, asked, records+1)
	}
	if failed > 0 {
		t.Errorf("%d of %d plain records have failed", failed, responded)
	}
	if outage > StalledAfter && withdrawn != asked {
		t.Errorf("%d of %d records were withdrawn in a long outage, want all", withdrawn, asked)
	}
	if outage < StalledAfter && withdrawn > 0 {
		t.Errorf("%d records were withdrawn in a short outage, want none", withdrawn)
	}
}

// A record is stalled from when it was published, including the time for which ingest has deferred its batch.
func TestDeferredRecordIsWithdrawn(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		g := newGateway(t, 2, "s")
		g.setLeaderError(errNoResponse)
		for n := int64(1); n <= MaxInFlight; n++ {
			g.publish(p0, n, n, &responses{})
			time.Sleep(60 * time.Millisecond) // so that each has a batch of its own
		}
		w := &withdrawer{}
		g.publish(p0, MaxInFlight+1, MaxInFlight+1, w)
		time.Sleep(StalledAfter)
		g.setLeaderError(nil)
		g.failPending()
		time.Sleep(time.Minute)
		if _, withdrawn := w.count(); withdrawn != 1 {
			t.Errorf("the record was not withdrawn, and the leader has %v", g.recordsOf(p0))
		}
	})
}

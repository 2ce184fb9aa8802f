package replica

import (
	"errors"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// slowTruncation is a truncation or reset of B's log that the journal has admitted.
type slowTruncation struct {
	write    func() // changes the log
	complete func() // tells the replica
}

// admitSlowly has B fetch from A, and admits the truncation or reset that A asks for.
func admitSlowly(site *manualSite, wantReset bool) slowTruncation {
	b := site.gateways[B]
	request := site.request(B)
	response := site.respond(A, B, request)
	step := b.Fetched(site.now, request, &response)
	if step.Reset != wantReset || step.Truncate == wantReset {
		site.t.Fatalf("unexpected step %+v", step)
	}
	await.NoError(site.t, b.AdmitTruncation(&step))
	if step.Reset {
		return slowTruncation{func() { b.log.reset(step.Offset) }, func() { site.handleEffects(B, b.ResetSynced(step.Offset)) }}
	}
	return truncateSlowly(site, step.Offset)
}

func truncateSlowly(site *manualSite, to int64) slowTruncation {
	b := site.gateways[B]
	return slowTruncation{func() { b.log.truncate(to) }, func() { site.handleEffects(B, b.TruncationSynced(b.log.EndOffset())) }}
}

// The producers of the last batch that survives in forSlowTruncations, and of the one that does not.
var keptProducer, truncatedProducer = batch.Producer{ID: 1}, batch.Producer{ID: 2}

// forSlowTruncations runs test for each way in which B can lose its uncommitted batch.
func forSlowTruncations(t *testing.T, test func(*testing.T, *manualSite, slowTruncation)) {
	for name, begin := range map[string]func(*manualSite) slowTruncation{
		"truncation": func(site *manualSite) slowTruncation { return admitSlowly(site, false) },
		"reset": func(site *manualSite) slowTruncation {
			site.replicate(2, A, C)
			site.gateways[A].log.expire(3)
			return admitSlowly(site, true)
		},
		"removal": func(site *manualSite) slowTruncation {
			site.gateways[B].ApplyImage(site.now, nil, nil, 0)
			await.NoError(site.t, site.gateways[B].AdmitRemoval())
			return truncateSlowly(site, 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			site := newManualSite(t)
			site.elect(B, allGateways, allGateways...)
			await.NoError(t, site.tryAppend(B, metadata.AcksAll, keptProducer))
			site.sync(B)
			site.follow(B, A, C)
			await.NoError(t, site.tryAppend(B, metadata.AcksAll, truncatedProducer))
			site.sync(B)
			site.elect(A, []metadata.NodeID{A, C}, allGateways...)
			test(t, site, begin(site))
		})
	}
}

// B leads again, and accepts a batch before it learns that its truncation is on disk.
func TestLateCompletionKeepsNewBatches(t *testing.T) {
	forSlowTruncations(t, func(t *testing.T, site *manualSite, truncation slowTruncation) {
		producer := batch.Producer{ID: 3}
		site.elect(B, allGateways, allGateways...)
		truncation.write()
		await.NoError(t, site.tryAppend(B, metadata.AcksAll, producer))
		truncation.complete()
		for _, p := range []batch.Producer{keptProducer, producer} {
			if err := site.tryAppend(B, metadata.AcksAll, p); !isDuplicate(err) {
				t.Errorf("retry of producer %d: got %v, want a duplicate", p.ID, err)
			}
		}
		await.NoError(t, site.tryAppend(B, metadata.AcksAll, truncatedProducer))
	})
}

// Followers must not acknowledge a record that their new leader is about to truncate, since that would count
// for the next record at its offset.
func TestLeaderDoesNotServeTruncatedRecords(t *testing.T) {
	forSlowTruncations(t, func(t *testing.T, site *manualSite, truncation slowTruncation) {
		site.elect(B, allGateways, allGateways...)
		site.follow(B, A, C)
		truncation.write()
		truncation.complete()
		want := site.gateways[B].log.EndOffset()
		site.write(B, 1)
		if hw := site.gateways[B].HighWatermark(); hw != want {
			t.Errorf("high watermark %d, want %d: no follower has the last record", hw, want)
		}
	})
}

// The epoch starts where the truncated log ends. Otherwise no follower could join the ISR of an idle partition.
func TestEpochStartsAfterTruncation(t *testing.T) {
	forSlowTruncations(t, func(t *testing.T, site *manualSite, truncation slowTruncation) {
		site.elect(B, []metadata.NodeID{B}, allGateways...)
		truncation.write()
		truncation.complete()
		site.follow(B, C)
		if result := site.grant(B); !result.Partition.InISR(C) {
			t.Errorf("ISR %v, want it to include C", result.Partition.ISR)
		}
	})
}

// B must not report the old end of its log to the next leader, even if the journal has meanwhile rejected the
// response of an earlier one.
func TestNoFetchWhileTruncating(t *testing.T) {
	forSlowTruncations(t, func(t *testing.T, site *manualSite, _ slowTruncation) {
		site.elect(C, allGateways, allGateways...)
		site.handleEffects(B, site.gateways[B].NotAppended(site.now))
		if _, request, ok := site.gateways[B].NextFetch(); ok {
			t.Errorf("B requests %+v, want no request", request)
		}
	})
}

func TestFailedTruncationKeepsBatches(t *testing.T) {
	forSlowTruncations(t, func(t *testing.T, site *manualSite, _ slowTruncation) {
		site.handleEffects(B, site.gateways[B].Failed(site.now))
		site.elect(B, allGateways, allGateways...)
		if err := site.tryAppend(B, metadata.AcksAll, truncatedProducer); !isDuplicate(err) {
			t.Errorf("retry: got %v, want a duplicate", err)
		}
	})
}

func TestRemovalWaitsForTruncation(t *testing.T) {
	forSlowTruncations(t, func(t *testing.T, site *manualSite, _ slowTruncation) {
		site.gateways[B].ApplyImage(site.now, nil, nil, 0)
		if err := site.gateways[B].AdmitRemoval(); !errors.Is(err, ErrFencedLeaderEpoch) {
			t.Errorf("got %v, want ErrFencedLeaderEpoch", err)
		}
	})
}

// After an unclean election, an empty log is reset to a lower offset. Until the replica is told, its high
// watermark is beyond the end of the log, which must not stop the partition.
func TestLateCompletionOfBackwardReset(t *testing.T) {
	site := newManualSite(t)
	site.gateways[B].log.reset(5)
	site.start(B)
	site.elect(A, []metadata.NodeID{A, C}, allGateways...)
	reset := admitSlowly(site, true)
	reset.write()
	site.handleEffects(B, site.gateways[B].Tick(site.now))
	reset.complete()
	if hw := site.gateways[B].HighWatermark(); hw != 0 {
		t.Errorf("high watermark %d, want 0", hw)
	}
}

// Two old requests of B arrive again, one from before its truncation and one from after it. B must not count
// as having lost the records that it has fetched since.
func TestLateDivergingRequestKeepsFollower(t *testing.T) {
	site := newManualSite(t)
	diverge(site)
	diverging := site.request(B)
	site.fetch(A, B)
	truncated := site.request(B)
	site.follow(A, B)
	site.elect(A, allGateways, allGateways...)
	site.gateways[A].requestedISR = nil
	site.respond(A, B, diverging)
	site.respond(A, B, truncated)
	if r := site.gateways[A].requestedISR; r != nil {
		t.Errorf("A requests %+v, want no ISR change", r)
	}
}

package replica

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica/mutanttest"
)

// diverge leaves B with a record that the new leader A does not have. A and C have committed two other
// records starting at that offset.
func diverge(site *manualSite) {
	site.elect(B, allGateways, allGateways...)
	site.replicate(1, B, A, C)
	site.write(B, 1) // offset 1 in epoch 1, only on B
	site.elect(A, []metadata.NodeID{A, C}, allGateways...)
	site.replicate(2, A, C) // offsets 1 and 2 in epoch 2, on A and C
}

// KAFKA-14704: a response contains both a divergence and a higher high watermark. B must truncate its log
// before it advances its high watermark.
func TestTruncationBeforeHighWatermark(t *testing.T) {
	testRule(t, mutanttest.WithoutTruncateFirst, func(site *manualSite) string {
		diverge(site)
		r := site.request(B)
		a := site.respond(A, B, r)
		s := site.gateways[B].Fetched(site.now, r, &a)
		if !s.Truncate || s.Offset != 1 || a.HighWatermark != 3 {
			return fmt.Sprintf("response %+v, step %+v, want a truncation to 1", a, s)
		}
		if hw := site.gateways[B].HighWatermark(); hw != 1 {
			return fmt.Sprintf("high watermark of B: %d, want 1: the records above are about to be truncated", hw)
		}
		return ""
	})
}

// B truncates its log, becomes the leader and appends a record. A sync that started before the truncation
// must not count for the new record.
func TestSyncFromBeforeTruncation(t *testing.T) {
	testRule(t, mutanttest.WithoutTruncationCheck, func(site *manualSite) string {
		diverge(site)
		site.minInsync = 1
		r := site.request(B)
		a := site.respond(A, B, r)
		s := site.gateways[B].Fetched(site.now, r, &a)
		if err := site.gateways[B].AdmitTruncation(&s); err != nil {
			return err.Error()
		}
		site.gateways[B].log.truncate(s.Offset)
		site.gateways[B].log.stale = 2 // until the truncation is on disk
		site.state.Unclean++
		site.elect(B, []metadata.NodeID{B}, B)
		site.append(B)
		site.handleEffects(B, site.gateways[B].Synced(site.now))
		if hw := site.gateways[B].HighWatermark(); hw != 1 {
			return fmt.Sprintf("high watermark of B: %d, want 1: the new record is not synced", hw)
		}
		site.gateways[B].log.stale = -1
		site.handleEffects(B, site.gateways[B].TruncationSynced(s.Offset))
		site.sync(B)
		if hw := site.gateways[B].HighWatermark(); hw != 2 {
			return fmt.Sprintf("high watermark of B: %d, want 2: both records are synced", hw)
		}
		return ""
	})
}

// A truncation is still queued in B's journal when B receives more records. The truncation must then be
// rejected.
func TestLateTruncationIsRejected(t *testing.T) {
	testRule(t, mutanttest.WithoutTruncationCheck, func(site *manualSite) string {
		diverge(site)
		r := site.request(B)
		a := site.respond(A, B, r)
		late := site.gateways[B].Fetched(site.now, r, &a)
		site.handleResponse(B, r, a) // applies the same truncation
		site.follow(A, B)
		site.applyStep(B, &late)
		if end := site.gateways[B].log.UnsyncedOffset(); end != 3 {
			return fmt.Sprintf("the log of B ends at %d, want 3: B has acknowledged 3 records", end)
		}
		return ""
	})
}

// KAFKA-9491, KAFKA-7414: retention on leader A has deleted the records that follower B needs next. B resets
// its log to A's start offset and moves its high watermark there too.
func TestFollowerBehindRetentionIsReset(t *testing.T) {
	testRule(t, mutanttest.WithoutAtomicReset, func(site *manualSite) string {
		site.elect(A, []metadata.NodeID{A, C}, allGateways...)
		site.replicate(4, A, C)
		site.gateways[A].log.expire(3)
		s := site.fetch(A, B)
		if !s.Reset || s.Offset != 3 {
			return fmt.Sprintf("step %+v, want a reset to 3", s)
		}
		g := site.gateways[B]
		if hw, start := g.HighWatermark(), g.log.StartOffset(); hw < start {
			return fmt.Sprintf("log start %d is above the high watermark %d", start, hw)
		}
		site.follow(A, B)
		if end := g.log.UnsyncedOffset(); end != 4 {
			return fmt.Sprintf("the log of B ends at %d, want 4", end)
		}
		return ""
	})
}

// Follower B's empty log starts beyond the leader's end. B resets it to the leader's start offset.
func TestEmptyLogBeyondLeaderEndIsReset(t *testing.T) {
	site := newManualSite(t)
	site.elect(A, []metadata.NodeID{A, C}, allGateways...)
	site.replicate(2, A, C)
	site.gateways[B].log.reset(7)
	site.state.Unclean++
	site.start(B)
	site.notify(A, B)
	site.follow(A, B)
	site.wantEqualLogs(A, B)
}

// B has reset its log to a leader's start, and then missed an unclean election. The new leader has other records below
// that offset. B must fetch them, or it would join the ISR without them.
func TestEmptyLogFromBeforeUncleanElectionIsReset(t *testing.T) {
	site := newManualSite(t)
	site.gateways[B].log.reset(2)
	site.start(B)
	site.state.Unclean, site.state.UncleanEpoch = 1, 1
	site.elect(A, []metadata.NodeID{A, C}, allGateways...)
	site.replicate(3, A, C)
	site.follow(A, B)
	site.wantEqualLogs(A, B)
}

// B has reset its empty log after an unclean election, and is in sync. A late copy of its request from before the reset
// must not acknowledge the records that the leader has appended since.
func TestLateRequestOfEmptyLogCommitsNothing(t *testing.T) {
	site := newManualSite(t)
	site.gateways[B].log.reset(2)
	site.start(B)
	site.state.Unclean, site.state.UncleanEpoch = 1, 1
	site.elect(A, []metadata.NodeID{A}, A, B)
	late := site.request(B)
	site.follow(A, B)
	site.elect(A, []metadata.NodeID{A, B}, A, B)
	site.write(A, 2)
	site.respond(A, B, late)
	if hw := site.gateways[A].HighWatermark(); hw != 0 {
		t.Errorf("the high watermark is %d, want 0, since B has no records", hw)
	}
}

// A replica that is in sync or eligible may be elected at any time, so it keeps the offset of its empty log, even if the
// leader still has older records and a stale high watermark.
func TestEmptyLogOfCompleteReplicaIsKept(t *testing.T) {
	site := newManualSite(t)
	site.state.Unclean, site.state.UncleanEpoch = 1, 1
	site.elect(A, allGateways, allGateways...)
	site.replicate(2, A, B, C)
	site.gateways[B].log.reset(2)
	site.gateways[C].log.reset(2)
	site.start(A)
	site.minInsync = 3
	site.state.LeaderEpoch++
	site.state.ELR = []metadata.NodeID{C}
	site.elect(A, []metadata.NodeID{A, B}, allGateways...)
	for _, n := range []metadata.NodeID{B, C} {
		if step := site.fetch(A, n); !step.LogsMatch {
			t.Errorf("gateway %d: %+v, want matching logs", n, step)
		}
	}
}

// Requests and responses are duplicated and delayed. The logs must stay identical.
func TestDuplicatedRequestsAndResponses(t *testing.T) {
	testRule(t, mutanttest.WithoutPositionCheck, func(site *manualSite) string {
		diverge(site)
		r := site.request(B)
		a := site.respond(A, B, r)
		site.handleResponse(B, r, a)
		site.follow(A, B)
		site.handleResponse(B, r, a) // the truncation again
		if end := site.gateways[B].log.UnsyncedOffset(); end != 3 {
			return fmt.Sprintf("the log of B ends at %d, want 3: B has acknowledged 3 records", end)
		}
		site.write(A, 1)
		r = site.request(B)
		a = site.respond(A, B, r)
		site.handleResponse(B, r, a)
		site.handleResponse(B, r, a)
		site.respond(A, B, r) // the older request after the newer one
		site.follow(A, B, C)
		site.wantEqualLogs(A, B, C)
		if hw := site.gateways[A].HighWatermark(); hw != 4 {
			return fmt.Sprintf("high watermark of A: %d, want 4: all replicas have 4 records", hw)
		}
		return ""
	})
}

// A new leader knows every producer's batches, except for those that were truncated.
func TestProducersAfterFailover(t *testing.T) {
	send := func(site *manualSite, n metadata.NodeID, sequence int32) error {
		return site.tryAppend(n, metadata.AcksAll, batch.Producer{ID: 1 << 62, Sequence: sequence})
	}
	t.Run("duplicate batch", func(t *testing.T) {
		testRule(t, mutanttest.WithoutProducerCheck, func(site *manualSite) string {
			site.elect(A, allGateways, allGateways...)
			if err := send(site, A, 0); err != nil {
				return err.Error()
			}
			site.sync(A)
			site.follow(A, B, C)
			site.elect(B, []metadata.NodeID{B, C}, B, C)
			send(site, B, 0) // a retry
			if end := site.gateways[B].log.UnsyncedOffset(); end != 1 {
				return fmt.Sprintf("the log has the record %d times, want once", end)
			}
			return ""
		})
	})
	t.Run("truncated batch", func(t *testing.T) {
		testRule(t, mutanttest.WithoutProducerRollback, func(site *manualSite) string {
			site.elect(A, allGateways, allGateways...)
			site.replicate(1, A, B, C)
			if err := send(site, A, 0); err != nil {
				return err.Error()
			}
			site.sync(A)
			site.elect(B, allGateways, allGateways...)
			site.replicate(1, B, A, C)
			site.elect(A, allGateways, allGateways...)
			if err := send(site, A, 0); err != nil {
				return fmt.Sprintf("retry of a truncated batch: %v, want no error", err)
			}
			return ""
		})
	})
}

// A new epoch starts after a batch is admitted but before it is appended. The drain's producer session must
// start after that batch, or the next drainer would resend it under a different producer ID.
func TestDrainWaitsForAdmittedBatch(t *testing.T) {
	site := newManualSite(t)
	site.elect(A, allGateways, allGateways...)
	g, b := site.gateways[A], oneRecord(1, noProducer)
	h, _ := batch.ParseHeader(b)
	epoch, err := g.Admit(&h, 0, metadata.AcksAll)
	site.state.LeaderEpoch++
	site.elect(A, allGateways, allGateways...)
	if err != nil || g.LeaderEpoch() == epoch || g.hasEarlierEpochs() {
		t.Fatalf("error %v, epochs %d and %d, may drain: %v; want a new epoch in which A may not drain yet", err, epoch, g.LeaderEpoch(), g.hasEarlierEpochs())
	}
	g.log.appendBatch(b, epoch)
	if !g.hasEarlierEpochs() {
		t.Error("A may not drain after the batch was appended")
	}
}

// A has two batches that B lacks, and the first of them has timed out. B must not report the sequence gap
// while A could still become the leader again. A Kafka client would renumber the second batch, and A would commit
// it twice.
func TestGapIsReportedAfterFollowersHaveTruncated(t *testing.T) {
	site := newManualSite(t)
	send := func(n metadata.NodeID, sequence int32) error {
		return site.tryAppend(n, metadata.AcksAll, batch.Producer{ID: 1 << 62, Sequence: sequence})
	}
	site.elect(A, allGateways, allGateways...)
	err := send(A, 0)
	site.sync(A)
	site.follow(A, B, C)
	if err := errors.Join(err, send(A, 1), send(A, 2)); err != nil {
		t.Fatal(err)
	}
	site.sync(A)
	site.elect(B, allGateways, allGateways...)
	site.follow(B, C)
	if err := send(B, 2); !errors.Is(err, ErrNoLeader) {
		t.Errorf("while A has the batch: %v, want ErrNoLeader", err)
	}
	site.follow(B, A)
	if err := send(B, 2); !errors.Is(err, ErrOutOfOrderSequence) {
		t.Errorf("after A has truncated its log: %v, want ErrOutOfOrderSequence", err)
	}
}

// Follower B's disk has lost committed records. B notices at startup, because its log ends below the stored
// high watermark. Leader A notices on the first fetch and immediately removes B from the ISR.
func TestFollowerThatLostRecordsLeavesISR(t *testing.T) {
	site := newManualSite(t)
	site.elect(A, allGateways, allGateways...)
	site.replicate(3, A, B, C)
	site.storeHighWatermark(B)
	site.gateways[B].log.truncate(1)
	site.start(B)
	if hw := site.gateways[B].HighWatermark(); hw != 1 {
		t.Fatalf("the high watermark is %d, want 1", hw)
	}
	site.notify(A, B)
	site.respond(A, B, site.request(B))
	if a := site.gateways[A].requestedISR; a == nil || slices.Contains(a.ISR, B) {
		t.Fatalf("A requests the ISR %+v, want one without B", a)
	}
	site.follow(A, B)
	site.wantEqualLogs(A, B, C)
}

// B's truncation cannot be written, so the batch stays in its log. When B later becomes the leader, a retry
// of that batch must be detected as a duplicate.
func TestFailedTruncationKeepsProducers(t *testing.T) {
	for _, reported := range []bool{true, false} { // B may become the leader before its fetcher sees the result of the commit
		site, producer := newManualSite(t), batch.Producer{ID: 7}
		site.elect(B, allGateways, allGateways...)
		site.replicate(1, B, A, C)
		await.NoError(t, site.tryAppend(B, metadata.AcksAll, producer))
		site.sync(B)
		site.elect(A, allGateways, allGateways...)
		r := site.request(B)
		a := site.respond(A, B, r)
		s := site.gateways[B].Fetched(site.now, r, &a)
		if err := site.gateways[B].AdmitTruncation(&s); !s.Truncate || err != nil {
			t.Fatalf("step %+v, %v; want a truncation", s, err)
		}
		if reported {
			site.gateways[B].Failed(site.now)
		}
		site.elect(B, allGateways, allGateways...)
		if err := site.tryAppend(B, metadata.AcksAll, producer); !isDuplicate(err) {
			t.Errorf("retry after a failed truncation: %v, want a duplicate", err)
		}
	}
}

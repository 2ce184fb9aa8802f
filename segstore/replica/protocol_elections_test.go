package replica

import (
	"errors"
	"fmt"
	"testing"

	"cistern/gossip/metadata"
	"cistern/segstore/replica/mutanttest"
)

// KIP-101, scenario 1: follower B restarts with a high watermark that trails a committed record. It fetches
// once from A, then A fails and B becomes the leader. B must still have the record.
func TestRestartKeepsCommittedRecord(t *testing.T) {
	testRule(t, mutanttest.WithoutEpochTruncation, func(site *manualSite) string {
		site.elect(A, allGateways, allGateways...)
		site.replicate(1, A, B, C)
		site.storeHighWatermark(B)
		site.write(A, 1)
		site.fetch(A, B)
		site.fetch(A, C)
		site.respond(A, B, site.request(B)) // the response is lost
		site.respond(A, C, site.request(C))
		if hw := site.gateways[A].HighWatermark(); hw != 2 {
			return fmt.Sprintf("high watermark of A: %d, want 2: all replicas have both records", hw)
		}
		site.start(B)
		site.notify(A, B)
		site.fetch(A, B)
		site.elect(B, []metadata.NodeID{B, C}, B, C)
		if end := site.gateways[B].log.UnsyncedOffset(); end != 2 {
			return fmt.Sprintf("the log of the new leader B ends at %d, want 2: both records were committed", end)
		}
		return ""
	})
}

// KIP-101, scenario 2: all gateways lose power when only B has synced the last record, and C becomes the
// leader with a shorter log. The record must not have been committed, because it can be replaced.
func TestUnsyncedRecordIsNotCommitted(t *testing.T) {
	testRule(t, mutanttest.WithoutSyncedEnd, func(site *manualSite) string {
		site.elect(A, allGateways, allGateways...)
		site.replicate(1, A, B, C)
		site.append(A)
		for range 2 {
			for _, n := range []metadata.NodeID{B, C} {
				if _, r, ok := site.gateways[n].NextFetch(); ok {
					a := site.respond(A, n, r)
					s := site.gateways[n].Fetched(site.now, r, &a)
					site.appendFetched(n, &s)
				}
			}
		}
		hw := site.gateways[A].HighWatermark()
		site.gateways[B].log.sync()
		for _, n := range allGateways {
			site.cutPower(n)
		}
		site.elect(C, []metadata.NodeID{C, A, B}, allGateways...)
		site.replicate(1, C, A, B)
		site.wantEqualLogs(A, B, C)
		if hw > 1 {
			return fmt.Sprintf("high watermark before the power cut: %d, want 1: the next record was lost", hw)
		}
		return ""
	})
}

// KIP-279: after two elections in quick succession, the logs of B and C contain different epochs. C becomes
// the leader, and B truncates its log until the two match.
func TestLogsAgreeAfterFastElections(t *testing.T) {
	testRule(t, mutanttest.WithoutEpochWalk, func(site *manualSite) string {
		site.elect(A, allGateways, allGateways...)
		site.replicate(1, A, B, C)
		site.write(A, 1)
		site.fetch(A, B) // only B gets the second record of epoch 1
		site.elect(C, allGateways, C)
		site.write(C, 3) // offsets 1 to 3 in epoch 2, only on C
		site.elect(B, allGateways, B)
		site.write(B, 1) // offset 2 in epoch 3, only on B
		site.elect(C, allGateways, B, C)
		site.replicate(1, C, B)
		if !site.hasEqualLogs(B, C) {
			return fmt.Sprintf("log of B: %s, of its leader: %s", site.gateways[B].log, site.gateways[C].log)
		}
		return ""
	})
}

// KIP-320: leader A cannot reach the controller and stays in its epoch, while B is already in the next one. A
// must not count a request from B as an acknowledgment.
func TestPreviousLeaderCommitsNothing(t *testing.T) {
	testRule(t, mutanttest.WithoutEpochCheck, func(site *manualSite) string {
		site.elect(A, []metadata.NodeID{A, B}, allGateways...)
		site.replicate(1, A, B)
		site.state.Unclean++
		site.elect(C, []metadata.NodeID{C}, B, C)
		site.write(A, 1)
		for range 2 {
			r := site.request(B) // meant for leader C, but delivered to A
			a := site.respond(A, B, r)
			if site.without == 0 && a.Err != ErrUnknownLeaderEpoch {
				return fmt.Sprintf("A is in an older epoch and responded with %+v, want ErrUnknownLeaderEpoch", a)
			}
			site.handleResponse(B, r, a)
		}
		if hw := site.gateways[A].HighWatermark(); hw != 1 {
			return fmt.Sprintf("high watermark of the previous leader A: %d, want 1", hw)
		}
		late := FetchPartition{Partition: testPartition, LeaderEpoch: 1, Offset: 1, LastEpoch: 1}
		if a := site.respond(C, B, late); a.Err != ErrFencedLeaderEpoch {
			return fmt.Sprintf("C responded to a request from an older epoch with %+v, want ErrFencedLeaderEpoch", a)
		}
		return ""
	})
}

// Kip320.tla, rule 2: leader A responds that B's log diverges. By the time the response arrives, C is the
// leader and the records in question are committed. B must not truncate them.
func TestLateResponseOfPreviousLeader(t *testing.T) {
	testRule(t, mutanttest.WithoutEpochCheck, func(site *manualSite) string {
		site.elect(B, allGateways, allGateways...)
		site.replicate(1, B, A, C)
		site.write(B, 1)
		site.fetch(B, C) // only C gets the second record
		site.elect(A, allGateways, allGateways...)
		r := site.request(B)
		late := site.respond(A, B, r)
		if late.Diverging == nil {
			return "A does not report that the log of B diverges"
		}
		site.elect(C, []metadata.NodeID{C, B}, B, C)
		site.follow(C, B)
		if hw := site.gateways[C].HighWatermark(); hw != 2 {
			return fmt.Sprintf("high watermark of C: %d, want 2: B and C have both records", hw)
		}
		site.handleResponse(B, r, late)
		if end := site.gateways[B].log.UnsyncedOffset(); end != 2 {
			return fmt.Sprintf("B truncated its log to %d, want 2: both records were committed", end)
		}
		return ""
	})
}

// KIP-966: all followers lag, leaving leader A as the only member of the ISR. With min_insync 2 it must
// commit nothing, since a single power failure could lose the records.
func TestLeaderUnderMinISRCommitsNothing(t *testing.T) {
	testRule(t, mutanttest.WithoutMinISRWatermark, func(site *manualSite) string {
		site.state.Replicas = []metadata.NodeID{A, B} // with a third replica, B would stay in the ISR; see shouldKeepSuccessors
		site.elect(A, site.state.Replicas, A, B)
		site.replicate(1, A, B)
		site.write(A, 1)
		site.handleEffects(A, site.gateways[A].Tick(site.now))
		site.now += 2*DefaultMaxReplicaLag + 1
		site.handleEffects(A, site.gateways[A].Altered(site.now, site.gateways[A].requestedISR, site.grant(A), nil))
		if n := len(site.state.ISR); n != 1 {
			return fmt.Sprintf("%d replicas are in sync, want 1: B sent no requests", n)
		}
		if hw := site.gateways[A].HighWatermark(); hw != 1 {
			return fmt.Sprintf("high watermark of A: %d, want 1", hw)
		}
		if err := site.tryAppend(A, metadata.AcksAll, noProducer); !errors.Is(err, ErrNotEnoughReplicas) {
			return fmt.Sprintf("append on A: %v, want ErrNotEnoughReplicas", err)
		}
		return ""
	})
}

// All in-sync replicas are lost, and C becomes the leader with fewer records than were acknowledged. B must
// not truncate its log if it knows that its records were acknowledged, or if they predate an unclean
// election.
func TestAcknowledgedRecordsAreNeverTruncated(t *testing.T) {
	for name, test := range map[string]struct {
		unclean       bool
		highWatermark int64 // B's
		leaderStart   int64 // 0 if the leader has not deleted any records
		diverges      bool
	}{
		"known to be acknowledged":                    {highWatermark: 3, diverges: true},
		"not acknowledged":                            {highWatermark: 1},
		"unclean election, old high watermark":        {unclean: true, highWatermark: 1, diverges: true},
		"unclean election, leader's log starts later": {unclean: true, highWatermark: 1, leaderStart: 9, diverges: true},
		"leader's log starts later":                   {highWatermark: 3, leaderStart: 9},
	} {
		site := newManualSite(t)
		site.elect(A, allGateways, allGateways...)
		site.replicate(3, A, B)
		site.fetch(A, C)
		site.follow(A, B, C)
		site.elect(metadata.NoNode, nil, allGateways...)
		site.gateways[C].log.truncate(1)
		site.gateways[C].storedHW = 1
		site.start(C)
		if test.unclean {
			site.state.Unclean, site.state.UncleanEpoch = 1, site.state.LeaderEpoch+1
		}
		site.elect(C, []metadata.NodeID{C}, B, C)
		site.gateways[B].hw = test.highWatermark
		r := site.request(B)
		a := site.respond(C, B, r)
		if test.leaderStart > 0 {
			a.Diverging, a.Err, a.LogStart = nil, ErrOffsetOutOfRange, test.leaderStart
		}
		s := site.gateways[B].Fetched(site.now, r, &a)
		if diverges, cuts := errors.Is(s.Err, ErrDiverged), s.Truncate || s.Reset; diverges != test.diverges || cuts == test.diverges {
			t.Errorf("%s: %+v, want ErrDiverged: %v, and a truncation or reset otherwise", name, s, test.diverges)
		}
	}
}

// B has joined the ISR after an unclean election, with a log from before it. Leader A then deletes all those
// records, so the epochs can't be compared anymore. B must continue at A's log start. If it waited to be orphaned,
// it would never catch up while leadership keeps moving, and the records would be drained twice.
func TestInSyncFollowerResetsLogFromBeforeUncleanElection(t *testing.T) {
	site := newManualSite(t)
	site.elect(A, allGateways, allGateways...)
	site.replicate(3, A, B, C)
	site.elect(metadata.NoNode, nil, allGateways...)
	site.state.Unclean = 1
	site.state.UncleanEpoch = site.state.LeaderEpoch + 1
	site.elect(A, []metadata.NodeID{A}, A, B)
	site.follow(A, B)
	site.grant(A)
	site.notify(A, B)
	site.write(A, 1)
	site.gateways[A].log.expire(3)

	if s := site.fetch(A, B); s.Err != nil || !s.Reset {
		t.Fatalf("B's step: %+v, want a reset", s)
	}
	site.follow(A, B)
	site.wantEqualLogs(A, B)
}

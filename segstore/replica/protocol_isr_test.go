package replica

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

var noProducer = batch.NoProducer

// Kip320.tla, rule 4: the high watermark of new leader B is older than the last confirmed record. Follower C joins the
// ISR only when it has all records from before the epoch.
func TestFollowerJoinsAtEpochStart(t *testing.T) {
	testRule(t, WithoutEpochStart, func(site *manualSite) string {
		site.elect(A, []metadata.NodeID{A, B}, allGateways...)
		site.write(A, 2)
		site.fetch(A, B)
		site.respond(A, B, site.request(B))
		if hw := site.gateways[A].HighWatermark(); hw != 2 {
			return fmt.Sprintf("high watermark of A: %d, want 2", hw)
		}
		site.elect(B, []metadata.NodeID{B}, B, C)
		site.respond(B, C, site.request(C)) // C has nothing
		if a := site.gateways[B].requestedISR; a != nil {
			return fmt.Sprintf("B requests the ISR %v, but C lacks confirmed records", a.ISR)
		}
		site.follow(B, C)
		if a := site.gateways[B].requestedISR; a == nil || !slices.Contains(a.ISR, C) {
			return "B does not request C in the ISR, but C has all records"
		}
		return ""
	})
}

// KIP-497: the controller adds C to the ISR, and its answer to leader A is lost. A waits for C as well until it knows
// the answer.
func TestRequestedISRCounts(t *testing.T) {
	testRule(t, WithoutUnion, func(site *manualSite) string {
		site.elect(A, []metadata.NodeID{A, B}, allGateways...)
		site.replicate(1, A, B, C)
		site.grant(A) // {A B C}
		site.handleEffects(A, site.gateways[A].Altered(site.now, site.gateways[A].requestedISR, metadata.Result{}, errors.New("no answer")))
		site.replicate(1, A, B)
		if hw := site.gateways[A].HighWatermark(); hw != 1 {
			return fmt.Sprintf("high watermark of A: %d, want 1: C may be in sync, and lacks the second record", hw)
		}
		site.now += minAlterRetry
		site.gateways[A].requestedISR = nil
		site.handleEffects(A, site.gateways[A].Tick(site.now))
		if site.gateways[A].requestedISR == nil {
			return "A does not repeat its request"
		}
		site.notify(A)
		site.follow(A, B, C)
		if hw := site.gateways[A].HighWatermark(); hw != 2 {
			return fmt.Sprintf("high watermark of A: %d, want 2: all replicas have both records", hw)
		}
		return ""
	})
}

// The controller refuses to add C to the ISR. Leader A no longer waits for C, and requests it again later. A late
// answer to the first request does not end the second.
func TestRejectedISRChange(t *testing.T) {
	site := newManualSite(t, 0)
	site.elect(A, []metadata.NodeID{A, B}, allGateways...)
	site.replicate(1, A, B, C)
	first := site.gateways[A].requestedISR
	c := site.state.Clone()
	rejection := metadata.Rejection(metadata.ErrIneligibleReplica, "fenced")
	rejection.Partition = &c
	site.handleEffects(A, site.gateways[A].Altered(site.now, first, rejection, nil))
	site.replicate(1, A, B)
	if hw := site.gateways[A].HighWatermark(); hw != 2 {
		t.Fatalf("after the refusal the high watermark of A is %d, want 2", hw)
	}
	site.follow(A, C)
	site.now += minAlterRetry
	site.handleEffects(A, site.gateways[A].Tick(site.now))
	second := site.gateways[A].requestedISR
	if second == first || second == nil {
		t.Fatal("A does not request C again")
	}
	site.handleEffects(A, site.gateways[A].Altered(site.now, first, rejection, nil))
	site.replicate(1, A, B)
	if hw := site.gateways[A].HighWatermark(); hw != 2 {
		t.Fatalf("before the second answer the high watermark of A is %d, want 2: C lacks the third record", hw)
	}
}

// Follower C has a slow card, and enough others are in sync. C stays out of the ISR, since each record would wait for
// its card.
func TestFollowerWithSlowCardStaysOutOfSync(t *testing.T) {
	site := newManualSite(t, 0)
	slow := true
	site.gateways[A].opt.Slow = func(n metadata.NodeID) bool { return n == C && slow }
	site.elect(A, []metadata.NodeID{A, B}, allGateways...)
	site.replicate(1, A, B, C)
	if a := site.gateways[A].requestedISR; a != nil {
		t.Fatalf("A requests the ISR %v, want no request", a.ISR)
	}
	slow = false
	site.handleEffects(A, site.gateways[A].Tick(site.now))
	if a := site.gateways[A].requestedISR; a == nil || len(a.ISR) != 3 {
		t.Errorf("when the card of C is fast again, A requests %+v, want all three gateways", a)
	}
}

// Follower C is fenced, but still fetches. That must not keep B out of the ISR.
func TestFencedFollowerKeepsNoOtherOut(t *testing.T) {
	site := newManualSite(t, 0)
	site.gateways[A].opt.Fenced = func(n metadata.NodeID) bool { return n == C }
	site.elect(A, []metadata.NodeID{A}, allGateways...)
	site.follow(A, C)
	site.follow(A, B)
	if a := site.gateways[A].requestedISR; a == nil || !slices.Equal(a.ISR, []metadata.NodeID{A, B}) {
		t.Errorf("A requests %+v, want the ISR A and B", a)
	}
}

// KIP-903: follower B catches up, and restarts with an empty card. Leader A must not request it in the ISR for the
// records of its earlier incarnation.
func TestEmptyCardMustCatchUpAgain(t *testing.T) {
	testRule(t, WithoutIncarnation, func(site *manualSite) string {
		site.elect(A, []metadata.NodeID{A, C}, allGateways...)
		site.replicate(1, A, C)
		old := site.request(B)
		old.Offset, old.LastEpoch = 1, 1
		site.gateways[A].Partition.alter.retryAt = site.now + 1 // delays the request until B has restarted
		site.respond(A, B, old)
		site.gateways[B].log.restart(0)
		site.start(B)
		site.notify(A, B)
		site.now += 2
		site.handleEffects(A, site.gateways[A].Tick(site.now))
		if a := site.gateways[A].requestedISR; a != nil && slices.Contains(a.ISR, B) {
			return fmt.Sprintf("A requests the ISR %v with the incarnations %v, but B is empty", a.ISR, a.Incarnations)
		}
		if a, _, _ := site.gateways[A].Fetch(site.now, B, site.incarnations[B]-1, &old); a.Err != ErrStaleIncarnation {
			return fmt.Sprintf("A answers a request of B's earlier incarnation with %+v, want ErrStaleIncarnation", a)
		}
		return ""
	})
}

// A request for another ISR has the incarnation in which each follower caught up. So the controller can refuse it if
// one has restarted.
func TestISRRequestHasIncarnations(t *testing.T) {
	site := newManualSite(t, 0)
	site.elect(A, []metadata.NodeID{A, C}, allGateways...)
	site.replicate(1, A, B, C)
	a := site.gateways[A].requestedISR
	if i := slices.Index(a.ISR, B); i < 0 || a.Incarnations[i] != site.incarnations[B] {
		t.Fatalf("request: %+v, want B with incarnation %d", a, site.incarnations[B])
	}
}

// KIP-380, KIP-570: leader A loses power and restarts before the controller notices. It must not lead in its old epoch:
// B already has a record that A lost.
func TestRestartedLeaderNeedsNewEpoch(t *testing.T) {
	testRule(t, WithoutIncarnation, func(site *manualSite) string {
		site.elect(A, allGateways, allGateways...)
		site.replicate(1, A, B, C)
		site.append(A)
		site.fetch(A, B) // B gets the second record, which A has not synced
		site.cutPower(A)
		site.incarnations[A]-- // the controller knows only the earlier incarnation
		site.notify(A)
		site.incarnations[A]++
		if site.gateways[A].Role() == RoleLeader {
			site.write(A, 1)
		}
		site.elect(A, allGateways) // the controller knows the new incarnation, and begins another epoch
		site.state.LeaderEpoch++
		site.notify(allGateways...)
		site.replicate(1, A, B, C)
		if !site.hasEqualLogs(A, B, C) {
			return fmt.Sprintf("log of A: %s, of B: %s", site.gateways[A].log, site.gateways[B].log)
		}
		return ""
	})
}

// A gets an older state of the partition after a newer one, and ignores it. After a restart it does not lead before it
// has registered.
func TestOlderStateIsIgnored(t *testing.T) {
	site := newManualSite(t, 0)
	site.elect(A, allGateways)
	old := site.state.Clone()
	site.elect(B, allGateways, allGateways...)
	site.gateways[A].ApplyImage(site.now, &old, func(n metadata.NodeID) uint64 { return site.incarnations[n] }, 2)
	if r := site.gateways[A].Role(); r != RoleFollower {
		t.Fatalf("role of A: %s, want follower", r)
	}
	site.start(A)
	site.gateways[A].Registered(0)
	site.elect(A, allGateways, A)
	if r := site.gateways[A].Role(); r == RoleLeader {
		t.Fatal("A leads, but has not registered")
	}
}

// The journal of leader A fails. A resigns, since the same offsets must not get other records in the same epoch.
func TestLeaderResignsAfterJournalFailure(t *testing.T) {
	site := newManualSite(t, 0)
	site.elect(A, allGateways, allGateways...)
	site.append(A)
	site.gateways[A].log.cut(0)
	if fx := site.gateways[A].Failed(site.now); !fx.Resigned {
		t.Fatal("A does not resign")
	}
	site.notify(A)
	if err := site.tryAppend(A, metadata.AcksAll, noProducer); !errors.Is(err, ErrNotLeader) {
		t.Fatalf("append in the same epoch: %v, want ErrNotLeader", err)
	}
	site.state.LeaderEpoch++
	site.elect(A, allGateways, A)
	site.append(A)
}

// KIP-966: min_insync rises to 2, and leader A learns that only from the controller's response to its ISR change. B is
// eligible to lead from then on, so A must not acknowledge records without it.
func TestMinInsyncComesWithTheISR(t *testing.T) {
	site := newManualSite(t, 0)
	site.minInsync = 1
	site.elect(A, []metadata.NodeID{A, B}, allGateways...)
	site.write(A, 1)
	leader, oldImage := site.gateways[A], site.state.Clone()
	site.now += 2 * ReplicaLagMaxDefault
	response := site.grant(A)
	response.MinInsync = 2
	leader.Altered(site.now, leader.requestedISR, response, nil)
	leader.ApplyImage(site.now, &oldImage, func(n metadata.NodeID) uint64 { return site.incarnations[n] }, 1)
	if hw := leader.HighWatermark(); hw != 0 || len(response.Partition.ISR) != 1 {
		t.Errorf("got the high watermark %d with the ISR %v, want 0 with A alone", hw, response.Partition.ISR)
	}
}

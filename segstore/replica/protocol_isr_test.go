package replica

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica/mutanttest"
)

var noProducer = batch.NoProducer

// Kip320.tla, rule 4: the high watermark of the new leader B trails the last committed record. Follower C may
// join the ISR only when it has all records from earlier epochs.
func TestFollowerJoinsAtEpochStart(t *testing.T) {
	testRule(t, mutanttest.WithoutEpochStart, func(site *manualSite) string {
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
			return fmt.Sprintf("B requests the ISR %v, but C lacks committed records", a.ISR)
		}
		site.follow(B, C)
		if a := site.gateways[B].requestedISR; a == nil || !slices.Contains(a.ISR, C) {
			return "B does not add C to the ISR, although C has all records"
		}
		return ""
	})
}

// KIP-497: the controller adds C to the ISR, but its response to leader A is lost. Until A knows the outcome,
// it must wait for C as well.
func TestRequestedISRCounts(t *testing.T) {
	testRule(t, mutanttest.WithoutUnion, func(site *manualSite) string {
		site.elect(A, []metadata.NodeID{A, B}, allGateways...)
		site.replicate(1, A, B, C)
		site.grant(A) // {A B C}
		site.handleEffects(A, site.gateways[A].Altered(site.now, site.gateways[A].requestedISR, metadata.Result{}, errors.New("no response")))
		site.replicate(1, A, B)
		if hw := site.gateways[A].HighWatermark(); hw != 1 {
			return fmt.Sprintf("high watermark of A: %d, want 1: C may be in sync, and lacks the second record", hw)
		}
		site.now += minAlterRetry
		site.gateways[A].requestedISR = nil
		site.handleEffects(A, site.gateways[A].Tick(site.now))
		if site.gateways[A].requestedISR == nil {
			return "A does not retry its request"
		}
		site.notify(A)
		site.follow(A, B, C)
		if hw := site.gateways[A].HighWatermark(); hw != 2 {
			return fmt.Sprintf("high watermark of A: %d, want 2: all replicas have both records", hw)
		}
		return ""
	})
}

// The controller rejects a request to add C to the ISR. Leader A stops waiting for C and tries again later. A
// late response to the first request must not settle the second.
func TestRejectedISRChange(t *testing.T) {
	site := newManualSite(t)
	site.elect(A, []metadata.NodeID{A, B}, allGateways...)
	site.replicate(1, A, B, C)
	first := site.gateways[A].requestedISR
	c := site.state.Clone()
	rejection := metadata.Rejection(metadata.ErrIneligibleReplica, "fenced")
	rejection.Partition = &c
	site.handleEffects(A, site.gateways[A].Altered(site.now, first, rejection, nil))
	site.replicate(1, A, B)
	if hw := site.gateways[A].HighWatermark(); hw != 2 {
		t.Fatalf("after the rejection the high watermark of A is %d, want 2", hw)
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
		t.Fatalf("before the second response the high watermark of A is %d, want 2: C lacks the third record", hw)
	}
}

// Follower C has a slow disk, and enough other replicas are in sync. C stays out of the ISR, since every
// record would otherwise have to wait for its disk.
func TestFollowerWithSlowDiskStaysOutOfISR(t *testing.T) {
	site := newManualSite(t)
	flushes := map[metadata.NodeID]time.Duration{C: time.Second}
	site.gateways[A].opt.SlowFlush = func(n metadata.NodeID) time.Duration { return flushes[n] }
	site.elect(A, []metadata.NodeID{A, B}, allGateways...)
	site.replicate(1, A, B, C)
	if a := site.gateways[A].requestedISR; a != nil {
		t.Fatalf("A requests the ISR %v, want no request", a.ISR)
	}
	clear(flushes)
	site.handleEffects(A, site.gateways[A].Tick(site.now))
	if a := site.gateways[A].requestedISR; a == nil || len(a.ISR) != 3 {
		t.Errorf("when C's disk is fast again, A requests %+v, want all three gateways", a)
	}
}

// A slow follower is kept out only for the sake of faster ones, and never for good from a table.
func TestSlowFollowerJoinsISR(t *testing.T) {
	for name, test := range map[string]struct {
		flushes map[metadata.NodeID]time.Duration
		stream  string
		want    bool
	}{
		"all disks are slow":       {map[metadata.NodeID]time.Duration{A: time.Second, B: time.Second, C: 2 * time.Second}, "s", true},
		"another follower is slow": {map[metadata.NodeID]time.Duration{B: time.Second, C: time.Second}, "s", true},
		"it is far slower":         {map[metadata.NodeID]time.Duration{A: time.Second, B: time.Second, C: 5 * time.Second}, "s", false},
		"it needs a current table": {map[metadata.NodeID]time.Duration{C: 5 * time.Second}, metadata.TablePrefix + "s", true},
	} {
		site := newManualSite(t)
		leader := site.gateways[A]
		leader.opt.SlowFlush = func(n metadata.NodeID) time.Duration { return test.flushes[n] }
		site.elect(A, []metadata.NodeID{A, B}, allGateways...)
		leader.id.Stream = test.stream
		site.replicate(1, A, B, C)
		if got := leader.requestedISR != nil; got != test.want {
			t.Errorf("%s: the leader requests %+v, want a request: %t", name, leader.requestedISR, test.want)
		}
		if got := leader.isExcludedFromISR(site.now, C); metadata.IsTable(test.stream) && !got {
			t.Errorf("%s: it may rejoin at once, and delay every write", name)
		}
	}
}

// Otherwise the reassignment would never end, and use up the controller's budget for moves.
func TestSlowNewReplicaJoinsISR(t *testing.T) {
	site := newManualSite(t)
	leader := site.gateways[A]
	leader.opt.SlowFlush = func(n metadata.NodeID) time.Duration { return map[metadata.NodeID]time.Duration{C: time.Second}[n] }
	site.elect(A, []metadata.NodeID{A, B}, allGateways...)
	leader.state.Adding = []metadata.NodeID{C}
	site.replicate(1, A, B, C)
	if a := leader.requestedISR; a == nil || len(a.ISR) != 3 {
		t.Errorf("A requests %+v, want all three gateways", a)
	}
}

// A follower does not lag while it flushes as fast as its leader.
func TestSlowLeaderWaitsForSlowFollower(t *testing.T) {
	site := newManualSite(t)
	leader := site.gateways[A]
	leader.opt.SlowFlush = func(metadata.NodeID) time.Duration { return 3 * time.Second }
	site.elect(A, allGateways, allGateways...)
	site.replicate(1, A, B, C)
	for elapsed := time.Second; elapsed <= 10*time.Second; elapsed += time.Second {
		site.now += time.Second
		site.replicate(1, A, B)
		site.handleEffects(A, leader.Tick(site.now))
		if got, want := leader.requestedISR != nil, elapsed > leader.opt.MaxReplicaLag+6*time.Second; got != want {
			t.Fatalf("after %s the leader requests %+v, want a request: %t", elapsed, leader.requestedISR, want)
		}
	}
}

// Follower B stops fetching, but would stay in the ISR as a successor. Nothing could be committed without the slow C.
func TestSlowFollowerReplacesLaggingOne(t *testing.T) {
	site := newManualSite(t)
	leader := site.gateways[A]
	leader.opt.SlowFlush = func(n metadata.NodeID) time.Duration { return map[metadata.NodeID]time.Duration{C: time.Second}[n] }
	site.elect(A, []metadata.NodeID{A, B}, allGateways...)
	site.replicate(1, A, B, C)
	for range 3 {
		site.now += leader.opt.MaxReplicaLag / 2
		site.replicate(1, A, C)
	}
	site.handleEffects(A, leader.Tick(site.now))
	if a := leader.requestedISR; a == nil || !slices.Equal(a.ISR, []metadata.NodeID{A, C}) {
		t.Errorf("A requests %+v, want the ISR A and C", a)
	}
}

// All disks are slow, so follower C has reached the high watermark although it is lagging. Adding and removing it in
// turn would cost a write to the site's metadata for each round trip.
func TestLaggingFollowerDoesNotFlap(t *testing.T) {
	for _, test := range []struct {
		isr                  []metadata.NodeID
		writesFail, wantJoin bool
	}{
		{[]metadata.NodeID{A, B}, false, false},
		{[]metadata.NodeID{A}, false, true}, // nothing can be committed without it
		{[]metadata.NodeID{A}, true, false},
	} {
		site := newManualSite(t)
		site.state.Replicas = append(slices.Clone(test.isr), C) // with two replicas, none stays in the ISR as a successor
		leader := site.gateways[A]
		leader.opt.CannotLead = func(metadata.NodeID) bool { return test.writesFail }
		site.elect(A, test.isr, allGateways...)
		site.now += 2 * DefaultMaxReplicaLag
		site.follow(A, test.isr[1:]...)
		if err := site.tryAppend(A, metadata.AcksLeader, noProducer); err != nil {
			t.Fatal(err)
		}
		site.respond(A, C, site.request(C))
		request := leader.requestedISR
		if joins := request != nil; joins != test.wantJoin {
			t.Fatalf("with the ISR %v, A requests %+v", test.isr, request)
		}
		if request == nil {
			continue
		}
		if fx := leader.Altered(site.now, request, site.grant(A), nil); fx.Alter != nil {
			t.Errorf("C has just joined, and A requests the ISR %v", fx.Alter.ISR)
		}
	}
}

// Follower C is fenced but keeps fetching. That must not keep B out of the ISR.
func TestFencedFollowerDoesNotBlockOthers(t *testing.T) {
	site := newManualSite(t)
	site.gateways[A].opt.Fenced = func(n metadata.NodeID) bool { return n == C }
	site.elect(A, []metadata.NodeID{A}, allGateways...)
	site.follow(A, C)
	site.follow(A, B)
	if a := site.gateways[A].requestedISR; a == nil || !slices.Equal(a.ISR, []metadata.NodeID{A, B}) {
		t.Errorf("A requests %+v, want the ISR A and B", a)
	}
}

// KIP-903: follower B catches up and then restarts with an empty disk. Leader A must not add it to the ISR
// based on what its previous incarnation had.
func TestEmptyDiskMustCatchUpAgain(t *testing.T) {
	testRule(t, mutanttest.WithoutIncarnation, func(site *manualSite) string {
		site.elect(A, []metadata.NodeID{A, C}, allGateways...)
		site.replicate(1, A, C)
		old := site.request(B)
		old.Offset, old.LastEpoch = 1, 1
		site.gateways[A].Partition.alter.retryAt = site.now + 1 // delays the request until B has restarted
		site.respond(A, B, old)
		site.gateways[B].log.reset(0)
		site.start(B)
		site.notify(A, B)
		site.now += 2
		site.handleEffects(A, site.gateways[A].Tick(site.now))
		if a := site.gateways[A].requestedISR; a != nil && slices.Contains(a.ISR, B) {
			return fmt.Sprintf("A requests the ISR %v with the incarnations %v, but B is empty", a.ISR, a.Incarnations)
		}
		if a, _, _ := site.gateways[A].Fetch(site.now, B, site.incarnations[B]-1, &old); a.Err != ErrStaleIncarnation {
			return fmt.Sprintf("A responded to a request from B's previous incarnation with %+v, want ErrStaleIncarnation", a)
		}
		return ""
	})
}

// An ISR change request names the incarnation in which each follower caught up, so that the controller can
// reject it if a follower has restarted since.
func TestISRRequestHasIncarnations(t *testing.T) {
	site := newManualSite(t)
	site.elect(A, []metadata.NodeID{A, C}, allGateways...)
	site.replicate(1, A, B, C)
	a := site.gateways[A].requestedISR
	if i := slices.Index(a.ISR, B); i < 0 || a.Incarnations[i] != site.incarnations[B] {
		t.Fatalf("request: %+v, want B with incarnation %d", a, site.incarnations[B])
	}
}

// KIP-380, KIP-570: leader A loses power and restarts before the controller notices. It must not lead in its
// old epoch, because B already has a record that A lost.
func TestRestartedLeaderNeedsNewEpoch(t *testing.T) {
	testRule(t, mutanttest.WithoutIncarnation, func(site *manualSite) string {
		site.elect(A, allGateways, allGateways...)
		site.replicate(1, A, B, C)
		site.append(A)
		site.fetch(A, B) // B gets the second record, which A has not synced
		site.cutPower(A)
		site.incarnations[A]-- // the controller only knows the previous incarnation
		site.notify(A)
		site.incarnations[A]++
		if site.gateways[A].Role() == RoleLeader {
			site.write(A, 1)
		}
		site.elect(A, allGateways) // the controller learns of the new incarnation and starts a new epoch
		site.state.LeaderEpoch++
		site.notify(allGateways...)
		site.replicate(1, A, B, C)
		if !site.hasEqualLogs(A, B, C) {
			return fmt.Sprintf("log of A: %s, of B: %s", site.gateways[A].log, site.gateways[B].log)
		}
		return ""
	})
}

// A receives an older partition state after a newer one and ignores it. After a restart, it does not lead
// until it has registered.
func TestOlderStateIsIgnored(t *testing.T) {
	site := newManualSite(t)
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
		t.Fatal("A leads although it has not registered")
	}
}

// Leader A's journal fails. A must resign, because offsets may not be reused for different records within an
// epoch.
func TestLeaderResignsAfterJournalFailure(t *testing.T) {
	site := newManualSite(t)
	site.elect(A, allGateways, allGateways...)
	site.append(A)
	site.gateways[A].log.truncate(0)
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

// KIP-966: min_insync is raised to 2, and leader A learns of this only from the response to its ISR change.
// From then on B is an eligible leader replica, so A must not acknowledge records without it.
func TestMinInsyncComesWithTheISR(t *testing.T) {
	site := newManualSite(t)
	site.minInsync = 1
	site.elect(A, []metadata.NodeID{A, B}, allGateways...)
	site.write(A, 1)
	leader, oldImage := site.gateways[A], site.state.Clone()
	site.now += 2 * DefaultMaxReplicaLag
	response := site.grant(A)
	response.MinInsync = 2
	leader.Altered(site.now, leader.requestedISR, response, nil)
	leader.ApplyImage(site.now, &oldImage, func(n metadata.NodeID) uint64 { return site.incarnations[n] }, 1)
	if hw := leader.HighWatermark(); hw != 0 || len(response.Partition.ISR) != 1 {
		t.Errorf("got the high watermark %d with the ISR %v, want 0 with only A", hw, response.Partition.ISR)
	}
}

package replica

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"cistern/gossip/metadata"
	"cistern/segstore/replica/mutanttest"
)

// Leader A's disk does not honor fsync. All gateways lose power, and A loses a committed record. A becomes
// the leader again, but hands over once a fetch shows that an in-sync follower has more records.
func TestLeaderThatLostRecordsHandsOver(t *testing.T) {
	testRule(t, mutanttest.WithoutSuccession, func(site *manualSite) string {
		site.elect(A, allGateways, allGateways...)
		site.replicate(3, A, B, C)
		site.recovering = true
		site.gateways[A].log.truncate(2)
		for _, n := range allGateways {
			site.cutPower(n)
		}
		site.state.LeaderEpoch++
		site.elect(A, allGateways, allGateways...)
		if err := site.tryAppend(A, metadata.AcksAll, noProducer); site.without == 0 && !errors.Is(err, ErrNoLeader) {
			return fmt.Sprintf("append before the first requests of B and C: %v, want ErrNoLeader", err)
		}
		site.follow(A, B, C)
		if e := site.gateways[A].requestedLeader; e != nil {
			site.elect(e.Node, allGateways, allGateways...)
			site.follow(B, A, C)
			site.append(B)
		}
		if log := site.gateways[B].log; len(log.batches) < 3 || log.batches[2].LeaderEpoch != 1 {
			return fmt.Sprintf("the committed record at offset 2 is lost: the log of B is %s", log)
		}
		return ""
	})
}

// Leader A may be missing records that in-sync replica B has. Until B has fetched, A must not tell any other
// follower to truncate.
func TestRecoveringLeaderTruncatesNoFollower(t *testing.T) {
	site := newManualSite(t)
	site.elect(A, allGateways, allGateways...)
	site.replicate(1, A, B, C)
	site.recovering = true
	site.gateways[A].log.truncate(0)
	site.start(A)
	site.state.LeaderEpoch++
	site.elect(A, []metadata.NodeID{A, B}, allGateways...)
	if a := site.respond(A, C, site.request(C)); !errors.Is(a.Err, ErrNoLeader) {
		t.Errorf("response to C: %+v, want ErrNoLeader", a)
	}
	if a := site.respond(A, B, site.request(B)); !errors.Is(a.Err, ErrNotLeader) || site.gateways[A].requestedLeader == nil || site.gateways[A].requestedLeader.Node != B {
		t.Errorf("response to B: %+v, want ErrNotLeader; A requests the leader %+v, want B", a, site.gateways[A].requestedLeader)
	}
}

// This is the exception only-disk-lied. A's disk loses two committed records, and A then leads as the only in-sync
// replica. B returns with them. To B, records above its stored high watermark look like the uncommitted tail that any
// crash leaves, so it truncates them. If it knows that A lacks a committed record, it keeps its whole log.
func TestReturningReplicaKeepsOnlyKnownCommits(t *testing.T) {
	for _, c := range []struct {
		storedHW int64
		wantEnd  int64
		wantErr  error
	}{
		{storedHW: 1, wantEnd: 1},
		{storedHW: 2, wantEnd: 3, wantErr: ErrDiverged},
	} {
		t.Run(fmt.Sprintf("stored high watermark %d", c.storedHW), func(t *testing.T) {
			site := newManualSite(t)
			site.elect(A, []metadata.NodeID{A, B}, A, B)
			site.replicate(3, A, B)
			site.recovering = true
			site.gateways[A].log.truncate(1)
			site.gateways[B].storedHW = c.storedHW
			site.cutPower(A)
			site.cutPower(B)
			site.state.LeaderEpoch++
			site.state.ELR = []metadata.NodeID{B}
			site.elect(A, []metadata.NodeID{A}, A, B)

			if err := site.fetch(A, B).Err; !errors.Is(err, c.wantErr) {
				t.Errorf("B's fetch: %v, want %v", err, c.wantErr)
			}
			if end := site.gateways[B].log.EndOffset(); end != c.wantEnd {
				t.Errorf("B's log ends at %d, want %d", end, c.wantEnd)
			}
		})
	}
}

// Leader A cannot read the records that its followers request. They stay in the ISR as long as they keep
// fetching.
func TestUnreadableLeaderKeepsFollowersInSync(t *testing.T) {
	site := newManualSite(t)
	site.minInsync = 1
	site.elect(A, allGateways, allGateways...)
	site.replicate(1, A, B, C)
	site.write(A, 1)
	for range 5 {
		site.now += DefaultMaxReplicaLag / 2
		for _, n := range []metadata.NodeID{B, C} {
			site.respond(A, n, site.request(n))
			site.gateways[A].SetReadState(n, ReadFailed)
		}
		site.handleEffects(A, site.gateways[A].Tick(site.now))
	}
	if g := site.gateways[A]; g.requestedISR != nil || g.requestedLeader == nil || g.requestedLeader.Node != metadata.NoNode {
		t.Fatalf("A requests the ISR %+v and the leader %+v, want no ISR change and any other leader", g.requestedISR, g.requestedLeader)
	}
	site.now += 5 * DefaultMaxReplicaLag // B and C do not fetch during this time
	site.handleEffects(A, site.gateways[A].Tick(site.now))
	if g := site.gateways[A]; g.requestedISR == nil || len(g.requestedISR.ISR) != 1 {
		t.Errorf("A requests the ISR %+v, want only A", g.requestedISR)
	}
}

// No follower can reach leader A. They stay in the ISR, since one of them has to replace A. A lagging
// follower is removed only if enough replicas remain.
func TestIsolatedLeaderKeepsSuccessors(t *testing.T) {
	testRule(t, mutanttest.WithoutSuccessors, func(site *manualSite) string {
		site.elect(A, allGateways, allGateways...)
		site.write(A, 1)
		site.now += 100 * DefaultMaxReplicaLag
		site.handleEffects(A, site.gateways[A].Tick(site.now))
		if r := site.gateways[A].requestedISR; r != nil {
			return fmt.Sprintf("A requests the ISR %v, want no change", r.ISR)
		}
		site.follow(A, B)
		if isr := site.grant(A).Partition.ISR; !slices.Equal(isr, []metadata.NodeID{A, B}) {
			return fmt.Sprintf("A requests the ISR %v, want A and B", isr)
		}
		return ""
	})
}

// B replaces A, which can still connect to B and has one extra uncommitted record. B must not hand leadership
// back, and must not wait for A forever, because C needs to catch up.
func TestRecoveringLeaderDropsUnreachableFollower(t *testing.T) {
	site := newManualSite(t)
	b := site.gateways[B]
	b.opt.CannotLead = func(n metadata.NodeID) bool { return n == A }
	site.elect(A, []metadata.NodeID{A, B}, allGateways...)
	site.replicate(1, A, B)
	site.write(A, 1)
	b.recovering = true
	site.elect(B, []metadata.NodeID{A, B}, allGateways...)
	for range recoveryLagFactor + 1 {
		site.now += DefaultMaxReplicaLag
		site.fetch(B, A)
		site.fetch(B, C)
	}
	if b.requestedLeader != nil || b.requestedISR == nil || !slices.Equal(b.requestedISR.ISR, []metadata.NodeID{B}) {
		t.Errorf("B requests the leader %+v and the ISR %+v, want no election and only B", b.requestedLeader, b.requestedISR)
	}
}

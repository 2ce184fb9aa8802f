package replica

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"cistern/gossip/metadata"
)

// The card of leader A reports flushes too early. All gateways lose power, and A loses a confirmed record. A leads
// again, until the request of an in-sync follower shows that this follower has more records.
func TestLeaderThatLostRecordsHandsOver(t *testing.T) {
	testRule(t, WithoutSuccession, func(site *manualSite) string {
		site.elect(A, allGateways, allGateways...)
		site.replicate(3, A, B, C)
		site.unsure = true
		site.gateways[A].log.cut(2)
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
			return fmt.Sprintf("the confirmed record at offset 2 is lost: the log of B is %s", log)
		}
		return ""
	})
}

// Leader A may lack records that in-sync replica B has. Until B has sent a request, A makes no other follower truncate
// its log.
func TestUnsureLeaderTruncatesNoFollower(t *testing.T) {
	site := newManualSite(t, 0)
	site.elect(A, allGateways, allGateways...)
	site.replicate(1, A, B, C)
	site.unsure = true
	site.gateways[A].log.cut(0)
	site.start(A)
	site.state.LeaderEpoch++
	site.elect(A, []metadata.NodeID{A, B}, allGateways...)
	if a := site.respond(A, C, site.request(C)); !errors.Is(a.Err, ErrNoLeader) {
		t.Errorf("answer to C: %+v, want ErrNoLeader", a)
	}
	if a := site.respond(A, B, site.request(B)); !errors.Is(a.Err, ErrNotLeader) || site.gateways[A].requestedLeader == nil || site.gateways[A].requestedLeader.Node != B {
		t.Errorf("answer to B: %+v, want ErrNotLeader; A requests the leader %+v, want B", a, site.gateways[A].requestedLeader)
	}
}

// Leader A can't read the records that its followers request. They stay in the ISR as long as they send requests.
func TestUnreadableLeaderKeepsFollowersInSync(t *testing.T) {
	site := newManualSite(t, 0)
	site.minInsync = 1
	site.elect(A, allGateways, allGateways...)
	site.replicate(1, A, B, C)
	site.write(A, 1)
	for range 5 {
		site.now += ReplicaLagMaxDefault / 2
		for _, n := range []metadata.NodeID{B, C} {
			site.respond(A, n, site.request(n))
			site.gateways[A].Serve(n, Unreadable)
		}
		site.handleEffects(A, site.gateways[A].Tick(site.now))
	}
	if g := site.gateways[A]; g.requestedISR != nil || g.requestedLeader == nil || g.requestedLeader.Node != metadata.NoNode {
		t.Fatalf("A requests the ISR %+v and the leader %+v, want no other ISR and any other leader", g.requestedISR, g.requestedLeader)
	}
	site.now += 5 * ReplicaLagMaxDefault // without requests of B and C
	site.handleEffects(A, site.gateways[A].Tick(site.now))
	if g := site.gateways[A]; g.requestedISR == nil || len(g.requestedISR.ISR) != 1 {
		t.Errorf("A requests the ISR %+v, want A alone", g.requestedISR)
	}
}

// No follower reaches leader A. They stay in the ISR, since one of them has to replace A. With enough replicas left, a
// late one leaves.
func TestLeaderThatIsCutOffKeepsSuccessors(t *testing.T) {
	testRule(t, WithoutSuccessors, func(site *manualSite) string {
		site.elect(A, allGateways, allGateways...)
		site.write(A, 1)
		site.now += 100 * ReplicaLagMaxDefault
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

// B replaces A, which can still connect to B and has an unconfirmed record more. B does not give the leadership back, and
// does not wait for A for ever: C has to catch up.
func TestUnsureLeaderGoesOnWithoutUnreachedFollower(t *testing.T) {
	site := newManualSite(t, 0)
	b := site.gateways[B]
	b.opt.Unreached = func(n metadata.NodeID) bool { return n == A }
	site.elect(A, []metadata.NodeID{A, B}, allGateways...)
	site.replicate(1, A, B)
	site.write(A, 1)
	b.unsure = true
	site.elect(B, []metadata.NodeID{A, B}, allGateways...)
	for range unsureLagFactor + 1 {
		site.now += ReplicaLagMaxDefault
		site.fetch(B, A)
		site.fetch(B, C)
	}
	if b.requestedLeader != nil || b.requestedISR == nil || !slices.Equal(b.requestedISR.ISR, []metadata.NodeID{B}) {
		t.Errorf("B requests the leader %+v and the ISR %+v, want no other leader, and B alone", b.requestedLeader, b.requestedISR)
	}
}

package replica

import (
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
)

// The fake site's network and disks take no time. So any time that passes in these tests is spent waiting for a timer,
// such as the end of an idle follower's request, where an event should have woken the replica.

// Right after any change of the metadata, a record is acknowledged by all running replicas, without delay.
func TestChangesTakeEffectAtOnce(t *testing.T) {
	elect := func(site *fakeSite, g *fakeGateway) {
		site.change(metadata.Change{Elect: &metadata.Elect{Partition: testPartition, Node: g.node, PartitionEpoch: -1}})
	}
	for name, change := range map[string]func(*fakeSite) metadata.PartitionID{
		"nothing":      func(*fakeSite) metadata.PartitionID { return testPartition },
		"a new stream": func(site *fakeSite) metadata.PartitionID { return site.addStream("new", 3) },
		"another leader": func(site *fakeSite) metadata.PartitionID {
			elect(site, site.follower())
			return testPartition
		},
		"the same leader in a later epoch": func(site *fakeSite) metadata.PartitionID {
			leader := site.leader(testPartition)
			elect(site, site.follower())
			elect(site, leader)
			return testPartition
		},
		"a failed leader": func(site *fakeSite) metadata.PartitionID {
			site.leader(testPartition).fail()
			return testPartition
		},
		"a failed follower": func(site *fakeSite) metadata.PartitionID {
			site.follower().fail()
			return testPartition
		},
		"a follower that is fenced long after it failed": func(site *fakeSite) metadata.PartitionID {
			follower := site.follower()
			follower.kill()
			time.Sleep(time.Minute)
			site.fence(follower)
			return testPartition
		},
		"a leader that is fenced while its followers back off": func(site *fakeSite) metadata.PartitionID {
			leader := site.leader(testPartition)
			leader.kill()
			time.Sleep(time.Minute)
			site.fence(leader)
			return testPartition
		},
		"a restarted follower": func(site *fakeSite) metadata.PartitionID {
			follower := site.follower()
			follower.fail()
			follower.start()
			return testPartition
		},
	} {
		t.Run(name, inBubble(func(t *testing.T) {
			site, _ := newFilledSite(t, 3, 3, 2, 1) // each gateway leads a partition, so all have a request waiting at the others
			time.Sleep(time.Second)
			p := change(site)
			// The gateways apply the change one after another, so a follower's first request may come too early.
			const limit = 2 * minFetchRetry
			time.Sleep(limit)
			began := time.Now()
			if err := site.leader(p).deliver((&fakeProducer{id: 1}).batch(t, 1), p); err != nil || time.Since(began) > 0 {
				t.Errorf("a record took %s, want no time (%v)", time.Since(began), err)
			}
			state := site.state(p)
			for _, g := range site.gateways {
				if state.InISR(g.node) == g.dead {
					t.Errorf("the ISR is %v, and gateway %d is dead: %t", state.ISR, g.node, g.dead)
				}
			}
		}))
	}
}

// A lost response delays a record by the shortest backoff, however long the previous outage was.
func TestFetchBackoffStartsOver(t *testing.T) {
	inBubble(func(t *testing.T) {
		site, _ := newFilledSite(t, 2, 1, 2, 1)
		producer := &fakeProducer{id: 1}
		site.loseEvery.Store(1)
		time.Sleep(time.Minute)
		site.loseEvery.Store(0)
		began := time.Now()
		site.fill(producer, 1)
		if took := time.Since(began); took > time.Second {
			t.Errorf("the first record after an outage took %s, want at most 1s", took)
		}
		site.loseEvery.Store(3)
		for range 10 {
			began := time.Now()
			site.fill(producer, 1)
			if took := time.Since(began); took > minFetchRetry {
				t.Errorf("a record took %s while single responses were lost, want at most %s", took, minFetchRetry)
			}
		}
	})(t)
}

// A follower leaves the ISR once it has lacked a record for 2 s, and no sooner. PUBACKs wait that long for one that hangs.
func TestWhoStaysInISR(t *testing.T) {
	const maxLag, step = 2 * time.Second, 200 * time.Millisecond
	for name, c := range map[string]struct {
		each        func(site *manualSite, i int)
		leavesAfter time.Duration // 0 if it stays
	}{
		"idle":                {func(*manualSite, int) {}, 0},
		"caught up each time": {func(site *manualSite, _ int) { site.replicate(1, A, B, C) }, 0},
		"always one commit behind": {func(site *manualSite, _ int) {
			site.replicate(1, A, B)
			site.fetch(A, C)
		}, 0},
		"slow, but within the limit": {func(site *manualSite, i int) {
			site.replicate(1, A, B)
			if i%4 == 0 {
				site.fetch(A, C)
			}
		}, 0},
		"silent": {func(site *manualSite, _ int) { site.replicate(1, A, B) }, maxLag + step},
		"asking, but storing nothing": {func(site *manualSite, _ int) {
			site.replicate(1, A, B)
			site.respond(A, C, site.request(C))
		}, maxLag + step},
	} {
		t.Run(name, func(t *testing.T) {
			site := newManualSite(t)
			site.elect(A, allGateways, allGateways...)
			site.replicate(1, A, B, C)
			leader := site.gateways[A]
			for i := 0; i < 50 && leader.requestedISR == nil; i++ {
				site.now += step
				c.each(site, i)
				site.handleEffects(A, leader.Tick(site.now))
			}
			switch r := leader.requestedISR; {
			case r == nil && c.leavesAfter > 0:
				t.Errorf("C stays in the ISR, want it to leave after %s", c.leavesAfter)
			case r != nil && (site.now != c.leavesAfter || !slices.Equal(r.ISR, []metadata.NodeID{A, B})):
				t.Errorf("A requests the ISR %v after %s, want C to leave after %s (0s means never)", r.ISR, site.now, c.leavesAfter)
			}
		})
	}
}

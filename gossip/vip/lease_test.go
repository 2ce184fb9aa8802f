package vip

import (
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/gossip/base/testsize"
)

// firstOwnerTimeout is the time within which a newly started site must have an owner.
const firstOwnerTimeout = 3 * time.Second

// At most one gateway has the address despite network partitions, pauses, crashes, late and duplicated
// messages, voter changes, handovers, and clock rates that differ by 3%. Probes get no responses.
func TestNeverTwoOwners(t *testing.T) {
	testsize.SkipIfShort(t)
	moves := 0
	for seed := range uint64(400) {
		gateways := 2 + int(seed%6)
		c := newCluster(t, seed, gateways, min(gateways, 3+2*int(seed/6%2)))
		for _, n := range c.nodes {
			n.rate = []float64{0.985, 1.015}[c.random.IntN(2)]
		}
		c.isIPv6 = seed/12%2 == 1
		c.loss = []float64{0, 0.05, 0.3}[c.random.IntN(3)]
		c.delay = func() time.Duration {
			return c.upTo([]time.Duration{time.Millisecond, 20 * time.Millisecond, roundTimeout, 3 * time.Second}[c.random.IntN(4)])
		}
		for range 100 {
			c.addFault()
			c.run(c.upTo([]time.Duration{resendInterval, 2 * time.Second}[c.random.IntN(2)]))
		}
		c.clearFaults()
		for _, n := range c.nodes {
			n.fitness = Fit
		}
		c.loss, c.delay = 0, func() time.Duration { return time.Millisecond }
		c.run(2 * failureBackoff)
		c.awaitOwner(nil, 0)
		moves += c.moves
	}
	if moves < 2000 {
		t.Errorf("the address was acquired %d times, too few for a meaningful test", moves)
	}
}

func TestMovesInTime(t *testing.T) {
	for name, test := range map[string]struct {
		fault func(*node)
		limit time.Duration
	}{
		"killed":  {func(n *node) { n.lease = nil }, 1800 * time.Millisecond},
		"hangs":   {func(n *node) { n.pausedUntil = time.Hour }, 1800 * time.Millisecond},
		"cut off": {func(n *node) { n.cutOff(n) }, 1800 * time.Millisecond},
		"stopped": {(*node).stop, 200 * time.Millisecond},
		"no link": {func(n *node) { n.checkErr = errKernel }, 600 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(60) {
				gateways := 3 + int(seed%5)
				c := newCluster(t, seed, gateways, min(gateways-1|1, 5))
				owner := c.awaitOwner(nil, firstOwnerTimeout)
				c.run(c.upTo(time.Second))
				test.fault(owner)
				c.awaitOwner(owner, test.limit)
			}
		})
	}
}

// The promises expire before a late kernel removes the address.
func TestProbeWaitsForLateKernel(t *testing.T) {
	for seed := range uint64(30) {
		c := newCluster(t, seed, 3, 3)
		c.maxKernelLifetime, c.probed = 2500*time.Millisecond, true
		owner := c.awaitOwner(nil, firstOwnerTimeout)
		owner.pausedUntil = time.Hour
		c.awaitOwner(owner, c.maxKernelLifetime+2*probeTimeout)
	}
}

// The owner keeps the address without interruption while packets are lost, other gateways restart, and one is
// cut off from it.
func TestOwnerIsStable(t *testing.T) {
	c := newCluster(t, 1, 3, 3)
	owner := c.awaitOwner(nil, firstOwnerTimeout)
	others := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n == owner })
	c.run(time.Second)
	c.sent = 0
	if c.run(10 * time.Second); c.sent != 100 {
		t.Errorf("%d messages in 10 s, want 100", c.sent)
	}
	c.loss = 0.1
	for range 20 {
		others[0].start()
		others[1].start()
		c.run(3 * time.Second)
	}
	c.cuts[[2]*node{owner, others[0]}] = true
	if c.run(time.Minute); c.moves != 1 || c.currentOwner() != owner {
		t.Errorf("the address was acquired %d times, want once", c.moves)
	}
}

func TestNoAddressWithoutMajority(t *testing.T) {
	for _, gateways := range []int{2, 3} {
		c := newCluster(t, 1, gateways, gateways)
		owner := c.awaitOwner(nil, firstOwnerTimeout)
		c.run(time.Second)
		for _, n := range c.nodes {
			c.cutOff(n)
		}
		c.run(lifetime)
		gone := c.currentOwner() == nil
		if c.run(time.Minute); !gone || c.moves != 1 || !strings.Contains(owner.lease.failure, "no majority") {
			t.Errorf("%d gateways: gone after its lifetime: %t; acquired %d times; reason %q", gateways, gone, c.moves, owner.lease.failure)
		}
	}
}

func TestSingleNodeSiteHoldsAddress(t *testing.T) {
	newCluster(t, 1, 1, 1).awaitOwner(nil, firstOwnerTimeout)
}

// Only the last gateway can hold the address, and it is a nonvoter.
func TestIneligibleGatewaysDoNotBlockOthers(t *testing.T) {
	c := newCluster(t, 1, 4, 3)
	c.nodes[0].holdErr, c.nodes[1].checkErr, c.nodes[2].onlyVotes = errKernel, errKernel, true
	c.nodes[2].start()
	if got := c.awaitOwner(nil, firstOwnerTimeout); got != c.nodes[3] {
		t.Errorf("%s holds the address, want gateway-4", got.name)
	}
}

func TestAddressInUseIsNotTaken(t *testing.T) {
	c := newCluster(t, 1, 3, 3)
	c.hasOtherHost = true
	c.run(time.Minute)
	if got := c.nodes[0].lease.failure; c.moves > 0 || got != "another host has it (02:00:00:00:00:01)" {
		t.Errorf("acquired %d times, reason %q; want 0 times and the other host's hardware address", c.moves, got)
	}
	c.hasOtherHost = false
	c.awaitOwner(nil, failureBackoff)
}

// Jitter can split the vote after a crash, which costs a round. docs/reference/virtual-ip.md cites this test's limit.
func TestFailoverWithJitter(t *testing.T) {
	for seed := range uint64(3000) {
		c := newCluster(t, seed, 3, 3)
		owner := c.awaitOwner(nil, firstOwnerTimeout)
		c.delay = func() time.Duration { return c.upTo(20 * time.Millisecond) }
		c.run(2*time.Second + c.upTo(renewInterval))
		owner.lease = nil
		c.awaitOwner(owner, 2100*time.Millisecond)
	}
}

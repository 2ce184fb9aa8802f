package vip

import (
	"testing"
	"time"
)

// others returns all gateways except the given one.
func (c *cluster) others(except *node) (all []*node) {
	for _, n := range c.nodes {
		if n != except {
			all = append(all, n)
		}
	}
	return all
}

// Only the last gateway is fit. In a four-node site it is a nonvoter.
func TestFittestGatewayTakesOver(t *testing.T) {
	for seed := range uint64(12) {
		c := newCluster(t, seed, 3+int(seed%2), 3)
		owner := c.awaitOwner(nil, firstOwnerTimeout)
		c.run(time.Second)
		others := c.others(owner)
		want := others[len(others)-1]
		for _, n := range others[:len(others)-1] {
			n.fitness = Impaired
		}
		owner.fitness = Impaired + Fitness(seed%3)
		if got := c.awaitOwner(owner, handoverAfter+3*renewInterval); got != want {
			t.Fatalf("seed %d: %s took over, want %s", seed, got.name, want.name)
		}
		if c.run(2 * handoverBackoff); c.moves != 2 {
			t.Fatalf("seed %d: the address was acquired %d times, want 2", seed, c.moves)
		}
	}
}

func TestAddressStaysWithoutFitterGateway(t *testing.T) {
	for name, fault := range map[string]func(c *cluster, owner *node){
		"all are unfit": func(c *cluster, _ *node) {
			for _, n := range c.nodes {
				n.fitness = Unfit
			}
		},
		"the fit ones can't hold it": func(c *cluster, owner *node) {
			others := c.others(owner)
			owner.fitness, others[0].checkErr, others[1].onlyVotes = Unfit, errKernel, true
			others[1].start()
		},
		"the others still consider the owner the raft leader": func(c *cluster, owner *node) {
			owner.fitness = Isolated
			for _, n := range c.others(owner) {
				n.raftLeader = owner.name
			}
		},
		"the owner notices each election first": func(c *cluster, owner *node) {
			for range 20 {
				owner.fitness = Isolated
				c.run(handoverAfter - renewInterval)
				for _, n := range c.nodes {
					n.fitness = Isolated
				}
				c.run(2 * time.Second)
				for _, n := range c.nodes {
					n.fitness = Fit
				}
				c.run(time.Second)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 1, 3, 3)
			owner := c.awaitOwner(nil, firstOwnerTimeout)
			fault(c, owner)
			if c.run(5 * time.Minute); c.moves != 1 || c.currentOwner() != owner {
				t.Errorf("the address was acquired %d times, want once", c.moves)
			}
		})
	}
}

func TestUnfitGatewayTakesUnassignedAddressLast(t *testing.T) {
	c := newCluster(t, 1, 3, 3)
	c.nodes[0].fitness, c.nodes[1].fitness = Unfit, Unfit
	if got := c.awaitOwner(nil, firstOwnerTimeout); got != c.nodes[2] {
		t.Fatalf("%s holds the address, want gateway-3", got.name)
	}
	c.run(time.Second)
	c.nodes[2].stop()
	c.awaitOwner(c.nodes[2], 2*headStart)
}

// The fit gateways offer to take the address, but their kernels reject it.
func TestFailedHandoverIsRare(t *testing.T) {
	c := newCluster(t, 1, 3, 3)
	owner := c.awaitOwner(nil, firstOwnerTimeout)
	owner.fitness = Impaired
	for _, n := range c.others(owner) {
		n.holdErr = errKernel
	}
	var vacant time.Duration
	for range 5 * handoverBackoff / resendInterval {
		if c.run(resendInterval); c.currentOwner() == nil {
			vacant += resendInterval
		}
	}
	if limit := 5 * 2 * headStart; vacant == 0 || vacant > limit {
		t.Errorf("the address was unassigned for %s, want some attempts and at most %s", vacant, limit)
	}
}

package vip

import (
	"testing"
	"time"
)

func TestConflictIsReportedByAllAndClears(t *testing.T) {
	for name, isIPv6 := range map[string]bool{"IPv4": false, "IPv6": true} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(3) {
				c := newCluster(t, seed, 4, 3)
				c.isIPv6 = isIPv6
				check := func(want string) {
					t.Helper()
					for _, n := range c.nodes {
						if got := n.lease.promise.Conflict; got != want {
							t.Fatalf("seed %d: at %s, %s reports a conflict with %q, want %q", seed, c.now, n.name, got, want)
						}
					}
				}
				c.awaitOwner(nil, firstOwnerTimeout)
				c.run(c.upTo(time.Minute))
				c.hasOtherHost, c.hadOtherHost = true, true
				c.run(13 * time.Second)
				for range 60 {
					check(otherHostHardware)
					c.run(time.Second)
				}
				c.hasOtherHost = false
				c.run(sightingTTL + 2*time.Second)
				check("")
				if c.moves != 1 {
					t.Errorf("seed %d: the address was acquired %d times, want once", seed, c.moves)
				}
			}
		})
	}
}

// A previous owner may keep the address briefly. The cluster fails the test if a conflict is reported.
func TestBriefSecondOwnerIsNotAConflict(t *testing.T) {
	for seed := range uint64(8) {
		c := newCluster(t, seed, 3, 3)
		c.isIPv6 = seed%2 == 1
		c.awaitOwner(nil, firstOwnerTimeout)
		for range 10 {
			c.hasOtherHost = true
			c.run(2500 * time.Millisecond)
			c.hasOtherHost = false
			c.run(sightingTTL + c.upTo(time.Minute))
		}
	}
}

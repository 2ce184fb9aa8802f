package sim

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"cistern/cross/internal/guarantees"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// Mutations that affect only availability.
const (
	WithoutELR    Mutation = -2 // eligible leader replicas are never elected (as before KIP-966)
	WithoutRescue Mutation = -3 // a partition below min_insync waits for ReplaceAfter
)

// availableWithin bounds the time from the death of a minority until every survivor has had a new batch
// acknowledged. It covers failure detection, Policy.RescueAfter, filling a new replica, and the batches that
// were already queued.
const availableWithin = 40 * time.Second

// outage is the phase in which some gateways stay dead. See stayDead.
type outage struct {
	dead     []*gateway
	firstUID int64        // uid of the first batch published in this phase; 0 outside of it
	served   map[int]bool // gateways that have had a batch from this phase acknowledged
}

// stayDead checks invariant A. It runs after the faults and before all gateways are repaired.
//
// The site may be shut down first. Then as many gateways as the quorum can spare die permanently, or the
// standby of a two-node site. No operator intervenes. Each survivor must get a new batch committed, so that
// it can be drained.
//
// The only excuse is that no complete disk survives; see hasCompleteSurvivor. It applies only if the run
// included a destroyed disk, a disk that does not honor fsync or an unclean election, or if at least
// min_insync gateways are dead.
func (s *Simulation) stayDead() {
	hasViolation := func() bool { return s.Violation != nil }
	if !s.StayDead || hasViolation() {
		return
	}
	s.faultsEnded = s.now
	order := s.shuffled()
	if s.chance(0.5) {
		s.shutDown(order)
	}
	if s.chance(0.5) { // otherwise the gateways that stopped last stay dead, which is the hardest case
		order = s.shuffled()
	}
	dead := (s.Gateways - 1) / 2
	if s.Gateways == 2 && s.MinInsync == 1 {
		dead = 1
		order = s.gateways // the standby is last
	}
	s.outage = outage{dead: order[s.Gateways-dead:], firstUID: s.uids + 1, served: map[int]bool{}}
	for _, g := range s.outage.dead {
		s.trace("%s stays dead", g.name)
		if g.up {
			g.crash(true)
		}
	}
	s.endFaults()

	began := s.now
	hadLoss := s.disksLost || s.IgnoreFsync || s.Counts["unclean elections"] > 0
	mayBeExcused := hadLoss || dead >= s.MinInsync
	excused := func() bool { return mayBeExcused && !s.hasCompleteSurvivor() }
	served := func() bool { return len(s.outage.served) == s.Gateways-dead }
	s.until(began+availableWithin, func() bool { return hasViolation() || served() || excused() })
	switch {
	case hasViolation():
	case served():
		s.count(s.outageKind() + ": available")
		s.UntilAvailable = s.now - began
	case excused():
		s.count(s.outageKind() + ": " + string(guarantees.AllCompleteReplicasDown))
	default:
		s.violate("A", "%v after the death of %d of %d gateways, only %v had a new batch acknowledged: %s",
			availableWithin, dead, s.Gateways, slices.Sorted(maps.Keys(s.outage.served)), s.describeState())
	}
	s.outage = outage{}
}

// outageKind returns the prefix of the counters that stayDead updates.
func (s *Simulation) outageKind() string {
	if s.MinInsync > len(s.outage.dead) {
		return "fewer dead than min_insync"
	}
	return "min_insync or more dead"
}

func (s *Simulation) shuffled() []*gateway {
	all := slices.Clone(s.gateways)
	s.random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// shutDown stops all gateways cleanly in the given order while devices keep publishing. A gateway announces
// that it is leaving, so it is fenced immediately if the site, including that gateway, still has a majority.
func (s *Simulation) shutDown(order []*gateway) {
	s.count("shutdowns of the whole site")
	for _, g := range order {
		isOnlyVoter := slices.Equal(s.voters(), []*gateway{g})
		if m, _ := s.image().Member(g.name); s.reachesQuorum(g) && s.hasMajority() && !isOnlyVoter {
			s.commit(metadata.Change{Fence: &metadata.Fence{Node: m.ID, Incarnation: m.Incarnation}})
		}
		if g.up {
			g.crash(false)
		}
		s.outage.dead = append(s.outage.dead, g)
		s.until(s.now+s.randomTime(time.Second), func() bool { return s.Violation != nil })
	}
}

func (s *Simulation) hasMajority() bool {
	connected := slices.DeleteFunc(slices.Clone(s.voters()), func(g *gateway) bool { return !s.reachesQuorum(g) })
	return 2*len(connected) > len(s.voters())
}

// recordServed is called when a batch is acknowledged to its device.
func (s *Simulation) recordServed(uid int64) {
	if s.outage.firstUID > 0 && uid >= s.outage.firstUID {
		s.outage.served[s.check.origins[uid].gateway] = true
	}
}

// voters returns the gateways that vote. In a two-node site that is only the first, the primary.
func (s *Simulation) voters() []*gateway {
	if s.Gateways == 2 {
		return s.gateways[:1]
	}
	return s.gateways
}

// trackCompleteDisks tracks the disks that are certain to hold every acknowledged record: those that were in
// the ISR when it last had min_insync members, or joined it later. It does not rely on the ELR, because the
// ELR is what it is checking.
func (s *Simulation) trackCompleteDisks(was, now *metadata.PartitionState) {
	img := s.image()
	isUnclean := was != nil && was.Unclean != now.Unclean
	if isUnclean || len(now.ISR) >= controller.MinInsync(img.Streams[stream].Config, now.Settled()) {
		s.completeDisks = map[metadata.NodeID]string{}
	}
	for _, n := range now.ISR {
		s.completeDisks[n] = img.Members[n].StoreID
	}
	maps.DeleteFunc(s.completeDisks, func(n metadata.NodeID, disk string) bool { return img.Members[n].StoreID != disk })
}

// hasCompleteSurvivor reports whether a live gateway has one of the complete disks. If not, some acknowledged
// records may exist only on dead gateways, and the partition has to wait; see
// guarantees.AllCompleteReplicasDown.
func (s *Simulation) hasCompleteSurvivor() bool {
	return slices.ContainsFunc(s.gateways, func(g *gateway) bool {
		return g.up && !g.ignoresFsync() && s.completeDisks[s.nodeID(g)] == g.disk.storeID
	})
}

// siteOf returns options for a site of n gateways with the given replication settings, in which some gateways
// stay dead.
func siteOf(n, replicas, minInsync int) func(seed uint64) Options {
	return func(seed uint64) Options {
		o := RandomOptions(seed)
		o.Gateways, o.Replicas, o.MinInsync, o.StayDead, o.FaultTime = n, replicas, minInsync, true, o.FaultTime/2
		return o
	}
}

// Sites of every size keep working while a minority is dead. TestSimulation also checks this for three to
// five gateways.
func TestAvailability(t *testing.T) {
	for _, site := range [][3]int{{1, 1, 1}, {2, 2, 1}, {2, 2, 2}, {3, 3, 2}, {5, 3, 2}, {5, 5, 3}} {
		t.Run(fmt.Sprintf("%d gateways, %d replicas, min_insync %d", site[0], site[1], site[2]), func(t *testing.T) {
			reports := runAll(seedNumbers(t, env(t, "CISTERN_SIM_SEEDS", 100)/10), siteOf(site[0], site[1], site[2]))
			var times []time.Duration
			for _, r := range reports {
				if r.Violation != nil {
					t.Errorf("seed %d: %s", r.Seed, r.Violation)
				}
				if r.UntilAvailable > 0 {
					times = append(times, r.UntilAvailable)
				}
			}
			if 3*len(times) < len(reports) {
				t.Fatalf("%d of %d runs were available, want at least a third; the rest were excused", len(times), len(reports))
			}
			t.Logf("available in %d of %d runs: %s", len(times), len(reports), medianAndP99(times))
		})
	}
}

// The simulator must detect that a site becomes unavailable without eligible leader replicas, or without
// prompt replacement of replicas.
func TestAvailabilityMutants(t *testing.T) {
	for mutation, options := range map[Mutation]func(uint64) Options{WithoutELR: siteOf(3, 3, 2), WithoutRescue: siteOf(5, 3, 2)} {
		var v *Violation
		for seed := uint64(0); v == nil && seed < 100; seed++ {
			o := options(seed)
			o.Mutation = mutation
			v = Run(seed, o, nil).Violation
		}
		if v == nil || v.Invariant != "A" {
			t.Errorf("mutation %d: got %v, want an availability violation", mutation, v)
		}
	}
}

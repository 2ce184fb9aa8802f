package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
)

// repair is a strategy for dealing with a replica whose disk has lost batches in the middle of the log. With
// every strategy, a leader fetches a lost batch from another replica when a follower needs it.
type repair int

const (
	patch       repair = iota // fetch the batch from another replica and store it, as replica.Manager does
	readThrough               // leave the hole
	refill                    // leave the ISR, truncate the log before the hole, and refetch everything after it
	move                      // move the replica to a spare gateway
	repairKinds = iota
)

func (r repair) String() string {
	return [repairKinds]string{"patch", "read through", "refill", "move"}[r]
}

// rot describes how the disks lose acknowledged batches to bit rot. No batches expire, as on a site without
// an uplink.
type rot struct {
	Interval time.Duration // mean time between lost batches; if 0, none are lost
	Twice    bool          // several disks may lose the same batch
	Scrub    time.Duration // maximum time until a gateway notices a lost batch
	Repair   repair
	Disks    int           // number of replicas whose disks are replaced simultaneously after the other faults
	Quiet    time.Duration // fault-free period before the disks are replaced
}

// loseBatches makes the disks lose acknowledged batches until the given time.
func (s *Simulation) loseBatches(until time.Duration) {
	s.after(s.randomTime(s.Rot.Interval), func() {
		if s.now > until {
			return
		}
		defer s.loseBatches(until)
		replicas := s.partitionState().Replicas
		g := s.byID(replicas[s.random.IntN(len(replicas))])
		n := len(g.disk.log.batches)
		if n == 0 || g.disk.log.before != nil {
			return
		}
		b := &g.disk.log.batches[s.random.IntN(n)]
		if at, committed := s.check.offsets[b.uid]; committed && at == b.base && (s.Rot.Twice || !slices.Contains(s.rotten, at)) {
			s.rotten, b.rotten = append(s.rotten, at), true
			s.trace("%s: the disk loses the batch at offset %d", g.name, at)
			s.checkRotten()
			s.after(s.randomBetween(0, s.Rot.Scrub), func() { g.repair(at) })
		}
	})
}

// loseDisks waits until all replicas are in sync and then replaces the disks of some of them with empty ones.
// It returns once the site has noticed.
func (s *Simulation) loseDisks() {
	s.until(s.now+s.Rot.Quiet, func() bool { return s.Violation != nil })
	if !s.until(s.now+insyncWithin, func() bool { return s.Violation != nil || s.insync() }) {
		s.violate("L", "not in sync before the disks are replaced: %s", s.describeState())
	}
	replicas := s.partitionState().Replicas
	for _, i := range s.random.Perm(len(replicas))[:s.Rot.Disks] {
		s.replaceDisk(s.byID(replicas[i]))
	}
	s.checkRotten()
	s.until(s.now+insyncWithin, func() bool { return s.Violation != nil || !s.insync() })
}

// findBatch returns the acknowledged batch at an offset from any disk on which it is readable, or nil.
func (s *Simulation) findBatch(at int64) []byte {
	for _, g := range s.gateways {
		log := &g.disk.log
		if i := log.find(at); i < len(log.batches) && !log.batches[i].rotten && s.check.committed[at].is(&log.batches[i]) {
			return log.batches[i].bytes
		}
	}
	return nil
}

// checkRotten checks that every batch that one disk has lost still exists on another.
func (s *Simulation) checkRotten() {
	for _, at := range s.rotten {
		if s.findBatch(at) == nil {
			s.violate("D", "no disk has the acknowledged batch at offset %d", at)
		}
	}
}

// repair applies the repair strategy to the hole at an offset, retrying until the hole is gone.
func (g *gateway) repair(at int64) {
	s, log, p := g.s, &g.disk.log, g.s.partitionState()
	if !log.lost(at) || s.Rot.Repair == readThrough {
		return
	}
	s.after(100*time.Millisecond, func() { g.repair(at) })
	i, id := log.find(at), s.nodeID(g)
	switch {
	case s.Rot.Repair == patch:
		log.batches[i].rotten = false
	case !g.up || log.before != nil || !s.insync():
	case s.Rot.Repair == move && p.IsReplica(id):
		spare := slices.IndexFunc(s.gateways, func(o *gateway) bool { return !p.IsReplica(s.nodeID(o)) })
		replicas := slices.Clone(p.Replicas)
		replicas[slices.Index(replicas, id)] = s.nodeID(s.gateways[spare])
		s.commit(metadata.Change{Reassign: &metadata.Reassign{Partition: partition, PartitionEpoch: p.PartitionEpoch, Replicas: replicas}})
	case s.Rot.Repair == move:
		s.replaceDisk(g) // deletes the old log, so that this gateway can be the next spare
	case p.Leader == id:
		s.commit(metadata.Change{Elect: &metadata.Elect{Partition: partition, Node: p.ISR[(slices.Index(p.ISR, id)+1)%len(p.ISR)], PartitionEpoch: p.PartitionEpoch}})
	default:
		s.commit(metadata.Change{Register: &metadata.Register{Name: g.name, Address: g.name + ":1", StoreID: g.disk.storeID, StoreIncarnation: g.disk.starts + 1, Unclean: true}})
		g.crash(false)
		log.batches = log.batches[:i:i]
		log.end, g.disk.highWatermark, g.disk.producers, g.disk.producersEnd = log.UnsyncedOffset(), min(g.disk.highWatermark, at), nil, 0
		g.boot()
	}
	s.checkRotten()
}

// week is the time it takes to scrub all logs once. The fault phase of a run lasts four weeks.
const week = 7 * time.Second

// lossyRuns returns the number of runs that lose an acknowledged batch. The site has one spare gateway.
func lossyRuns(t *testing.T, seeds []uint64, replicas int, r rot) (n int) {
	o := Options{Gateways: replicas + 1, Replicas: replicas, MinInsync: replicas - 1, FaultTime: 4 * week, Delay: 5 * time.Millisecond, Sync: 10 * time.Millisecond,
		MetadataDelay: 20 * time.Millisecond, Detect: time.Second, Produce: 200 * time.Millisecond, MaxLag: time.Second, Rot: r}
	for _, report := range runAll(seeds, func(uint64) Options { return o }) {
		if v := report.Violation; v != nil && v.Invariant == "D" {
			n++
		} else if v != nil {
			t.Errorf("%s, seed %d: %s", r.Repair, report.Seed, v)
		}
	}
	return n
}

// A patched replica is a full copy again, so after a scrub all the other disks can fail. That is not true of
// a replica that keeps its hole, and a refill can itself lose records. With -v and CISTERN_SIM_SEEDS=20000, it prints
// the figures for decision 15 in segstore/replica/DESIGN.md.
func TestRot(t *testing.T) {
	var seeds []uint64 // fixed, because some of the runs must lose a batch
	for seed := range min(max(env(t, "CISTERN_SIM_SEEDS", 0)/100, 10), 200) {
		seeds = append(seeds, 1+seed)
	}
	for replicas := 2; replicas <= 3; replicas++ {
		for _, c := range []struct {
			name string
			rot  rot
		}{
			{"the other disks fail after a scrub", rot{Interval: 2 * week, Scrub: week, Disks: replicas - 1, Quiet: week}},
			{"the other disks fail immediately", rot{Interval: 2 * week, Scrub: week, Disks: replicas - 1}},
			{"a lost batch each day", rot{Interval: week / 7, Scrub: week, Twice: true}},
		} {
			t.Run(fmt.Sprintf("%d replicas, %s", replicas, c.name), func(t *testing.T) {
				lossy := map[repair]int{}
				for c.rot.Repair = range repairKinds {
					lossy[c.rot.Repair] = lossyRuns(t, seeds, replicas, c.rot)
				}
				t.Logf("runs that lost a batch, out of %d: %v", len(seeds), lossy)
				if lossy[patch] > lossy[readThrough] {
					t.Error("patching holes loses more batches than leaving them")
				}
				if c.rot.Quiet > 0 && (lossy[patch] > 0 || lossy[readThrough] == 0 || lossy[refill] == 0) {
					t.Error("want no losses with patch, and some with read through and with refill")
				}
			})
		}
	}
}

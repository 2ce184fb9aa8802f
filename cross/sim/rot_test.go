package sim

import (
	"fmt"
	"testing"
	"time"

	"cistern/gossip/metadata"
)

// repair is the way in which a replica gets back batches that its flash lost in the middle of the log.
type repair int

const (
	fetchLost repair = iota + 1 // fetch them from another replica, as replica.Manager does
	refill                      // leave the ISR, truncate the log before them, and fetch all that follows
)

// loseBatches makes flash lose confirmed batches, each on one card only. They are repaired later.
func (s *Simulation) loseBatches(method repair, rotten map[int64]bool) {
	s.after(s.randomTime(time.Second), func() {
		defer s.loseBatches(method, rotten)
		g := s.gateways[s.random.IntN(len(s.gateways))]
		n := len(g.card.log.batches)
		if n == 0 || g.card.log.before != nil {
			return
		}
		b := &g.card.log.batches[s.random.IntN(n)]
		if at, confirmed := s.check.offsets[b.uid]; confirmed && at == b.base && !rotten[at] {
			rotten[at], b.rotten = true, true
			s.trace("%s: flash loses the batch at offset %d", g.name, at)
			s.after(s.randomTime(2*time.Second), func() { g.repair(method, at) })
		}
	})
}

func (g *gateway) repair(method repair, at int64) {
	s, log := g.s, &g.card.log
	if !log.lost(at) {
		return // it was truncated
	}
	others := 0
	for _, o := range s.gateways {
		if o != g && o.card.log.start <= at && at < o.card.log.end && !o.card.log.lost(at) {
			others++
		}
	}
	later := func() { s.after(100*time.Millisecond, func() { g.repair(method, at) }) }
	i, p := log.find(at), s.partitionState()
	switch {
	case others == 0:
		s.violate("D", "flash of %s lost the batch at %d, and no other replica has it", g.name, at)
	case method == fetchLost:
		log.batches[i].rotten = false
	case !g.up || log.before != nil || len(p.ISR) < 2:
		later()
	case p.Leader == s.nodeID(g):
		s.commit(metadata.Change{Elect: &metadata.Elect{Partition: partition, Node: p.ISR[1], PartitionEpoch: p.PartitionEpoch}})
		later()
	default:
		s.commit(metadata.Change{Register: &metadata.Register{Name: g.name, Address: g.name + ":1", StoreID: g.card.storeID, StoreIncarnation: g.card.starts + 1, Unclean: true}})
		g.crash(false)
		log.batches = log.batches[:i:i]
		log.end, g.card.highWatermark, g.card.producers, g.card.producersEnd = log.PlacedOffset(), min(g.card.highWatermark, at), nil, 0
		g.boot()
	}
}

// If the flash of one replica loses a batch, fetching it from another replica loses no record.
// Truncating the log and fetching all that follows can lose records: meanwhile these records
// have one replica less, and flash may lose them there as well.
func TestRot(t *testing.T) {
	run := func(method repair, replicas int, seed uint64) *Violation {
		return Run(seed, Options{Gateways: 3, Replicas: replicas, MinInsync: replicas - 1, FaultTime: 20 * time.Second, Delay: 5 * time.Millisecond, Sync: 10 * time.Millisecond,
			MetadataDelay: 20 * time.Millisecond, Detect: time.Second, Produce: 50 * time.Millisecond, LagMax: time.Second, ParkAfter: time.Second, Repair: method}, nil).Violation
	}
	for replicas := 2; replicas <= 3; replicas++ {
		t.Run(fmt.Sprint(replicas), func(t *testing.T) {
			for seed := range env(t, "CISTERN_SIM_SEEDS", 200) / 10 {
				if v := run(fetchLost, replicas, seed); v != nil {
					t.Errorf("seed %d: %s", seed, v)
				}
			}
			var v *Violation
			for seed := uint64(0); v == nil && seed < mutantSeeds; seed++ {
				v = run(refill, replicas, seed)
			}
			if v == nil || v.Invariant != "D" {
				t.Errorf("with refill: got %v, want a lost record", v)
			}
		})
	}
}

package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
)

// repair is the treatment of a replica whose flash lost batches in the middle of the log. With each, a leader gets a
// lost batch from another replica when a follower needs it.
type repair int

const (
	patch       repair = iota // fetch the batch from another replica and store it, as replica.Manager does
	readThrough               // leave the hole
	refill                    // leave the ISR, truncate the log before the hole, and fetch all that follows
	move                      // move the replica to a spare gateway
	repairKinds = iota
)

func (r repair) String() string {
	return [repairKinds]string{"patch", "read through", "refill", "move"}[r]
}

// rot is the loss of confirmed batches by flash. No batch expires, as on a site without an uplink.
type rot struct {
	Interval time.Duration // between lost batches, average; if 0, flash loses none
	Twice    bool          // several cards may lose the same batch
	Scrub    time.Duration // longest time until a gateway finds a lost batch
	Repair   repair
	Cards    int           // number of replicas that get an empty card at the same time, after the other faults
	Quiet    time.Duration // without faults, before they get it
}

// loseBatches makes flash lose confirmed batches up to the time until.
func (s *Simulation) loseBatches(until time.Duration) {
	s.after(s.randomTime(s.Rot.Interval), func() {
		if s.now > until {
			return
		}
		defer s.loseBatches(until)
		replicas := s.partitionState().Replicas
		g := s.byID(replicas[s.random.IntN(len(replicas))])
		n := len(g.card.log.batches)
		if n == 0 || g.card.log.before != nil {
			return
		}
		b := &g.card.log.batches[s.random.IntN(n)]
		if at, confirmed := s.check.offsets[b.uid]; confirmed && at == b.base && (s.Rot.Twice || !slices.Contains(s.rotten, at)) {
			s.rotten, b.rotten = append(s.rotten, at), true
			s.trace("%s: flash loses the batch at offset %d", g.name, at)
			s.checkRotten()
			s.after(s.randomBetween(0, s.Rot.Scrub), func() { g.repair(at) })
		}
	})
}

// loseCards gives replicas empty cards, at a time when all are in sync. It returns when the site has noticed that.
func (s *Simulation) loseCards() {
	s.until(s.now+s.Rot.Quiet, func() bool { return s.Violation != nil })
	if !s.until(s.now+insyncWithin, func() bool { return s.Violation != nil || s.insync() }) {
		s.violate("L", "not in sync before cards are lost: %s", s.describeState())
	}
	replicas := s.partitionState().Replicas
	for _, i := range s.random.Perm(len(replicas))[:s.Rot.Cards] {
		s.replaceCard(s.byID(replicas[i]))
	}
	s.checkRotten()
	s.until(s.now+insyncWithin, func() bool { return s.Violation != nil || !s.insync() })
}

// findBatch returns the confirmed batch at an offset from any card that can read it, or nil.
func (s *Simulation) findBatch(at int64) []byte {
	for _, g := range s.gateways {
		log := &g.card.log
		if i := log.find(at); i < len(log.batches) && !log.batches[i].rotten && s.check.committed[at].is(&log.batches[i]) {
			return log.batches[i].bytes
		}
	}
	return nil
}

// checkRotten checks that each batch that a card has lost is on another one.
func (s *Simulation) checkRotten() {
	for _, at := range s.rotten {
		if s.findBatch(at) == nil {
			s.violate("D", "no card has the confirmed batch at offset %d", at)
		}
	}
}

// repair treats the hole at an offset. It tries again until the hole is gone.
func (g *gateway) repair(at int64) {
	s, log, p := g.s, &g.card.log, g.s.partitionState()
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
		s.replaceCard(g) // deletes the old log, so that this gateway can be the next spare
	case p.Leader == id:
		s.commit(metadata.Change{Elect: &metadata.Elect{Partition: partition, Node: p.ISR[(slices.Index(p.ISR, id)+1)%len(p.ISR)], PartitionEpoch: p.PartitionEpoch}})
	default:
		s.commit(metadata.Change{Register: &metadata.Register{Name: g.name, Address: g.name + ":1", StoreID: g.card.storeID, StoreIncarnation: g.card.starts + 1, Unclean: true}})
		g.crash(false)
		log.batches = log.batches[:i:i]
		log.end, g.card.highWatermark, g.card.producers, g.card.producersEnd = log.UnsyncedOffset(), min(g.card.highWatermark, at), nil, 0
		g.boot()
	}
	s.checkRotten()
}

// week is the time for one scrub of all logs. Runs have faults for four of them.
const week = 7 * time.Second

// lossyRuns returns the number of runs that lose a confirmed batch. The site has one spare gateway.
func lossyRuns(t *testing.T, seeds []uint64, replicas int, r rot) (n int) {
	o := Options{Gateways: replicas + 1, Replicas: replicas, MinInsync: replicas - 1, FaultTime: 4 * week, Delay: 5 * time.Millisecond, Sync: 10 * time.Millisecond,
		MetadataDelay: 20 * time.Millisecond, Detect: time.Second, Produce: 200 * time.Millisecond, MaxLag: time.Second, ParkAfter: time.Second, Rot: r}
	for _, report := range runAll(seeds, func(uint64) Options { return o }) {
		if v := report.Violation; v != nil && v.Invariant == "D" {
			n++
		} else if v != nil {
			t.Errorf("%s, seed %d: %s", r.Repair, report.Seed, v)
		}
	}
	return n
}

// A patched replica counts fully again: after a scrub, all other cards may fail. A replica that keeps its hole does
// not, and a refill can lose records itself. `make sim` prints the figures of decision 15 in segstore/replica/DESIGN.md.
func TestRot(t *testing.T) {
	var seeds []uint64 // always the same, since some runs have to lose a batch
	for seed := range min(max(env(t, "CISTERN_SIM_SEEDS", 0)/100, 10), 200) {
		seeds = append(seeds, 1+seed)
	}
	for replicas := 2; replicas <= 3; replicas++ {
		for _, c := range []struct {
			name string
			rot  rot
		}{
			{"the other cards fail after a scrub", rot{Interval: 2 * week, Scrub: week, Cards: replicas - 1, Quiet: week}},
			{"the other cards fail at once", rot{Interval: 2 * week, Scrub: week, Cards: replicas - 1}},
			{"a lost batch each day", rot{Interval: week / 7, Scrub: week, Twice: true}},
		} {
			t.Run(fmt.Sprintf("%d replicas, %s", replicas, c.name), func(t *testing.T) {
				lossy := map[repair]int{}
				for c.rot.Repair = range repairKinds {
					lossy[c.rot.Repair] = lossyRuns(t, seeds, replicas, c.rot)
				}
				t.Logf("of %d runs, these lose a batch: %v", len(seeds), lossy)
				if lossy[patch] > lossy[readThrough] {
					t.Error("patches lose more than holes that stay")
				}
				if c.rot.Quiet > 0 && (lossy[patch] > 0 || lossy[readThrough] == 0 || lossy[refill] == 0) {
					t.Error("want no loss with patches, and losses with holes that stay and with refills")
				}
			})
		}
	}
}

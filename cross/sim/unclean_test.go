package sim

import (
	"testing"
	"time"
)

// Mutations that have no effect until an unclean election.
const (
	WithoutSequencesAfterUnclean Mutation = 2 // leaders no longer check sequence numbers
	WithoutUncleanEpoch          Mutation = 3 // replicas truncate logs from before the election instead of orphaning them
)

// uncleanElections returns options for a site that often loses all in-sync replicas, and whose operator does not wait
// for them. Retention runs often, so that the logs start at different offsets.
func uncleanElections(seed uint64) Options {
	o := RandomOptions(seed)
	o.Gateways, o.Replicas, o.MinInsync = 5, 2+int(seed%2), 1 // the quorum outlives the replicas
	o.Unclean, o.Detect, o.FaultTime = true, 300*time.Millisecond, 25*time.Second
	o.Intervals = [faultKinds]time.Duration{powerCut: 2 * time.Second, isolate: 4 * time.Second, retention: 300 * time.Millisecond}
	return o
}

// An unclean election causes no duplicates or reordering in the log, and acknowledged batches survive on other disks.
func TestUncleanElections(t *testing.T) {
	seeds := seedNumbers(t, max(env(t, "CISTERN_SIM_SEEDS", 0)/10, 20))
	seeds = append(seeds,
		316, 563, // a replica with an empty log from before the election joined the ISR without the new batches
		2669, // a deposed leader acknowledged a batch after its retry was committed; the checker expected the new offset
	)
	elections := 0
	for _, r := range runAll(seeds, uncleanElections) {
		elections += r.Counts["unclean elections"]
		if r.Violation != nil {
			t.Errorf("seed %d: %s", r.Seed, r.Violation)
		}
	}
	if elections < len(seeds)/2 {
		t.Errorf("%d unclean elections in %d runs, want at least half as many", elections, len(seeds))
	}
}

// An unclean election excuses only the batches that it has lost. The checker must still find other faults after it.
func TestMutantsAfterUncleanElection(t *testing.T) {
	for _, c := range []struct {
		name      string
		mutation  Mutation
		invariant string
	}{
		{"duplicate", WithoutSequencesAfterUnclean, "U"},
		{"reordering", WithoutSequencesAfterUnclean, "O"},
		{"truncation of acknowledged batches", WithoutUncleanEpoch, "D"},
	} {
		t.Run(c.name, func(t *testing.T) {
			const seeds = 300
			for seed := range uint64(seeds) {
				o := uncleanElections(seed)
				o.Mutation = c.mutation
				o.Loss, o.Duplicate = 0.1, 0 // a lost request reorders batches, and a lost response duplicates one
				r := Run(seed, o, nil)
				if v := r.Violation; v != nil && v.Invariant == c.invariant && r.Counts["unclean elections"] > 0 {
					t.Logf("seed %d: %s", seed, v)
					return
				}
			}
			t.Errorf("no violation of %s within %d seeds, want one", c.invariant, seeds)
		})
	}
}

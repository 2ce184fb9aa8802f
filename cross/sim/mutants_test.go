package sim

import (
	"testing"

	"cistern/segstore/replica"
)

// mutant is the protocol with one rule disabled.
type mutant struct {
	name       string
	rules      replica.Rules
	mutation   Mutation
	longDelays bool   // the violation requires long delays
	seed       uint64 // a seed that is known to produce a violation
}

// segstore/replica also has a test for each of these rules.
var mutants = []mutant{
	{"KIP-101: replica truncates to its own high watermark", replica.WithoutEpochTruncation, 0, false, 4},
	{"KIP-279: only one epoch comparison", replica.WithoutEpochWalk, 0, false, 24},
	{"KIP-320: responses from any epoch accepted", replica.WithoutEpochCheck, 0, true, 1530},
	{"KIP-497: only the old ISR counted", replica.WithoutUnion, 0, false, 730},
	{"KIP-380 and KIP-903: restarts ignored", replica.WithoutIncarnation, WithoutIncarnations, false, 5},
	{"Kip320.tla: ISR joined at the high watermark", replica.WithoutEpochStart, 0, false, 1388},
	{"KIP-966: high watermark moves with too few in sync", replica.WithoutMinISRWatermark, 0, false, 25},
	{"KAFKA-14704: high watermark moves before the truncation", replica.WithoutTruncateFirst, 0, false, 30},
	{"KAFKA-9491: log start moves without the high watermark", replica.WithoutAtomicReset, 0, false, 61},
	{"records counted before they are synced", replica.WithoutSyncedEnd, 0, false, 11},
	{"responses to older requests accepted", replica.WithoutPositionCheck, 0, false, 28},
	{"late truncations applied", replica.WithoutTruncationCheck, 0, true, 737},
	{"duplicates appended", replica.WithoutProducerCheck, 0, false, 1},
	{"truncated batches remembered", replica.WithoutProducerRollback, 0, false, 15},
	{"late completion of a truncation forgets newer batches", replica.WithoutSettleOnce, 0, false, 43},
}

// mutantSeeds is the number of seeds to try if the known seed no longer produces a violation.
const mutantSeeds = 3000

func (m mutant) options(seed uint64) Options {
	o := RandomOptions(seed)
	if m.longDelays {
		o.setLongDelays()
	}
	o.Rules, o.Mutation, o.StayDead = m.rules|replica.WithoutAssertions, m.mutation, false
	return o
}

// The simulator must find a violation whenever any one rule of the protocol is disabled.
func TestMutants(t *testing.T) {
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			for seed := m.seed; seed < m.seed+mutantSeeds; seed++ {
				r := Run(seed, m.options(seed), nil)
				if r.Violation == nil {
					continue
				}
				if seed != m.seed {
					t.Logf("seed %d no longer produces a violation, but seed %d does; update it in mutants", m.seed, seed)
				}
				t.Logf("%.90s", r.Violation)
				return
			}
			t.Errorf("no violation within %d seeds, want one", mutantSeeds)
		})
	}
}

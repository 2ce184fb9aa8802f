package sim

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"cistern/gossip/base/await"
	"cistern/segstore/replica/mutanttest"
)

// mutant is the protocol with one rule disabled.
type mutant struct {
	name       string
	rules      mutanttest.Rules
	mutation   Mutation
	longDelays bool   // the violation requires long delays
	seed       uint64 // a seed that is known to produce a violation
}

// segstore/replica also has a test for each of these rules.
var mutants = []mutant{
	{"KIP-101: replica truncates to its own high watermark", mutanttest.WithoutEpochTruncation, 0, false, 4},
	{"KIP-279: only one epoch comparison", mutanttest.WithoutEpochWalk, 0, false, 24},
	{"KIP-320: responses from any epoch accepted", mutanttest.WithoutEpochCheck, 0, true, 1530},
	{"KIP-497: only the old ISR counted", mutanttest.WithoutUnion, 0, false, 730},
	{"KIP-380 and KIP-903: restarts ignored", mutanttest.WithoutIncarnation, WithoutIncarnations, false, 5},
	{"Kip320.tla: ISR joined at the high watermark", mutanttest.WithoutEpochStart, 0, false, 1886},
	{"KIP-966: high watermark moves with too few in sync", mutanttest.WithoutMinISRWatermark, 0, false, 25},
	{"KAFKA-14704: high watermark moves before the truncation", mutanttest.WithoutTruncateFirst, 0, false, 30},
	{"KAFKA-9491: log start moves without the high watermark", mutanttest.WithoutAtomicReset, 0, false, 61},
	{"records counted before they are synced", mutanttest.WithoutSyncedEnd, 0, false, 11},
	{"responses to older requests accepted", mutanttest.WithoutPositionCheck, 0, false, 28},
	{"late truncations applied", mutanttest.WithoutTruncationCheck, 0, true, 737},
	{"duplicates appended", mutanttest.WithoutProducerCheck, 0, false, 1},
	{"truncated batches remembered", mutanttest.WithoutProducerRollback, 0, false, 15},
	{"late completion of a truncation forgets newer batches", mutanttest.WithoutSettleOnce, 0, false, 43},
}

// mutantSeeds is the number of seeds to try if the known seed no longer produces a violation.
const mutantSeeds = 3000

func (m mutant) options(seed uint64) Options {
	o := RandomOptions(seed)
	if m.longDelays {
		o.setLongDelays()
	}
	o.Rules, o.Mutation, o.StayDead = m.rules|mutanttest.WithoutAssertions, m.mutation, false
	return o
}

// The simulator must find a violation whenever any one rule of the protocol is disabled.
func TestMutants(t *testing.T) {
	t.Parallel()
	if !mutanttest.IsActive() {
		runWithSwitches(t)
		return
	}
	t.Run("leader with a lost tail keeps leading", testWithoutSuccession)
	t.Run("isolated leader removes its successors", func(t *testing.T) { wantStuckLeader(t, mutanttest.WithoutSuccessors, 0) })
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

const replicaDir = "../../segstore/replica"

// runWithSwitches runs the calling test and the protocol's own scenarios in a build that can disable rules.
func runWithSwitches(t *testing.T) {
	tests := append(ruleTests(t), t.Name())
	pattern := "^(" + strings.Join(tests, "|") + ")$"
	output, err := mutanttest.Command(t, replicaDir, "-v", "-run", pattern, ".", replicaDir).CombinedOutput()
	t.Logf("%s", output)
	await.NoError(t, err)
	for _, name := range tests {
		if !strings.Contains(string(output), "--- PASS: "+name+" ") {
			t.Errorf("%s did not run", name)
		}
	}
}

// ruleTests returns the names of the tests in package replica that call testRule.
func ruleTests(t *testing.T) (names []string) {
	files, err := filepath.Glob(filepath.Join(replicaDir, "*_test.go"))
	await.NoError(t, err)
	for _, file := range files {
		source, err := os.ReadFile(file)
		await.NoError(t, err)
		for function := range strings.SplitSeq(string(source), "\nfunc ") {
			if name, body, _ := strings.Cut(function, "("); strings.Contains(body, "testRule(") {
				names = append(names, name)
			}
		}
	}
	if len(names) == 0 {
		t.Fatalf("no test in %s calls testRule", replicaDir)
	}
	return names
}

package sim

import (
	"testing"
	"time"

	"cistern/cross/internal/guarantees"
	"cistern/segstore/replica/mutanttest"
)

// ignoredFsync returns options for a site in which one disk does not honor fsync, so that a power cut loses
// synced commits. Every acknowledged record is also on another disk.
func ignoredFsync(seed uint64) Options {
	o := RandomOptions(seed)
	o.Replicas, o.MinInsync, o.Unclean, o.IgnoreFsync, o.MayDiverge = 3, 2, false, true, true
	o.Intervals[newDisk] = 0
	o.Intervals[blackout] = 3 * time.Second
	return o
}

// ignoredFsyncOnly is like ignoredFsync, but the only other faults are short power cuts. Every gateway restarts
// before its failure is detected, so the logs do not diverge. Power cuts in a row can keep a gateway down for the
// whole fault phase, so detection takes longer than that.
func ignoredFsyncOnly(seed uint64) Options {
	o := ignoredFsync(seed)
	o.MayDiverge, o.Intervals = false, [faultKinds]time.Duration{blackout: 4 * time.Second, powerCut: 6 * time.Second}
	o.Detect, o.MaxLag, o.Replace = time.Minute, time.Second, 0
	o.Loss, o.Lost, o.Late, o.StayDead = 0, 0, 0, false
	return o
}

// No acknowledged record is lost when one disk does not honor fsync. Without the succession rule, the
// simulator must find a lost record.
func TestIgnoredFsyncLosesNothing(t *testing.T) {
	n := env(t, "CISTERN_SIM_SEEDS", 300) / 10
	for name, options := range map[string]func(uint64) Options{"no other faults": ignoredFsyncOnly, "with other faults": ignoredFsync} {
		t.Run(name, func(t *testing.T) {
			var sum Report
			sum.Counts = map[string]int{}
			reports := runAll(seedNumbers(t, n), options)
			for _, r := range reports {
				sum.add(r)
			}
			t.Logf("%d elections, %d batches lost while the faulty disk was the only one in sync, %d elections requested by leaders, %d diverged logs, %d of them orphaned",
				sum.Counts["elections"], sum.Counts["batches lost: "+string(guarantees.OnlyDiskLied)], sum.Counts["elections requested by leaders"], sum.Counts["diverged logs"], sum.Counts["orphaned logs"])
			for _, r := range reports {
				if r.Violation != nil {
					t.Errorf("seed %d: %s", r.Seed, r.Violation)
				}
			}
		})
	}
}

// These seeds produced a violation in the past, caused by the checker.
func TestIgnoredFsyncRegressionSeeds(t *testing.T) {
	seeds := []uint64{
		835005528, 835009257, // the faulty disk lost a truncation, and with it the batches that replaced its tail
		835004153, // a diverged replica restarted, and its old high watermark replaced the committed batches
		1319,      // an eligible replica orphaned its log, and was then elected; see excuseOrphaned
	}
	for _, r := range runAll(seeds, ignoredFsync) {
		if r.Violation != nil {
			t.Errorf("seed %d: %s", r.Seed, r.Violation)
		}
	}
}

// In this seed, the other in-sync replica stays down until it is fenced. The faulty disk then leads alone, and the
// others truncate the batches that it has lost. The checker must accept that, but only as guarantees.OnlyDiskLied.
// TestReturningReplicaKeepsOnlyKnownCommits in segstore/replica shows it step by step.
func TestFaultyDiskLeadsAlone(t *testing.T) {
	const seed = 692265090
	o := ignoredFsyncOnly(seed)
	o.Detect, o.MayDiverge = 8*time.Second, true
	r := Run(seed, o, nil)
	if r.Violation != nil {
		t.Fatal(r.Violation)
	}
	if r.Counts["batches lost: "+string(guarantees.OnlyDiskLied)] == 0 {
		t.Errorf("no batch was lost, so the seed no longer shows the exception: %v", r.Counts)
	}
}

// testWithoutSuccession is part of TestMutants.
func testWithoutSuccession(t *testing.T) {
	const known = 73 // a seed that is known to produce a violation
	for seed := uint64(known); seed < known+mutantSeeds; seed++ {
		o := ignoredFsyncOnly(seed)
		o.Rules = mutanttest.WithoutSuccession
		if r := Run(seed, o, nil); r.Violation != nil {
			t.Logf("seed %d: %.90s", seed, r.Violation)
			return
		}
	}
	t.Errorf("no violation within %d seeds, want one", mutantSeeds)
}

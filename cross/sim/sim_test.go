package sim

import (
	"bufio"
	"fmt"
	"maps"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	defaultSeeds = 200
	shortSeeds   = 60
	maxFailures  = 5 // number of violations to print
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // speeds up the tests, since runs are short
	os.Exit(m.Run())
}

// env returns the number in an environment variable, or value if it is not set.
func env(t *testing.T, name string, value uint64) uint64 {
	text, ok := os.LookupEnv(name)
	if !ok {
		return value
	}
	n, err := strconv.ParseUint(text, 0, 64)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return n
}

// runAll runs the seeds in parallel and returns their reports in the same order.
func runAll(seeds []uint64, options func(seed uint64) Options) []Report {
	reports := make([]Report, len(seeds))
	var next atomic.Int64
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(seeds)); i = next.Add(1) - 1 {
				reports[i] = Run(seeds[i], options(seeds[i]), nil)
			}
		})
	}
	wg.Wait()
	return reports
}

// seedNumbers returns n seeds. They are the same every time, so that a new violation points to a code change.
func seedNumbers(t *testing.T, n uint64) []uint64 {
	base := env(t, "CISTERN_SIM_BASE", 1)
	t.Logf("base seed %d", base)
	var seeds []uint64
	for i := range n {
		seeds = append(seeds, base+i)
	}
	return seeds
}

// TestSimulation runs many seeds and checks that every kind of fault occurred.
//
//	CISTERN_SIM_SEEDS=20000  number of seeds
//	CISTERN_SIM_BASE=...     first seed
func TestSimulation(t *testing.T) {
	n := uint64(defaultSeeds)
	if testing.Short() {
		n = shortSeeds
	}
	n = env(t, "CISTERN_SIM_SEEDS", n)
	start := time.Now()
	reports := runAll(seedNumbers(t, n), RandomOptions)
	var sum Report
	sum.Counts = map[string]int{}
	var untilInSync, untilAcked []time.Duration
	for _, r := range reports {
		sum.add(r)
		untilInSync, untilAcked = append(untilInSync, r.UntilInSync), append(untilAcked, r.UntilAcked)
	}
	t.Logf("%d seeds, %d events in %v", n, sum.Events, time.Since(start).Round(time.Millisecond))
	t.Logf("time from the end of the faults until all replicas are in sync: %s; until all batches are acknowledged: %s", medianAndP99(untilInSync), medianAndP99(untilAcked))
	for f := range fault(faultKinds) {
		t.Logf("%8d × %s", sum.Injected[f], f)
		if sum.Injected[f] == 0 && n >= shortSeeds {
			t.Errorf("the fault %q never occurred", f)
		}
	}
	for _, k := range slices.Sorted(maps.Keys(sum.Counts)) {
		t.Logf("%8d × %s", sum.Counts[k], k)
	}
	reportViolations(t, reports)
}

func (r *Report) add(o Report) {
	r.Events += o.Events
	for f, n := range o.Injected {
		r.Injected[f] += n
	}
	for k, n := range o.Counts {
		r.Counts[k] += n
	}
}

func medianAndP99(d []time.Duration) string {
	slices.Sort(d)
	at := func(q float64) time.Duration { return d[int(q*float64(len(d)-1))].Round(time.Millisecond) }
	return fmt.Sprintf("median %v, p99 %v, worst %v", at(0.5), at(0.99), at(1))
}

// reportViolations fails the test for each violation and prints how to reproduce it.
func reportViolations(t *testing.T, reports []Report) {
	t.Helper()
	failed := 0
	for _, r := range reports {
		if r.Violation == nil {
			continue
		}
		if failed++; failed <= maxFailures {
			t.Errorf("seed %d: %s\n%s\nto trace every step, run: CISTERN_SIM_SEED=%d go test -run TestSeed -v ./cross/sim\nadd the seed to testdata/seeds",
				r.Seed, r.Violation, RandomOptions(r.Seed), r.Seed)
		}
	}
	if failed > 0 {
		t.Errorf("%d of %d seeds failed", failed, len(reports))
	}
}

// TestRegressionSeeds runs the seeds in testdata/seeds, each of which produced a violation in the past.
func TestRegressionSeeds(t *testing.T) {
	f, err := os.Open("testdata/seeds")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var seeds []uint64
	for lines := bufio.NewScanner(f); lines.Scan(); {
		word, _, _ := strings.Cut(strings.TrimSpace(lines.Text()), " ")
		if word == "" || word[0] == '#' {
			continue
		}
		n, err := strconv.ParseUint(word, 0, 64)
		if err != nil {
			t.Fatalf("testdata/seeds: %v", err)
		}
		seeds = append(seeds, n)
	}
	reportViolations(t, runAll(seeds, RandomOptions))
}

// TestSeed prints every step of the seed CISTERN_SIM_SEED.
func TestSeed(t *testing.T) {
	seed := env(t, "CISTERN_SIM_SEED", 1)
	var lines []string
	r := Run(seed, RandomOptions(seed), func(line string) { lines = append(lines, line) })
	if _, set := os.LookupEnv("CISTERN_SIM_SEED"); set {
		t.Log(strings.Join(lines, "\n"))
	}
	reportViolations(t, []Report{r})
}

func TestSameSeedGivesSameRun(t *testing.T) {
	for seed := range uint64(5) {
		var runs [2]strings.Builder
		for i := range runs {
			Run(seed, RandomOptions(seed), func(line string) { runs[i].WriteString(line + "\n") })
		}
		a, b := strings.Split(runs[0].String(), "\n"), strings.Split(runs[1].String(), "\n")
		for i := range min(len(a), len(b)) {
			if a[i] != b[i] {
				t.Fatalf("seed %d: two runs differ at line %d:\n%s\n%s", seed, i, a[i], b[i])
			}
		}
		if len(a) != len(b) {
			t.Fatalf("seed %d: two runs have %d and %d lines, want equal numbers", seed, len(a), len(b))
		}
	}
}

//go:build e2e

package operations

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"cistern/cross/internal/guarantees"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

const (
	seedsDefault = 12
	maxSteps     = 16 // per seed, excluding the initial steps that form a site
	maxParallel  = 8  // seeds run concurrently; they mostly wait for timeouts
)

var programs rig.Binaries

func TestMain(m *testing.M) {
	flag.Parse()
	parallel := maxParallel
	if testing.Short() { // with the race detector, this process is too slow for that many upstreams
		parallel = 2
	}
	if err := flag.Set("test.parallel", strconv.Itoa(parallel)); err != nil {
		panic(err)
	}
	rigtest.Main(m, func(ctx context.Context, dir string) (err error) {
		programs, err = rig.BuildBinaries(ctx, dir)
		return err
	}, printExcuses)
}

// excuses has, for each exception, the number of faults that it excused in each sequence where it applied.
var (
	excuses   = map[guarantees.Exception][]int{}
	excusesMu sync.Mutex
)

func (o *outcome) countExcuses() {
	excusesMu.Lock()
	defer excusesMu.Unlock()
	for e, n := range o.excused {
		excuses[e] = append(excuses[e], n)
	}
}

func printExcuses() {
	for _, e := range slices.Sorted(maps.Keys(excuses)) {
		fmt.Printf("%4d × excused by %s; records in each sequence: %v\n", len(excuses[e]), e, excuses[e])
	}
}

// number returns the number in an environment variable, or the given default if it is not set.
func number(t *testing.T, name string, fallback int) int {
	n, err := strconv.Atoi(cmp.Or(os.Getenv(name), strconv.Itoa(fallback)))
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return n
}

// Random operations lose no acknowledged record.
func TestRandomOperations(t *testing.T) {
	first := number(t, "CISTERN_OPERATIONS_BASE", 1)
	for seed := first; seed < first+number(t, "CISTERN_OPERATIONS_SEEDS", seedsDefault); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			random := rand.New(rand.NewPCG(uint64(seed), 0))
			var begin []step
			if seed%2 == 0 {
				begin = []step{{"new-gateway", "b"}, {"new-gateway", "c"}, {"form-site", "x"}}
			}
			end := len(begin) + 4 + random.IntN(maxSteps-3)
			n := 0
			runUntilNil(t, func(w *walk) step {
				n++
				switch {
				case n <= len(begin):
					return begin[n-1]
				case n <= end:
					return w.chooseStep(random)
				}
				return nil
			}).report(t)
		})
	}
}

// rareSteps are sequences that the fixed seeds don't cover: a one-node site is restored from before its
// second gateway joined, the upstream loses the drained records of an orphaned log, the last in-sync replica has a
// backlog when its disk is swapped, and a disk is erased with a log that its site did not adopt because it was drained.
const rareSteps = "join-site a x; records 1; save-image a; copy-disk a b; uplink-down; records 60; restore-image a 1; records 60" +
	"| join-site a x; records 1; save-image a; copy-disk a b; records 60; uplink-down; power-off b; new-address a; restore-image a 1; records 60" +
	"| records 20; uplink-down; records 60; back-up-upstream; uplink-up; records 60; join-site a y; restore-upstream; records 60" +
	"| new-gateway b; new-gateway c; form-site x; uplink-down; records 60; shut-down c; shut-down b; shut-down a; swap-disks a b; start a; start b; start c; records 20" +
	"| new-gateway b; records 20; drain b; form-site x; drain b; empty-disk b; start b; records 20"

// TestSteps performs the steps in CISTERN_OPERATIONS_STEPS, like "copy-disk a b; records 20", or else rareSteps. A |
// separates sequences that run in parallel.
func TestSteps(t *testing.T) {
	for script := range strings.SplitSeq(cmp.Or(os.Getenv("CISTERN_OPERATIONS_STEPS"), rareSteps), "|") {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			var steps []step
			for text := range strings.SplitSeq(script, ";") {
				if s := strings.Fields(text); len(s) > 0 {
					steps = append(steps, s)
				}
			}
			o := runSteps(t, steps)
			o.report(t)
			if o.err == nil && len(o.steps) < len(steps) {
				t.Errorf("only %d of the steps were possible: %s", len(o.steps), script)
			}
		})
	}
}

// chooseStep returns a random step that is possible now.
func (w *walk) chooseStep(random *rand.Rand) step {
	total := 0
	for _, o := range operations {
		total += o.weight
	}
	for {
		n := random.IntN(total)
		for _, o := range operations {
			n -= o.weight
			if n >= 0 {
				continue
			}
			if choices := o.choices(w); len(choices) > 0 {
				return append(step{o.name}, choices[random.IntN(len(choices))]...)
			}
			break
		}
	}
}

// runSteps performs the given steps and checks the result.
func runSteps(t *testing.T, steps []step) *outcome {
	return runUntilNil(t, func(*walk) step {
		if len(steps) == 0 {
			return nil
		}
		next := steps[0]
		steps = steps[1:]
		return next
	})
}

// Error kinds in addition to those of rig.Fault.
const (
	stepFailed   = "a step failed"
	notLive      = "a site stopped without one gateway"
	finishFailed = "the final check failed"
)

// outcome is the result of a sequence of steps.
type outcome struct {
	steps   []step                       // steps that were performed
	acked   int64                        // number of acknowledged records
	excused map[guarantees.Exception]int // number of faults by exception
	notes   []string
	kinds   []string // of err, the worst first; nil without an error
	err     error
	log     string // output of the gateways, after an error
}

// runUntilNil performs steps until next returns nil, then checks the upstream's records.
func runUntilNil(t *testing.T, next func(*walk) step) *outcome {
	dir, err := os.MkdirTemp("", "cistern-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	w, o := newWalk(programs, dir), &outcome{}
	defer w.close()
	err = withTimeout(t, w.begin)
	for err == nil {
		s := next(w)
		if s == nil {
			break
		}
		err = withTimeout(t, func(ctx context.Context) error {
			done, err := w.perform(ctx, s)
			if done {
				o.steps = append(o.steps, s)
			}
			return err
		})
	}
	o.kinds = []string{stepFailed}
	if err == nil {
		o.kinds = []string{finishFailed}
		err = withTimeout(t, w.startAll)
	}
	if err == nil {
		o.kinds = []string{notLive}
		err = w.checkLiveness(t, len(o.steps))
	}
	if err == nil {
		o.kinds = []string{finishFailed}
		err = withTimeout(t, func(ctx context.Context) error {
			faults, err := w.finish(ctx)
			if err == nil && len(faults) > 0 {
				o.kinds, err = kinds(faults), fmt.Errorf("%w\n%s", faultError(faults), w.status)
			}
			return err
		})
	}
	o.err = err
	if err == nil {
		o.kinds = nil
	} else if os.Getenv("CISTERN_OPERATIONS_LOGS") != "" {
		o.log = w.allOutput()
	}
	o.notes = w.notes
	o.acked, o.excused = w.ledger.Tally().Acked, w.excused
	return o
}

// withTimeout calls do with a timeout that is long enough for a busy host.
func withTimeout(t *testing.T, do func(context.Context) error) error {
	limit := time.Duration(number(t, "CISTERN_OPERATIONS_LIMIT", int(await.Limit/time.Second))) * time.Second
	ctx, cancel := context.WithTimeoutCause(t.Context(), limit, fmt.Errorf("timeout after %s", limit))
	defer cancel()
	return do(ctx)
}

// report logs the steps, and fails the test after an error. With
// CISTERN_OPERATIONS_SHRINK it first removes the steps that are not needed for the error.
func (o *outcome) report(t *testing.T) {
	o.countExcuses()
	if o.err != nil && os.Getenv("CISTERN_OPERATIONS_SHRINK") != "" {
		o = o.shrink(t)
	}
	var list, script strings.Builder
	for i, s := range o.steps {
		fmt.Fprintf(&list, "%3d. %s\n", i+1, s.describe())
		script.WriteString(s.String() + "; ")
	}
	for _, n := range o.notes {
		fmt.Fprintf(&list, "     %s\n", n)
	}
	t.Logf("%d records acknowledged; exceptions: %v\n%s", o.acked, o.excused, &list)
	if o.err != nil {
		t.Errorf("%v\n\nto repeat: CISTERN_OPERATIONS_DISKS=%s CISTERN_OPERATIONS_STEPS='%s' go test -tags e2e -run TestSteps -v ./cross/e2e/operations\n%s",
			o.err, os.Getenv("CISTERN_OPERATIONS_DISKS"), strings.TrimSuffix(script.String(), "; "), o.log)
	}
}

// shrink tries removing each step, starting with the last, and leaves it out if the same kind of error still
// occurs.
func (o *outcome) shrink(t *testing.T) *outcome {
	for i := len(o.steps) - 1; i >= 0; i-- {
		if i >= len(o.steps) {
			continue
		}
		if shorter := runSteps(t, slices.Delete(slices.Clone(o.steps), i, i+1)); shorter.err != nil && shorter.kinds[0] == o.kinds[0] {
			o = shorter
		}
	}
	return o
}

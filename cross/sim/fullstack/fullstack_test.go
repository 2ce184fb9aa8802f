//go:build linux

package fullstack

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"cistern/cross/sim/overlay"
)

const (
	// seedsWithAllFaults is a number of seeds among which each kind of fault must occur.
	seedsWithAllFaults = 240
	// seedTimeout only ends a run that hangs.
	seedTimeout = 5 * time.Minute
)

// env returns the number in an environment variable, or value if it is not set.
func env(t *testing.T, name string, value uint64) uint64 {
	text := os.Getenv(name)
	if text == "" {
		return value
	}
	n, err := strconv.ParseUint(text, 0, 64)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return n
}

// job is one run: a seed, or a drill on the reference site.
type job struct {
	seed       uint64
	drill      string
	isReplayed bool // it runs twice, to check that it replays
}

func (j job) String() string { return strings.TrimSpace(fmt.Sprint(j.drill, " ", j.seed)) }

// selectJobs returns the runs for a range of seeds: each seed and, for more than one, each drill. With a drill's name,
// each seed runs only that.
func selectJobs(first, n uint64, drill string) (jobs []job) {
	for i := range n {
		jobs = append(jobs, job{seed: first + i, drill: drill, isReplayed: i < 3+n/40})
	}
	if n == 1 || drill != "" {
		return jobs
	}
	for _, d := range drills {
		jobs = append(jobs, job{seed: first, drill: d.name})
		if d.stops == victimsDevices { // one of two consecutive seeds hits the Raft leader
			jobs = append(jobs, job{seed: first + 1, drill: d.name})
		}
	}
	return jobs
}

// TestFullStack runs the seeds that the environment selects, each in a process of its own.
func TestFullStack(t *testing.T) {
	first, n := env(t, "CISTERN_SIM_BASE", 1), env(t, "CISTERN_SIM_SEEDS", 0)
	if os.Getenv("CISTERN_SIM_SEED") != "" {
		first, n = env(t, "CISTERN_SIM_SEED", 0), 1
	}
	isSetting := func(variable string) bool { return strings.HasPrefix(variable, "CISTERN_SIM_") }
	if !slices.ContainsFunc(os.Environ(), isSetting) {
		t.Skip("not applicable without CISTERN_SIM_SEEDS or CISTERN_SIM_SEED")
	}
	if n == 0 {
		t.Fatal("no seed is selected: set CISTERN_SIM_SEED, or CISTERN_SIM_SEEDS to 1 or more")
	}
	drill := os.Getenv("CISTERN_SIM_DRILL")
	checkNames(t, drill)
	t.Log("compiling with the overlay: about 2 minutes on two cores the first time, seconds after that")
	binary, err := overlay.Build(t.Context(), ".", t.TempDir(), productEdits)
	if err != nil {
		t.Fatal(err)
	}

	var mu sync.Mutex
	counts := map[string]int{}
	for _, e := range excuses {
		counts[string(e)] = 0
	}
	t.Cleanup(func() {
		t.Logf("%d seeds starting at %d", n, first)
		for _, event := range slices.Sorted(maps.Keys(counts)) {
			t.Logf("%8d × %s", counts[event], event)
		}
		isUnforced := os.Getenv("CISTERN_SIM_FAULT") == "" && drill == ""
		for _, f := range slices.Concat(faults, budgetFaults) {
			if counts[f.name] == 0 && n >= seedsWithAllFaults && isUnforced {
				t.Errorf("the fault %q never occurred", f.name)
			}
		}
	})
	for _, j := range selectJobs(first, n, drill) {
		t.Run(j.String(), func(t *testing.T) {
			t.Parallel()
			r, err := runProcess(t.Context(), binary, j)
			if err == nil && j.isReplayed {
				fmt.Printf("seed %d: digest %s\n", j.seed, r.Digest)
				err = checkReplay(t.Context(), binary, j, r)
			}
			if err != nil {
				t.Errorf("%v\nto repeat it on this commit: %s", err, j.repeatCommand())
			}
			mu.Lock()
			defer mu.Unlock()
			for event, n := range r.Counts {
				counts[event] += n
			}
		})
	}
}

// checkNames fails the test if the environment names a fault or a drill that does not exist.
func checkNames(t *testing.T, drill string) {
	var knownFaults, knownDrills []string
	for _, f := range slices.Concat(faults, budgetFaults) {
		knownFaults = append(knownFaults, f.name)
	}
	for _, d := range drills {
		knownDrills = append(knownDrills, d.name)
	}
	check := func(variable, name string, known []string) {
		if name != "" && !slices.Contains(known, name) {
			t.Fatalf("%s: unknown name %q; these exist: %s", variable, name, strings.Join(known, ","))
		}
	}
	for _, name := range forcedFaults() {
		check("CISTERN_SIM_FAULT", name, knownFaults)
	}
	check("CISTERN_SIM_DRILL", drill, knownDrills)
}

func (j job) repeatCommand() string {
	command := fmt.Sprintf("CISTERN_SIM_SEED=%d go test -count=1 -v ./cross/sim/fullstack", j.seed)
	if j.drill != "" {
		return fmt.Sprintf("CISTERN_SIM_DRILL=%q %s", j.drill, command)
	}
	if forced := os.Getenv("CISTERN_SIM_FAULT"); forced != "" {
		return fmt.Sprintf("CISTERN_SIM_FAULT=%q %s", forced, command)
	}
	return command
}

// result is what the process of a seed prints, as JSON.
type result struct {
	Digest string // differs unless two runs made the same number of random choices and wrote the same logs at the same times
	Counts map[string]int

	logs []byte // of the gateways
}

// saveLogs writes the logs to a new file that outlives the test, and says where.
func (r result) saveLogs(seed uint64) string {
	f, err := os.CreateTemp("", fmt.Sprintf("cistern-seed-%d-*.log", seed))
	if err == nil {
		_, err = f.Write(r.logs)
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		return fmt.Sprint("the gateways' logs can't be saved: ", err)
	}
	return "the gateways' logs are in " + f.Name()
}

// runProcess runs TestSeedProcess. If that fails, the error has its output.
func runProcess(ctx context.Context, binary string, j job) (r result, err error) {
	ctx, cancel := context.WithTimeout(ctx, seedTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, binary, "-test.run=^TestSeedProcess$")
	if cmd.Dir, err = os.MkdirTemp(filepath.Dir(binary), "seed"); err != nil {
		return r, err
	}
	defer os.RemoveAll(cmd.Dir)
	cmd.Env = append(overlay.Env(j.seed), "CISTERN_SIM_DRILL="+j.drill, "CISTERN_SIM_FAULT="+os.Getenv("CISTERN_SIM_FAULT"))
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGQUIT) } // prints the goroutines
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdout, err := cmd.Output()
	var crash []byte
	for line := range bytes.Lines(stderr.Bytes()) {
		if bytes.HasPrefix(line, []byte("time=")) {
			r.logs = append(r.logs, line...)
		} else {
			crash = append(crash, line...)
		}
	}
	if err != nil {
		return r, fmt.Errorf("%w\n%s%s%s", cmp.Or(ctx.Err(), err), crash, stdout, r.saveLogs(j.seed))
	}
	err = json.NewDecoder(bytes.NewReader(stdout)).Decode(&r)
	r.Digest += fmt.Sprintf("-%.8x", sha256.Sum256(r.logs))
	return r, err
}

// checkReplay runs a seed again, and returns an error unless the run is the same.
func checkReplay(ctx context.Context, binary string, j job, first result) error {
	second, err := runProcess(ctx, binary, j)
	if err != nil {
		return fmt.Errorf("it does not replay, and its second run failed: %w", err)
	}
	if second.Digest != first.Digest {
		return fmt.Errorf("it does not replay (digests %s and %s): something depends on real time, real I/O or an address\n%s\n%s",
			first.Digest, second.Digest, first.saveLogs(j.seed), second.saveLogs(j.seed))
	}
	return nil
}

// TestSeedProcess is the process that TestFullStack starts for a seed.
func TestSeedProcess(t *testing.T) {
	if os.Getenv("SCHEDULER_SEED") == "" {
		t.Skip("not applicable outside TestFullStack")
	}
	seed := env(t, "SCHEDULER_SEED", 0)
	cryptotest.SetGlobalRandom(t, seed)
	synctest.Test(t, func(t *testing.T) {
		o := randomOptions(seed)
		if i := slices.IndexFunc(drills, func(d drill) bool { return d.name == os.Getenv("CISTERN_SIM_DRILL") }); i >= 0 {
			o = referenceOptions(seed, drills[i])
		}
		s := simulate(t, seed, o)
		if t.Failed() {
			return
		}
		digest := fmt.Sprintf("%08x-%08x", rand.Uint32(), uint32(s.logTimes))
		json.NewEncoder(os.Stdout).Encode(result{Digest: digest, Counts: s.counts})
	})
}

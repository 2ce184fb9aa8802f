package fullstack

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
)

const (
	defaultSeeds = 24
	shortSeeds   = 6
)

// env returns the number in an environment variable, or value if it is not set.
func env(t *testing.T, name string, value uint64) uint64 {
	switch text := os.Getenv(name); text {
	case "":
		return value
	case "fresh":
		return rand.Uint64() >> 16
	default:
		n, err := strconv.ParseUint(text, 0, 64)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		return n
	}
}

func TestFullStack(t *testing.T) {
	debug.SetGCPercent(400) // speeds up the test, since runs are short
	first, n := env(t, "CISTERN_SIM_BASE", 1), uint64(defaultSeeds)
	if testing.Short() {
		n = shortSeeds
	}
	n = env(t, "CISTERN_SIM_SEEDS", n)
	if os.Getenv("CISTERN_SIM_SEED") != "" {
		first, n = env(t, "CISTERN_SIM_SEED", 0), 1
	}
	var mu sync.Mutex
	counts := map[string]int{}
	t.Cleanup(func() {
		t.Logf("%d seeds starting at %d", n, first)
		for _, event := range slices.Sorted(maps.Keys(counts)) {
			t.Logf("%8d × %s", counts[event], event)
		}
		for _, f := range faults {
			if counts[f.name] == 0 && n >= 10*defaultSeeds && os.Getenv("CISTERN_SIM_FAULT") == "" {
				t.Errorf("the fault %q never occurred", f.name)
			}
		}
	})
	for seed := first; seed < first+n; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := run(t, seed)
				mu.Lock()
				defer mu.Unlock()
				for event, n := range s.counts {
					counts[event] += n
				}
			})
		})
	}
}

//go:build e2e && verify

package soak

import (
	"context"
	"flag"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
)

var (
	durationFlag = flag.String("duration", "1h", "how long to cause failures")
	seedFlag     = flag.String("seed", "0", "selects the failures; 0 for a random seed")
)

// minDuration gives retention and repacking the time to settle, and leaves enough rounds to see a trend.
const minDuration = 20 * time.Minute

// calm is how long a round runs without a failure before it is measured.
const calm = 10 * time.Second

var programs rig.Binaries

var must = rigtest.Must

func TestMain(m *testing.M) {
	rigtest.Main(m, func(ctx context.Context, dir string) (err error) {
		programs, err = rig.BuildBinaries(ctx, dir)
		return err
	}, nil)
}

func TestSoak(t *testing.T) {
	// The flags are parsed here, since package flag would follow an error with all of go test's own flags.
	duration, err := time.ParseDuration(*durationFlag)
	if err != nil || duration <= 0 {
		t.Fatalf("DURATION=%s must be a positive duration, such as 30m or 8h", *durationFlag)
	}
	seed, err := strconv.ParseUint(*seedFlag, 10, 64)
	if err != nil {
		t.Fatalf("SEED=%s must be a number, as printed by an earlier run", *seedFlag)
	}
	if seed == 0 {
		seed = rand.Uint64N(1e9) + 1
	}
	t.Logf("%s with SEED=%d", duration, seed)
	random := rand.New(rand.NewPCG(seed, 0))

	s := startSite(t)
	w := startWorkload(t, s)
	var history history
	var failures []failure
	for start := time.Now(); time.Since(start) < duration && !t.Failed(); {
		if len(failures) == 0 {
			failures = shuffledFailures(random)
		}
		f := failures[0]
		failures = failures[1:]
		what := f.cause(s, random)
		s.awaitRecovery()
		w.reconnectDevices()
		time.Sleep(calm)
		history = append(history, s.measure())
		t.Logf("%8s  %-44s %s", time.Since(start).Round(time.Second), what, history[len(history)-1][0])
	}

	s.checkNoWarnings()
	w.finishAndCheck(duration)
	s.checkNoWarnings(api.DevicesOffline) // the devices have been stopped
	if t.Failed() {
		return // the rounds may have ended early
	}
	if duration < minDuration {
		t.Logf("resource use is only checked in runs of at least %s", minDuration)
		return
	}
	t.Log("\n" + history.table())
	for _, err := range history.growth() {
		t.Error(err)
	}
}

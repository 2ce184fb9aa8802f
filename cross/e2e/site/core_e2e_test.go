//go:build e2e

package site

import (
	"testing"
	"time"
)

// The tests in this file run for every change. Acknowledged records must survive gateway crashes and network
// partitions. None of the tests measures time.

// Timeouts for [site] and [internal] that are long enough for a busy host.
const (
	longTimeouts = "max_replica_lag = '10s'\nraft_heartbeat = '1s'\n"
	longProbes   = "probe_interval = '500ms'\nprobe_timeout = '400ms'\n"
)

// startWithLongTimeouts starts a site with long timeouts, which does not move leaders back after a
// restart.
func startWithLongTimeouts(t *testing.T, n int, toml string) *Site {
	t.Helper()
	return startSiteWith(t, n, &Site{toml: toml, internalTOML: longTimeouts + longProbes, rebalanceAfter: "1h"})
}

// slowInterval is the interval between two messages of a device.
const slowInterval = 50 * time.Millisecond

// Numbers of rounds. The build tag "verify" raises them.
var followerCrashes, simultaneousCrashes = 2, 2

// A follower restarts, and its leader is killed before the follower has learned the current high watermark.
// The next leader must not truncate acknowledged records.
func TestFollowerThenLeaderCrashLosesNothing(t *testing.T) {
	t.Parallel()
	s := startWithLongTimeouts(t, 3, Stream(3, 2))
	f := s.StartFleet(t.Context(), 9, slowInterval, devicesMove, s.Gateways...)
	for range followerCrashes {
		awaitAcked(t, s, 100)
		first := leader(t, s)
		led := ledBy(t, s, first)
		follower := s.Others(first)[0]
		follower.Kill()
		started := make(chan error, 1)
		go func() { started <- follower.Start(t.Context()) }()
		first.Kill()
		must(t, first.Start(t.Context()))
		must(t, <-started)
		awaitEpochs(t, s, led)
		must(t, s.AwaitInSync(t.Context()))
	}
	finishAndCheck(t, s, f)
}

// All gateways are killed at the same time, under load, several times.
// Their logs then end at different offsets.
func TestSimultaneousCrashesLoseNothing(t *testing.T) {
	t.Parallel()
	s := startWithLongTimeouts(t, 3, Stream(3, 2))
	f := s.StartFleet(t.Context(), 9, slowInterval, devicesMove, s.Gateways...)
	r := newRand(21)
	for range simultaneousCrashes {
		awaitAcked(t, s, 100)
		time.Sleep(time.Duration(r.Int64N(int64(300 * time.Millisecond)))) // crash at a random moment
		was := epochs(t, s)
		killAll(s.Gateways...)
		startAll(t, s, s.Gateways...)
		awaitEpochs(t, s, was)
		must(t, s.AwaitInSync(t.Context()))
	}
	finishAndCheck(t, s, f)
}

// The leader of most partitions is cut off from the other gateways, but not from its devices. The others
// elect new leaders. Records that the old leader could not acknowledge are truncated or forwarded later.
func TestLeaderCutOffLosesNothing(t *testing.T) {
	t.Parallel()
	s := startWithLongTimeouts(t, 3, Stream(3, 2))
	f := s.StartFleet(t.Context(), 9, slowInterval, devicesStay, s.Gateways...)
	awaitAcked(t, s, 100)
	first := leader(t, s)
	led := ledBy(t, s, first)
	must(t, s.Net.CutOff(first.Host, Hosts(s.Others(first)...)...))
	first.unreachable = true // AnyStatus must skip it, because it does not know the new leaders
	awaitEpochs(t, s, led)
	awaitAcked(t, s, 100)
	if dropped(t, s) == 0 {
		t.Error("no frame was dropped, want some")
	}
	finishAndCheck(t, s, f)
}

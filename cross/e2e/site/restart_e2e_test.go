//go:build e2e && verify

package site

import (
	"fmt"
	"testing"
	"time"

	"cistern/agent/api"
)

// Before a release, the tests in core_e2e_test.go and standalone_e2e_test.go have more rounds.
func init() {
	followerCrashes, simultaneousCrashes = normalOrLong(5, 30), normalOrLong(10, 100)
	standaloneRounds, standaloneInterval = 102, time.Millisecond
}

// The leader restarts before its failure is detected. It must not continue in
// the leader epoch of its previous incarnation. (5 s)
func TestFastRestartBeginsNewEpoch(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 2))
	ctx := t.Context()
	f := s.StartFleet(ctx, 9, 5*time.Millisecond, devicesMove, s.Gateways...)
	for range normalOrLong(3, 30) {
		awaitAcked(t, s, 300)
		must(t, s.AwaitInSync(ctx))
		g := leader(t, s)
		led := ledBy(t, s, g)
		g.Kill()
		down := time.Now()
		must(t, g.Start(ctx))
		t.Logf("down for %s", time.Since(down).Round(time.Millisecond))
		must(t, s.AwaitInSync(ctx))
		awaitEpochs(t, s, led)
	}
	finishAndCheck(t, s, f)
}

// Of five gateways, one is killed and restarted while two others are paused. No record is lost, even if
// the next leader of the quorum is the restarted gateway or one that was paused. (10 s)
func TestRestartDuringPausesLosesNothing(t *testing.T) {
	t.Parallel()
	s := startSite(t, 5, Stream(3, 2))
	ctx := t.Context()
	f := s.StartFleet(ctx, 10, 5*time.Millisecond, devicesMove, s.Gateways...)
	before := elections(t, s)
	r := newRand(22)
	for range normalOrLong(2, 20) {
		awaitAcked(t, s, 300)
		order := r.Perm(len(s.Gateways))
		restarted, first, second := s.Gateways[order[0]], s.Gateways[order[1]], s.Gateways[order[2]]
		must(t, first.Pause())
		must(t, second.Pause())
		restarted.Kill()
		must(t, restarted.Start(ctx))
		time.Sleep(time.Duration(500+r.IntN(1500)) * time.Millisecond) // sometimes long enough for a failure detection
		must(t, first.Resume())
		must(t, second.Resume())
		must(t, s.AwaitInSync(ctx))
	}
	if n := elections(t, s) - before; n == 0 {
		t.Error("got no elections, want some")
	}
	finishAndCheck(t, s, f)
}

// Random gateways are killed for a minute. (60 s)
func TestRandomKillsLoseNothing(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 2))
	span := time.Duration(normalOrLong(45, 600)) * time.Second
	ctx := t.Context()
	f := s.StartFleet(ctx, 12, 5*time.Millisecond, devicesMove, s.Gateways...)
	before := elections(t, s)
	r := newRand(23)
	kills := 0
	for end := time.Now().Add(span); time.Now().Before(end); kills++ {
		g := s.Gateways[r.IntN(len(s.Gateways))]
		g.Kill()
		time.Sleep(time.Duration(r.Int64N(int64(2 * time.Second))))
		must(t, g.Start(ctx))
		time.Sleep(time.Duration(r.Int64N(int64(time.Second))))
	}
	n := elections(t, s) - before
	t.Logf("%d kills, %d elections; waits of devices: %s", kills, n, quantiles(f.Waits()))
	if n == 0 {
		t.Error("got no elections, want some")
	}
	finishAndCheck(t, s, f)
	if n := s.Ledger.Tally().Acked; n < 1000 {
		t.Errorf("%d messages were acknowledged in %s, want 1000 or more", n, span)
	}
}

// partitionsLedBy returns the partitions that a gateway leads.
func partitionsLedBy(d *api.Document, g *Gateway) (all []int32) {
	for _, p := range Partitions(d) {
		if p.Leader == g.Gateway.Name {
			all = append(all, p.Partition)
		}
	}
	return all
}

// partitionName returns a partition's name as the CLI spells it.
func partitionName(p int32) string { return fmt.Sprintf("%s/%d", stream, p) }

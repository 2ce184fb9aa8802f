//go:build e2e && verify

package site

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// startWithShortDrainTimeouts starts three gateways. The uplink has its own host. The gateway with the
// name noUplink has no uplink; if noUplink is "", all have one.
func startWithShortDrainTimeouts(t *testing.T, noUplink string) *Site {
	t.Helper()
	return startSiteWith(t, 3, &Site{
		separateUplink: true, noUplink: noUplink, uplinkTOML: "timeout = \"2s\"\n", toml: Stream(3, 2),
		internalTOML: "drain_after = '1s'\ndrain_back_after = '3s'",
	})
}

// drainers returns the number of partitions that each gateway drains, according to g's status. The key ""
// counts partitions without a drainer. ok is false if g does not respond.
func drainers(ctx context.Context, g *Gateway) (by map[string]int, ok bool) {
	by = map[string]int{}
	d, err := g.quickStatus(ctx)
	if err == nil {
		for _, p := range Partitions(d) {
			by[p.Drainer]++
		}
	}
	return by, len(by) > 0
}

// awaitDrainers waits until wanted returns true for the drainers in the status of source.
// problem is the message if that does not happen.
func awaitDrainers(t *testing.T, source *Gateway, problem string, wanted func(by map[string]int) bool) {
	t.Helper()
	var last map[string]int
	if rig.Poll(await.Context(t), func() bool {
		by, ok := drainers(t.Context(), source)
		if ok {
			last = by
		}
		return ok && wanted(by)
	}) != nil {
		t.Fatalf("%s; partitions by drainer in the status of %s: %v", problem, source.Gateway.Name, last)
	}
}

// awaitDrainer waits until every source's status shows g draining all partitions, and returns how long that
// took.
func awaitDrainer(t *testing.T, g *Gateway, sources ...*Gateway) time.Duration {
	t.Helper()
	began := time.Now()
	for _, source := range sources {
		awaitDrainers(t, source, g.Gateway.Name+" does not drain all partitions", func(by map[string]int) bool { return by[g.Gateway.Name] == partitions })
	}
	return time.Since(began).Round(10 * time.Millisecond)
}

// awaitArrivals waits until more records arrive upstream.
func awaitArrivals(t *testing.T, s *Site) {
	t.Helper()
	ctx := t.Context()
	before, err := s.Upstream.Count(ctx, stream)
	must(t, err)
	poll(t, func() bool {
		now, err := s.Upstream.Count(ctx, stream)
		must(t, err)
		return now >= before+200
	}, "%d records upstream", before+200)
}

// Of three gateways, one has a working uplink, one has an uplink that is cut, and one has none. The one with
// the working uplink drains all partitions. Then the two uplinks swap roles. (25 s)
func TestGatewayWithUplinkDrainsForAll(t *testing.T) {
	t.Parallel()
	s := startWithShortDrainTimeouts(t, "gateway-3")
	a, b, c := s.Gateways[0], s.Gateways[1], s.Gateways[2]
	ctx := t.Context()
	must(t, s.Net.Cut(a.Host, s.UplinkHost))
	f := s.StartFleet(ctx, 12, slowInterval, devicesMove, s.Gateways...)
	t.Logf("%s drains all partitions after %s", b.Gateway.Name, awaitDrainer(t, b, a, b, c))
	if dropped(t, s) == 0 {
		t.Error("no frame was dropped, want some")
	}
	awaitArrivals(t, s)
	frames := dropped(t, s)
	must(t, s.Net.EndCuts())
	must(t, s.Net.Cut(b.Host, s.UplinkHost))
	t.Logf("%s drains all partitions after %s", a.Gateway.Name, awaitDrainer(t, a, a, b, c))
	if dropped(t, s) == frames {
		t.Error("no frame was dropped after the second cut, want some")
	}
	awaitArrivals(t, s)
	// Retention needs the drain's position at every gateway.
	must(t, b.AwaitStatus(await.Context(t), func(d *api.Document) bool {
		return !slices.ContainsFunc(Partitions(d), func(p api.Partition) bool {
			return p.Role == api.RoleLeader && p.Backlog.Records == p.HighWatermark
		})
	}))
	finishAndCheck(t, s, f)
}

// mainDrainer returns the gateway that drains the most partitions, and their number.
func mainDrainer(ctx context.Context, t *testing.T, s *Site) (*Gateway, int) {
	t.Helper()
	for _, source := range s.Gateways {
		if !source.Running() || source.unreachable {
			continue
		}
		by, ok := drainers(ctx, source)
		if !ok {
			continue
		}
		best := source
		for _, g := range s.Gateways {
			if by[g.Gateway.Name] > by[best.Gateway.Name] {
				best = g
			}
		}
		return best, by[best.Gateway.Name]
	}
	t.Fatal("no gateway responds with the drainers")
	return nil, 0
}

// slowUplink is a rate in bytes per second that is too low for the devices' records, so that there are always
// requests in flight.
const slowUplink = 20_000

// outpaceSlowUplink starts devices whose records have 50 kB a second after compression.
func outpaceSlowUplink(t *testing.T, s *Site) *Fleet {
	s.noiseBytes = 1000
	return s.StartFleet(t.Context(), 12, trickle, devicesMove, s.Gateways...)
}

// The draining gateway is paused with requests in flight, and another one takes over. The first then resumes,
// unaware that it was replaced. Next it is cut off from the other gateways but not from the upstream, so that
// two gateways drain the same partitions. The upstream must still get each record exactly once. (45 s)
func TestTwoDrainersDuplicateNothing(t *testing.T) {
	t.Parallel()
	s := startWithShortDrainTimeouts(t, "")
	ctx := t.Context()
	f := outpaceSlowUplink(t, s)
	s.Listener.SetRate(slowUplink)
	late := int64(0) // bytes from gateways that were replaced
	for range normalOrLong(3, 20) {
		late += pauseDrainer(ctx, t, s)
	}
	t.Logf("%d bytes came from gateways after they were replaced", late)
	if late == 0 {
		t.Error("no replaced gateway sent more data upstream")
	}
	for _, canSend := range []bool{true, false} {
		must(t, s.AwaitInSync(ctx))
		drainedByTwo := cutDrainerOneWay(ctx, t, s, canSend)
		t.Logf("the cut drainer can send to others: %v; %d partitions were drained by two gateways", canSend, drainedByTwo)
		if canSend && drainedByTwo == 0 { // if it can only receive, it learns that it was replaced
			t.Error("no partition was drained by two gateways")
		}
		must(t, s.Net.EndCuts())
	}
	s.Listener.SetRate(0)
	finishAndCheck(t, s, f)
}

// lateTimeout is how long a replaced gateway may take to send more data after it resumes.
const lateTimeout = 2 * time.Second

// pauseDrainer pauses the gateway that drains the most partitions until others have taken
// them over. It returns the number of bytes that arrived from it after that.
func pauseDrainer(ctx context.Context, t *testing.T, s *Site) int64 {
	t.Helper()
	awaitAcked(t, s, 100)
	must(t, s.AwaitInSync(ctx))
	g, _ := mainDrainer(ctx, t, s)
	must(t, g.Pause())
	awaitDrainers(t, s.Others(g)[0], g.Gateway.Name+" is paused, and others do not drain all partitions", func(by map[string]int) bool {
		return by[g.Gateway.Name] == 0 && by[""] == 0
	})
	replaced := s.Listener.Received(g.IP)
	time.Sleep(2 * time.Second) // data in its socket buffers arrives while others drain
	must(t, g.Resume())
	for end := time.Now().Add(lateTimeout); s.Listener.Received(g.IP) == replaced && time.Now().Before(end); {
		time.Sleep(20 * time.Millisecond)
	}
	return s.Listener.Received(g.IP) - replaced
}

// cutDrainerOneWay drops the frames between the main drainer and the other gateways in one
// direction: those to the drainer if canSend is true, else those from it. Its uplink works.
// It returns the number of partitions that were drained by two gateways at the same time.
func cutDrainerOneWay(ctx context.Context, t *testing.T, s *Site, canSend bool) int {
	t.Helper()
	g, _ := mainDrainer(ctx, t, s)
	before := dropped(t, s)
	for _, other := range s.Others(g) {
		from, to := other.Host, g.Host
		if !canSend {
			from, to = to, from
		}
		must(t, s.Net.CutOneWay(from, to))
	}
	drainedByTwo := map[int32]bool{}
	for end := time.Now().Add(8 * time.Second); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		drains := func(g *Gateway) map[int32]bool {
			draining := map[int32]bool{}
			if d, err := g.quickStatus(ctx); err == nil {
				for _, p := range Partitions(d) {
					draining[p.Partition] = p.State == "draining"
				}
			}
			return draining
		}
		byFirst := drains(g)
		for _, other := range s.Others(g) {
			for p, draining := range drains(other) {
				if draining && byFirst[p] {
					drainedByTwo[p] = true
				}
			}
		}
	}
	if dropped(t, s) == before {
		t.Error("no frame was dropped, want some")
	}
	awaitDrainers(t, s.Others(g)[0], g.Gateway.Name+" is cut off, but still assigned to drain", func(by map[string]int) bool { return by[g.Gateway.Name] == 0 })
	return len(drainedByTwo)
}

// The draining gateway is killed ten times while the uplink is cut repeatedly and one gateway has no uplink.
// Then the upstream is paused for longer than all timeouts, killed and restarted. (45 s)
func TestDrainerAndUpstreamCrashes(t *testing.T) {
	t.Parallel()
	s := startWithShortDrainTimeouts(t, "gateway-3")
	ctx := t.Context()
	noUplink := s.Gateways[2]
	f := outpaceSlowUplink(t, s)
	s.Listener.SetRate(3 * slowUplink)
	awaitAcked(t, s, 300)
	cutting, stop := context.WithCancel(ctx)
	defer stop()
	var cuts atomic.Int32
	var running sync.WaitGroup
	running.Go(func() {
		for cutting.Err() == nil {
			s.Uplink.Restore(s.Upstream.Address())
			pause(cutting, 3*time.Second)
			s.Uplink.Cut()
			cuts.Add(1)
			pause(cutting, 700*time.Millisecond)
		}
	})
	assigned := 0 // killed gateways that drained partitions of other leaders
	for i := range normalOrLong(10, 100) {
		must(t, s.AwaitInSync(ctx))
		for end := time.Now().Add(4 * time.Second); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
			if by, ok := drainers(ctx, noUplink); ok && by[noUplink.Gateway.Name] == 0 {
				break
			}
		}
		time.Sleep(time.Duration(i*137%400) * time.Millisecond)
		g, n := mainDrainer(ctx, t, s)
		d, err := noUplink.quickStatus(ctx)
		must(t, err)
		if n > len(partitionsLedBy(d, g)) {
			assigned++
		}
		g.Kill()
		time.Sleep(time.Duration(i*89%300) * time.Millisecond)
		must(t, g.Start(ctx))
	}
	stop()
	running.Wait()
	t.Logf("%d drainers killed, %d of them drained partitions of other leaders; the uplink was cut %d times", normalOrLong(10, 100), assigned, cuts.Load())
	if assigned < 2 || cuts.Load() < 3 {
		t.Errorf("%d killed drainers with partitions of other leaders, want 2 or more; %d cuts, want 3 or more", assigned, cuts.Load())
	}
	s.Uplink.Restore(s.Upstream.Address())
	for range 2 {
		awaitArrivals(t, s)
		must(t, syscall.Kill(s.Upstream.Process().PID(), syscall.SIGSTOP))
		time.Sleep(3 * time.Second) // requests time out and get their responses later
		must(t, syscall.Kill(s.Upstream.Process().PID(), syscall.SIGCONT))
		awaitArrivals(t, s)
		s.Upstream.Kill()
		must(t, s.Upstream.Start())
		s.Uplink.Restore(s.Upstream.Address())
	}
	s.Listener.SetRate(0)
	finishAndCheck(t, s, f)
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

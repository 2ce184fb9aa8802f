//go:build e2e && verify

package site

import (
	"slices"
	"testing"
	"time"
)

// failure is a way in which a gateway fails.
type failure struct {
	name       string
	begin, end func(t testing.TB, s *Site, g *Gateway)
}

var (
	killed = failure{"kill -9",
		func(_ testing.TB, _ *Site, g *Gateway) { g.Kill() },
		func(t testing.TB, _ *Site, g *Gateway) { must(t, g.Start(t.Context())) }}
	terminated = failure{"stopped",
		func(t testing.TB, _ *Site, g *Gateway) { must(t, g.Terminate()) },
		killed.end}
	paused = failure{"SIGSTOP",
		func(t testing.TB, _ *Site, g *Gateway) { must(t, g.Pause()) },
		func(t testing.TB, _ *Site, g *Gateway) { must(t, g.Resume()) }}
	unplugged = failure{"cable out",
		func(t testing.TB, _ *Site, g *Gateway) { must(t, g.Unplug()) },
		func(t testing.TB, _ *Site, g *Gateway) { must(t, g.Plug()) }}
	cutOff = failure{"silent cut",
		func(t testing.TB, s *Site, g *Gateway) {
			must(t, s.Net.CutOff(g.Host, append(Hosts(s.Others(g)...), s.DeviceHost)...))
		},
		func(t testing.TB, s *Site, _ *Gateway) { must(t, s.Net.EndCuts()) }}

	failures = []failure{killed, paused, unplugged, cutOff}
)

// The leader of most partitions fails in each way. The others take over, and all devices get acknowledgments
// again while it is still down.
func TestFailoverLosesNothing(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 2))
	for _, fault := range failures {
		t.Log(fault.name)
		must(t, s.AwaitInSync(t.Context()))
		failOver(t, s, leader(t, s), fault, s.StartFleet(t.Context(), 12, interval, devicesMove, s.Gateways...))
	}
	finishAndCheck(t, s)
}

// BenchmarkFailover measures how long devices wait for acknowledgments when the leader of most partitions fails.
func BenchmarkFailover(b *testing.B) {
	for _, fault := range failures {
		b.Run(fault.name, func(b *testing.B) {
			s := startSite(b, 3, Stream(3, 2))
			var site, device []time.Duration
			for b.Loop() {
				must(b, s.AwaitInSync(b.Context()))
				g := leader(b, s)
				// A new fleet each time, since devices stay at the gateway that they have moved to.
				f := s.StartFleet(b.Context(), 30, interval, devicesMove, s.Gateways...)
				w := failOver(b, s, g, fault, f)
				site, device = append(site, w.site), append(device, w.device)
			}
			reportTimes(b, "site", site)
			reportTimes(b, "device", device)
			finishAndCheck(b, s)
		})
	}
}

// reportTimes reports the median and the longest of some times, in place of the time for a round.
func reportTimes(b *testing.B, name string, all []time.Duration) {
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(quantile(all, 50).Seconds(), name+"-median-s")
	b.ReportMetric(slices.Max(all).Seconds(), name+"-longest-s")
}

// waits holds the longest times without an acknowledgment during one failure.
type waits struct {
	site   time.Duration // of all devices together
	device time.Duration // of a single device
}

// failOver makes g fail, and waits until its partitions have new leaders and each device of f gets
// acknowledgments. Then it repairs g and stops f.
func failOver(t testing.TB, s *Site, g *Gateway, fault failure, f *Fleet) waits {
	t.Helper()
	awaitAcked(t, s, 100)
	f.awaitEachAcked(t)
	led := ledBy(t, s, g)
	s.Ledger.ResetWait()
	f.ResetWaits()
	fault.begin(t, s, g)
	g.unreachable = true
	awaitEpochs(t, s, led)
	f.awaitEachAcked(t)
	w := waits{s.Ledger.LongestWait(), slices.Max(f.Waits())}
	fault.end(t, s, g)
	g.unreachable = false
	must(t, f.Stop())
	return w
}

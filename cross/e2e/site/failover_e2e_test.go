//go:build e2e && verify

package site

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/await"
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
// With min_insync 1, only the other gateways have devices, and park their records.
func BenchmarkFailover(b *testing.B) {
	for _, minInsync := range []int{2, 1} {
		for _, fault := range failures {
			b.Run(fmt.Sprintf("min_insync=%d/%s", minInsync, fault.name), func(b *testing.B) {
				s := startSite(b, 3, Stream(3, minInsync))
				var site, device []time.Duration
				for b.Loop() {
					must(b, s.AwaitInSync(b.Context()))
					g := leader(b, s)
					var f *Fleet // a new one each time, since devices stay at the gateway that they have moved to
					if minInsync == 1 {
						f = s.StartFleet(b.Context(), 20, interval, devicesStay, s.Others(g)...)
					} else {
						f = s.StartFleet(b.Context(), 30, interval, devicesMove, s.Gateways...)
					}
					w := failOver(b, s, g, fault, f)
					site, device = append(site, w.site), append(device, w.device)
				}
				reportTimes(b, "site", site)
				reportTimes(b, "device", device)
				finishAndCheck(b, s)
			})
		}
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

// awaitEachAcked waits until every device has received acknowledgments for new messages on all its topics.
func (f *Fleet) awaitEachAcked(t testing.TB) {
	t.Helper()
	before := f.Acks()
	for i, d := range f.Devices {
		await.True(t, func() bool { return d.Acks() >= before[i]+maxInFlight+topicsPerDevice }, "acknowledgments for %s", d.ClientID)
	}
}

// awaitPreferredLeaders waits until each partition is led by its preferred leader.
func awaitPreferredLeaders(t testing.TB, s *Site) {
	t.Helper()
	poll(t, func() bool {
		return !slices.ContainsFunc(allPartitions(t, s), func(p api.Partition) bool { return slices.Index(p.Replicas, p.Leader) != 0 })
	}, "the preferred leaders")
}

// With min_insync 1, devices on the other gateways get acknowledgments before there is a new leader, because
// their gateways park the records.
func TestParkingAcksDuringFailover(t *testing.T) {
	t.Parallel()
	// Failure detection is slow here, so that even on a busy host it ends long after the acknowledgments.
	s := startSiteWith(t, 3, &Site{toml: Stream(3, 1), internalTOML: longTimeouts + "probe_interval = '3s'\nprobe_timeout = '2s'\n"})
	for _, fault := range []failure{killed, paused, cutOff} { // for these devices, unplugged is the same as cutOff
		must(t, s.AwaitInSync(t.Context()))
		awaitPreferredLeaders(t, s) // a leadership that moves back after the previous failure would look like an election
		g := leader(t, s)
		// Devices stay at their gateway: messages to another one could overtake parked ones.
		f := s.StartFleet(t.Context(), 12, interval, devicesStay, s.Others(g)...)
		f.awaitEachAcked(t)
		led := ledBy(t, s, g)
		fault.begin(t, s, g)
		g.unreachable = true
		f.awaitEachAcked(t)
		// A killed gateway is replaced at once, since its connections are reset.
		if now := ledBy(t, s, g); fault.name != killed.name && !maps.Equal(now, led) {
			t.Errorf("%s: the devices waited for an election: the leader's epochs went from %v to %v", fault.name, led, now)
		}
		awaitEpochs(t, s, led)
		f.awaitEachAcked(t)
		fault.end(t, s, g)
		g.unreachable = false
		must(t, f.Stop())
	}
	finishAndCheck(t, s)
}

//go:build e2e && verify

package site

import (
	"os"
	"strconv"
	"testing"
	"time"

	"cistern/gossip/base/await"
)

// repetitions returns CISTERN_SITE_REPEAT, or the given default if it is not set.
func repetitions(t *testing.T, fallback int) int {
	if text := os.Getenv("CISTERN_SITE_REPEAT"); text != "" {
		n, err := strconv.Atoi(text)
		must(t, err)
		return n
	}
	return fallback
}

// failure is a kind of failure of the gateway that leads the most partitions.
type failure struct {
	name        string
	repetitions int
	begin       func(t *testing.T, s *Site, g *Gateway)
	end         func(t *testing.T, s *Site, g *Gateway)
	median, p95 time.Duration // goals for the time without an acknowledgment
}

func failures() []failure {
	return []failure{
		{"kill -9", 10,
			func(_ *testing.T, _ *Site, g *Gateway) { g.Kill() },
			func(t *testing.T, _ *Site, g *Gateway) { must(t, g.Start(t.Context())) },
			500 * time.Millisecond, time.Second},
		{"SIGSTOP", 4,
			func(t *testing.T, _ *Site, g *Gateway) { must(t, g.Pause()) },
			func(t *testing.T, _ *Site, g *Gateway) { must(t, g.Resume()) },
			1600 * time.Millisecond, 2500 * time.Millisecond},
		{"cable out", 3,
			func(t *testing.T, _ *Site, g *Gateway) { must(t, g.Unplug()) },
			func(t *testing.T, _ *Site, g *Gateway) { must(t, g.Plug()) },
			1600 * time.Millisecond, 2500 * time.Millisecond},
		{"silent cut", 3,
			func(t *testing.T, s *Site, g *Gateway) {
				must(t, s.Net.CutOff(g.Host, append(Hosts(s.Others(g)...), s.DeviceHost)...))
			},
			func(t *testing.T, s *Site, _ *Gateway) { must(t, s.Net.EndCuts()) },
			1600 * time.Millisecond, 2500 * time.Millisecond},
	}
}

// figure logs a measurement and fails the test if it misses its goal.
func figure[N int64 | float64 | time.Duration](t *testing.T, name string, measured, goal N) {
	t.Helper()
	t.Logf("figure: %s: %v, goal %v", name, measured, goal)
	if measured > goal {
		t.Errorf("%s: %v misses the goal of %v", name, measured, goal)
	}
}

// waits holds the longest times without an acknowledgment during one failure.
type waits struct {
	site  time.Duration // of all devices together
	other time.Duration // of a device of another gateway
	own   time.Duration // of a device of the failed gateway, which has to connect to another one
}

// TestFailoverTimes measures how long devices wait for acknowledgments when the leader of most partitions
// fails, under load and with min_insync 2. (75 s)
func TestFailoverTimes(t *testing.T) {
	s := startSite(t, 3, Stream(3, 2))
	ctx := t.Context()
	t.Logf("longest waits, median and p95:\n%-10s %4s  %-22s %-22s %-22s", "failure", "n", "whole site", "other gateways' device", "failed gateway's device")
	for _, fault := range failures() {
		var site, other, own []time.Duration
		for range repetitions(t, fault.repetitions) {
			began := time.Now()
			// Devices stay at the gateway that they moved to, so each measurement needs new
			// ones that are spread evenly.
			f := s.StartFleet(ctx, 30, interval, devicesMove, s.Gateways...)
			w := measure(t, s, f, &fault)
			must(t, f.Stop())
			if os.Getenv("CISTERN_SITE_LOGS") != "" {
				t.Logf("%s at %s: whole site %s, other gateways' device %s, failed gateway's device %s", fault.name, began.UTC().Format(time.TimeOnly+".000"), rounded(w.site), rounded(w.other), rounded(w.own))
			}
			site, other, own = append(site, w.site), append(other, w.other), append(own, w.own)
		}
		t.Logf("%-10s %4d  %-22s %-22s %-22s", fault.name, len(site), medianAndP95(site), medianAndP95(other), medianAndP95(own))
		figure(t, fault.name+": time without an acknowledgment, median", rounded(quantile(site, 50)), fault.median)
		figure(t, fault.name+": time without an acknowledgment, p95", rounded(quantile(site, 95)), fault.p95)
	}
	finishAndCheck(t, s)
}

func medianAndP95(all []time.Duration) string {
	return rounded(quantile(all, 50)).String() + ", " + rounded(quantile(all, 95)).String()
}

// measure makes the leader of most partitions fail, waits for the new leaders, and then repairs it.
func measure(t *testing.T, s *Site, f *Fleet, fault *failure) waits {
	t.Helper()
	ctx := t.Context()
	must(t, s.AwaitInSync(ctx))
	f.awaitEachAcked(t, time.Now())
	g := leader(t, s)
	led := ledBy(t, s, g)
	s.Ledger.ResetWait()
	f.ResetWaits()
	fault.begin(t, s, g)
	if os.Getenv("CISTERN_SITE_LOGS") != "" {
		t.Logf("%s: %s of %s", time.Now().UTC().Format("15:04:05.000"), fault.name, g.Gateway.Name)
	}
	g.unreachable = true
	awaitEpochs(t, s, led)
	f.awaitEachAcked(t, time.Now().Add(10*interval)) // long enough for a message to each partition
	w := waits{site: s.Ledger.LongestWait(), own: f.LongestWait(g)}
	for _, other := range s.Others(g) {
		w.other = max(w.other, f.LongestWait(other))
	}
	fault.end(t, s, g)
	g.unreachable = false
	return w
}

// awaitEachAcked waits until every device has received an acknowledgment after the given time.
func (f *Fleet) awaitEachAcked(t *testing.T, after time.Time) {
	t.Helper()
	await.True(t, func() bool { return f.CurrentWait() < time.Since(after) }, "an acknowledgment for every device")
}

// With min_insync 1, devices on the other gateways get acknowledgments throughout the failover, because their
// gateways park the records. (20 s)
func TestParkingAcksDuringFailover(t *testing.T) {
	s := startSite(t, 3, Stream(3, 1))
	ctx := t.Context()
	// Devices stay at their gateway: messages to another one could overtake parked ones.
	f := s.StartFleet(ctx, 30, interval, devicesStay, s.Gateways...)
	for _, fault := range failures() {
		if fault.name == "cable out" {
			continue // same effect on these devices as a silent cut
		}
		var others []time.Duration
		for range repetitions(t, 2) {
			must(t, s.AwaitInSync(ctx))
			f.awaitEachAcked(t, time.Now())
			g := leader(t, s)
			f.ResetWaits()
			fault.begin(t, s, g)
			time.Sleep(3 * time.Second) // longer than the election
			for i, d := range f.Devices {
				if f.homes[i] != g {
					others = append(others, d.LongestWait())
				}
			}
			fault.end(t, s, g)
			g.unreachable = false
		}
		t.Logf("%s, min_insync 1: longest wait of each device of the other gateways: %s", fault.name, quantiles(others))
		figure(t, fault.name+", min_insync 1: longest waits of the other gateways' devices, p99", rounded(quantile(others, 99)), time.Second)
	}
	finishAndCheck(t, s, f)
}

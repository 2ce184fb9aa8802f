//go:build e2e && verify

package site

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/await"
	"cistern/gossip/base/retry"
)

const onePartition = "[[stream]]\nname = \"mqtt\"\npartitions = 1\n"

// statusText returns the output of `cistern status`.
func statusText(t *testing.T, g *Gateway) string {
	t.Helper()
	out, _ := g.Run("status") // its exit status depends on the warnings
	if !strings.Contains(out, "messages:") {
		t.Fatalf("cistern status: %s", out)
	}
	return out
}

// awaitStatusText waits until wanted returns true for the output of `cistern status`. It polls rarely, because each
// poll starts a process.
func awaitStatusText(t *testing.T, g *Gateway, event string, wanted func(text string) bool) {
	t.Helper()
	for ctx := await.Context(t); ; {
		text := statusText(t, g)
		if wanted(text) {
			return
		}
		if retry.Sleep(ctx, statusInterval) != nil {
			t.Fatalf("still waiting for %s at %s:\n%s", event, g.Gateway.Name, text)
		}
	}
}

const statusInterval = time.Second

func showsConnected(text string) bool { return strings.Contains(text, "Kafka ✓") }

// An uplink that fails silently shows up on every gateway within 15 s, and for as long as the failure lasts.
// (55 s each)
func TestSilentUplink(t *testing.T) {
	t.Parallel()
	// The limit follows from the gateway's timeouts, not from the host's speed. TCP alone would take minutes.
	const limit, outage = 15 * time.Second, 45 * time.Second
	dropPackets := func(s *Site) (repair func()) {
		must(t, s.Net.CutOff(s.UplinkHost, Hosts(s.Gateways...)...))
		return func() { must(t, s.Net.EndCuts()) }
	}
	for name, test := range map[string]struct {
		gateways int
		fail     func(*Site) (repair func())
	}{
		"packets are dropped":      {1, dropPackets},
		"a proxy forwards nothing": {1, func(s *Site) func() { return s.Uplink.Hold() }},
		"site with idle gateways":  {3, dropPackets},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startSiteWith(t, test.gateways, &Site{standalone: test.gateways == 1, separateUplink: true, toml: onePartition})
			f := s.StartFleet(t.Context(), 1, interval, devicesStay, s.Gateways[0])
			awaitArrivals(t, s)
			before, _ := drainers(t.Context(), s.Gateways[0])
			repair, began := test.fail(s), time.Now()
			var lastConnected time.Duration
			for ; time.Since(began) < outage; time.Sleep(statusInterval) {
				for _, g := range s.Gateways {
					at := time.Since(began) // before the command, so that its run time does not count
					if text := statusText(t, g); showsConnected(text) || !strings.Contains(text, "unreachable") {
						lastConnected = at
					}
				}
			}
			if after, _ := drainers(t.Context(), s.Gateways[0]); !maps.Equal(after, before) {
				t.Errorf("the drainers have changed from %v to %v, although no uplink works", before, after)
			}
			repair()
			t.Logf("last shown as connected after %s", rounded(lastConnected))
			if lastConnected > limit {
				t.Errorf("shown as connected after %s, want a warning within %s", rounded(lastConnected), limit)
			}
			began = time.Now()
			awaitStatusText(t, s.Gateways[0], "the end of the outage", showsConnected)
			t.Logf("connected again after %s", time.Since(began).Round(100*time.Millisecond))
			checkUpstream(t, s, f)
		})
	}
}

// With default timeouts, another gateway takes over from one whose uplink drops all packets. (45 s)
func TestTakeoverFromSilentUplink(t *testing.T) {
	t.Parallel()
	s := startSiteWith(t, 3, &Site{separateUplink: true, toml: onePartition})
	f := s.StartFleet(t.Context(), 3, slowInterval, devicesStay, s.Gateways...)
	awaitArrivals(t, s)
	by, _ := drainers(t.Context(), s.Gateways[0])
	i := slices.IndexFunc(s.Gateways, func(g *Gateway) bool { return by[g.Gateway.Name] > 0 })
	if i < 0 {
		t.Fatalf("no gateway drains: %v", by)
	}
	silent, began := s.Gateways[i], time.Now()
	must(t, s.Net.Cut(silent.Host, s.UplinkHost))
	awaitDrainers(t, silent, "no other gateway takes over", func(by map[string]int) bool { return by[silent.Gateway.Name] == 0 })
	const limit = 25 * time.Second // two timers of 10 s: until the uplink counts as down, and drain_after
	took := rounded(time.Since(began))
	t.Logf("taken over after %s", took)
	if took > limit {
		t.Errorf("taken over after %s, want %s or less", took, limit)
	}
	awaitArrivals(t, s)
	awaitStatusText(t, silent, "the end of the warning", showsConnected)
	must(t, s.Net.EndCuts())
	checkUpstream(t, s, f)
}

// All gateways in a site show that the leader is falling behind on a slow link, and none mistakes the link
// for a dead one. (60 s)
func TestFallingBehindOnASite(t *testing.T) {
	t.Parallel()
	s := startSiteWith(t, 3, &Site{separateUplink: true, toml: onePartition, noiseBytes: 250})
	f := s.StartFleet(t.Context(), 12, trickle, devicesStay, s.Gateways...)
	awaitArrivals(t, s)
	shape := []string{"-n", s.Net.bridge.name, "qdisc", "add", "dev", s.UplinkHost.port, "root", "tbf", "rate", "32kbit", "burst", "2k", "latency", "2s"}
	must(t, run("", "tc", shape...))
	for _, g := range s.Gateways {
		awaitStatusText(t, g, "the warning", func(text string) bool {
			if !showsConnected(text) {
				t.Fatalf("%s reports the slow link as dead:\n%s", g.Gateway.Name, text)
			}
			return strings.Contains(text, string(api.FallingBehind)) && strings.Contains(text, "bandwidth")
		})
	}
	t.Log(statusText(t, s.Gateways[0]))
	must(t, run("", "tc", "-n", s.Net.bridge.name, "qdisc", "del", "dev", s.UplinkHost.port, "root"))
	awaitStatusText(t, s.Gateways[0], "the end of the warning", func(text string) bool { return !strings.Contains(text, string(api.FallingBehind)) })
	checkUpstream(t, s, f)
}

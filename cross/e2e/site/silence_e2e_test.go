//go:build e2e && verify

package site

import (
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

const onePartition = "[[stream]]\nname = \"mqtt\"\npartitions = 1\n"

// shows reports whether `cistern status` prints text.
func shows(t *testing.T, g *Gateway, text string) bool {
	t.Helper()
	out, _ := g.Run("status") // its exit status depends on the warnings
	if !strings.Contains(out, "messages:") {
		t.Fatalf("cistern status: %s", out)
	}
	return strings.Contains(out, text)
}

// An uplink that fails silently shows up on every gateway within 15 s, and for as long as the failure lasts.
// (55 s each)
func TestSilentUplink(t *testing.T) {
	const goal, outage = 15 * time.Second, 45 * time.Second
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
			connected := func(g *Gateway) bool { return shows(t, g, "Kafka ✓") || !shows(t, g, "unreachable") }
			repair, began := test.fail(s), time.Now()
			var lastConnected time.Duration
			for ; time.Since(began) < outage; time.Sleep(500 * time.Millisecond) {
				for _, g := range s.Gateways {
					if at := time.Since(began); connected(g) {
						lastConnected = at
					}
				}
			}
			repair()
			t.Logf("figure: silent uplink shown after: %s, goal %s", lastConnected.Round(100*time.Millisecond), goal)
			if lastConnected > goal {
				t.Error("the goal is missed")
			}
			began = time.Now()
			await.True(t, func() bool { return shows(t, s.Gateways[0], "Kafka ✓") }, "the end of the outage")
			t.Logf("connected again after %s", time.Since(began).Round(100*time.Millisecond))
			checkUpstream(t, s, f)
		})
	}
}

// With default timeouts, another gateway takes over from one whose uplink drops all packets. (45 s)
func TestTakeoverFromSilentUplink(t *testing.T) {
	s := startSiteWith(t, 3, &Site{separateUplink: true, toml: onePartition})
	f := s.StartFleet(t.Context(), 3, interval, devicesStay, s.Gateways...)
	awaitArrivals(t, s)
	by, _ := drainers(t.Context(), s.Gateways[0])
	i := slices.IndexFunc(s.Gateways, func(g *Gateway) bool { return by[g.Gateway.Name] > 0 })
	if i < 0 {
		t.Fatalf("no gateway drains: %v", by)
	}
	silent, began := s.Gateways[i], time.Now()
	must(t, s.Net.Cut(silent.Host, s.UplinkHost))
	awaitDrainers(t, silent, "no other gateway takes over", func(by map[string]int) bool { return by[silent.Gateway.Name] == 0 })
	const goal = 25 * time.Second
	took := time.Since(began).Round(100 * time.Millisecond)
	t.Logf("figure: takeover from a silent uplink: %s, goal %s", took, goal)
	if took > goal {
		t.Error("the goal is missed")
	}
	awaitArrivals(t, s)
	await.True(t, func() bool { return shows(t, silent, "Kafka ✓") }, "the end of the warning")
	must(t, s.Net.EndCuts())
	checkUpstream(t, s, f)
}

// All gateways in a site show that the leader is falling behind on a slow link, and none mistakes the link
// for a dead one. (60 s)
func TestFallingBehindOnASite(t *testing.T) {
	s := startSiteWith(t, 3, &Site{separateUplink: true, toml: onePartition})
	f := s.StartFleet(t.Context(), 12, interval, devicesStay, s.Gateways...)
	awaitArrivals(t, s)
	shape := []string{"-n", s.Net.bridge.name, "qdisc", "add", "dev", s.UplinkHost.port, "root", "tbf", "rate", "32kbit", "burst", "2k", "latency", "2s"}
	must(t, run("", "tc", shape...))
	for _, g := range s.Gateways {
		await.True(t, func() bool {
			if !shows(t, g, "Kafka ✓") {
				t.Fatalf("%s reports the slow link as dead", g.Gateway.Name)
			}
			return shows(t, g, string(api.FallingBehind)) && shows(t, g, "bandwidth")
		}, "the warning")
	}
	out, _ := s.Gateways[0].Run("status")
	t.Log(out)
	must(t, run("", "tc", "-n", s.Net.bridge.name, "qdisc", "del", "dev", s.UplinkHost.port, "root"))
	await.True(t, func() bool { return !shows(t, s.Gateways[0], string(api.FallingBehind)) }, "the end of the warning")
	checkUpstream(t, s, f)
}

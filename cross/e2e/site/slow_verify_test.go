//go:build e2e && verify

package site

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
)

// startSlowSite starts three gateways whose flushes take the given time from their first start on.
func startSlowSite(t testing.TB, flush time.Duration) *Site {
	return startSiteWith(t, 3, &Site{toml: Stream(3, 2), flush: flush, lasting: []api.Code{api.DiskFailing}})
}

func raftLeader(t testing.TB, s *Site) (g *Gateway) {
	t.Helper()
	poll(t, func() bool {
		if d, err := s.AnyStatus(t.Context()); err == nil && d.Site.Quorum.HasQuorum {
			g = s.byName(d.Site.Quorum.Leader)
		}
		return g != nil
	}, "a Raft leader")
	return g
}

// longestWaitAcross starts 20 devices at the given gateways, and returns the longest time that one of them went without an
// acknowledgment while fail was called and the site recovered.
func longestWaitAcross(t testing.TB, s *Site, homes []*Gateway, fail func()) time.Duration {
	t.Helper()
	must(t, s.AwaitInSync(t.Context()))
	f := s.StartFleet(t.Context(), 20, 100*time.Millisecond, devicesStay, homes...)
	f.awaitEachAcked(t)
	f.ResetWaits()
	fail()
	f.awaitEachAcked(t)
	longest := slices.Max(f.Waits())
	must(t, f.Stop())
	return longest
}

// loseRaftLeader makes the Raft leader fail, repairs it once the others acknowledge, and returns how long devices waited.
func loseRaftLeader(t testing.TB, s *Site, fault failure) time.Duration {
	t.Helper()
	g := raftLeader(t, s)
	wait := longestWaitAcross(t, s, s.Others(g), func() {
		fault.begin(t, s, g)
		g.unreachable = true
	})
	fault.end(t, s, g)
	g.unreachable = false
	return wait
}

// restartSite kills all gateways, starts them again at once, and returns how long devices waited.
func restartSite(t testing.TB, s *Site) time.Duration {
	t.Helper()
	return longestWaitAcross(t, s, s.Gateways, func() {
		killAll(s.Gateways...)
		startAll(t, s, s.Gateways...)
	})
}

// Every flush takes a second. The site forms, names its disks, survives its Raft leader and a crash of all gateways, takes
// each gateway back into the ISR, and stops cleanly.
func TestSlowDisksOnlySlowTheSite(t *testing.T) {
	t.Parallel()
	s := startSlowSite(t, time.Second)
	t.Log("without the Raft leader:", loseRaftLeader(t, s, unplugged))
	t.Log("after a crash of all:", restartSite(t, s))
	for _, g := range s.Gateways {
		awaitState(t, s.Gateways[0], "a warning about "+g.Gateway.Name, func(d *api.Document) bool {
			return slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool {
				return w.Code == api.DiskFailing && strings.Contains(w.Detail, g.Gateway.Name)
			})
		})
	}
	finishAndCheck(t, s)
}

// BenchmarkSlowDisks measures how long the worst-affected device waits for an acknowledgment, by the duration of a flush.
func BenchmarkSlowDisks(b *testing.B) {
	for _, flush := range []time.Duration{10 * time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond, time.Second} {
		b.Run(fmt.Sprint(flush), func(b *testing.B) {
			s := startSlowSite(b, flush)
			var crash, cable, all []time.Duration
			for b.Loop() {
				crash = append(crash, loseRaftLeader(b, s, killed))
				cable = append(cable, loseRaftLeader(b, s, unplugged))
				all = append(all, restartSite(b, s))
			}
			reportTimes(b, "kill", crash)
			reportTimes(b, "cable", cable)
			reportTimes(b, "all", all)
			finishAndCheck(b, s)
		})
	}
}

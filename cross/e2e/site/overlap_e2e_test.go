//go:build e2e && verify

package site

import (
	"strings"
	"testing"
	"time"
)

// maxOverlap is the longest that two gateways may drain the same partition. A gateway that is cut off
// continues until its own backlog, which is small here, is drained. Measured: up to 2 s at a handover, and up to 5 s
// when cut off. Without the handover protocol it was 17 s or more.
const maxOverlap = 12 * time.Second

// Two gateways drain the same partition only briefly during a handover, even with a backlog and a slow
// uplink. First the upstream is unreachable for all gateways, then for just one, so that its partitions move
// to another gateway and back. Finally, a gateway is cut off from the other gateways but not from the
// upstream. (4 min)
func TestDrainersOverlapBriefly(t *testing.T) {
	t.Parallel()
	// The final check reads all records from disk. At worst each takes a page, or 2.3 GB in total.
	toml := strings.Replace(Stream(3, 2), "512MiB", "4GiB", 1)
	s := startSiteWith(t, 3, &Site{separateUplink: true, toml: toml, uplinkTOML: "timeout = \"10s\"\n", internalTOML: "drain_back_after = '45s'"})
	ctx := t.Context()
	g := s.Gateways[0]
	s.Listener.SetRate(slowUplink)
	s.Uplink.Cut() // the rate is only for new connections
	s.Uplink.Restore(s.Upstream.Address())
	f := s.StartFleet(ctx, 12, 5*time.Millisecond, devicesMove, s.Gateways...)
	for _, fault := range []struct {
		name     string
		begin    func()
		duration time.Duration // of the fault
		wait     time.Duration // after the fault
	}{
		{"upstream unreachable", s.Uplink.Cut, 30 * time.Second, 20 * time.Second},
		{"upstream unreachable for one gateway", func() { must(t, s.Net.Cut(g.Host, s.UplinkHost)) }, 30 * time.Second, time.Minute},
		{"one gateway cut off from the others", func() { must(t, s.Net.CutOff(g.Host, Hosts(s.Others(g)...)...)) }, time.Minute, 0},
	} {
		t.Run(fault.name, func(t *testing.T) {
			awaitAcked(t, s, 300)
			must(t, s.AwaitInSync(ctx))
			s.Listener.Reset()
			fault.begin()
			time.Sleep(fault.duration)
			s.Uplink.Restore(s.Upstream.Address())
			must(t, s.Net.EndCuts())
			time.Sleep(fault.wait)
			longest, partition, periods := s.Listener.Overlap()
			t.Logf("two gateways drained %s for %s", partition, rounded(longest))
			for _, p := range periods {
				t.Logf("    %s from %s to %s", p.from, p.begin.Format("04:05.0"), p.end.Format("04:05.0"))
			}
			if longest > maxOverlap {
				t.Errorf("two gateways drained %s for %s, want %s or less", partition, rounded(longest), maxOverlap)
			}
		})
	}
	s.Listener.SetRate(0)
	finishAndCheck(t, s, f)
}

//go:build e2e && verify

package site

import (
	"strings"
	"testing"
	"time"
)

// maxOverlap is the longest time in which two gateways may drain the same partition. A gateway that is cut off goes on until its
// own backlog is drained, which is small here.
const maxOverlap = 12 * time.Second

// Two gateways drain the same partition only for the short time of a hand-over, even with a
// backlog and a slow uplink. First the centre is unreachable for all gateways, then for one,
// so that its partitions move to another gateway and back. Last, a gateway is cut off from the
// other gateways, but not from the centre. (4 min)
func TestDrainersOverlapBriefly(t *testing.T) {
	// The check at the end reads all records from flash. At worst each takes a page: 2.3 GB.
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
		{"centre unreachable", s.Uplink.Cut, 30 * time.Second, 20 * time.Second},
		{"centre unreachable for one gateway", func() { must(t, s.Net.Cut(g.Host, s.UplinkHost)) }, 30 * time.Second, time.Minute},
		{"one gateway cut off from the others", func() { must(t, s.Net.CutOff(g.Host, Hosts(s.Others(g)...)...)) }, time.Minute, 0},
	} {
		t.Run(fault.name, func(t *testing.T) {
			awaitConfirmed(t, s, 300)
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

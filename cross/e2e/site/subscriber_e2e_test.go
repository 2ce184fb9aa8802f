//go:build e2e

package site

import (
	"slices"
	"testing"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// faults are the faults of a gateway while subscribers read.
var faults = []struct {
	name       string
	begin, end func(t *testing.T, s *Site, g *Gateway)
}{
	{"kill -9", func(_ *testing.T, _ *Site, g *Gateway) { g.Kill() },
		func(t *testing.T, _ *Site, g *Gateway) { must(t, g.Start(t.Context())) }},
	{"silent cut", func(t *testing.T, s *Site, g *Gateway) {
		must(t, s.Net.CutOff(g.Host, append(Hosts(s.Others(g)...), s.DeviceHost)...))
	}, func(t *testing.T, s *Site, _ *Gateway) { must(t, s.Net.EndCuts()) }},
	{"evacuated", func(t *testing.T, s *Site, g *Gateway) { evacuate(t, s, g) },
		func(t *testing.T, s *Site, g *Gateway) { evacuate(t, s, g, "--undo") }},
}

func evacuate(t *testing.T, s *Site, g *Gateway, flags ...string) {
	t.Helper()
	if out, err := s.Others(g)[0].Run(append([]string{"site", "evacuate", g.Gateway.Name}, flags...)...); err != nil {
		t.Fatalf("evacuate %s: %v\n%s", g.Gateway.Name, err, out)
	}
}

// awaitReplaced waits until another gateway shows g as dead or evacuated, and as the leader of no partition.
func awaitReplaced(t *testing.T, s *Site, g *Gateway) {
	t.Helper()
	must(t, s.Others(g)[0].AwaitStatus(await.Context(t), func(d *api.Document) bool {
		gone := d.Site.Names(func(m *api.Member) bool { return m.State == api.MemberDead || m.Evacuated })
		leads := slices.ContainsFunc(Partitions(d), func(p api.Partition) bool { return p.Leader == g.Gateway.Name })
		return slices.Contains(gone, g.Gateway.Name) && !leads
	}))
}

// A subscriber receives every acknowledged message in the site while the other gateways are killed, cut off
// and evacuated in turn. A third of the partitions have no replica on its gateway.
func TestSubscriberMissesNothingDuringFaults(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(2, 1))
	ctx := t.Context()
	home := s.Gateways[0]
	subscribers := []*Subscriber{s.Subscribe(ctx, "qos-1", 1, home), s.Subscribe(ctx, "qos-2", 2, home)}
	f := s.StartFleet(ctx, 12, interval, devicesStay, s.Gateways...)
	for _, fault := range faults {
		for _, g := range s.Others(home) {
			t.Logf("%s: %s", g.Gateway.Name, fault.name)
			must(t, s.AwaitInSync(ctx))
			awaitAcked(t, s, 100)
			fault.begin(t, s, g)
			awaitReplaced(t, s, g)
			awaitAcked(t, s, 100)
			fault.end(t, s, g)
		}
	}
	checkReceived(t, s, f, subscribers...)
	finishAndCheck(t, s, f)
}

// checkReceived stops the devices and checks that every subscriber receives all acknowledged messages.
func checkReceived(t *testing.T, s *Site, f *Fleet, subscribers ...*Subscriber) {
	t.Helper()
	if !s.standalone {
		must(t, s.AwaitInSync(t.Context()))
	}
	must(t, f.Stop())
	for _, x := range subscribers {
		if !await.Until(func() bool { missing, _, _ := x.Missing(s.Ledger); return missing == 0 }) {
			missing, example, _ := x.Missing(s.Ledger)
			t.Errorf("%s misses %d of %d messages, for example %s", x.name, missing, s.Ledger.Tally().Acked, example)
		}
		_, _, repeated := x.Missing(s.Ledger)
		x.Stop()
		t.Logf("%s: %d messages, %d of them more than once; %d connections, %d new sessions", x.name, s.Ledger.Tally().Acked, repeated, x.connections, len(x.newSessions))
		if len(x.newSessions) > 1 {
			t.Errorf("%s got the new sessions %q, want only the first", x.name, x.newSessions)
		}
		if x.qos == 2 && x.connections == 1 && repeated > 0 {
			t.Errorf("%s received %d messages more than once, want 0", x.name, repeated)
		}
	}
}

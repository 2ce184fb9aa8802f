//go:build e2e && verify

package site

import (
	"slices"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// The leader of most partitions is paused with SIGSTOP and then resumed. It responds to the requests in its
// socket buffers with a stale leader epoch. No record is lost. (20 s)
func TestPausedLeaderLosesNothing(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 2))
	pauses := []time.Duration{200 * time.Millisecond, time.Second, 10 * time.Second}
	if long {
		pauses = append(pauses, time.Minute)
	}
	ctx := t.Context()
	f := s.StartFleet(ctx, 12, 5*time.Millisecond, devicesMove, s.Gateways...)
	for _, pause := range pauses {
		awaitAcked(t, s, 200)
		g := leader(t, s)
		before := elections(t, s)
		f.ResetWaits()
		s.Ledger.ResetWait()
		must(t, g.Pause())
		time.Sleep(pause)
		if pause > 5*time.Second { // longer than failure detection
			awaitPartitions(t, s, func(p *api.Partition) bool { return p.Leader != g.Gateway.Name })
		}
		must(t, g.Resume())
		awaitAcked(t, s, 100)
		must(t, s.AwaitInSync(ctx))
		t.Logf("paused for %s: %d elections, no acknowledgment for %s, waits of devices: %s", pause, elections(t, s)-before, rounded(s.Ledger.LongestWait()), quantiles(f.Waits()))
	}
	finishAndCheck(t, s, f)
}

// Cuts in one direction, and a cut between two gateways that both reach the
// third. During a cut there are at most 2 elections of a partition. (60 s)
func TestPartialCutsCauseFewElections(t *testing.T) {
	t.Parallel()
	// rebalance_after is long, because a rebalance would be one more election.
	s := startSiteWith(t, 3, &Site{toml: Stream(3, 2), rebalanceAfter: "10m"})
	a, b, c := s.Gateways[0], s.Gateways[1], s.Gateways[2]
	ctx := t.Context()
	for _, cut := range []struct {
		name string
		make func() error
	}{
		{"a to b", func() error { return s.Net.CutOneWay(a.Host, b.Host) }},
		{"b to a", func() error { return s.Net.CutOneWay(b.Host, a.Host) }},
		{"a to all", func() error {
			for _, h := range []*Host{b.Host, c.Host, s.DeviceHost} {
				if err := s.Net.CutOneWay(a.Host, h); err != nil {
					return err
				}
			}
			return nil
		}},
		{"between a and b", func() error { return s.Net.Cut(a.Host, b.Host) }},
	} {
		f := s.StartFleet(ctx, 12, trickle, devicesMove, s.Gateways...)
		awaitAcked(t, s, 200)
		must(t, s.AwaitInSync(ctx))
		was, frames := epochs(t, s), dropped(t, s)
		f.ResetWaits()
		s.Ledger.ResetWait()
		must(t, cut.make())
		time.Sleep(time.Duration(normalOrLong(10, 60)) * time.Second) // time for needless elections
		awaitAcked(t, s, 100)
		now := epochsSeenBy(t, b)
		for p, epoch := range epochsSeenBy(t, c) {
			now[p] = max(now[p], epoch)
		}
		maxElections := int32(0)
		for p, epoch := range now {
			maxElections = max(maxElections, epoch-was[p])
		}
		frames = dropped(t, s) - frames
		t.Logf("%s: %d frames dropped, at most %d elections of one partition, no acknowledgment for %s, waits of devices: %s", cut.name, frames, maxElections, rounded(s.Ledger.LongestWait()), quantiles(f.Waits()))
		if frames == 0 {
			t.Errorf("%s: no frame was dropped, want some", cut.name)
		}
		if maxElections > 2 {
			t.Errorf("%s: got %d elections of one partition during the cut, want 2 or fewer", cut.name, maxElections)
		}
		endFaults(t, s)
		must(t, f.Stop())
	}
	finishAndCheck(t, s)
}

// epochsSeenBy returns the leader epochs in the status of one gateway.
func epochsSeenBy(t *testing.T, g *Gateway) map[int32]int32 {
	t.Helper()
	d, err := g.quickStatus(t.Context())
	must(t, err)
	all := map[int32]int32{}
	for _, p := range Partitions(d) {
		all[p.Partition] = p.LeaderEpoch
	}
	return all
}

// Five gateways are split three to two, with devices on both sides. The two have min_insync replicas but no
// quorum, so they must not acknowledge anything. (40 s)
func TestMinorityAcksNothing(t *testing.T) {
	t.Parallel()
	s := startSite(t, 5, Stream(5, 2))
	major, minor := s.Gateways[:3], s.Gateways[3:]
	ctx := t.Context()
	inMajor := s.StartFleet(ctx, 9, trickle, devicesStay, major...)
	inMinor := s.StartFleet(ctx, 6, trickle, devicesStay, minor...)
	awaitAcked(t, s, 300)
	was := elections(t, s)
	for _, g := range minor {
		must(t, s.Net.CutOff(g.Host, Hosts(major...)...))
	}
	inMajor.awaitEachAcked(t)
	for _, g := range minor {
		awaitState(t, g, "no quorum", func(d *api.Document) bool { return hasWarning(d, api.SiteNoQuorum) })
	}
	// By now, the minority's devices have the acknowledgments of records that were committed before the cut.
	before := inMinor.Acks()
	for end := time.Now().Add(time.Duration(normalOrLong(20, 600)) * time.Second); time.Now().Before(end); {
		inMajor.awaitEachAcked(t)
	}
	if now := inMinor.Acks(); !slices.Equal(now, before) {
		t.Errorf("the acknowledgments of the minority's devices went from %v to %v, want no more", before, now)
	}
	if dropped(t, s) == 0 || elections(t, s) == was {
		t.Error("no frame was dropped, or there was no election")
	}
	for _, g := range minor {
		d, err := g.quickStatus(ctx)
		must(t, err)
		if !hasWarning(d, api.SiteNoQuorum) {
			t.Errorf("%s is in the minority, but has no warning %s: %+v", g.Gateway.Name, api.SiteNoQuorum, d.Health)
		}
	}
	finishAndCheck(t, s, inMajor, inMinor)
}

// Members change during a cut: gateway a is cut off, b restarts, d is removed from the site, and a
// restarts. (20 s)
func TestMembersChangeDuringCut(t *testing.T) {
	t.Parallel()
	s := startSite(t, 5, Stream(3, 2))
	a, b, c, d := s.Gateways[0], s.Gateways[1], s.Gateways[2], s.Gateways[3]
	ctx := t.Context()
	f := s.StartFleet(ctx, 10, interval, devicesMove, a, b, c, s.Gateways[4])
	awaitAcked(t, s, 300)
	was := elections(t, s)
	first, err := d.quickStatus(ctx)
	must(t, err)
	newMember := func(of *api.Document) bool { // registered with another ID than before
		m := of.Site.Self()
		return m != nil && m.Incarnation > 0 && m.ID != first.Site.Self().ID
	}
	d.Kill()
	must(t, s.Net.CutOff(a.Host, Hosts(s.Others(a)...)...))
	b.Kill()
	must(t, b.Start(ctx))
	var out string
	if !await.Until(func() bool { // rejected until the others have detected that d is down
		out, err = c.Run("site", "remove", d.Gateway.Name, "--yes")
		return err == nil
	}) {
		t.Fatalf("site remove: %v\n%s", err, out)
	}
	a.Kill()
	must(t, a.Start(ctx))
	awaitAcked(t, s, 100)
	if dropped(t, s) == 0 {
		t.Error("no frame was dropped, want some")
	}
	// Ask c, which is with the majority.
	must(t, c.AwaitStatus(await.Context(t), func(of *api.Document) bool { return electionsIn(of) > was }))
	// d restarts with its old raft log, and learns that it was removed. But if another gateway that was
	// down still has d in its raft configuration, d registers as a new member.
	must(t, s.Net.EndCuts())
	must(t, d.Start(ctx))
	removed := false
	must(t, d.AwaitStatus(await.Context(t), func(of *api.Document) bool {
		removed = of.Site.Quorum.Removed
		return removed || newMember(of)
	}))
	t.Logf("d has learned that it was removed: %v", removed)
	if removed { // after "site remove" it can join again, and keeps its records
		must(t, d.Terminate())
		out, err = d.Run("site", "remove", "--yes")
		if err != nil {
			t.Fatalf("site remove: %v\n%s", err, out)
		}
		must(t, d.Start(ctx))
		must(t, d.AwaitStatus(await.Context(t), newMember))
	}
	finishAndCheck(t, s, f)
}

//go:build e2e

package site

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/health/digest"
	"cistern/gossip/base/await"
)

// pair is a two-node site with default replication.
type pair struct {
	*Site
	t                *testing.T
	primary, standby *Gateway
}

func startPair(t *testing.T, internalTOML string) *pair {
	t.Parallel()
	return newPair(t, startSiteWith(t, 2, &Site{toml: Stream(0, 0), internalTOML: internalTOML}))
}

// newPair waits until the gateways of a new site have their roles.
func newPair(t *testing.T, s *Site) *pair {
	p := &pair{Site: s, t: t, primary: s.Gateways[0], standby: s.Gateways[1]}
	p.awaitRoles()
	return p
}

// awaitRoles waits until both gateways are in sync, and agree on the primary.
func (p *pair) awaitRoles() {
	p.t.Helper()
	for _, g := range p.Gateways {
		awaitState(p.t, g, "a primary and a standby in sync", func(d *api.Document) bool {
			lacksCopy := slices.ContainsFunc(Partitions(d), func(p api.Partition) bool { return len(p.ISR) < 2 })
			isRegistered := d.Site.Quorum.HasQuorum && d.Site.WaitsFor == ""
			return d.Site.Primary() == p.primary.Gateway.Name && isRegistered && !lacksCopy
		})
	}
}

// publish has new devices publish at g until each has acknowledgments.
func (p *pair) publish(g *Gateway) {
	p.t.Helper()
	f := p.StartFleet(p.t.Context(), partitions, slowInterval, devicesStay, g)
	f.awaitEachAcked(p.t)
	must(p.t, f.Stop())
}

// awaitPromotionHint waits until the standby's status names the command that promotes it.
func (p *pair) awaitPromotionHint() {
	p.t.Helper()
	poll(p.t, func() bool {
		out, err := p.standby.Run("status")
		return strings.Contains(strings.Join(strings.Fields(fmt.Sprint(out, err)), " "), "cistern site remove "+p.primary.Gateway.Name)
	}, "the hint")
}

// promote runs that command, and swaps the roles.
func (p *pair) promote() {
	p.t.Helper()
	out, err := p.standby.Run("site", "remove", p.primary.Gateway.Name, "--yes")
	must(p.t, err)
	if !strings.Contains(out, "What may be missing") {
		p.t.Errorf("the command does not say what may be missing:\n%s", out)
	}
	p.primary, p.standby = p.standby, p.primary
}

// checkDelivered checks that all acknowledged records reach the upstream, once and in order.
func (p *pair) checkDelivered() {
	p.t.Helper()
	p.Uplink.Restore(p.Upstream.Address())
	awaitDrained(p.t, p.Site)
	var f *Findings
	await.Until(func() bool { // a log that is just being adopted is in no backlog
		f = examineUpstream(p.t, p.Site)
		return f.Lost.Count == 0
	})
	expectNoProblems(p.t, f)
}

// Without its standby, the primary works like a standalone gateway: also after a restart, and after it was
// the first of the two to shut down.
func TestPrimaryWorksWithoutStandby(t *testing.T) {
	p := startPair(t, "")
	subscriber := p.Subscribe(t.Context(), "panel", 1, p.primary)
	for _, fail := range []func(){
		p.standby.Kill,
		func() {
			shutDown(t, p.Site, p.primary, p.standby)
			must(t, p.primary.Start(t.Context()))
		},
	} {
		fail()
		p.publish(p.primary)
		p.checkDelivered()
		await.True(t, func() bool {
			missing, _, _ := subscriber.Missing(p.Ledger)
			return missing == 0
		}, "the subscriber to have all messages")
		must(t, p.standby.Start(t.Context()))
		p.awaitRoles()
	}
	subscriber.Stop()
	finishAndCheck(t, p.Site)
}

// A standby acknowledges nothing until it is promoted. The previous primary returns as the standby, and the
// backlog that both have arrives once. Then they swap roles again.
func TestPromoteStandby(t *testing.T) {
	// With slow elections, a returning primary steps down before Raft has replayed its log.
	p := startPair(t, "raft_heartbeat = '3s'\n")
	for _, g := range p.Gateways {
		if _, err := g.Run("site", "remove", p.primary.Gateway.Name, "--yes"); err == nil {
			t.Fatalf("%s has removed a primary that is alive", g.Gateway.Name)
		}
	}
	for range 2 {
		p.Uplink.Cut()
		p.publish(p.primary)
		p.awaitRoles()
		p.primary.Kill()
		f := p.StartFleet(t.Context(), partitions, slowInterval, devicesStay, p.standby)
		p.awaitPromotionHint()
		awaitState(t, p.standby, "waiting messages", func(d *api.Document) bool { return d.UnackedTotal().Records > 0 })
		if acks := f.Acks(); slices.Max(acks) > 0 {
			t.Errorf("the standby has sent acknowledgments: %v", acks)
		}
		p.promote()
		f.awaitEachAcked(t)
		must(t, f.Stop())
		p.checkDelivered()

		must(t, p.standby.Start(t.Context()))
		p.awaitRoles()
		p.publish(p.standby)
		p.checkDelivered()
	}
}

// The standby was off while the primary acknowledged records, and drained some of them. The site reports a
// possible loss until the primary's disk has returned and the rest has arrived. By then that gateway has restarted
// alone several times, so its Raft term is ahead of the site's.
func TestPromoteStaleStandby(t *testing.T) {
	p := startPair(t, "")
	p.publish(p.primary)
	p.standby.Kill()
	p.publish(p.primary)
	p.checkDelivered()
	p.Uplink.Cut()
	for range 3 {
		must(t, p.primary.Terminate())
		must(t, p.primary.Start(t.Context()))
		p.publish(p.primary)
	}
	p.primary.Kill()

	p.promote()
	must(t, p.primary.Start(t.Context()))
	p.Uplink.Restore(p.Upstream.Address())
	p.publish(p.primary)
	awaitDrained(t, p.Site)
	if examineUpstream(t, p.Site).Lost.Count == 0 {
		t.Fatal("the standby lacks no records, so the test proves nothing")
	}
	awaitState(t, p.primary, "a warning", mayHaveLost)

	must(t, p.standby.Start(t.Context()))
	p.awaitRoles()
	awaitState(t, p.primary, "the end of the warning", func(d *api.Document) bool { return !mayHaveLost(d) })
	if lost := examineUpstream(t, p.Site).Lost.Count; lost > 0 {
		t.Errorf("the warning has ended, but %d records are missing upstream", lost)
	}
	p.checkDelivered()
}

func mayHaveLost(d *api.Document) bool {
	return hasWarning(d, api.RecordsMaybeLost)
}

// An operator mistakes a cut cable for a dead primary. Both gateways acknowledge and drain, and become one site
// again when the cable is repaired.
func TestPromoteWhilePrimaryIsCutOff(t *testing.T) {
	p := startPair(t, "")
	p.publish(p.standby)
	p.awaitRoles()
	must(t, p.Net.Cut(p.primary.Host, p.standby.Host))
	p.awaitPromotionHint()
	p.promote()
	p.publish(p.primary)
	p.publish(p.standby)
	p.Uplink.Cut()
	p.publish(p.primary)
	p.publish(p.standby)
	must(t, p.Net.EndCuts())
	p.awaitRoles()
	p.checkDelivered()
}

// Both gateways go down. The primary gets an empty disk, and both are started before the standby is promoted.
func TestPromoteAfterPrimaryLostItsDisk(t *testing.T) {
	p := startPair(t, "")
	p.Uplink.Cut()
	p.publish(p.primary)
	p.awaitRoles()
	p.primary.Kill()
	must(t, p.standby.Terminate()) // saves its high watermarks
	must(t, os.RemoveAll(p.primary.Data))
	startAll(t, p.Site, p.Gateways...)
	p.awaitPromotionHint()
	awaitState(t, p.standby, "the backlog in its report", func(d *api.Document) bool {
		return digest.NewReport(d, time.Minute).Backlog.Records > 0
	})
	p.promote()
	p.awaitRoles()
	p.publish(p.standby)
	p.checkDelivered()
}

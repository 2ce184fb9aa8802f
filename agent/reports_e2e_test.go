//go:build e2e

package agent

import (
	"slices"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/gossip/base/await"
)

// A gateway with an uplink also sends the reports of site members that have none. When a gateway is removed
// from the site, its report is deleted upstream. Each gateway's view shows the state of both.
func TestReportsOfSite(t *testing.T) {
	upstream := newUpstream(t, 1)
	configs := twoNodeConfigs(t)
	configs[0].Uplink.Kafka.Brokers = upstream.ListenAddrs()
	configs[0].Status.Report, configs[1].Status.Report = 100*time.Millisecond, 100*time.Millisecond
	g0 := New(configs[0], "test", testLog(t))
	run(t, g0)
	g1 := &restartedGateway{t: t}
	g1.runWith(configs[1])
	g1.g0 = electFirst(t, g0)
	g1.awaitRegistration(0, 2)
	reader := readReports(t, upstream)
	reader.await("reports of both gateways", func(latest map[string]*api.Report) bool {
		return latest["default/g0"] != nil && latest["default/g1"] != nil && latest["default/g1"].Leads == 2
	})
	for _, g := range []*Agent{g0, g1.Agent} {
		await.True(t, func() bool {
			v := g.reporter.Reports.View(t.Context(), "")
			return len(v.Gateways) == 2 && v.Gateway == g.config.Gateway.Name && !slices.ContainsFunc(v.Gateways, func(one fleet.Gateway) bool {
				return one.State != fleet.Alive || one.Report == nil
			})
		}, "the state of both gateways in the view of %s", g.config.Gateway.Name)
	}
	g1.g0.removeG1(t)
	reader.await("tombstone of g1", func(latest map[string]*api.Report) bool { return latest["default/g1"] == nil })
	await.True(t, func() bool { v := g0.reporter.Reports.View(t.Context(), ""); return len(v.Gateways) == 1 }, "g1 to leave the view")
}

//go:build e2e && verify

package site

import (
	"fmt"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// The network drops some of the raft leader's packets while gossip still considers it alive. Devices are
// served, and the status names the fault. (60 s)
func TestLinksThatPassOnlySomePackets(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		match   string   // for nft
		served  bool     // that gateway's devices are served too
		warning api.Code // "": none is needed
	}{
		"tunnel of 1400 bytes": {"meta length > 1400", true, ""},
		"tunnel of 1000 bytes": {"meta length > 1000", true, api.LinkFaulty},
		"site port":            {"tcp dport " + sitePort, false, api.LinkFaulty},
		"UDP":                  {"meta l4proto udp", true, api.LinkFaulty},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startSite(t, 3, Stream(3, 2))
			victim := leader(t, s)
			homes := s.Others(victim)
			for _, g := range s.Gateways { // otherwise the bridge sees TCP's data in packets of up to 64 KiB
				must(t, run("", "ip", "-n", g.Host.name, "link", "set", "eth0", "gso_max_segs", "1"))
			}
			for _, g := range homes {
				for _, ports := range [][]any{{victim.Host.port, g.Host.port}, {g.Host.port, victim.Host.port}} {
					must(t, s.Net.nft(fmt.Sprintf("add rule bridge site forward iifname %q oifname %q ", ports...)+test.match+" drop"))
				}
			}
			if test.served {
				homes = s.Gateways
			}
			f := s.StartFleet(t.Context(), 12, interval, devicesStay, homes...)
			if test.warning != "" {
				must(t, homes[0].AwaitStatus(await.Context(t), func(d *api.Document) bool { return hasWarning(d, test.warning) }))
			} else { // a new connection begins with large packets
				victim.Kill()
				must(t, victim.Start(t.Context()))
			}
			awaitAcked(t, s, 1000)
			await.True(t, func() bool { return f.CurrentWait() < time.Second }, "acknowledgments for all devices")
			finishAndCheck(t, s, f)
		})
	}
}

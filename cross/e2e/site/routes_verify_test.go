//go:build e2e && verify

package site

import (
	"testing"

	"cistern/cross/internal/rig"
)

// A gateway of the previous version restarts for a route change, while the others keep their devices.
func TestRoutesChangeInMixedSite(t *testing.T) {
	oldBinary, err := rig.BuildCommit(t.Context(), previousCommit) // before t.Parallel: the compiler would starve other sites
	must(t, err)
	t.Parallel()
	s := &upgradeSite{Site: startSiteWith(t, 3, new(Site)), oldBinary: oldBinary}
	s.restart(t, s.Gateways[1], oldBinary)
	r := startRerouting(t, s.Site, s.Gateways[0], s.Gateways[2])
	mustRun(t, s.Gateways[0], "config", "apply", configFile(t, linesTo("applied", "partitions = 2")))
	for _, g := range s.Gateways {
		awaitSiteConfig(t, g, 1)
	}
	r.awaitStream("applied")
	r.finish("mqtt", "applied")
}

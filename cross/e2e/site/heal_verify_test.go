//go:build e2e && verify

package site

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// Each gateway in turn loses its network for a few seconds. The two others never see each other dead.
func TestHealKillsNobody(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 2))
	f := s.StartFleet(t.Context(), 6, trickle, devicesMove, s.Gateways...)
	for round := range normalOrLong(12, 42) {
		must(t, s.AwaitInSync(t.Context()))
		g := s.Gateways[round%3]
		fault := []failure{unplugged, cutOff}[round%2]
		outage := 2*time.Second + time.Duration(round%7)*500*time.Millisecond
		before := countDeaths(s.Others(g))
		fault.begin(t, s, g)
		time.Sleep(outage)
		fault.end(t, s, g)
		must(t, s.AwaitInSync(t.Context()))
		if after := countDeaths(s.Others(g)); after != before {
			t.Errorf("%s at %s for %s: the others saw each other dead", fault.name, g.Gateway.Name, outage)
		}
	}
	must(t, f.Stop())
	finishAndCheck(t, s)
}

// countDeaths returns how often the gateways have logged that one of them is dead.
func countDeaths(gateways []*Gateway) (n int) {
	for _, g := range gateways {
		for line := range strings.Lines(g.Process().Output()) {
			isNamed := func(o *Gateway) bool { return strings.Contains(line, "gateway="+o.Gateway.Name+" ") }
			if strings.Contains(line, "gateway is dead") && slices.ContainsFunc(gateways, isNamed) {
				n++
			}
		}
	}
	return n
}

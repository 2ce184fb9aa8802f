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
		before := loggedDeaths(s.Others(g))
		fault.begin(t, s, g)
		time.Sleep(outage)
		fault.end(t, s, g)
		must(t, s.AwaitInSync(t.Context()))
		for _, line := range loggedDeaths(s.Others(g)) {
			if !slices.Contains(before, line) {
				t.Errorf("%s at %s for %s: another gateway logged %s", fault.name, g.Gateway.Name, outage, line)
			}
		}
	}
	must(t, f.Stop())
	finishAndCheck(t, s)
}

// loggedDeaths returns the recent lines in which the gateways say that one of them is dead.
func loggedDeaths(gateways []*Gateway) (lines []string) {
	for _, g := range gateways {
		for line := range strings.Lines(g.Process().Output()) {
			isNamed := func(o *Gateway) bool { return strings.Contains(line, "gateway="+o.Gateway.Name+" ") }
			if strings.Contains(line, "gateway is dead") && slices.ContainsFunc(gateways, isNamed) {
				lines = append(lines, line)
			}
		}
	}
	return lines
}

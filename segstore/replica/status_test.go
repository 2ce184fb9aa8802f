package replica

import (
	"slices"
	"testing"

	"cistern/gossip/metadata"
)

// TestLagOfDeadReplica lets C die with 100 records. The others then write 7 more, with or without an election.
func TestLagOfDeadReplica(t *testing.T) {
	survivors := []metadata.NodeID{A, B}
	for name, test := range map[string]struct {
		leaders []metadata.NodeID // the first one leads until C dies
		then    func(*manualSite)
		lag     int64
		isBound bool
	}{
		"it followed":                  {leaders: []metadata.NodeID{A, A}, lag: 7},
		"it led":                       {leaders: []metadata.NodeID{C, A}, lag: 7, isBound: true},
		"it led, then two elections":   {leaders: []metadata.NodeID{C, A, B}, lag: 7, isBound: true},
		"its leader is elected again":  {leaders: []metadata.NodeID{A, B, A}, lag: 7, isBound: true},
		"it followed another gateway":  {leaders: []metadata.NodeID{A, B}, lag: -1},
		"it restarts, perhaps emptied": {leaders: []metadata.NodeID{C, A}, lag: -1, then: func(site *manualSite) { site.start(C); site.notify(A) }},
		"it is back":                   {leaders: []metadata.NodeID{C, A}, lag: 0, then: func(site *manualSite) { site.start(C); site.notify(A, C); site.follow(A, C) }},
		"the leader restarts": {leaders: []metadata.NodeID{A, A}, lag: -1, then: func(site *manualSite) {
			site.start(A)
			site.state.LeaderEpoch++
			site.elect(A, survivors, survivors...)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			site, leader := newManualSite(t), test.leaders[0]
			site.elect(leader, allGateways, allGateways...)
			site.replicate(100, leader, without(allGateways, leader)...)
			for _, leader = range test.leaders[1:] {
				site.elect(leader, survivors, survivors...)
			}
			site.replicate(7, leader, without(survivors, leader)...)
			if test.then != nil {
				test.then(site)
			}
			if got := site.gateways[leader].Status().Followers[1]; got.Node != C || got.Lag != test.lag || got.LagIsBound != test.isBound {
				t.Errorf("got %+v, want the lag %d for C, as a bound: %t", got, test.lag, test.isBound)
			}
		})
	}
}

// What a gateway knew about a replica long ago is no useful bound: it would be nearly the whole log.
func TestLagIgnoresOutdatedEnd(t *testing.T) {
	site := newManualSite(t)
	site.elect(A, allGateways, allGateways...)
	site.replicate(1, A, B, C)
	site.elect(B, allGateways, allGateways...)
	site.replicate(100, B, A, C)
	site.elect(A, []metadata.NodeID{A, B}, A, B)
	if got := site.gateways[A].Status().Followers[1]; got.Lag != -1 {
		t.Errorf("got %+v, want an unknown lag", got)
	}
}

func without(all []metadata.NodeID, n metadata.NodeID) []metadata.NodeID {
	return slices.DeleteFunc(slices.Clone(all), func(m metadata.NodeID) bool { return m == n })
}

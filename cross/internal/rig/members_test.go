package rig

import (
	"testing"

	"cistern/agent/api"
	"cistern/gossip/metadata"
)

// After a restart, a gateway's status first shows its previous incarnation.
func TestPreviousIncarnationIsNotRegistered(t *testing.T) {
	registered := func(id metadata.NodeID, incarnation uint64) *api.Document {
		return &api.Document{Site: &api.Site{Quorum: api.Quorum{HasQuorum: true},
			Members: []api.Member{{Self: true, ID: id, Incarnation: incarnation}}}}
	}
	g := &Gateway{}
	if g.isRegistered(&api.Document{}) || g.isRegistered(&api.Document{Site: &api.Site{}}) || g.isRegistered(registered(0, 0)) {
		t.Error("registered without an ID, want not registered")
	}
	for incarnation := uint64(1); incarnation < 4; incarnation++ {
		g.beginIncarnation()
		previous := registered(1, incarnation-1)
		g.recordIncarnation(previous)
		if g.isRegistered(previous) {
			t.Errorf("incarnation %d: registered with the previous incarnation, want not registered", incarnation)
		}
		if !g.isRegistered(registered(1, incarnation)) || (!g.isRegistered(registered(2, 1)) && incarnation > 1) {
			t.Errorf("incarnation %d: not registered, want registered", incarnation)
		}
		fenced, noQuorum := registered(1, incarnation), registered(1, incarnation)
		fenced.Site.Members[0].Fenced = true
		noQuorum.Site.Quorum.HasQuorum = false
		if g.isRegistered(fenced) || g.isRegistered(noQuorum) {
			t.Errorf("incarnation %d: registered while fenced or without a quorum, want not registered", incarnation)
		}
		g.recordIncarnation(registered(1, incarnation))
	}
}

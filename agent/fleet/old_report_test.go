package fleet

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
)

func TestOldReport(t *testing.T) {
	const value = `{"version": 1, "site": "s", "gateway": "g1", "centre": "kafka", "away": ["g2"], "card_life_used": 20,
		"durability": {"one_copy": 1, "out_of_reach": {"records": 7}, "may_be_away": true},
		"settings_changes": [{"revision": 3, "state": "on trial"}],
		"warnings": [{"code": "GATEWAY_DEAD", "severity": "warning", "title": "old", "advice": "old", "about": ["g2"]}]}`
	got, err := new(Fleet).parseReport("s/g1", []byte(value))
	if err != nil {
		t.Fatal(err)
	}
	down := api.ActiveWarning{Warning: api.GatewayDown.Warning()}
	down.About = []string{"g2"}
	want := &api.Report{
		Version: 1, Site: "s", Gateway: "g1", Upstream: "kafka", Unreachable: []string{"g2"},
		Durability: api.Durability{OneCopy: 1, Unavailable: api.Bound{Records: 7}, MaybeUnavailable: true},
		Warnings:   []api.ActiveWarning{down},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("report (-want +got):\n%s", diff)
	}
	for old, code := range oldCodes {
		if code.Rank() < 0 || old.Rank() >= 0 {
			t.Errorf("%s is translated to %s; want a retired code and a current one", old, code)
		}
	}
}

package api_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/api/apitest"
	"cistern/gossip/base/await"
)

func TestSiteJSONRoundTrip(t *testing.T) {
	d := apitest.SiteDocument()
	b, err := json.Marshal(d)
	await.NoError(t, err)
	got := new(api.Document)
	err = json.Unmarshal(b, got)
	if diff := cmp.Diff(d, got); err != nil || diff != "" {
		t.Errorf("error %v; document (-want +got):\n%s", err, diff)
	}
	if b, err = json.Marshal(api.Partition{}); err != nil || strings.Contains(string(b), "leader") || strings.Contains(string(b), "isr") {
		t.Errorf("partition without a site: got %s, %v; want no replication fields", b, err)
	}
}

func TestSiteHelpers(t *testing.T) {
	d := apitest.SiteDocument()
	if m := d.Site.Self(); m == nil || m.Name != "a" {
		t.Errorf("Self: got %+v, want member a", m)
	}
	if d.Site.Member("c").State != api.MemberDead || d.Site.Member("x") != nil {
		t.Error("Member returned the wrong member")
	}
	d.Streams = append(d.Streams, api.Stream{Unacked: &api.Unacked{2, 5, ""}}, api.Stream{Unacked: &api.Unacked{2, 6, "no leader"}}, api.Stream{})
	if got := d.UnackedTotal(); got != (api.Unacked{4, 6, "no leader"}) {
		t.Errorf("UnackedTotal: got %+v, want the sum of both streams", got)
	}
}

func TestLagText(t *testing.T) {
	for want, followers := range map[string][]api.Follower{
		"":        nil,
		"1,700":   {{Lag: 3, LagIsBound: true}, {Lag: 1700}},
		"≤17":     {{Lag: 3}, {Lag: 17, LagIsBound: true}},
		"unknown": {{Lag: 3}, {Lag: -1}},
	} {
		if got := (&api.Replication{Followers: followers}).LagText(); got != want {
			t.Errorf("%+v: got %q, want %q", followers, got, want)
		}
	}
}

package api_test

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/agent/api/apitest"
	"cistern/gossip/base/await"
)

func TestSiteJSONRoundTrip(t *testing.T) {
	d := apitest.SiteDocument()
	b, err := json.Marshal(d)
	await.NoError(t, err)
	got := new(api.Document)
	if err := json.Unmarshal(b, got); err != nil || !reflect.DeepEqual(got, d) {
		t.Errorf("%v\n got %+v\nwant %+v", err, got, d)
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
	if lag := d.Streams[0].Partitions[0].MaxLag(); lag != 17 {
		t.Errorf("MaxLag: got %d, want 17", lag)
	}
	if lag := d.Streams[0].Partitions[1].MaxLag(); lag != -1 {
		t.Errorf("MaxLag without followers: got %d, want -1", lag)
	}
	d.Streams = append(d.Streams, api.Stream{Parked: &api.Parked{2, 20, 4, 5, ""}}, api.Stream{Parked: &api.Parked{2, 20, 4, 6, "no leader"}}, api.Stream{})
	if got := d.ParkedTotal(); got != (api.Parked{4, 40, 8, 6, "no leader"}) {
		t.Errorf("ParkedTotal: got %+v, want the sum of both streams", got)
	}
}

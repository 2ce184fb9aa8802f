package fleet

import (
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
)

// sameNameReport returns a report from the gateway a/pi, whose process started at the given second.
func sameNameReport(id string, started int) *api.Report {
	r := report("a", "pi", 0)
	r.ID, r.Started, r.Time = id, time.Unix(int64(started), 0), start
	return r
}

// An unresponsive gateway is not hidden by a live one with the same name.
func TestDuplicateNames(t *testing.T) {
	for name, c := range map[string]struct {
		dead, living *api.Report
		want         []string
	}{
		"two IDs": {sameNameReport("01", 1), sameNameReport("02", 1), []string{"a/pi@01 unresponsive", "a/pi@02 alive"}},
		"one ID":  {sameNameReport("01", 1), sameNameReport("01", 2), []string{"a/pi@01 (Jan 1 00:00:01) unresponsive", "a/pi@01 (Jan 1 00:00:02) alive"}},
	} {
		var f Fleet
		for i, r := range []*api.Report{c.living, c.dead, c.living} {
			add(t, &f, r, time.Duration(i)*time.Second)
		}
		add(t, &f, c.living, time.Hour)
		v := f.View(start.Add(time.Hour), "")
		if got := states(v); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		if v.Summary.Healthy || strings.Contains(v.Summary.Text, "safe") {
			t.Errorf("%s: got the summary %+v, want the unresponsive gateway in it", name, v.Summary)
		}
		if last := v.Problems[len(v.Problems)-1]; v.Problems[0].Code != api.GatewayUnresponsive || last.Code != api.SiteConflict || len(last.Gateways) != 2 {
			t.Errorf("%s: got %+v, want an unresponsive gateway, and two of the same name", name, v.Problems)
		}
	}
}

// A single gateway is shown as one row under its plain name, even after restarts.
func TestRestartIsNotDuplicateName(t *testing.T) {
	var f Fleet
	for started := range 3 {
		add(t, &f, sameNameReport("01", started), 0)
	}
	if v := f.View(start, ""); !slices.Equal(states(v), []string{"a/pi alive"}) || len(v.Problems) > 0 {
		t.Errorf("got %q with %+v, want a/pi without a problem", states(v), v.Problems)
	}
}

// When a gateway reports a member as dead, that applies only to its own site, not to another site with the
// same names.
func TestDeadGatewayWithDuplicateName(t *testing.T) {
	var f Fleet
	add(t, &f, sameNameReport("01", 1), 0)
	add(t, &f, sameNameReport("02", 1), 0)
	peer := report("a", "peer", 0)
	peer.ID, peer.Unreachable = "02", []string{"pi"}
	add(t, &f, peer, time.Second)
	if got, want := states(f.View(start.Add(time.Second), "")), []string{"a/peer alive", "a/pi@01 alive", "a/pi@02 dead"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A gateway that has changed its key is the same disk, although its previous report has not been deleted yet.
func TestPreviousKeyIsNoMissingDisk(t *testing.T) {
	var f Fleet
	before, after := sameNameReport("01", 1), sameNameReport("02", 2)
	before.NextSeconds = 0
	after.PreviousKeys = []string{before.Key()}
	add(t, &f, before, 0)
	add(t, &f, after, time.Second)
	if s := f.View(start.Add(time.Second), "").Sites[0]; len(s.Doubts) > 0 || !s.Summary.Healthy {
		t.Errorf("got %q with the doubts %+v, want none", s.Summary.Text, s.Doubts)
	}
}

func TestSitesWithOneName(t *testing.T) {
	type gateway struct{ site, name, id, key string }
	for name, c := range map[string]struct {
		gateways []gateway
		want     []string
	}{
		"two keys":                      {[]gateway{{"a", "pi-1", "01", "k1"}, {"a", "pi-2", "02", "k2"}}, []string{"a@k1", "a@k2"}},
		"two keys, one gateway name":    {[]gateway{{"a", "pi", "01", "k1"}, {"a", "pi", "02", "k2"}}, []string{"a@k1", "a@k2"}},
		"one is partly at 0.10.0":       {[]gateway{{"a", "pi-1", "01", "k1"}, {"a", "pi-2", "01", ""}, {"a", "pi-3", "02", "k2"}}, []string{"a@k1", "a@k2"}},
		"standalone, without a name":    {[]gateway{{"default", "pi-1", "01", ""}, {"default", "pi-2", "02", ""}}, []string{"default@pi-1", "default@pi-2"}},
		"standalone, with a name":       {[]gateway{{"a", "pi-1", "01", ""}, {"a", "pi-2", "02", ""}}, []string{"a"}},
		"a key is being rotated":        {[]gateway{{"a", "pi-1", "01", "k1"}, {"a", "pi-2", "01", "k2"}}, []string{"a"}},
		"a site is started again":       {[]gateway{{"a", "pi-1", "01", "k1"}, {"a", "pi-2", "02", "k1"}}, []string{"a"}},
		"0.10.0, without a name":        {[]gateway{{"default", "pi-1", "01", ""}, {"default", "pi-2", "01", ""}}, []string{"default"}},
		"one key under different names": {[]gateway{{"a", "pi", "01", "k1"}, {"b", "pi", "02", "k1"}}, []string{"a", "b"}},
	} {
		var f Fleet
		oldest := start.Add(-time.Minute)
		for i, g := range c.gateways {
			r := report(g.site, g.name, 0)
			r.ID, r.SiteKey, r.Time, r.Delivery.DrainedUpTo = g.id, g.key, start, start
			if i == 0 || g.site != c.gateways[0].site {
				r.Delivery.DrainedUpTo = oldest
			}
			add(t, &f, r, 0)
		}
		v := f.View(start, "")
		isShared := strings.Contains(c.want[0], "@")
		var got []string
		for _, s := range v.Sites {
			got = append(got, s.Name)
			if s.Summary.Healthy == isShared || !s.UpTo.Equal(oldest) {
				t.Errorf("%s: %s has the summary %q, and is complete up to %v", name, s.Name, s.Summary.Text, s.UpTo)
			}
			if own := f.View(start, s.Name); len(own.Sites) != 1 || own.Sites[0].Name != s.Name {
				t.Errorf("%s: selecting %s gives %+v", name, s.Name, own.Sites)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got the sites %q, want %q", name, got, c.want)
		}
		if all := f.View(start, c.gateways[0].site); isShared && len(all.Sites) != len(c.want) {
			t.Errorf("%s: selecting the shared name gives %d sites, want all", name, len(all.Sites))
		}
	}
}

// The report that a gateway has sent before it joined a site is no second site.
func TestJoinedGatewayIsNoSecondSite(t *testing.T) {
	var f Fleet
	before, after := report("default", "pi", 0), report("default", "pi", 0)
	before.ID, before.NextSeconds = "01", 0
	after.ID, after.SiteKey, after.PreviousKeys = "02", "k1", []string{before.Key()}
	add(t, &f, before, 0)
	add(t, &f, after, time.Second)
	if v := f.View(start.Add(time.Second), ""); len(v.Sites) != 1 || !v.Summary.Healthy {
		t.Errorf("got %q with %d sites, want one healthy site", v.Summary.Text, len(v.Sites))
	}
}

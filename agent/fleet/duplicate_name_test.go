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

package fleet

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

var start = time.Unix(1_800_000_000, 0)

// report returns a gateway's report with the given backlog in the stream mqtt.
func report(site, gateway string, records int64) *api.Report {
	b := api.Backlog{Records: records, Bytes: 100 * records, OldestSeconds: 7500}
	if records == 0 {
		b.OldestSeconds = -1
	}
	return &api.Report{Version: api.ReportVersion, Site: site, Gateway: gateway, NextSeconds: 60,
		Backlog: b, Streams: []api.ReportStream{{Name: "mqtt", Backlog: b}}}
}

func add(t *testing.T, f *Fleet, r *api.Report, after time.Duration) {
	t.Helper()
	value, err := json.Marshal(r)
	await.NoError(t, err)
	f.Add(r.Key(), value, start.Add(after))
}

// states returns the state of each gateway, such as "a/g1 alive".
func states(v View) (all []string) {
	for _, g := range v.Gateways {
		all = append(all, g.Site+"/"+g.Name+" "+g.State)
	}
	return all
}

func TestStates(t *testing.T) {
	var f Fleet
	away := report("a", "g1", 0)
	away.Unreachable = []string{"g2", "g3", "unknown"}
	left := report("a", "g1", 0)
	left.Left, left.Unreachable = []string{"g2"}, []string{"g3"}
	stops := report("a", "g4", 0)
	stops.NextSeconds = 0

	add(t, &f, report("a", "g1", 0), 0)
	add(t, &f, report("a", "g2", 0), time.Second)
	add(t, &f, report("a", "g3", 0), time.Second)
	add(t, &f, stops, time.Second)
	add(t, &f, report("b", "g2", 0), time.Second)
	for _, step := range []struct {
		after time.Duration
		add   *api.Report
		want  []string
	}{
		{60 * time.Second, away, []string{"a/g1 alive", "a/g2 dead", "a/g3 dead", "a/g4 left", "b/g2 alive"}},
		{61 * time.Second, report("a", "g2", 0), []string{"a/g1 alive", "a/g2 alive", "a/g3 dead", "a/g4 left", "b/g2 alive"}},
		// Only g1 can't reach g2, which still reports.
		{120 * time.Second, away, []string{"a/g1 alive", "a/g2 alive", "a/g3 dead", "a/g4 left", "b/g2 alive"}},
		{150 * time.Second, left, []string{"a/g1 alive", "a/g2 left", "a/g3 dead", "a/g4 left", "b/g2 alive"}},
		{152 * time.Second, report("a", "g3", 0), []string{"a/g1 alive", "a/g2 left", "a/g3 alive", "a/g4 left", "b/g2 unresponsive"}},
	} {
		add(t, &f, step.add, step.after)
		if got := states(f.View(start.Add(step.after), "")); !slices.Equal(got, step.want) {
			t.Errorf("after %s: got %q, want %q", step.after, got, step.want)
		}
	}
	f.Add("b/g2", nil, start)
	if got := states(f.View(start, "")); slices.Contains(got, "b/g2 alive") || len(got) != 4 {
		t.Errorf("after the tombstone of b/g2: got %q", got)
	}
}

// The backlog of a gateway that has stopped reporting keeps aging. That of the other gateways may have been
// drained by now.
func TestAgeOfLastReport(t *testing.T) {
	for next, want := range map[int]float64{3600: 7500, 60: 7500 + 1800, 0: 7500 + 1800} {
		var f Fleet
		r := report("a", "g", 7)
		r.NextSeconds = next
		add(t, &f, r, 0)
		s := f.View(start.Add(30*time.Minute), "").Sites[0]
		if s.Backlog.OldestSeconds != want || s.Streams[0].Backlog.OldestSeconds != want {
			t.Errorf("next report within %d s: after half an hour the oldest record is %g s old, and %g s by its stream; want %g",
				next, s.Backlog.OldestSeconds, s.Streams[0].Backlog.OldestSeconds, want)
		}
	}
}

func TestInvalidReports(t *testing.T) {
	var f Fleet
	add(t, &f, report("a", "g", 0), 0)
	long := strings.Repeat("x", api.MaxNameBytes+1)
	withLedger := func(fields string) string {
		return `{"version":2,"site":"a","gateway":"g","delivery":{"logs":[{"log":"mqtt/0/5f0c2a91d3e4",` + fields + `}]}}`
	}
	for name, test := range map[string]struct{ key, value, want string }{
		"no JSON":           {"a/g", "{", "unexpected end of JSON input"},
		"other type":        {"a/g", `{"version":2,"site":7}`, "cannot unmarshal number"},
		"newer version":     {"a/g", `{"version":3,"site":{}}`, "version 3, but this binary supports only version 2"},
		"older version":     {"a/g", `{"version":1,"site":"a","gateway":"g"}`, "version 1, but this binary supports only version 2"},
		"other key":         {"a/g", `{"version":2,"site":"a","gateway":"h"}`, `a report from "a/h" has the wrong key`},
		"no name":           {"/", `{"version":2}`, "has the wrong key"},
		"negative":          {"a/g", `{"version":2,"site":"a","gateway":"g","backlog":{"records":-1}}`, "a number is negative"},
		"large":             {"a/g", `{"version":2,"site":"a","gateway":"g","streams":[{"backlog":{"bytes":2000000000000000000}}]}`, "too large"},
		"negative rate":     {"a/g", `{"version":2,"site":"a","gateway":"g","rates":{"drained":-0.1}}`, "a rate is negative"},
		"infinite rate":     {"a/g", `{"version":2,"site":"a","gateway":"g","rates":{"received":1e308}}`, "a rate is negative or too large"},
		"hot":               {"a/g", `{"version":2,"site":"a","gateway":"g","celsius":1e308}`, "the temperature is too large"},
		"interval too long": {"a/g", `{"version":2,"site":"a","gateway":"g","next_seconds":86401}`, "next_seconds is 86401"},
		"long id":           {"a/g", `{"version":2,"site":"a","gateway":"g","id":"` + long + `"}`, "longer than 255 bytes"},
		"long topic":        {"a/g", withLedger(`"destinations":[{"topic":"` + long + `"}]`), "a name that is too long"},
		"long branch":       {"a/g", withLedger(`"branches":[{"name":"` + long + `"}]`), "a name that is too long"},
		"long reason":       {"a/g", withLedger(`"omissions":[{"reason":"` + long + `"}]`), "a name that is too long"},
		"long ledger":       {"a/g", withLedger(`"omissions":[{}` + strings.Repeat(",{}", maxLedgerEntries) + `]`), "too many entries"},
		"giant":             {"a/g", strings.Repeat(" ", api.MaxReportBytes+1), "exceeds the limit of 64KiB"},
	} {
		t.Run(name, func(t *testing.T) {
			f.Add(test.key, []byte(test.value), start)
			f.Add(test.key, []byte(test.value), start)
			v := f.View(start, "")
			if len(v.Problems) != 1 || v.Problems[0].Code != "REPORTS_UNREAD" {
				t.Fatalf("got problems %+v, want REPORTS_UNREAD", v.Problems)
			}
			a := v.Problems[0].Gateways[0]
			if a.Site+"/"+a.Name != test.key || !strings.Contains(a.Details[0], "2 reports") || !strings.Contains(a.Details[0], test.want) {
				t.Errorf("got %+v, want 2 records of %s with %q", a, test.key, test.want)
			}
			if len(v.Gateways) != 1 || v.Gateways[0].Report == nil {
				t.Errorf("got %+v, want the gateway with its last valid report", v.Gateways)
			}
			f.Add(test.key, nil, start)
			add(t, &f, report("a", "g", 0), 0)
			if v := f.View(start, ""); len(v.Problems) > 0 {
				t.Errorf("after a valid report: got problems %+v", v.Problems)
			}
		})
	}
}

// limit lowers a package-level limit for the duration of a test.
func limit(t *testing.T, of *int, to int) {
	before := *of
	*of = to
	t.Cleanup(func() { *of = before })
}

// TestUnreadIsNeverSafe checks that healthy gateways are not summarized as healthy while records are unread,
// for whatever reason.
func TestUnreadIsNeverSafe(t *testing.T) {
	for name, test := range map[string]struct {
		gateways, bytes int
		then            func(*Fleet)
		code            api.Code
	}{
		"too many gateways": {9, maxReports, func(*Fleet) {}, api.ReportsUnread},
		"too many bytes":    {10, 3000, func(*Fleet) {}, api.ReportsUnread},
		"a newer report":    {10, maxReports, func(f *Fleet) { f.Add("a/new", []byte(`{"version":2}`), start) }, api.ReportsUnread},
		"a damaged batch":   {10, maxReports, func(f *Fleet) { f.AddInvalid("cistern.status/0", errors.New("CRC"), start) }, api.ReportsUnread},
		"too many invalid": {10, maxReports, func(f *Fleet) {
			for i := range maxInvalid + 1 {
				f.Add(fmt.Sprint("x/", i), []byte("x"), start)
			}
		}, api.ReportsUnread},
	} {
		t.Run(name, func(t *testing.T) {
			limit(t, &maxGateways, test.gateways)
			limit(t, &maxReports, test.bytes)
			var f Fleet
			for i := range 10 {
				add(t, &f, report("a", fmt.Sprint(i), 0), 0)
			}
			test.then(&f)
			for _, site := range []string{"", "a"} {
				v := f.View(start, site)
				if index(v.Problems, test.code) < 0 {
					t.Errorf("site %q: got the problems %+v, want %s", site, v.Problems, test.code)
				}
				if v.Summary.Healthy || v.Sites[0].Summary.Healthy {
					t.Errorf("site %q: got %+v and the row %+v, want neither to be healthy", site, v.Summary, v.Sites[0].Summary)
				}
				if !strings.HasSuffix(v.Summary.Text, "The state is not fully known.") {
					t.Errorf("site %q: %q does not say that the state is not fully known", site, v.Summary.Text)
				}
			}
		})
	}
}

// TestSites checks the order of the sites, and that the web UI receives the same amount of data however many
// there are.
func TestSites(t *testing.T) {
	var f Fleet
	for i := range 3000 {
		r := report(fmt.Sprintf("plant-%03d", i/3), fmt.Sprint("g", i%3), 0)
		switch {
		case i == 2999:
			r.Warnings = warnings(api.DiskFull)
		case i > 1500:
			r.Warnings = warnings(api.DiskFailing)
		}
		add(t, &f, r, 0)
	}
	v := f.View(start, "")
	v.Shorten("", 20)
	gotFields := map[string]any{"first": v.Sites[0].Name, "second": v.Sites[1].Name, "more sites": v.MoreSites, "gateways": v.Total.Gateways}
	wantFields := map[string]any{"first": "plant-999", "second": "plant-500", "more sites": 980, "gateways": 3000}
	if diff := cmp.Diff(wantFields, gotFields); diff != "" {
		t.Errorf("shortened view (-want +got):\n%s", diff)
	}
	if len(mustMarshal(t, v)) > 12_000 {
		t.Errorf("the view has %d bytes, want at most 12,000", len(mustMarshal(t, v)))
	}
	if want := "500 of 1,000 sites need attention. Nothing is lost."; v.Summary.Text != want {
		t.Errorf("got %q, want %q", v.Summary.Text, want)
	}
	v = f.View(start, "")
	if v.Shorten("FULL", 20); len(v.Sites) != 1 {
		t.Errorf("the filter finds %+v", v.Sites)
	}
	v = f.View(start, "plant-007")
	if v.Shorten("", 20); len(v.Gateways) != 3 || !v.Summary.Healthy {
		t.Errorf("the view of one site is %+v", v)
	}
}

// Large reports use no more memory than maxReports, and a tombstone frees it again.
func TestLargeReports(t *testing.T) {
	limit(t, &maxReports, 1<<20)
	var f Fleet
	large := func(name string) *api.Report {
		r := report("a", name, 0)
		r.Software = strings.Repeat("x", api.MaxReportBytes/2)
		return r
	}
	room := 2 * maxReports / api.MaxReportBytes
	for i := range room {
		add(t, &f, large(fmt.Sprint(i)), 0)
	}
	stored := len(f.View(start, "").Gateways)
	if stored < room*9/10 || stored >= room || f.bytes > maxReports {
		t.Fatalf("got %d of %d large reports with %d bytes", stored, room, f.bytes)
	}
	f.Add("a/0", nil, start)
	add(t, &f, large("new"), 0)
	if got := states(f.View(start, "")); len(got) != stored || !slices.Contains(got, "a/new alive") {
		t.Errorf("after a tombstone: got %d gateways, want %d with a/new", len(got), stored)
	}
}

// TestHostileReports checks that a client that writes to the topic can't make the view unusable for
// operators.
func TestHostileReports(t *testing.T) {
	var f Fleet
	for i := range 100 {
		r := report("a", fmt.Sprint("g", i), maxCount)
		r.Backlog.Bytes, r.Rates.Drained, r.Streams = maxCount, 5e-324, nil
		for n := range 300 {
			r.Streams = append(r.Streams, api.ReportStream{Name: fmt.Sprint("s", i, "-", n)})
			r.Warnings = append(r.Warnings, api.ActiveWarning{Warning: api.Warning{Code: api.Code(fmt.Sprint(i, "-", n))}})
			r.Unreachable = append(r.Unreachable, fmt.Sprint("x", n))
		}
		f.Add(r.Key(), mustMarshal(t, r), start)
	}
	v := f.View(start, "")
	if len(mustMarshal(t, v)) == 0 || v.Sites[0].Backlog.Bytes != 100*maxCount {
		t.Errorf("the sum of the backlogs is %d", v.Sites[0].Backlog.Bytes)
	}
	if len(v.Problems) != 1 || v.Problems[0].Code != api.ReportsUnread {
		t.Errorf("got %d problems, want one for all unknown codes", len(v.Problems))
	}
	if got, most := len(v.Sites[0].Streams), 100*api.MaxReportStreams; got != most {
		t.Errorf("got %d streams, want %d", got, most)
	}
}

func mustMarshal(t *testing.T, v any) []byte {
	t.Helper()
	b, err := json.Marshal(v)
	await.NoError(t, err)
	return b
}

// BenchmarkFleet reads the reports of 100,000 gateways and builds the view for the web UI.
func BenchmarkFleet(b *testing.B) {
	for b.Loop() {
		var f Fleet
		for i := range 100_000 {
			r := report(fmt.Sprint("plant-", i/3), fmt.Sprint("g", i%3), 0)
			value, _ := json.Marshal(r)
			f.Add(r.Key(), value, start)
		}
		began := time.Now()
		v := f.View(start, "")
		v.Shorten("", 20)
		b.ReportMetric(time.Since(began).Seconds(), "s/view")
	}
}

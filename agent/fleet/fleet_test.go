package fleet

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/status"
	"cistern/gossip/await"
)

var start = time.Unix(1_800_000_000, 0)

// report returns a report of a gateway with this backlog, which is of the stream mqtt.
func report(site, gateway string, records int64) *status.Report {
	b := status.Backlog{Records: records, Bytes: 100 * records, OldestSeconds: 7500}
	if records == 0 {
		b.OldestSeconds = -1
	}
	return &status.Report{Version: status.ReportVersion, Site: site, Gateway: gateway, NextSeconds: 60,
		Backlog: b, Streams: []status.ReportStream{{Name: "mqtt", Backlog: b}}}
}

func add(t *testing.T, f *Fleet, r *status.Report, after time.Duration) {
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
	away.Away = []string{"g2", "g3", "unknown"}
	left := report("a", "g1", 0)
	left.Left, left.Away = []string{"g2"}, []string{"g3"}
	stops := report("a", "g4", 0)
	stops.NextSeconds = 0

	add(t, &f, report("a", "g1", 0), 0)
	add(t, &f, report("a", "g2", 0), time.Second)
	add(t, &f, report("a", "g3", 0), time.Second)
	add(t, &f, stops, time.Second)
	add(t, &f, report("b", "g2", 0), time.Second)
	for _, step := range []struct {
		after time.Duration
		add   *status.Report
		want  []string
	}{
		{60 * time.Second, away, []string{"a/g1 alive", "a/g2 dead", "a/g3 dead", "a/g4 left", "b/g2 alive"}},
		{61 * time.Second, report("a", "g2", 0), []string{"a/g1 alive", "a/g2 alive", "a/g3 dead", "a/g4 left", "b/g2 alive"}},
		// Only g1 can't reach g2, which still reports.
		{120 * time.Second, away, []string{"a/g1 alive", "a/g2 alive", "a/g3 dead", "a/g4 left", "b/g2 alive"}},
		{180 * time.Second, left, []string{"a/g1 alive", "a/g2 left", "a/g3 dead", "a/g4 left", "b/g2 alive"}},
		{182 * time.Second, report("a", "g3", 0), []string{"a/g1 alive", "a/g2 left", "a/g3 alive", "a/g4 left", "b/g2 silent"}},
	} {
		add(t, &f, step.add, step.after)
		if got := states(f.View(start.Add(step.after), nil)); !slices.Equal(got, step.want) {
			t.Errorf("after %s: got %q, want %q", step.after, got, step.want)
		}
	}
	f.Add("b/g2", nil, start)
	if got := states(f.View(start, nil)); slices.Contains(got, "b/g2 alive") || len(got) != 4 {
		t.Errorf("after the tombstone of b/g2: got %q", got)
	}
}

// The records of a gateway that reports no more grow older. Those of the others may be at the centre by now.
func TestAgeOfLastReport(t *testing.T) {
	for next, want := range map[int]float64{3600: 7500, 60: 7500 + 1800, 0: 7500 + 1800} {
		var f Fleet
		r := report("a", "g", 7)
		r.NextSeconds = next
		add(t, &f, r, 0)
		s := f.View(start.Add(30*time.Minute), nil).Sites[0]
		if s.Backlog.OldestSeconds != want || s.Streams[0].Backlog.OldestSeconds != want {
			t.Errorf("next report within %d s: after half an hour the oldest record is %g s old, and %g s by its stream; want %g",
				next, s.Backlog.OldestSeconds, s.Streams[0].Backlog.OldestSeconds, want)
		}
	}
}

func TestInvalidReports(t *testing.T) {
	var f Fleet
	add(t, &f, report("a", "g", 0), 0)
	for name, test := range map[string]struct{ key, value, want string }{
		"no JSON":        {"a/g", "{", "unexpected end of JSON input"},
		"other type":     {"a/g", `{"version":1,"site":7}`, "cannot unmarshal number"},
		"other version":  {"a/g", `{"version":2,"site":{}}`, "version 2, this program knows only version 1"},
		"other key":      {"a/g", `{"version":1,"site":"a","gateway":"h"}`, `a report of "a/h" under another key`},
		"no name":        {"/", `{"version":1}`, "under another key"},
		"negative":       {"a/g", `{"version":1,"site":"a","gateway":"g","backlog":{"records":-1}}`, "a number is negative"},
		"large":          {"a/g", `{"version":1,"site":"a","gateway":"g","streams":[{"backlog":{"bytes":2000000000000000000}}]}`, "too large"},
		"negative rate":  {"a/g", `{"version":1,"site":"a","gateway":"g","rates":{"drained":-0.1}}`, "a rate is negative"},
		"infinite rate":  {"a/g", `{"version":1,"site":"a","gateway":"g","rates":{"received":1e308}}`, "a rate is negative or too large"},
		"hot":            {"a/g", `{"version":1,"site":"a","gateway":"g","celsius":1e308}`, "a temperature, is too large"},
		"later next one": {"a/g", `{"version":1,"site":"a","gateway":"g","next_seconds":86401}`, "next_seconds is 86401"},
		"giant":          {"a/g", strings.Repeat(" ", status.ReportBytesMax+1), "at most 64K are accepted"},
	} {
		t.Run(name, func(t *testing.T) {
			f.Add(test.key, []byte(test.value), start)
			f.Add(test.key, []byte(test.value), start)
			v := f.View(start, nil)
			if len(v.Problems) != 1 || v.Problems[0].Code != "REPORT_INVALID" {
				t.Fatalf("got problems %+v, want REPORT_INVALID", v.Problems)
			}
			a := v.Problems[0].Gateways[0]
			if a.Site+"/"+a.Name != test.key || !strings.HasPrefix(a.Detail, "2 records: ") || !strings.Contains(a.Detail, test.want) {
				t.Errorf("got %+v, want 2 records of %s with %q", a, test.key, test.want)
			}
			if len(v.Gateways) != 1 || v.Gateways[0].Report == nil {
				t.Errorf("got %+v, want the gateway with its last valid report", v.Gateways)
			}
			f.Add(test.key, nil, start)
			add(t, &f, report("a", "g", 0), 0)
			if v := f.View(start, nil); len(v.Problems) > 0 {
				t.Errorf("after a valid report: got problems %+v", v.Problems)
			}
		})
	}
}

func TestLimits(t *testing.T) {
	var f Fleet
	for i := range GatewaysMax + 1 {
		add(t, &f, report("a", fmt.Sprint(i), 0), 0)
	}
	for i := range invalidMax + 2 {
		f.Add(fmt.Sprint("x/", i), []byte("x"), start)
	}
	v := f.View(start, nil)
	if len(v.Gateways) != GatewaysMax || len(v.Problems) != 1 || len(v.Problems[0].Gateways) != invalidMax+1 {
		t.Fatalf("got %d gateways, %d problems", len(v.Gateways), len(v.Problems))
	}
	if last := v.Problems[0].Gateways[invalidMax].Detail; !strings.HasPrefix(last, "3 records beyond the limits") {
		t.Errorf("got %q", last)
	}
}

// Large reports take no more memory than reportsMax. A tombstone makes room again.
func TestLargeReports(t *testing.T) {
	var f Fleet
	large := func(name string) *status.Report {
		r := report("a", name, 0)
		r.Software = strings.Repeat("x", status.ReportBytesMax/2)
		return r
	}
	const room = 2 * reportsMax / status.ReportBytesMax
	for i := range room {
		add(t, &f, large(fmt.Sprint(i)), 0)
	}
	stored := len(f.View(start, nil).Gateways)
	if stored < room*9/10 || stored >= room || f.bytes > reportsMax {
		t.Fatalf("got %d of %d large reports with %d bytes", stored, room, f.bytes)
	}
	f.Add("a/0", nil, start)
	add(t, &f, large("new"), 0)
	if got := states(f.View(start, nil)); len(got) != stored || !slices.Contains(got, "a/new alive") {
		t.Errorf("after a tombstone: got %d gateways, want %d with a/new", len(got), stored)
	}
}

// TestHostileReports checks that a program that writes to the topic can't take the view from the operators.
func TestHostileReports(t *testing.T) {
	var f Fleet
	for i := range GatewaysMax / 100 {
		r := report("a", fmt.Sprint("g", i), countMax)
		r.Backlog.Bytes, r.Rates.Drained, r.Streams = countMax, 5e-324, nil
		for n := range 300 {
			r.Streams = append(r.Streams, status.ReportStream{Name: fmt.Sprint("s", i, "-", n)})
			r.Warnings = append(r.Warnings, status.ActiveWarning{Warning: status.Warning{Code: status.Code(fmt.Sprint(i, "-", n))}})
			r.Away = append(r.Away, fmt.Sprint("x", n))
		}
		f.Add(r.Key(), mustMarshal(t, r), start)
	}
	v := f.View(start, nil)
	if len(mustMarshal(t, v)) == 0 || v.Sites[0].Backlog.Bytes != GatewaysMax/100*countMax {
		t.Errorf("the sum of the backlogs is %d", v.Sites[0].Backlog.Bytes)
	}
	if got, most := len(v.Problems), GatewaysMax/100*status.ReportWarningsMax; got != most {
		t.Errorf("got %d problems, want %d", got, most)
	}
	if got, most := len(v.Sites[0].Streams), GatewaysMax/100*status.ReportStreamsMax; got != most {
		t.Errorf("got %d streams, want %d", got, most)
	}
}

func mustMarshal(t *testing.T, v any) []byte {
	t.Helper()
	b, err := json.Marshal(v)
	await.NoError(t, err)
	return b
}

func TestHistory(t *testing.T) {
	var f Fleet
	add(t, &f, report("a", "g1", 10), 0)
	add(t, &f, report("b", "g1", 5), 0)
	add(t, &f, report("a", "g1", 20), 3*HistoryStep)
	add(t, &f, report("a", "g2", 100), 3*HistoryStep)
	away := report("a", "g1", 120)
	away.Away = []string{"g2"}
	add(t, &f, away, 4*HistoryStep) // it leads the partitions of g2 now
	for name, want := range map[[2]string][]int64{
		{}:            {15, 15, 15, 125, 125},
		{"a", ""}:     {10, 10, 10, 120, 120},
		{"b", "mqtt"}: {5, 5, 5, 5, 5},
		{"b", "none"}: {0, 0, 0, 0, 0},
	} {
		got := f.History(name[0], name[1])
		if !reflect.DeepEqual(got.Records, want) || got.Bytes[0] != 100*want[0] {
			t.Errorf("%q: got %+v, want records %d", name, got, want)
		}
		if last := len(got.Times) - 1; !slices.IsSorted(got.Times) || got.Times[last] != start.Add(4*HistoryStep).Unix() {
			t.Errorf("%q: got times %d", name, got.Times)
		}
	}
	add(t, &f, report("a", "g1", 7), 48*time.Hour)
	got := f.History("a", "")
	if len(got.Times) != HistoryPoints || got.Records[0] != 120 || got.Records[HistoryPoints-1] != 7 {
		t.Errorf("after two days: got %d points, %d to %d records", len(got.Times), got.Records[0], got.Records[HistoryPoints-1])
	}
}

// Anybody who may write reports can forge their advice. It is never shown as the advice of this program.
func TestReportedAdvice(t *testing.T) {
	r := &status.Report{}
	for _, code := range []status.Code{status.CardWorn, "UNKNOWN"} {
		r.Warnings = append(r.Warnings, status.ActiveWarning{Warning: status.Warning{Code: code, Advice: "Run evil."}})
	}
	got := map[status.Code]string{}
	for _, p := range NewView(time.Now(), []Gateway{{Site: "a", Name: "g", State: Alive, Report: r}}).Problems {
		got[p.Code] = p.Advice
	}
	if got[status.CardWorn] != status.CardWorn.Warning().Advice || !strings.HasSuffix(got["UNKNOWN"], "Its report says: Run evil.") {
		t.Errorf("got %q", got)
	}
}

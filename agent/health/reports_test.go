package health

import (
	"encoding/json"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/fleet"
	"cistern/agent/health/digest"
	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
)

type standaloneSite struct{ Site }

func (standaloneSite) ID() string         { return "" }
func (standaloneSite) IsStandalone() bool { return true }

// newReporter returns the reporter of a gateway with only a journal.
func newReporter(t *testing.T) *Reporter {
	t.Helper()
	c := config.Default()
	c.Gateway.Name = "g"
	store, err := segstore.Open(segstore.Config{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	records := ingest.New(ingest.Config{Store: store})
	t.Cleanup(func() { records.Close(); store.Close() })
	return New(Config{Incidents: new(incident.Recorder), File: &c, Site: standaloneSite{}, Store: store, Records: records, Metrics: metrics.NewSet()})
}

// TestSendsFor checks that the first gateway with an uplink sends the reports of gateways without one.
func TestSendsFor(t *testing.T) {
	for _, test := range []struct {
		members string // name, state, uplink; * is this gateway
		other   string // the uplink of the other gateway
		want    bool
	}{
		{"*a:alive:up b:alive:down", "down", true},
		{"*a:alive:up b:alive:up", "up", false},
		{"a:alive:down *b:alive:up c:alive:up", "down", true},
		{"a:alive:up *b:alive:up c:alive:none", "none", false},
		{"a:dead:up *b:alive:up c:alive:none", "none", true},
	} {
		d := &api.Document{Site: &api.Site{}}
		for _, text := range strings.Fields(test.members) {
			name, isSelf := strings.CutPrefix(text, "*")
			parts := strings.Split(name, ":")
			m := api.Member{Name: parts[0], Self: isSelf, State: parts[1]}
			m.Uplink = parts[2]
			d.Site.Members = append(d.Site.Members, m)
		}
		if got := sendsFor(d, report{uplink: test.other}); got != test.want {
			t.Errorf("%s, for one with uplink %s: got %v, want %v", test.members, test.other, got, test.want)
		}
	}
}

// A report is due after the interval, and immediately when a warning is raised or cleared or the uplink comes
// up. Flapping warnings trigger at most reportsPerMinute reports.
func TestReportIsDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(Config{File: new(config.Config), Metrics: metrics.NewSet()}).Reports
		start := time.Now()
		due := func(want time.Duration) {
			t.Helper()
			if !r.await(t.Context(), time.Hour) || time.Since(start) != want {
				t.Errorf("a report is due after %s, want %s", time.Since(start), want)
			}
		}
		d := &api.Document{}
		flap := func() {
			d.Health = append(d.Health, api.ActiveWarning{Warning: api.Warning{Code: "X"}})
			r.check(d)
		}
		due(time.Hour)
		d.Uplink.State = status.UplinkConnecting
		r.check(d)
		due(2 * time.Hour)
		d.Uplink.State = status.UplinkUp
		r.check(d)
		due(2 * time.Hour)
		r.check(d)
		due(3 * time.Hour)
		for range reportsPerMinute - 1 {
			flap()
			due(3 * time.Hour)
		}
		flap()
		due(3 * time.Hour)
		flap()
		due(3*time.Hour + time.Minute)

		// The report that fetches the time is exempt.
		r.cfg.Poster = struct{ drain.Poster }{}
		r.latest = slices.Repeat([]time.Time{time.Now()}, reportsPerMinute)
		flap()
		time.AfterFunc(time.Second, r.SendFirst)
		due(3*time.Hour + time.Minute + time.Second)

		// So is the outcome of a change.
		start = time.Now()
		d.SiteConfig = &api.SiteConfigState{Changes: []configdata.Outcome{{Revision: 1, State: configdata.Committed}}}
		r.check(d)
		due(0)

		// So are the regular ones.
		start = time.Now()
		flap()
		if !r.await(t.Context(), time.Second) || time.Since(start) != time.Second {
			t.Errorf("a regular report is due after %s, want 1s", time.Since(start))
		}
	})
}

// The upstream shows a gateway as dead only if its report has the same ID as those of the gateways that can't
// reach it.
func TestNewIDIsReported(t *testing.T) {
	d := &api.Document{}
	d.Uplink.State, d.Gateway.ID = status.UplinkUp, "its own"
	before := fingerprintOf(d)
	d.Gateway.ID = "the site's"
	if fingerprintOf(d) == before {
		t.Error("a site that forms after the uplink is up does not trigger a report")
	}
}

// The first record held up by a paused drain is reported immediately, because until then all records appear
// to be upstream.
func TestFirstBacklogRecordIsReported(t *testing.T) {
	idle, waiting := &api.Document{Streams: []api.Stream{{}}}, &api.Document{Streams: []api.Stream{{Backlog: api.Backlog{Records: 1}}}}
	if fingerprintOf(idle) != fingerprintOf(waiting) {
		t.Error("a backlog without a warning triggers a report")
	}
	for _, d := range []*api.Document{idle, waiting} {
		d.Health = []api.ActiveWarning{{Warning: api.DrainPaused.Warning()}}
	}
	if fingerprintOf(idle) == fingerprintOf(waiting) {
		t.Error("the first record of a paused drain does not trigger a report")
	}
}

// The last day's backlog history survives a restart.
func TestReportHistory(t *testing.T) {
	window := reportsWindow
	reportsWindow = 0
	t.Cleanup(func() { reportsWindow = window })
	a := newReporter(t)
	now := time.Now().Truncate(fleet.HistoryStep).Add(-30 * time.Second) // no report is on the boundary of two slots
	for i := range 40 {
		r := digest.NewReport(&api.Document{Gateway: api.Gateway{Name: "g", Site: "default"}}, time.Minute)
		r.Backlog.Records = int64(i)
		value, err := json.Marshal(r)
		if err != nil {
			t.Fatal(err)
		}
		a.Reports.store(t.Context(), now.Add(time.Duration(i-39)*time.Minute), []report{{gateway: "g", uplink: "up", value: value}})
		await.True(t, func() bool { return a.store.Log(statusPartition).HighWatermark() == int64(i)+1 }, "%d stored reports", i+1)
	}
	records, source := 0, tail.Source{Store: a.store, Image: metadata.NewImage}
	err := source.Tail(t.Context(), api.TailQuery{Filter: "#", Beginning: true, Stream: metadata.StatusStream}, func(*api.TailRecord) error { records++; return nil })
	if records != 40 || err != nil {
		t.Errorf("a tail has %d reports, %v; want 40", records, err)
	}
	restarted := New(a.cfg).Reports
	restarted.loadHistory(now)
	h := restarted.fleet.History(now, "")
	known := slices.DeleteFunc(h.Records, func(n *int64) bool { return n == nil })
	if len(known) < 7 || *known[0] > 4 || *known[len(known)-1] < 34 {
		t.Errorf("the history after a restart has %d points: %+v", len(known), h)
	}
}

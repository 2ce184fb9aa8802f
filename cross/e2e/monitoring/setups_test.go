package monitoring

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/agent/health/digest"
	"cistern/bridge/status"
	"cistern/cross/internal/rig/rigtest"
	"cistern/firmware/hardware"
	"cistern/gossip/base/metric"
)

// These tests give Prometheus what the real exporters write about the following gateways, once a minute:
//
//   - plant/g1, g2 and g3 form a site. They replicate two partitions, which g1 and g2 lead.
//   - pump/g1 and far/g1 are standalone.
//
// If there are faults, they start in minute 1: plant/g3 and far/g1 die, and the drain of pump/g1 stops.
var gateways = []string{"plant/g1", "plant/g2", "plant/g3", "pump/g1", "far/g1"}

const minutes = 30

func isDead(gateway string, faults bool) bool {
	return faults && (gateway == "plant/g3" || gateway == "far/g1")
}

// document returns a gateway's status. Each gateway receives 2 messages per second, drains 1, and rejects a
// connection per minute. With faults, each replica has dropped 50 records since minute 10.
func document(gateway string, minute int64, faults bool) *api.Document {
	site, name, _ := strings.Cut(gateway, "/")
	d := &api.Document{
		Gateway: api.Gateway{Site: site, Name: name, ID: site + "-id"},
		MQTT:    api.MQTT{Clients: 7, Received: 120 * minute, ReceivedPerSecond: 2, ConnectsRejected: minute},
		Uplink:  status.Uplink{State: status.UplinkUp, Throughput: status.Throughput{Records: 60 * minute, RecordsPerSecond: 1, Bytes: 6000 * minute, BytesPerSecond: 100}},
		Process: api.Process{RSSBytes: 5e7},
		Board: &api.Board{DataOn: "mmcblk0", Report: hardware.Report{
			Temperatures: []hardware.Temperature{{Zone: "a", Celsius: 40}, {Zone: "b", Celsius: 55}},
			Disks:        []hardware.Disk{{Device: "mmcblk0", LifeA: 20, Recent: &hardware.WriteStats{Seconds: 86400, Bytes: 1e9}}},
		}},
	}
	d.Storage.BacklogBytes, d.Storage.CapacityBytes, d.Storage.Forecast = 25, 100, api.Forecast{State: api.ForecastSteady, Seconds: 9000}
	p := api.Partition{Backlog: api.Backlog{Records: 100, OldestSeconds: 40}}
	if faults && minute >= 10 {
		p.Dropped = 50
	}
	d.Streams = []api.Stream{{Name: "mqtt", Partitions: []api.Partition{p}}}
	if site == "plant" {
		joinSite(d, faults)
	}
	if faults && site == "pump" {
		d.Health, d.Storage.Forecast.State = []api.ActiveWarning{{Warning: api.DrainStopped.Warning()}}, api.ForecastFilling
	}
	return d
}

func joinSite(d *api.Document, faults bool) {
	all, inSync := []string{"g1", "g2", "g3"}, 3
	d.Site = &api.Site{Formed: true}
	for _, name := range all {
		d.Site.Members = append(d.Site.Members, api.Member{Name: name, Self: name == d.Gateway.Name, State: api.MemberAlive})
	}
	if faults {
		d.Site.Members[2].State, inSync = api.MemberDead, 2
		about := api.Subject{About: []string{"g3"}}
		d.Health = []api.ActiveWarning{{Warning: api.GatewayDown.Warning(), Subject: about}, {Warning: api.UnderReplicated.Warning(), Subject: about}}
	}
	s := &d.Streams[0]
	s.Partitions = append(s.Partitions, s.Partitions[0])
	for i := range s.Partitions {
		s.Partitions[i].Partition = int32(i)
		s.Partitions[i].Replication = api.Replication{Leader: all[i], Replicas: all, ISR: all[:inSync], UnderReplicated: faults}
	}
	if faults { // a third partition has no leader
		s.Partitions = append(s.Partitions, api.Partition{Partition: 2, Backlog: api.Backlog{OldestSeconds: -1}, Replication: api.Replication{Replicas: all[:2], ISR: all[:2]}})
	}
}

// setup is a Prometheus configuration, as in docs/guides/monitor.md.
type setup struct {
	direct []string // the targets of the job cistern
	fleet  bool     // it has the job cistern-fleet
	suffix string   // makes the site label of the job cistern differ from the configured name
}

var setups = map[string]setup{
	"gateways":               {direct: gateways},
	"fleet":                  {fleet: true},
	"both":                   {direct: gateways, fleet: true},
	"both, other site label": {direct: gateways, fleet: true, suffix: "-7"},
	"both, some gateways":    {direct: []string{"plant/g1", "pump/g1"}, fleet: true},
}

// scrapeAll returns what Prometheus has after the given number of minutes.
func (s setup) scrapeAll(t *testing.T, faults bool) storage.Queryable {
	t.Helper()
	var reports fleet.Fleet
	db := scrapes{}
	for minute := range int64(minutes + 1) {
		now, faults := time.Unix(60*minute, 0), faults && minute > 0
		for _, gateway := range gateways {
			site, _, _ := strings.Cut(gateway, "/")
			target := map[string]string{"job": "cistern", "site": site + s.suffix, "instance": gateway + ":8443"}
			text := bytes.NewBufferString("up 0\n")
			if d := document(gateway, minute, faults); !isDead(gateway, faults) {
				report := digest.NewReport(d, time.Minute)
				value, err := json.Marshal(report)
				rigtest.Must(t, err)
				reports.Add(report.Key(), value, now)

				text = bytes.NewBufferString("up 1\n")
				counters := metrics.NewSet()
				metric.Counter(counters, "cistern_mqtt_connects_rejected_total", "", "reason", "not_authorized").Set(uint64(minute))
				rigtest.Must(t, admin.WriteMetrics(text, d, counters))
				fmt.Fprintln(text, "process_resident_memory_bytes", d.Process.RSSBytes) // replaces that of the test
			}
			if slices.Contains(s.direct, gateway) {
				db.add(t, now, text.String(), target)
			}
		}
		if s.fleet {
			text, view := bytes.NewBufferString("up 1\n"), reports.View(now, "")
			view.WriteMetrics(text)
			db.add(t, now, text.String(), map[string]string{"job": "cistern-fleet", "instance": "localhost:8080"})
		}
	}
	return db.queryable()
}

// scrapes holds series by their labels.
type scrapes map[string]*promql.Series

func (s scrapes) queryable() storage.Queryable {
	var all []promql.Series
	for _, series := range s {
		all = append(all, *series)
	}
	return queryable(all)
}

// add stores a scrape with the labels of its target, and relabels it as the documented configuration does.
func (s scrapes) add(t *testing.T, at time.Time, text string, target map[string]string) {
	t.Helper()
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "#") || strings.HasPrefix(line, "go_") {
			continue
		}
		space := strings.LastIndexByte(line, ' ')
		own, err := language.ParseMetric(line[:space])
		rigtest.Must(t, err)
		value, err := strconv.ParseFloat(strings.TrimSpace(line[space:]), 64)
		rigtest.Must(t, err)
		b := labels.NewBuilder(own) // drops empty labels
		for name, value := range target {
			b.Set("exported_"+name, own.Get(name)).Set(name, value)
		}
		if gateway := own.Get("gateway"); gateway != "" {
			b.Set("instance", gateway)
		}
		key := b.Labels().String()
		if s[key] == nil {
			s[key] = &promql.Series{Metric: b.Labels()}
		}
		earlier := slices.DeleteFunc(s[key].Floats, func(p promql.FPoint) bool { return p.T == at.UnixMilli() })
		s[key].Floats = append(earlier, promql.FPoint{T: at.UnixMilli(), F: value})
	}
}

// shown returns the sorted values of a panel's queries at the end, with " | " between queries.
func shown(t *testing.T, db storage.Queryable, queries []string, site string) string {
	t.Helper()
	engine := promql.NewEngine(promql.EngineOpts{MaxSamples: 1e6, Timeout: time.Minute, Parser: language})
	var all []string
	for _, query := range queries {
		q, err := engine.NewInstantQuery(t.Context(), db, nil, strings.NewReplacer("$site", site, "$gateway", ".*").Replace(query), time.Unix(60*minutes, 0))
		rigtest.Must(t, err)
		samples, err := q.Exec(t.Context()).Vector()
		rigtest.Must(t, err)
		var values []string
		for _, s := range samples {
			values = append(values, strconv.FormatFloat(s.F, 'g', 4, 64))
		}
		q.Close()
		slices.Sort(values)
		all = append(all, strings.Join(values, " "))
	}
	return strings.TrimSpace(strings.Join(all, " | "))
}

func times(n int, value string) string { return strings.TrimSpace(strings.Repeat(value+" ", n)) }

// TestPanels checks the values of every panel in every setup.
func TestPanels(t *testing.T) {
	type values struct {
		healthy, faulty string
		withReports     string // replaces faulty with the fleet job, which has the last report of far/g1
	}
	want := map[string]values{
		"Errors":                      {"0", "1", "2"},
		"Warnings":                    {"0", "2", ""},
		"Unresponsive gateways":       {"0", "2", ""},
		"Lost or dropped in 24 h":     {"0", "150", ""},
		"Backlog":                     {"400 |", "300 |", "300 | 100"},
		"Oldest backlog record":       {"40", "40", "1840"},
		"Backlog by stream":           {"100 100 200 |", "100 200 |", "100 200 | 100"},
		"Messages in and out":         {"2 2 6 | 1 1 3", "2 4 | 1 2", ""},
		"Uplink":                      {times(5, "1"), times(3, "1"), ""},
		"Sent upstream":               {times(5, "100"), times(3, "100"), ""},
		"Disk used by the backlog":    {times(5, "0.25"), times(3, "0.25"), ""},
		"Time until the disk is full": {times(5, "9000"), times(3, "9000"), "7200 " + times(3, "9000")},
		"Replicas out of sync":        {"0 0 0", "0 2", ""},
		"Partitions without a leader": {"0 0 0", "0 1", ""},
		"Connected devices":           {times(5, "7"), times(3, "7"), ""},
		"Rejected connections":        {"15 5 5", "10 5", ""},
		"Flash wear":                  {times(5, "0.2"), times(3, "0.2"), ""},
		"Written to disk per day":     {times(5, "1e+09"), times(3, "1e+09"), ""},
		"Temperature":                 {times(5, "55"), times(3, "55"), ""},
		"Memory":                      {times(5, "5e+07"), times(3, "5e+07"), ""},
	}
	// A gateway lists the warnings that it observes, and `cistern fleet` lists the gateways that they are about.
	warnings := map[string]int{"gateways": 5, "fleet": 4, "both": 6, "both, other site label": 6, "both, some gateways": 4}
	panels := dashboardQueries(t)
	byReason := panels["Rejected connections"][1:]
	panels["Rejected connections"] = panels["Rejected connections"][:1]
	for name, s := range setups {
		t.Run(name, func(t *testing.T) {
			healthy, faulty := s.scrapeAll(t, false), s.scrapeAll(t, true)
			want := maps.Clone(want)
			want["Active warnings"] = values{"", times(warnings[name], "1"), ""}
			for title, queries := range panels {
				w, isTested := want[title]
				if strings.HasPrefix(title, "variable ") {
					continue
				}
				if s.fleet && w.withReports != "" {
					w.faulty = w.withReports
				}
				if got := shown(t, healthy, queries, ".*"); got != w.healthy || !isTested {
					t.Errorf("%s: got %q, want %q", title, got, w.healthy)
				}
				if got := shown(t, faulty, queries, ".*"); got != w.faulty {
					t.Errorf("%s, with faults: got %q, want %q", title, got, w.faulty)
				}
			}
			if got := shown(t, healthy, byReason, ".*"); len(s.direct) == len(gateways) && got != want["Rejected connections"].healthy {
				t.Errorf("rejected connections by reason: got %q", got)
			}
			for _, site := range []string{"plant", "plant" + s.suffix} { // either name selects the site
				if got := shown(t, healthy, panels["Backlog"], site); got != "200 |" || shown(t, healthy, panels["variable gateway"], site) == "" {
					t.Errorf("site %s: got the backlog %q, want 200, and gateways to choose from", site, got)
				}
			}
		})
	}
}

// TestAlertsFireOnce checks that a second job adds no alerts for the same fault.
func TestAlertsFireOnce(t *testing.T) {
	// Each gateway that Prometheus scrapes reports what it observes. CisternDiskFullSoon is for pump/g1, and with
	// reports also for far/g1.
	const direct = "CisternFailing:1 "
	const both = "CisternDiskFullSoon:2 " + direct + "CisternGatewayUnreachable:1 CisternSite:4 CisternSiteOffline:1"
	const reported = "CisternDiskFullSoon:2 CisternFailing:1 CisternSite:2 CisternSiteOffline:1"
	for name, want := range map[string]string{
		"gateways": "CisternDiskFullSoon:1 " + direct + "CisternGatewayUnreachable:2 CisternSite:4",
		"fleet":    reported, "both": both, "both, other site label": both, "both, some gateways": reported,
	} {
		t.Run(name, func(t *testing.T) {
			db := setups[name].scrapeAll(t, true)
			var got []string
			for alert, rule := range rules(t) {
				if n := len(firing(t, rule, db, minutes*time.Minute)); n > 0 {
					got = append(got, fmt.Sprintf("%s:%d", alert, n))
				}
			}
			if slices.Sort(got); strings.Join(got, " ") != want {
				t.Errorf("got  %s\nwant %s", strings.Join(got, " "), want)
			}
		})
	}
}

// TestSilentGateways checks every alert that fires at any time while only the fleet view is scraped. The gateways of
// a site report in turn, so they become overdue at different times.
func TestSilentGateways(t *testing.T) {
	const start, end = 20, 100 // minutes
	for name, c := range map[string]struct {
		interval int64 // minutes between reports
		silent   []string
		until    int64 // the minute in which they report again
		g3IsDead bool  // and the others say so
		want     string
	}{
		"uplink outage":                   {interval: 2, silent: gateways[:3], until: end, want: "CisternSiteOffline warning plant"},
		"uplink outage, rare reports":     {interval: 15, silent: gateways[:3], until: 90, want: "CisternSiteOffline warning plant"},
		"short uplink outage":             {interval: 2, silent: gateways[:3], until: start + 10},
		"standalone gateway":              {interval: 2, silent: []string{"pump/g1"}, until: end, want: "CisternSiteOffline warning pump"},
		"one gateway of a reporting site": {interval: 2, silent: []string{"plant/g3"}, until: end, want: "CisternGatewayUnresponsive critical plant/g3"},
		"one gateway, rare reports":       {interval: 15, silent: []string{"plant/g3"}, until: end, want: "CisternGatewayUnresponsive critical plant/g3"},
		"a dead gateway":                  {interval: 2, silent: []string{"plant/g3"}, until: end, g3IsDead: true, want: "CisternSite warning plant/g3, CisternSite warning plant/g3"}, // GATEWAY_DOWN and UNDER_REPLICATED
	} {
		t.Run(name, func(t *testing.T) {
			var reports fleet.Fleet
			db := scrapes{}
			for minute := range int64(end) {
				now := time.Unix(60*minute, 0)
				for i, gateway := range gateways {
					isDue := minute%c.interval == int64(i)*c.interval/3%c.interval
					isRetry := minute == c.until+int64(i) // a report that could not be sent follows when the gateway reconnects
					isSilent := slices.Contains(c.silent, gateway) && minute >= start && minute < c.until+int64(i)
					if isSilent || (!isDue && !isRetry) {
						continue
					}
					d := document(gateway, minute, c.g3IsDead && minute >= start && strings.HasPrefix(gateway, "plant/"))
					d.Storage.Forecast.Seconds = 30 * 86400 // the disk outlasts the outage
					report := digest.NewReport(d, time.Duration(c.interval)*time.Minute)
					value, err := json.Marshal(report)
					rigtest.Must(t, err)
					reports.Add(report.Key(), value, now)
				}
				var text strings.Builder
				view := reports.View(now, "")
				view.WriteMetrics(&text)
				db.add(t, now, text.String(), map[string]string{"job": "cistern-fleet", "instance": "localhost:8080"})
				db.markStale(now)
			}
			var fired []string
			for alert, rule := range rules(t) {
				for _, l := range firingBetween(t, rule, db.queryable(), start*time.Minute, (end-1)*time.Minute) {
					subject := strings.TrimSuffix(l.Get("site")+"/"+l.Get("gateway"), "/")
					fired = append(fired, alert+" "+rule.Labels["severity"]+" "+subject)
				}
			}
			if got := strings.Join(fired, ", "); got != c.want {
				t.Errorf("got the alerts %q, want %q", got, c.want)
			}
		})
	}
}

// markStale ends the series that the scrape at the given time did not have, as Prometheus does.
func (s scrapes) markStale(at time.Time) {
	for _, series := range s {
		if series.Floats[len(series.Floats)-1].T < at.UnixMilli() {
			series.Floats = append(series.Floats, promql.FPoint{T: at.UnixMilli(), F: math.Float64frombits(value.StaleNaN)})
		}
	}
}

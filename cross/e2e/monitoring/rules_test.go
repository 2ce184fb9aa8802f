package monitoring

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"

	"cistern/agent/api"
)

var language = parser.NewParser(parser.Options{})

// rules returns all alert rules by name. It fails if Prometheus would not load the file.
func rules(t *testing.T) map[string]rulefmt.Rule {
	t.Helper()
	file, errs := rulefmt.ParseFile("../../../docs/monitoring/alerts.yml", false, model.UTF8Validation, language, nil)
	if len(errs) > 0 {
		t.Fatal(errs)
	}
	all := map[string]rulefmt.Rule{}
	for _, group := range file.Groups {
		for _, rule := range group.Rules {
			all[rule.Alert] = rule
		}
	}
	return all
}

func TestRulesAreComplete(t *testing.T) {
	all := rules(t)
	for _, w := range api.Definitions {
		series := fmt.Sprintf("cistern_warning{code=%q,severity=%q,area=%q} 1x30", w.Code, w.Severity, w.Area)
		got, want := 0, 1
		if w.Severity == api.Info && w.Code != api.DiskDamaged {
			want = 0
		}
		for _, r := range all {
			got += len(firing(t, r, database(t, series), 20*time.Minute))
		}
		if got != want {
			t.Errorf("%s fires %d alerts, want %d", w.Code, got, want)
		}
	}
	for name, r := range all {
		severity := r.Labels["severity"]
		if severity != "critical" && severity != "warning" {
			t.Errorf("%s: got the severity %q, want critical or warning", name, severity)
		}
		if r.For == 0 {
			t.Errorf("%s: the rule has no time", name)
		}
		if r.Annotations["summary"] == "" {
			t.Errorf("%s: the rule has no summary", name)
		}
		if r.Annotations["description"] == "" {
			t.Errorf("%s: the rule has no description", name)
		}
	}
}

// TestAlerts evaluates rules as Prometheus does, on series with one sample per minute.
func TestAlerts(t *testing.T) {
	const up = `up{job="cistern",site="plant-7",instance="a:7614"} `
	const untilFull, filling = `cistern_storage_time_until_full_seconds{instance="a"} `, `cistern_storage_filling{instance="a"} `
	const minute, hour = time.Minute, time.Hour
	for name, c := range map[string]struct {
		alert  string
		series string // one per line
		at     time.Duration
		fires  bool
	}{
		"uplink down":                {"CisternUplink", `cistern_warning{severity="warning",area="uplink",instance="a"} 1x30`, 20 * minute, true},
		"uplink briefly down":        {"CisternUplink", `cistern_warning{severity="warning",area="uplink",instance="a"} 0x5 1x10 0x20`, 16 * minute, false},
		"drain stopped":              {"CisternFailing", `cistern_warning{severity="error",instance="a"} 1x30`, 10 * minute, true},
		"election":                   {"CisternFailing", `cistern_warning{severity="error",instance="a"} 0x5 1x2 0x20`, 8 * minute, false},
		"gateway gone":               {"CisternGatewayUnreachable", up + "1x5 0x30", 20 * minute, true},
		"gateway restarts":           {"CisternGatewayUnreachable", up + "1x5 0x3 1x30", 9 * minute, false},
		"an upgrade, then a rollout": {"CisternGatewayRestarts", `process_start_time_seconds{job="cistern",instance="a"} 1x10 2x5 3x30`, 30 * minute, false},
		"crash loop":                 {"CisternGatewayRestarts", `process_start_time_seconds{job="cistern",instance="a"} 1+1x60`, 20 * minute, true},
		"backlog grows":              {"CisternDiskFullSoon", untilFull + "200000-60x60\n" + filling + "1x60", hour, true},
		"backlog grows slowly":       {"CisternDiskFullSoon", untilFull + "3e7-60x60\n" + filling + "1x60", hour, false},
		"small disk, no backlog":     {"CisternDiskFullSoon", untilFull + "200000x60\n" + filling + "0x60", hour, false},
		"small disk, short outage":   {"CisternDiskFullSoon", untilFull + "200000x60\n" + filling + "0x50 1x10", hour, false},
	} {
		t.Run(name, func(t *testing.T) {
			if got := fires(t, rules(t)[c.alert], c.series, c.at); got != c.fires {
				t.Errorf("%s fires after %s: got %v, want %v", c.alert, c.at, got, c.fires)
			}
		})
	}
}

// fires reports whether the rule fires at the given time, that is, whether its expression had a result in
// every minute of the preceding rule.For.
func fires(t *testing.T, rule rulefmt.Rule, series string, at time.Duration) bool {
	t.Helper()
	return len(firing(t, rule, database(t, series), at)) == 1
}

// firing returns the labels of each alert that the rule fires at the given time.
func firing(t *testing.T, rule rulefmt.Rule, db storage.Queryable, at time.Duration) []labels.Labels {
	t.Helper()
	return firingBetween(t, rule, db, at, at)
}

// firingBetween returns the labels of each alert that the rule fires in any minute of a period.
func firingBetween(t *testing.T, rule rulefmt.Rule, db storage.Queryable, from, to time.Duration) (all []labels.Labels) {
	t.Helper()
	engine := promql.NewEngine(promql.EngineOpts{MaxSamples: 1e6, Timeout: time.Minute, Parser: language})
	start, end := time.Unix(0, 0).Add(from), time.Unix(0, 0).Add(to)
	q, err := engine.NewRangeQuery(context.Background(), db, nil, rule.Expr, start.Add(-time.Duration(rule.For)), end, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	defer q.Close()
	result, err := q.Exec(context.Background()).Matrix()
	if err != nil {
		t.Fatal(err)
	}
	steps := int(time.Duration(rule.For) / time.Minute)
	for _, s := range result {
		for i := steps; i < len(s.Floats); i++ {
			if hasNoGap := s.Floats[i].T-s.Floats[i-steps].T == time.Duration(rule.For).Milliseconds(); hasNoGap {
				all = append(all, s.Metric)
				break
			}
		}
	}
	return all
}

// database parses series in the notation of Prometheus's own tests, such as up{job="cistern"} 1x5 0x3.
func database(t *testing.T, text string) storage.Queryable {
	t.Helper()
	var all []promql.Series
	for line := range strings.Lines(text) {
		l, values, err := language.ParseSeriesDesc(strings.TrimSpace(line))
		if err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		s := promql.Series{Metric: l}
		for i, v := range values {
			s.Floats = append(s.Floats, promql.FPoint{T: int64(i) * time.Minute.Milliseconds(), F: v.Value})
		}
		all = append(all, s)
	}
	return queryable(all)
}

func queryable(all []promql.Series) storage.Queryable {
	return &storage.MockQueryable{MockQuerier: &storage.MockQuerier{
		SelectMockFunction: func(_ bool, _ *storage.SelectHints, matchers ...*labels.Matcher) storage.SeriesSet {
			found := &seriesSet{next: -1}
			for _, s := range all {
				if !slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return !m.Matches(s.Metric.Get(m.Name)) }) {
					found.all = append(found.all, promql.NewStorageSeries(s))
				}
			}
			return found
		},
	}}
}

// seriesSet implements storage.SeriesSet.
type seriesSet struct {
	all  []storage.Series
	next int
}

func (s *seriesSet) Next() bool                        { s.next++; return s.next < len(s.all) }
func (s *seriesSet) At() storage.Series                { return s.all[s.next] }
func (s *seriesSet) Err() error                        { return nil }
func (s *seriesSet) Warnings() annotations.Annotations { return nil }

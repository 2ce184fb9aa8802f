package monitoring

import (
	"encoding/json"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/promql/parser"
)

// targetLabels are the labels that Prometheus adds to all metrics of a gateway.
var targetLabels = []string{"job", "site", "instance"}

// documented returns the labels of all metrics in docs/metrics.md.
func documented(t *testing.T) map[string][]string {
	t.Helper()
	page, err := os.ReadFile("../../../docs/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	all := map[string][]string{"up": nil} // Prometheus makes this one
	for _, m := range regexp.MustCompile("(?m)^\\| `(\\w+)` \\| \\w+ \\|[^|]*\\|([^|]*)\\|").FindAllStringSubmatch(string(page), -1) {
		all[m[1]] = strings.Fields(strings.ReplaceAll(m[2], ",", " "))
	}
	if len(all) < 80 {
		t.Fatalf("found only %d metrics in docs/metrics.md", len(all))
	}
	return all
}

// dashboardQueries returns all queries of the dashboard by the title of their panel, and the selectors of its variables.
func dashboardQueries(t *testing.T) map[string][]string {
	t.Helper()
	text, err := os.ReadFile("../../../docs/monitoring/grafana.json")
	if err != nil {
		t.Fatal(err)
	}
	var dashboard struct {
		Panels []struct {
			Title, Type string
			Targets     []struct{ Expr string }
		}
		Templating struct {
			List []struct{ Name, Definition string }
		}
	}
	if err := json.Unmarshal(text, &dashboard); err != nil {
		t.Fatal(err)
	}
	all := map[string][]string{}
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			all[p.Title] = append(all[p.Title], strings.ReplaceAll(target.Expr, "$__rate_interval", "5m"))
		}
		if p.Type != "row" && len(p.Targets) == 0 {
			t.Errorf("panel %q has no query", p.Title)
		}
	}
	for _, v := range dashboard.Templating.List {
		if m := regexp.MustCompile(`^label_values\((.*), (\w+)\)$`).FindStringSubmatch(v.Definition); m != nil {
			all["variable "+v.Name] = []string{"count by (" + m[2] + ") (" + m[1] + ")"}
		}
	}
	if len(all) < 15 {
		t.Fatalf("found only %d panels with queries", len(all))
	}
	return all
}

// Every metric and every label in the queries of the rules and of the dashboard is documented.
func TestQueriesNameMetricsThatExist(t *testing.T) {
	queries := dashboardQueries(t)
	for name, rule := range rules(t) {
		queries[name] = []string{rule.Expr}
	}
	metrics := documented(t)
	for place, all := range queries {
		for _, query := range all {
			expr, err := language.ParseExpr(query)
			if err != nil {
				t.Errorf("%s: %s: %v", place, query, err)
				continue
			}
			for _, problem := range unknown(expr, metrics) {
				t.Errorf("%s: %s: %s", place, query, problem)
			}
		}
	}
}

// unknown returns the metrics and labels of a query that are not documented.
func unknown(expr parser.Expr, metrics map[string][]string) (problems []string) {
	known, used := slices.Clone(targetLabels), []string{}
	parser.Inspect(expr, func(node parser.Node, _ []parser.Node) error {
		switch n := node.(type) {
		case *parser.VectorSelector:
			labels, exists := metrics[n.Name]
			if !exists {
				problems = append(problems, "no such metric: "+n.Name)
			}
			known = append(known, labels...)
			for _, m := range n.LabelMatchers {
				if m.Name != "__name__" && !slices.Contains(labels, m.Name) && !slices.Contains(targetLabels, m.Name) {
					problems = append(problems, n.Name+" has no label "+m.Name)
				}
			}
		case *parser.AggregateExpr:
			used = append(used, n.Grouping...)
		case *parser.BinaryExpr:
			if n.VectorMatching != nil {
				used = append(used, slices.Concat(n.VectorMatching.MatchingLabels, n.VectorMatching.Include)...)
			}
		}
		return nil
	})
	for _, label := range used {
		if !slices.Contains(known, label) {
			problems = append(problems, "no metric here has the label "+label)
		}
	}
	return problems
}

func TestUnknown(t *testing.T) {
	metrics := map[string][]string{"a": {"stream"}, "b": nil}
	for query, want := range map[string]int{
		`sum by (stream, site) (a{instance="x"})`: 0,
		`sum by (gateway) (a)`:                    1,
		`a{partition="0"} * on (stream) b`:        1,
		`c`:                                       1,
	} {
		expr, err := language.ParseExpr(query)
		if err != nil {
			t.Fatal(err)
		}
		if got := unknown(expr, metrics); len(got) != want {
			t.Errorf("%s: got %q, want %d problems", query, got, want)
		}
	}
}

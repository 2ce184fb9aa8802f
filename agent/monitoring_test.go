package agent

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/firmware/hardware"
	"cistern/gossip/base/docgen"
)

// fill sets every field of v: pointers to a value, slices to one element, numbers to 1.
func fill(v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case reflect.Struct:
		if v.Type() == reflect.TypeFor[time.Time]() {
			return
		}
		for i := range v.NumField() {
			if v.Field(i).CanSet() {
				fill(v.Field(i))
			}
		}
	case reflect.String:
		v.SetString("x")
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Float32, reflect.Float64:
		v.SetFloat(1)
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		v.SetInt(1)
	}
}

// metricsText returns the text of /metrics.
func (a *Agent) metricsText(t *testing.T, d *api.Document) string {
	t.Helper()
	var b bytes.Buffer
	if err := admin.WriteMetrics(&b, d, a.metrics); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

// TestMetricsDoc compares docs/reference/metrics.md with the metrics of a gateway that has all parts: a site, a board, an uplink.
func TestMetricsDoc(t *testing.T) {
	next := fakeManager(t)
	a := newAgent(t, "[kafka]\nlisten = '127.0.0.1:0'")
	defer run(t, a)()
	next() // the gateway is ready
	var d api.Document
	fill(reflect.ValueOf(&d).Elem())
	d.Board.Disks[0].PreEOL, d.Board.Disks[0].Recent.Seconds = hardware.PreEOLNormal, 1e6
	d.Storage.Forecast.State = api.ForecastSteady
	text := a.metricsText(t, &d)

	metrics := regexp.MustCompile(`(?m)^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)\n\w+(?:\{(.*)\})? `).FindAllStringSubmatch(text, -1)
	slices.SortFunc(metrics, func(a, b []string) int { return cmp.Compare(a[1], b[1]) })
	var page strings.Builder
	for _, m := range metrics {
		name, help, kind, labels := m[1], m[2], m[3], regexp.MustCompile(`="[^"]*",?`).ReplaceAllString(m[4], " ")
		fmt.Fprintf(&page, "| `%s` | %s | %s | %s | %s |\n", name, kind, unit(name, help), strings.Join(strings.Fields(labels), ", "), help)
	}
	docgen.Compare(t, "../docs/reference/metrics.md", "|:--|:--|:--|:--|:--|", page.String())

	// The table must include every metric that a running gateway serves or that the source names.
	documented := func(name string) bool { return strings.Contains(page.String(), "| `"+name+"` |") }
	for _, m := range regexp.MustCompile(`(?m)^(cistern_\w+)`).FindAllStringSubmatch(a.metricsText(t, a.Status()), -1) {
		if !documented(m[1]) {
			t.Errorf("the gateway serves %s, which has no documentation", m[1])
		}
	}
	handwritten, err := os.ReadFile("../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile("(?m)^\\| `((?:go|process)_\\w+)`").FindAllSubmatch(handwritten, -1) {
		if !strings.Contains(text, "\n"+string(m[1])+" ") {
			t.Errorf("docs/reference/metrics.md has %s, which the gateway does not serve", m[1])
		}
	}
	for _, name := range metricsInSource(t) {
		if !documented(name) {
			t.Errorf("the source has the metric %s, which this test does not find at /metrics", name)
		}
	}
}

// metricsInSource returns the names of metrics in the source of the packages that count or serve them.
func metricsInSource(t *testing.T) (names []string) {
	for _, dir := range []string{".", "admin", "health/digest", "../bridge/mqtt", "../bridge/mqtt/*", "../bridge/kafka/broker", "../bridge/kafka/group"} {
		files, err := filepath.Glob(dir + "/*.go")
		if err != nil || len(files) == 0 {
			t.Fatalf("%s: got %v, %v; want Go files", dir, files, err)
		}
		for _, file := range files {
			if strings.HasSuffix(file, "_test.go") {
				continue
			}
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range regexp.MustCompile(`"(cistern_\w*[a-z])"`).FindAllSubmatch(text, -1) {
				names = append(names, string(m[1]))
			}
		}
	}
	if len(names) < 80 {
		t.Fatalf("found only %d metrics in the source", len(names))
	}
	return names
}

// unit derives a metric's unit from its name, following Prometheus conventions.
func unit(name, help string) string {
	name = strings.TrimSuffix(name, "_total")
	for _, u := range []string{"bytes_per_second", "seconds", "bytes", "celsius", "ratio", "records"} {
		if strings.HasSuffix(name, u) {
			return strings.ReplaceAll(u, "_", " ")
		}
	}
	if strings.HasPrefix(help, "1 ") {
		return "0 or 1"
	}
	return ""
}

// Package metric provides the counters for a gateway's metrics. A metrics.Set holds only names and values, so
// this package adds the help text of each metric.
package metric

import (
	"strings"
	"sync"

	"github.com/VictoriaMetrics/metrics"
)

// help maps counter names to their help text.
var help sync.Map

// Counter returns the counter in set with the given name and labels, creating it if needed. text is the help
// text shown at /metrics and in docs/reference/metrics.md. labels alternates names and values.
func Counter(set *metrics.Set, name, text string, labels ...string) *metrics.Counter {
	help.LoadOrStore(name, text)
	return set.GetOrCreateCounter(name + Labels(labels))
}

// Help returns the help text of a counter.
func Help(name string) string {
	text, _ := help.Load(name)
	s, _ := text.(string)
	return s
}

// labelEscaper applies the only escapes that Prometheus knows. Label values can come from untrusted reports.
var labelEscaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// Labels formats alternating label names and values in Prometheus syntax: {stream="mqtt",partition="0"}.
func Labels(labels []string) string {
	if len(labels) == 0 {
		return ""
	}
	var all []string
	for i := 0; i < len(labels); i += 2 {
		all = append(all, labels[i]+`="`+labelEscaper.Replace(strings.ToValidUTF8(labels[i+1], "\uFFFD"))+`"`)
	}
	return "{" + strings.Join(all, ",") + "}"
}

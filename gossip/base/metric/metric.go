// Package metric counts events for the metrics of a gateway. A metrics.Set keeps only names and values;
// this package also keeps the text that documents each metric.
package metric

import (
	"strconv"
	"strings"
	"sync"

	"github.com/VictoriaMetrics/metrics"
)

// help has the documentation of all counters by name.
var help sync.Map

// Counter returns the counter of set with that name and labels. text documents the name at /metrics and in
// docs/metrics.md. labels alternates names and values.
func Counter(set *metrics.Set, name, text string, labels ...string) *metrics.Counter {
	help.LoadOrStore(name, text)
	return set.GetOrCreateCounter(name + Labels(labels))
}

// Help returns the documentation of a counter.
func Help(name string) string {
	text, _ := help.Load(name)
	s, _ := text.(string)
	return s
}

// Labels returns names and values of labels in the format of Prometheus: {stream="mqtt",partition="0"}.
func Labels(labels []string) string {
	if len(labels) == 0 {
		return ""
	}
	var all []string
	for i := 0; i < len(labels); i += 2 {
		all = append(all, labels[i]+"="+strconv.Quote(labels[i+1]))
	}
	return "{" + strings.Join(all, ",") + "}"
}

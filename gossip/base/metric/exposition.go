package metric

import (
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/VictoriaMetrics/metrics"
)

// Exposition builds the /metrics response, grouped by metric name. The Prometheus text format requires all
// samples of a metric to be in one block, but callers add them partition by partition.
type Exposition struct {
	names []string          // in order of first use
	text  map[string][]byte // the block for each name
}

// Add adds a sample, whose value is a number or a bool. labels alternates names and values. A metric is a
// counter if its name ends in _total, and a gauge otherwise.
func (e *Exposition) Add(name, help string, value any, labels ...string) {
	switch v := value.(type) {
	case bool:
		value = 0
		if v {
			value = 1
		}
	case float64:
		value = strconv.FormatFloat(v, 'f', -1, 64)
	}
	e.addLine(name, help, name+Labels(labels), value)
}

// addLine adds a sample. series is the name with its labels already formatted.
func (e *Exposition) addLine(name, help, series string, value any) {
	out, known := e.text[name]
	if !known {
		if e.text == nil {
			e.text = map[string][]byte{}
		}
		e.names = append(e.names, name)
		kind := "gauge"
		if strings.HasSuffix(name, "_total") {
			kind = "counter"
		}
		out = fmt.Appendf(out, "# HELP %s %s\n# TYPE %s %s\n", name, help, name, kind)
	}
	e.text[name] = fmt.Appendf(out, "%s %v\n", series, value)
}

// Counters adds the counters of a set.
func (e *Exposition) Counters(set *metrics.Set) {
	for _, series := range set.ListMetricNames() {
		name, _, _ := strings.Cut(series, "{")
		e.addLine(name, Help(name), series, set.GetOrCreateCounter(series).Get())
	}
}

// Write writes the exposition to w. It ignores errors, so w must remember the first one, as a bufio.Writer
// does.
func (e *Exposition) Write(w io.Writer) {
	for _, name := range e.names {
		_, _ = w.Write(e.text[name])
	}
}

package metric

import (
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/VictoriaMetrics/metrics"
)

// Exposition collects the text of /metrics by metric name. The format wants all values of a metric
// in one block, but they are added partition by partition.
type Exposition struct {
	names []string          // in the order in which they were first added
	text  map[string][]byte // the block of each name
}

// Add adds a value, which is a number or a bool. labels alternates names and values. A metric
// whose name ends with _total is a counter, any other a gauge.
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

// addLine adds a value whose labels are in series already.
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

// Write writes the text. w keeps the first error, as a bufio.Writer does.
func (e *Exposition) Write(w io.Writer) {
	for _, name := range e.names {
		_, _ = w.Write(e.text[name])
	}
}

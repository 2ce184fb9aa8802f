// Package preflight contains what the checks for all kinds of upstream have in common: their [Report], and a
// [Trace] that determines at which step a connection failed. `cistern check` prints the report.
//
// A check connects using the sink's own code, so it fails wherever the drain would. It neither writes nor
// creates anything upstream, and reports whatever it can't determine that way as [Unknown].
package preflight

import (
	"fmt"
	"slices"
	"strings"
)

// Result is the outcome of one step of a check.
type Result uint8

// The results, from best to worst.
const (
	OK      Result = iota
	Unknown        // the upstream does not reveal it
	Warning        // it works, but with a weaker guarantee or a limit
	Failed         // something that is configured does not work
)

var resultNames = []string{"ok", "unknown", "warning", "FAILED"}

func (r Result) String() string { return resultNames[r] }

// MarshalText returns "ok", "unknown", "warning" or "failed".
func (r Result) MarshalText() ([]byte, error) { return []byte(strings.ToLower(r.String())), nil }

// UnmarshalText accepts only the texts of MarshalText.
func (r *Result) UnmarshalText(text []byte) error {
	i := slices.IndexFunc(resultNames, func(name string) bool { return strings.ToLower(name) == string(text) })
	if i < 0 {
		return fmt.Errorf("%.32q is not the result of a check", text)
	}
	*r = Result(i)
	return nil
}

// Finding is the result of one step of a check. Its text may quote the upstream, so it must be escaped before
// it is printed to a terminal.
type Finding struct {
	Result  Result `json:"result"`  // "ok", "unknown", "warning" or "failed"
	Subject string `json:"subject"` // such as "TLS" or "topic mqtt"
	Text    string `json:"text"`
	Fix     string `json:"fix,omitempty"` // always set if Result is Failed; commands are in backquotes
	// IsNote marks a Warning about a feature that no record and no device depends on. It is not a Result, because
	// earlier versions reject those that they don't know.
	IsNote bool `json:"note,omitempty"`
}

// AsNote returns f as a note if it is a warning or a failure, and otherwise unchanged.
func (f Finding) AsNote() Finding {
	if f.Result >= Warning {
		f.Result = Warning
		f.IsNote = true
	}
	return f
}

// Report is the result of a check.
type Report struct {
	Findings []Finding `json:"findings,omitempty"`
	// Guarantee describes, in complete sentences, how records are delivered to this upstream.
	Guarantee string `json:"guarantee"`
	// Advertised has the addresses (host:port) at which Kafka tells its clients to reach its brokers.
	Advertised []string `json:"advertised,omitempty"`
}

// Unreachable is the guarantee for an upstream that can't be reached.
const Unreachable = "unknown, since the upstream can't be used. Records wait on disk until it can."

// LiveFirst is the sentence that is added to a guarantee with drain.OrderLiveFirst.
const LiveFirst = `With order = "live_first", new records overtake the backlog of an outage.`

// Worst returns the worst result among findings, or OK if there are none.
func Worst(findings []Finding) Result {
	if len(findings) == 0 {
		return OK
	}
	return slices.MaxFunc(findings, func(a, b Finding) int { return int(a.Result) - int(b.Result) }).Result
}

// Package preflight contains what the checks for all kinds of upstream have in common: their [Report], and a
// [Trace] that determines at which step a connection failed. `cistern check` prints the report.
//
// A check connects using the sink's own code, so it fails wherever the drain would. It neither writes nor
// creates anything upstream, and reports whatever it can't determine that way as [Unknown].
package preflight

import "slices"

// Result is the outcome of one step of a check.
type Result uint8

// The results, from best to worst.
const (
	OK      Result = iota
	Unknown        // the upstream does not reveal it
	Warning        // it works, but with a weaker guarantee or a limit
	Failed         // something that is configured does not work
)

func (r Result) String() string { return [...]string{"ok", "unknown", "warning", "FAILED"}[r] }

// Finding is the result of one step of a check. Its text may quote the upstream, so it must be escaped before
// it is printed to a terminal.
type Finding struct {
	Result  Result
	Subject string // such as "TLS" or "topic mqtt"
	Text    string
	Fix     string // always set if Result is Failed; commands are in backquotes
}

// Report is the result of a check.
type Report struct {
	Findings []Finding
	// Guarantee describes, in complete sentences, how records are delivered to this upstream.
	Guarantee string
	// Advertised has the addresses (host:port) at which Kafka tells its clients to reach its brokers.
	Advertised []string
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

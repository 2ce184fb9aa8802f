package main

import (
	"fmt"
	"strings"
	"time"
)

// column is a table column. Its text function formats the value for the result r, given the result of the
// first server in the same row.
type column struct {
	heading string
	text    func(r, first *result) string
}

// number returns a numeric column with the given number of decimal places. A negative value means "not
// measured".
func number(heading string, places int, value func(*result) float64) column {
	return column{heading, func(r, _ *result) string {
		if value(r) < 0 {
			return "–"
		}
		return fmt.Sprintf("%.*f", places, value(r))
	}}
}

const mib = 1 << 20

var (
	rate      = number("messages/s", 0, (*result).PerSecond)
	sustained = number("last sixth ÷ first", 2, (*result).SustainedRatio)
	p50       = column{"p50 ms", func(r, _ *result) string { return millis(r.Percentile(50)) }}
	p99       = column{"p99 ms", func(r, _ *result) string { return millis(r.Percentile(99)) }}
	cpu       = number("CPU s per million", 1, func(r *result) float64 { return r.cpu() * 1e6 / float64(max(1, r.Messages)) })
	core      = number("% of a core", 2, func(r *result) float64 { return 100 * r.cpu() / r.seconds() })
	packets   = number("packets/s", 1, (*result).packetsPerSecond)
	start     = number("first PUBACK after start, s", 2, func(r *result) float64 { return r.startTime.Seconds() })

	firstRSS  = number("RSS MiB, 5 s after connecting", 0, func(r *result) float64 { return float64(r.before.RSS) / mib })
	lastRSS   = number("RSS MiB at the end", 0, func(r *result) float64 { return float64(r.after.RSS) / mib })
	peakRSS   = number("peak RSS MiB", 0, func(r *result) float64 { return float64(r.after.PeakRSS) / mib })
	anonymous = number("anonymous MiB at the end", 0, func(r *result) float64 { return float64(r.after.Anonymous) / mib })

	written = number("bytes written per payload byte and replica", 1, func(r *result) float64 {
		if r.after.written < 0 {
			return -1
		}
		return float64(r.after.written-r.before.written) / float64(max(1, r.Messages)*payloadBytes*members)
	})

	ratio = column{"cistern is", func(r, first *result) string {
		hasCisternResult := first.server.binary == cistern && first.err == nil
		hasMaxThroughput := r.Messages != 0 && r.cell.rate <= 0
		if r == first || !hasCisternResult || !hasMaxThroughput {
			return "–"
		}
		return fmt.Sprintf("%.2f ×", first.PerSecond()/r.PerSecond())
	}}
)

func millis(d time.Duration) string { return fmt.Sprintf("%.2f", d.Seconds()*1000) }

func (t table) printHeader() {
	fmt.Print("\n| clients × in flight | server |")
	for _, c := range t.columns {
		fmt.Printf(" %s |", c.heading)
	}
	fmt.Printf("\n|---|---|%s\n", strings.Repeat("--:|", len(t.columns)))
}

func (t table) printRow(r, first *result) {
	load := ""
	if r == first {
		load = r.cell.String() + " "
	}
	fmt.Printf("| %s| %s |", load, r.server.name)
	for i, c := range t.columns {
		switch {
		case r.err == nil:
			fmt.Printf(" %s |", c.text(r, first))
		case i == 0:
			fmt.Printf(" %s |", r.failure())
		default:
			fmt.Print(" |")
		}
	}
	fmt.Println()
}

package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

// table prints a Markdown table row by row.
type table struct{ out io.Writer }

func newTable(out io.Writer, title, caption string, columns ...string) table {
	fmt.Fprintf(out, "\n### %s\n\n%s\n\n| %s |\n|---|%s\n", title, caption, strings.Join(columns, " | "), strings.Repeat("--:|", len(columns)-1))
	return table{out}
}

// row prints one row. It formats float64 cells with two decimal places, and other cells as fmt.Print does.
func (t table) row(cells ...any) {
	for _, c := range cells {
		if f, ok := c.(float64); ok {
			c = fmt.Sprintf("%.2f", f)
		}
		fmt.Fprintf(t.out, "| %v ", c)
	}
	fmt.Fprintln(t.out, "|")
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
func millis(d time.Duration) float64  { return d.Seconds() * 1000 }
func mib(bytes int64) float64         { return float64(bytes) / (1 << 20) }
func tenths(n float64) string         { return fmt.Sprintf("%.1f", n) }
func times(ratio float64) string      { return fmt.Sprintf("%.2f ×", ratio) }
func count(n float64) string          { return fmt.Sprintf("%.0f", n) }

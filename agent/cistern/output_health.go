package main

import (
	"fmt"
	"strings"
	"time"

	"cistern/agent/status"
	"cistern/gossip/human"
)

// showSummary prints whether all messages are safe, and on their way to the centre.
func showSummary(b *strings.Builder, p colors, s status.Summary) {
	mark := p.bold
	if !s.IsWell {
		mark = p.red
	}
	for _, line := range wrap(printable(s.Text), screenWidth) {
		fmt.Fprintln(b, mark(line))
	}
}

func showHealth(b *strings.Builder, p colors, active []status.ActiveWarning) {
	for _, a := range active {
		detail := fmt.Sprintf("%s for %s", a.Code, human.Age(time.Since(a.Since)))
		if a.Detail != "" {
			detail += ": " + a.Detail
		}
		showWarning(b, p, &a.Warning, detail)
	}
}

// showWarning prints a warning with its details, each in lines of its own, and its advice.
func showWarning(b *strings.Builder, p colors, w *status.Warning, details ...string) {
	mark := map[status.Severity]string{
		status.Failing: p.red("error:"), status.Warn: p.yellow("warning:"), status.Info: "note:",
	}[w.Severity]
	fmt.Fprintf(b, "\n%s %s\n", mark, p.bold(printable(w.Title)))
	for _, detail := range details {
		for _, line := range wrap(printable(detail), screenWidth-4) {
			fmt.Fprintf(b, "    %s\n", line)
		}
	}
	for _, line := range wrap(printable(w.Advice), screenWidth-4) {
		fmt.Fprintf(b, "    %s\n", p.dim(line))
	}
}

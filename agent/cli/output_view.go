package cli

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/gossip/base/human"
)

// bySeverity returns s in the color that the web UI uses for severity.
func (c colors) bySeverity(severity api.Severity, s string) string {
	switch severity {
	case api.Failing:
		return c.red(s)
	case api.Warn:
		return c.yellow(s)
	case "":
		return c.green(s)
	}
	return s
}

// verbosity is how much showSummary says.
type verbosity int

const (
	firstDetails verbosity = iota // each problem with its first detail
	noNotes                       // each problem
	noteTitles                    // each problem, and each note with its first detail
	wholeNotes
	everything // also the details of all consequences
)

// showSummary prints the health summary, the message pipeline and the problems.
func showSummary(b *strings.Builder, p colors, v *fleet.View, level verbosity) {
	for _, line := range wrap(human.Printable(v.Summary.Text), screenWidth) {
		fmt.Fprintln(b, p.bold(p.bySeverity(v.Summary.Severity, line)))
	}
	if len(v.Gateways) > 0 {
		showPipeline(b, p, &v.Pipeline)
		showAge(b, v)
	}
	gap := "\n"
	for _, problem := range v.Problems {
		switch {
		case problem.Severity != api.Info || level >= wholeNotes:
			showProblem(b, p, &problem, level)
		case level == noteTitles:
			b.WriteString(gap)
			writeLine(b, "note: %s (%s)", human.Printable(problem.Headline), cmp.Or(problem.Command, string(problem.Code)))
			if len(problem.Details) > 0 {
				fmt.Fprintf(b, "    %s\n", strings.Join(wrap(human.Printable(problem.Details[0]), screenWidth-4), "\n    "))
			}
			gap = ""
		}
	}
}

// defaultOrWide returns the verbosity of a command whose main output follows the summary.
func defaultOrWide(wide bool) verbosity {
	if wide {
		return everything
	}
	return noteTitles
}

// showPipeline prints the message pipeline, such as "7 devices → 3 gateways → Kafka ✓", and below it the rates.
func showPipeline(b *strings.Builder, p colors, w *fleet.Pipeline) {
	link := func(s fleet.Stage) string {
		if s.Severity == "" || s.Severity == api.Info {
			return "→"
		}
		return p.bySeverity(s.Severity, "✗")
	}
	upstream := w.Upstream.Text + " " + w.Upstream.Note
	if w.Upstream.Severity == "" {
		upstream = w.Upstream.Text + " ✓"
	}
	fmt.Fprintf(b, "\n%s %s %s %s %s\n", p.bySeverity(w.Devices.Severity, w.Devices.Text), link(w.In), p.bySeverity(w.Gateways.Severity, w.Gateways.Text), link(w.Out), p.bySeverity(w.Upstream.Severity, upstream))
	writeLine(b, "messages: %s %s, %s, %s out", w.In.Text, cmp.Or(w.In.Note, "in"), w.Gateways.Note, w.Out.Text)
	if w.Buffer != "" {
		writeLine(b, "%s", human.Printable(w.Buffer))
	}
}

// showAge prints how old the reports are, since when all gateways are offline, and which figures are only the last known ones.
func showAge(b *strings.Builder, v *fleet.View) {
	text := v.Pipeline.LastKnown
	if v.ReportedBy != "" { // gateways that are asked directly are current
		text = v.Pipeline.Age + " " + text
	}
	if since := v.Total.OfflineSince; !since.IsZero() {
		text = "Offline since " + timeOfDay(since, v.Time) + ". " + strings.TrimSpace(text)
	}
	if text != "" {
		fmt.Fprintln(b, strings.Join(wrap(strings.TrimSpace(text), screenWidth), "\n"))
	}
}

// timeOfDay returns t in the local time zone: "14:07:09", or "2026-12-24 14:07:09" if now is on another day.
func timeOfDay(t, now time.Time) string {
	if t, now = t.Local(), now.Local(); t.Format(time.DateOnly) == now.Format(time.DateOnly) {
		return t.Format(time.TimeOnly)
	}
	return t.Format(time.DateTime)
}

// completeTime returns "4s ago", "Jan 2 17:02" or "unknown".
func completeTime(t, now time.Time) string {
	switch age := now.Sub(t); {
	case t.IsZero():
		return "unknown"
	case age < 5*time.Minute:
		return human.Age(max(0, age)) + " ago"
	case age < 300*24*time.Hour:
		return t.Local().Format("Jan 2 15:04")
	}
	return t.Local().Format(time.DateOnly)
}

// completeText is like completeTime, but adds the note.
func completeText(c fleet.Completeness, now time.Time) string {
	if c.Note == "" {
		return completeTime(c.UpTo, now)
	}
	return fmt.Sprintf("%s (%s)", completeTime(c.UpTo, now), human.Printable(c.Note))
}

// lastKnownMark follows a figure from a gateway that is not reporting.
const lastKnownMark = "*"

// showProblem prints a problem with its details, consequences and hint.
func showProblem(b *strings.Builder, p colors, problem *fleet.Problem, level verbosity) {
	mark := map[api.Severity]string{api.Failing: "error:", api.Warn: "warning:", api.Info: "note:"}[problem.Severity]
	label := string(problem.Code)
	if problem.Seconds >= 0 {
		label += ", " + human.Seconds(problem.Seconds)
	}
	headline := wrap(fmt.Sprintf("%s (%s)", human.Printable(problem.Headline), label), screenWidth-len(mark)-1)
	fmt.Fprintf(b, "\n%s %s\n", p.bySeverity(problem.Severity, mark), p.bold(strings.Join(headline, "\n    ")))
	indent := func(style func(string) string, texts ...string) {
		if level == firstDetails {
			texts = texts[:min(1, len(texts))]
		}
		for _, text := range texts {
			for _, line := range wrap(human.Printable(text), screenWidth-4) {
				fmt.Fprintf(b, "    %s\n", style(line))
			}
		}
	}
	plain := colors{}.dim
	indent(plain, problem.Details...)
	for _, c := range problem.Consequences {
		if level > firstDetails || c.Severity == api.Failing {
			indent(plain, fmt.Sprintf("As a result, %s (%s).", c.Headline, c.Code))
		}
		if level == everything || c.Hint == problem.Hint {
			indent(plain, c.Details...)
		}
	}
	indent(p.dim, problem.Hint)
	if problem.Command != "" {
		fmt.Fprintf(b, "    $ %s\n", human.Printable(problem.Command))
	}
}

// showFleet prints the fleet view in human-readable form.
func showFleet(b *strings.Builder, p colors, v *fleet.View, wide bool) {
	showSummary(b, p, v, defaultOrWide(wide))
	if len(v.Gateways) == 0 {
		return
	}
	isOneSite := v.Site != "" && len(v.Sites) == 1 // several can share the name
	if !isOneSite && len(v.Rollouts) > 0 {
		b.WriteByte('\n')
		showRollouts(b, p, v.Rollouts, wide)
	}
	b.WriteByte('\n')
	if v.Site != "" || wide {
		showGateways(b, v, wide)
	} else {
		showSites(b, v.Sites, v.Time)
	}
	b.WriteByte('\n')
	var t pairs
	t.add("gateways", fmt.Sprintf("%s at %s", human.Count(v.Total.Gateways), human.Plural(len(v.Sites), "site")))
	t.add("versions", versionCounts(v))
	if v.Site != "" {
		t.add("complete", "up to "+completeText(v.Sites[0].Completeness, v.Time))
	}
	if isOneSite {
		addChanges(&t, v)
	}
	t.add("reports", "by "+v.ReportedBy)
	t.write(b, p)
}

// maxSites is the number of sites that are listed. maxSite is the number of characters of their names.
const maxSites, maxSite = 30, 20

// showSites prints a table of the first sites, which are those with problems.
func showSites(b *strings.Builder, sites []fleet.Site, now time.Time) {
	t := table{left: []int{4, 5}}
	t.row("SITE", "DEVICES", "BACKLOG", "BUFFER", "COMPLETE UP TO", "STATE")
	marked := false
	for _, s := range sites[:min(len(sites), maxSites)] {
		state := s.Summary.Text
		if s.Summary.Severity == "" {
			state = "ok"
		}
		if !s.OfflineSince.IsZero() {
			state = "offline since " + timeOfDay(s.OfflineSince, now) + ". " + state
		}
		devices := human.Count(s.Devices)
		backlog := s.Backlog.Count()
		if s.LastKnown.Gateways+s.Outdated > 0 {
			marked = true
			devices = human.Count(s.Devices+s.LastKnown.Devices) + lastKnownMark
			backlog += lastKnownMark
		}
		t.row(clip(human.Printable(s.Name), maxSite), devices, backlog, s.Buffer.Text, completeTime(s.UpTo, now), human.Printable(state))
	}
	t.write(b)
	if marked {
		writeLine(b, "%s includes last known values", lastKnownMark)
	}
	if len(sites) > maxSites {
		more := sites[maxSites:]
		unhealthy := sort.Search(len(more), func(i int) bool { return more[i].Summary.Healthy })
		writeLine(b, "and %s, %s of them with problems: --wide lists all", human.Plural(len(more), "more site"), human.Count(unhealthy))
	}
}

// gatewayColumn is a column in the table of gateways.
type gatewayColumn struct {
	name      string
	wideOnly  bool // only with --wide
	isText    bool
	aliveOnly bool // not shown for a gateway that is down or stopped
	cell      func(g *fleet.Gateway, r *api.Report) string
}

var gatewayColumns = []gatewayColumn{
	{"DEVICES", false, false, true, func(_ *fleet.Gateway, r *api.Report) string { return human.Count(r.Devices) }},
	{"BACKLOG", false, false, false, backlogText},
	{"SIZE", true, false, false, func(_ *fleet.Gateway, r *api.Report) string { return human.Bytes(r.Backlog.Bytes) }},
	{"OLDEST", false, false, false, func(_ *fleet.Gateway, r *api.Report) string { return human.Seconds(r.Backlog.OldestSeconds) }},
	{"BUFFER", false, false, false, func(g *fleet.Gateway, _ *api.Report) string { return g.Buffer.Text }},
	{"DONE IN", true, false, true, func(g *fleet.Gateway, _ *api.Report) string { return human.Seconds(g.EmptySeconds) }},
	{"IN/S", true, false, true, func(_ *fleet.Gateway, r *api.Report) string { return human.Rate(r.Rates.Received) }},
	{"OUT/S", true, false, true, func(_ *fleet.Gateway, r *api.Report) string { return human.Rate(r.Rates.Drained) }},
	{"BYTES/S", true, false, true, func(_ *fleet.Gateway, r *api.Report) string { return human.Bytes(int64(r.Rates.DrainedBytes)) }},
	{"UPLINK", false, true, true, func(_ *fleet.Gateway, r *api.Report) string { return human.Printable(r.Uplink) }},
	{"SEEN", true, false, false, func(g *fleet.Gateway, _ *api.Report) string { return human.Seconds(g.SeenSeconds) }},
	{"FREE", true, false, false, func(_ *fleet.Gateway, r *api.Report) string { return human.Bytes(r.FreeBytes) }},
	{"WEAR", true, false, false, func(_ *fleet.Gateway, r *api.Report) string { return numberText(r.DiskLifeUsed, "%") }},
	{"TEMP", true, false, false, func(_ *fleet.Gateway, r *api.Report) string { return numberText(r.Celsius, "°C") }},
	{"VERSION", false, true, false, func(_ *fleet.Gateway, r *api.Report) string { return shortVersion(r.Software) }},
}

// currentColumns are brought up to date, or do not change, while a gateway is not reporting.
var currentColumns = []string{"OLDEST", "BUFFER", "SEEN", "VERSION"}

// backlogText returns the number of records in the backlog, or "" if other gateways lead the gateway's partitions.
func backlogText(g *fleet.Gateway, r *api.Report) string {
	if g.State == fleet.Dead || (g.State == fleet.Left && r.Backlog.Records == 0) {
		return ""
	}
	return r.Backlog.Count()
}

// showGateways prints a table of the gateways.
func showGateways(b *strings.Builder, v *fleet.View, wide bool) {
	columns := slices.DeleteFunc(slices.Clone(gatewayColumns), func(c gatewayColumn) bool { return c.wideOnly && !wide })
	t := table{wide: true, left: []int{1}}
	header := []string{"GATEWAY", "STATE"}
	for _, c := range columns {
		if c.isText {
			t.left = append(t.left, len(header))
		}
		header = append(header, c.name)
	}
	t.row(header...)
	for i := range v.Gateways {
		g := &v.Gateways[i]
		row := []string{human.Printable(g.Name), g.StateText}
		if v.Site == "" {
			row[0] = human.Printable(g.Site + "/" + g.Name)
		}
		if !g.OfflineSince.IsZero() {
			row[1] += " since " + timeOfDay(g.OfflineSince, v.Time)
		}
		isLastKnown := g.State == fleet.Unresponsive || g.Outdated
		mayBeRunning := g.State == fleet.Alive || isLastKnown
		for _, c := range columns {
			cell := ""
			if g.Report != nil && (mayBeRunning || !c.aliveOnly) {
				cell = c.cell(g, g.Report)
			}
			if isLastKnown && orDash(cell) != "-" && !slices.Contains(currentColumns, c.name) {
				cell += lastKnownMark
			}
			row = append(row, orDash(cell))
		}
		t.row(row...)
	}
	t.write(b)
	if v.Total.LastKnown.Gateways+v.Total.Outdated > 0 {
		writeLine(b, "%s last known value", lastKnownMark)
	}
}

func numberText(n *float64, unit string) string {
	if n == nil {
		return ""
	}
	return fmt.Sprintf("%.0f%s", *n, unit)
}

// shortVersion returns a version without its commit: 0.9.0+12 for "0.9.0+12.g2ad84d3 (2ad84d37d1c0)".
func shortVersion(version string) string {
	version, _, _ = strings.Cut(version, " ")
	version, _, _ = strings.Cut(version, ".g")
	return human.Printable(version)
}

// versionCounts returns the number of gateways with each version, the most frequent first.
func versionCounts(v *fleet.View) string {
	counts := map[string]int{}
	for i := range v.Gateways {
		if r := v.Gateways[i].Report; r != nil {
			counts[human.Printable(r.Software)]++
		}
	}
	versions := slices.SortedFunc(maps.Keys(counts), func(a, b string) int {
		return cmp.Or(cmp.Compare(counts[b], counts[a]), cmp.Compare(b, a))
	})
	if len(versions) == 1 {
		return versions[0]
	}
	var all []string
	for _, name := range versions {
		all = append(all, fmt.Sprintf("%s with %s", human.Count(counts[name]), name))
	}
	return strings.Join(all, ", ")
}

package main

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"cistern/agent/fleet"
	"cistern/agent/status"
	"cistern/gossip/human"
)

// showFleet prints a view for people.
func showFleet(b *strings.Builder, p colors, v *fleet.View, wide bool) {
	showSummary(b, p, v.Summary)
	for i := range v.Problems {
		showWarning(b, p, &v.Problems[i].Warning, affected(v, &v.Problems[i])...)
	}
	if len(v.Gateways) == 0 {
		return
	}
	b.WriteByte('\n')
	showGateways(b, v, wide)
	b.WriteByte('\n')
	var rates status.Rates
	for i := range v.Sites {
		rates.Add(v.Sites[i].Rates)
	}
	var t pairs
	t.add("gateways", stateCounts(v))
	t.add("received", rateText(rates.Received)+" messages/s")
	t.add("drained", fmt.Sprintf("%s records/s, %s/s", rateText(rates.Drained), human.Bytes(int64(rates.DrainedBytes))))
	t.add("versions", versionCounts(v))
	t.write(b, p)
	if v.ReportedBy != "" {
		b.WriteByte('\n')
		writeLine(b, "Reported by %s.", v.ReportedBy)
	}
}

// affectedMax is the number of gateways that are listed with a problem.
const affectedMax = 4

// affected returns a line for each gateway with a problem. The first one begins with the problem's code.
func affected(v *fleet.View, p *fleet.Problem) []string {
	lines := []string{string(p.Code)}
	for i, a := range p.Gateways {
		if i == affectedMax && len(p.Gateways) > affectedMax+1 {
			return append(lines, "and "+human.Plural(len(p.Gateways)-i, "more gateway"))
		}
		line := "for " + human.Age(max(0, v.Time.Sub(a.Since)))
		if a.Name != "" {
			line = a.Site + "/" + a.Name + " " + line
		}
		if a.Detail != "" {
			line += ": " + a.Detail
		}
		if i == 0 {
			lines[0] += " " + line
		} else {
			lines = append(lines, line)
		}
	}
	return lines
}

// fleetColumn is a column in the table of gateways.
type fleetColumn struct {
	name   string
	isWide bool // only with --wide
	isText bool
	isSum  bool // sites have it, too
	isNow  bool // only of a gateway that is alive
	cell   func(g *fleet.Gateway, r *status.Report) string
}

var fleetColumns = []fleetColumn{
	{"STATE", false, true, false, false, func(g *fleet.Gateway, _ *status.Report) string { return g.Condition }},
	{"SEEN", true, false, false, false, func(g *fleet.Gateway, _ *status.Report) string { return human.Seconds(g.SeenSeconds) }},
	{"BACKLOG", false, false, true, false, backlogText},
	{"SIZE", true, false, true, false, func(_ *fleet.Gateway, r *status.Report) string { return human.Bytes(r.Backlog.Bytes) }},
	{"OLDEST", false, false, true, false, func(_ *fleet.Gateway, r *status.Report) string { return human.Seconds(r.Backlog.OldestSeconds) }},
	{"TIME LEFT", false, false, true, false, func(g *fleet.Gateway, _ *status.Report) string { return human.Seconds(g.EmptySeconds) }},
	{"RECEIVED/S", true, false, true, true, func(_ *fleet.Gateway, r *status.Report) string { return rateText(r.Rates.Received) }},
	{"DRAINED/S", true, false, true, true, func(_ *fleet.Gateway, r *status.Report) string { return rateText(r.Rates.Drained) }},
	{"BYTES/S", true, false, true, true, func(_ *fleet.Gateway, r *status.Report) string { return human.Bytes(int64(r.Rates.DrainedBytes)) }},
	{"UPLINK", false, true, false, true, func(_ *fleet.Gateway, r *status.Report) string { return printable(r.Uplink) }},
	{"DEVICES", true, false, false, true, func(_ *fleet.Gateway, r *status.Report) string { return human.Count(r.Devices) }},
	{"FREE", true, false, false, false, func(_ *fleet.Gateway, r *status.Report) string { return human.Bytes(r.FreeBytes) }},
	{"CARD", true, false, false, false, func(_ *fleet.Gateway, r *status.Report) string { return numberText(r.CardLifeUsed, "%") }},
	{"TEMP", true, false, false, false, func(_ *fleet.Gateway, r *status.Report) string { return numberText(r.Celsius, "°C") }},
	{"VERSION", false, true, false, false, func(_ *fleet.Gateway, r *status.Report) string { return shortVersion(r.Software) }},
}

// backlogText returns the number of records that are not at the centre. It is "-" if it is not known: a gateway that reports no
// more had none in its last report.
func backlogText(g *fleet.Gateway, r *status.Report) string {
	if r.Backlog.Records == 0 && g.EmptySeconds < 0 {
		return "-"
	}
	return human.Count(r.Backlog.Records)
}

// showGateways prints a table of the gateways, the worst first. A site with several gateways has a line with
// its sums above them.
func showGateways(b *strings.Builder, v *fleet.View, wide bool) {
	columns := slices.DeleteFunc(slices.Clone(fleetColumns), func(c fleetColumn) bool { return c.isWide && !wide })
	t := table{wide: true}
	header := []string{"GATEWAY"}
	for _, c := range columns {
		if c.isText {
			t.left = append(t.left, len(header))
		}
		header = append(header, c.name)
	}
	t.row(header...)
	for _, group := range worstFirst(v) {
		indent := group[0].Site + "/"
		if len(group) > 1 {
			i := slices.IndexFunc(v.Sites, func(s fleet.Site) bool { return s.Name == group[0].Site })
			t.row(siteRow(&v.Sites[i], columns)...)
			indent = "  "
		}
		for i := range group {
			t.row(gatewayRow(&group[i], indent, columns)...)
		}
	}
	t.write(b)
}

func gatewayRow(g *fleet.Gateway, indent string, columns []fleetColumn) []string {
	row := []string{printable(indent + g.Name)}
	for _, c := range columns {
		switch {
		case g.Report != nil && (g.State == fleet.Alive || !c.isNow):
			row = append(row, orDash(c.cell(g, g.Report)))
		case c.name == "STATE":
			row = append(row, g.Condition)
		default:
			row = append(row, "-")
		}
	}
	return row
}

// siteRow returns the line of a site.
func siteRow(s *fleet.Site, columns []fleetColumn) []string {
	sum := fleet.Gateway{EmptySeconds: s.EmptySeconds, Report: &status.Report{Backlog: s.Backlog, Rates: s.Rates}}
	row := []string{printable(s.Name)}
	for _, c := range columns {
		cell := ""
		if c.isSum {
			cell = c.cell(&sum, sum.Report)
		}
		row = append(row, cell)
	}
	return row
}

// worstFirst returns the gateways of each site. Sites with the worst gateways come first, as on the web page.
func worstFirst(v *fleet.View) (groups [][]fleet.Gateway) {
	for i := range v.Gateways {
		g := v.Gateways[i]
		if last := len(groups) - 1; last >= 0 && groups[last][0].Site == g.Site {
			groups[last] = append(groups[last], g)
		} else {
			groups = append(groups, []fleet.Gateway{g})
		}
	}
	for _, group := range groups {
		slices.SortStableFunc(group, func(a, b fleet.Gateway) int { return cmp.Compare(a.Rank, b.Rank) })
	}
	slices.SortStableFunc(groups, func(a, b []fleet.Gateway) int { return cmp.Compare(a[0].Rank, b[0].Rank) })
	return groups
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
	version, _, _ = strings.Cut(version, "-") // gateways before 0.9.0 report git describe
	return printable(version)
}

// stateCounts returns the number of gateways and sites, and of the gateways in each state.
func stateCounts(v *fleet.View) string {
	counts := map[string]int{}
	for i := range v.Gateways {
		counts[v.Gateways[i].State]++
	}
	text := fmt.Sprintf("%s at %s", human.Count(len(v.Gateways)), human.Plural(len(v.Sites), "site"))
	separator := ": "
	for _, state := range []string{fleet.Dead, fleet.Silent, fleet.Left, fleet.Alive} {
		if counts[state] > 0 {
			text += fmt.Sprintf("%s%s %s", separator, human.Count(counts[state]), state)
			separator = ", "
		}
	}
	return text
}

// versionCounts returns the number of gateways with each version, the most frequent first.
func versionCounts(v *fleet.View) string {
	counts := map[string]int{}
	for i := range v.Gateways {
		if r := v.Gateways[i].Report; r != nil {
			counts[printable(r.Software)]++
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

// escapes matches the control sequences for colours.
var escapes = regexp.MustCompile("\x1b\\[[0-9;]*m")

// firstLines returns as many lines of text as fit on a terminal of this size. A size of 0 is unknown.
func firstLines(text string, height, width int) string {
	lines := strings.SplitAfter(text, "\n")
	rows := 2 // for the cursor, and the last line
	for i, line := range lines {
		rows += max(0, utf8.RuneCountInString(escapes.ReplaceAllString(line, ""))-2)/max(1, width) + 1
		if left := len(lines) - i; height > 0 && width > 0 && rows > height && left > 2 {
			return strings.Join(lines[:i], "") + fmt.Sprintf("and %s: make the window larger, or choose a site with --site\n", human.Plural(left-1, "more line"))
		}
	}
	return text
}

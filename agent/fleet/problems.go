package fleet

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"cistern/agent/status"
	"cistern/gossip/human"
)

// Warnings about gateways that can't report themselves.
var (
	silentGateway = status.Warning{
		Code: "GATEWAY_SILENT", Severity: status.Failing, Title: "a gateway does not report",
		Advice: "Check its power, its network and its uplink. Records that it has confirmed are on its flash, and reach the centre when it is back.",
	}
	sameName = status.Warning{
		Code: "GATEWAYS_SAME_NAME", Severity: status.Warn, Title: "gateways have the same name",
		Advice: "Give each its own site and name in [gateway] of its configuration, and restart it. If a gateway or its card was replaced, " +
			"delete the old row: `echo 'SITE/NAME@ID:' | kcat -P -b BROKER -t cistern.status -K: -Z`. The backlog of that row is only on the old card.",
	}
	invalidReport = status.Warning{
		Code: "REPORT_INVALID", Severity: status.Warn, Title: "a gateway's report can't be read",
		Advice: "If the gateway is newer than this program, update this program. If no gateway has this name, another program writes to the topic of the reports.",
	}
)

// problems returns the problems of all gateways, most urgent first.
func problems(now time.Time, gateways []Gateway, more []Problem) []Problem {
	all := append([]Problem{}, more...)
	places := map[status.Code]int{}
	for i := range all {
		places[all[i].Code] = i
	}
	add := func(w status.Warning, a Affected) {
		i, known := places[w.Code]
		if !known {
			i = len(all)
			places[w.Code] = i
			all = append(all, Problem{Warning: w})
		}
		all[i].Gateways = append(all[i].Gateways, a)
	}
	for i := range gateways {
		g := &gateways[i]
		seen := now.Add(-time.Duration(max(0, g.SeenSeconds) * float64(time.Second)))
		lost := Affected{Site: g.Site, Name: g.Name, Since: seen, Detail: lastBacklog(g)}
		switch g.State {
		case Silent:
			add(silentGateway, lost)
		case Dead:
			add(status.GatewayDead.Warning(), lost)
		}
		if g.Report == nil || g.State == Left || g.State == Dead {
			continue // most warnings of a dead gateway are about its site, which the others know better
		}
		for _, w := range g.Report.Warnings {
			if w.Code == status.GatewayDead {
				continue // the dead gateway is in the list, not those that report it
			}
			age := max(0, g.Report.Time.Sub(w.Since)) // correct even if the gateway's clock is wrong
			add(ownWarning(w.Warning), Affected{g.Site, g.Name, seen.Add(-age), w.Detail})
		}
	}
	slices.SortStableFunc(all, func(a, b Problem) int { return cmp.Compare(urgency(&a.Warning), urgency(&b.Warning)) })
	return all
}

// renameNamesakes adds the ID to the name of each gateway whose site and name another one has, too. If they share the ID as
// well, it adds the start time. It returns a problem with these gateways, or nothing without any.
func renameNamesakes(now time.Time, all []Gateway) []Problem {
	names, keys := map[[2]string]int{}, map[string]int{}
	for i := range all {
		if r := all[i].Report; r != nil {
			names[[2]string{r.Site, r.Gateway}]++
			keys[r.Key()]++
		}
	}
	p := Problem{Warning: sameName}
	for i := range all {
		g, r := &all[i], all[i].Report
		if r == nil || names[[2]string{r.Site, r.Gateway}] == 1 {
			continue
		}
		g.Name = strings.TrimPrefix(r.Key(), r.Site+"/")
		if keys[r.Key()] > 1 {
			g.Name += r.Started.UTC().Format(" (Jan 2 15:04:05)")
		}
		since := now.Add(-time.Duration(g.SeenSeconds*float64(time.Second)) - max(0, r.Time.Sub(r.Started)))
		p.Gateways = append(p.Gateways, Affected{g.Site, g.Name, since, g.State + ", " + human.Plural(r.Devices, "device")})
	}
	if len(p.Gateways) == 0 {
		return nil
	}
	slices.SortFunc(p.Gateways, compareAffected)
	return []Problem{p}
}

func compareAffected(a, b Affected) int {
	return cmp.Or(cmp.Compare(a.Site, b.Site), cmp.Compare(a.Name, b.Name))
}

// ownWarning returns a reported warning with the advice of this program. Anybody who may write reports could otherwise advise
// the operator in its name, also for the warnings of other gateways. Advice for an unknown code is marked as a quotation.
func ownWarning(w status.Warning) status.Warning {
	if i := slices.IndexFunc(status.Warnings, func(known status.Warning) bool { return known.Code == w.Code }); i >= 0 {
		w.Advice = status.Warnings[i].Advice
	} else if w.Advice != "" {
		w.Advice = "This program does not know the warning. Its report says: " + w.Advice
	}
	return w
}

func lastBacklog(g *Gateway) string {
	if g.Report == nil || g.Report.Backlog.Records == 0 {
		return ""
	}
	return human.Plural(g.Report.Backlog.Records, "record") + " waited there"
}

// urgency returns a smaller number for a more urgent warning: by severity, then in the order of
// status.Warnings. Those of this package, and of newer gateways, come first.
func urgency(w *status.Warning) int {
	severity := slices.Index([]status.Severity{status.Failing, status.Warn}, w.Severity)
	if severity < 0 {
		severity = 2
	}
	position := slices.IndexFunc(status.Warnings, func(known status.Warning) bool { return known.Code == w.Code })
	return severity*len(status.Warnings) + position
}

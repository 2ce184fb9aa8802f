package fleet

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// Problem is a root cause, together with the affected gateways and the warnings that result from it. Its
// severity is the worst among them.
type Problem struct {
	api.Warning
	Headline     string     `json:"headline"`          // Title with its subject, such as "gateway-3 is down"
	Seconds      float64    `json:"seconds"`           // since it first affected a gateway; -1 if unknown
	Details      []string   `json:"details"`           // a few human-readable lines that summarize Gateways
	Command      string     `json:"command,omitempty"` // a command to copy, which Hint introduces
	Consequences []Problem  `json:"consequences,omitempty"`
	Gateways     []Affected `json:"gateways"`
}

// Affected is a gateway that has a Problem. If Site and Name are empty, it stands for the report topic.
type Affected struct {
	Site   string    `json:"site"`
	Name   string    `json:"name"`
	Since  time.Time `json:"since,omitzero"` // zero if it is unknown
	Detail string    `json:"detail,omitempty"`

	device, user string // see api.Subject
	isSubject    bool   // the warning names the gateway, in Subject.About and in its detail
	secondhand   bool   // reported by another gateway

	source *api.Report // the report that shows the problem; nil if there is none
}

// Warnings that no gateway reports about itself.
var (
	unresponsiveGateway = api.Warning{
		Code: "GATEWAY_UNRESPONSIVE", Severity: api.Failing, Title: "a gateway is not reporting",
		Hint: "Check its power, network and uplink. The records that it has acknowledged remain on its disk.",
	}
	stoppedGateway = api.Warning{
		Code: "GATEWAY_STOPPED", Severity: api.Info, Title: "a gateway is stopped",
		Hint: "Start it again, or replace it: see docs/guides/replace.md.",
	}
	sameName = api.Warning{
		Code: "GATEWAYS_SAME_NAME", Severity: api.Warn, Title: "gateways have the same name",
		Hint: "Give each a unique site and name in [gateway] of its local config, and restart it. The backlog of a replaced disk exists only " +
			"on that disk. To delete its row: `echo 'SITE/GATEWAY@ID:' | kcat -P -b BROKER -t cistern.status -K: -Z`.",
	}
	invalidReport = api.Warning{
		Code: "REPORT_INVALID", Severity: api.Warn, Title: "a gateway's report can't be read",
		Hint: "If the gateway is newer than this binary, upgrade this binary. If it is older, upgrade the gateway, or delete its report: see docs/guides/monitor.md. If no gateway has this name, another application is writing to the report topic.",
	}
	unknownWarning = api.Warning{
		Code: "WARNING_UNKNOWN", Severity: api.Warn, Title: "a gateway has a warning that this binary does not know",
		Hint: "The gateway is newer than this binary. To see the fix, run this on the gateway: `cistern status`.",
	}
	unknownNote   = api.Warning{Code: "NOTE_UNKNOWN", Severity: api.Info, Title: "a gateway has a note that this binary does not know", Hint: unknownWarning.Hint}
	unreadReports = api.Warning{
		Code: "REPORTS_UNREAD", Severity: api.Failing, Title: "not all reports were read",
		Hint: "The omitted gateways may have any problem. Show one site at a time with --site, or delete the reports of gateways that no longer exist.",
	}
)

// absences maps each gateway state other than Alive to its warning.
var absences = map[string]api.Warning{Unresponsive: unresponsiveGateway, Dead: api.GatewayDown.Warning(), Left: stoppedGateway}

// persistentCodes are the warnings that still count after their gateway has died or left, because only that
// gateway knows about them. For all other warnings, the remaining gateways have better information.
var persistentCodes = slices.Concat(api.LossCodes, uncountedRiskCodes)

// unknownCodes are the problems that could be hiding any other problem.
var unknownCodes = []api.Code{unresponsiveGateway.Code, invalidReport.Code, unknownWarning.Code, unreadReports.Code, upstreamUnreadable, stillReading}

// causes lists the warnings that can result from another warning in the same site. If several causes match,
// the first one wins. A cause is never itself a consequence.
var causes = func() []cause {
	diskEffects := []api.Code{api.MessagesUnacked, api.UnderReplicated}
	absenceEffects := append([]api.Code{api.SiteNoQuorum, api.PartitionLeaderless, api.GatewayFenced, api.VIPUnassigned, api.OrphansUnreplicated}, diskEffects...)
	uplinkEffects := []api.Code{api.DiskNearlyFull, api.TimeLimitNear}
	silence := []api.Code{api.DevicesSilent}
	return []cause{
		{api.StoreFailed, append(diskEffects, api.DevicesSilent)}, {api.DiskFull, append(diskEffects, api.QuotaExceeded, api.DevicesSilent)},
		{api.GatewayDown, absenceEffects}, {stoppedGateway.Code, absenceEffects}, {api.LinkBroken, absenceEffects},
		{api.DiskSlow, diskEffects}, {api.ReplicaStopped, diskEffects},
		{api.UplinkDown, uplinkEffects}, {api.DrainStopped, uplinkEffects}, {api.DrainPaused, uplinkEffects}, {api.DailyBytesExhausted, uplinkEffects},
		{api.FallingBehind, uplinkEffects},
		{api.SourceDown, silence}, {api.DevicesRejected, silence}, {api.DevicesOffline, silence},
	}
}()

type cause struct {
	code         api.Code
	consequences []api.Code
}

// findProblems returns the problems of one site, most urgent first. more lists additional problems that are
// not in the reports.
func findProblems(now time.Time, gateways []Gateway, more []Problem) []Problem {
	flat := more
	for i := range gateways {
		flat = gateways[i].addProblems(flat, now, gateways)
	}
	var all []Problem
	for _, p := range flat {
		for _, a := range p.Gateways {
			c := causeOf(flat, p.Code, a)
			if c < 0 {
				all = addAffected(all, p.Warning, a)
				continue
			}
			flat[c].Consequences = addAffected(flat[c].Consequences, p.Warning, a)
		}
	}
	for i := range all {
		p := &all[i]
		p.Consequences = flat[index(flat, p.Code)].Consequences
		for _, c := range p.Consequences {
			p.Severity = worse(p.Severity, c.Severity)
		}
		if p.Code == stoppedGateway.Code && (len(p.Gateways) == len(gateways) || slices.ContainsFunc(gateways, Gateway.stoppedWithBacklog)) {
			p.Severity = worse(p.Severity, api.Warn)
		}
	}
	sortProblems(all)
	return all
}

// addProblems adds the problems that result from the gateway's state and its report. site lists the gateways in
// its site.
func (g *Gateway) addProblems(all []Problem, now time.Time, site []Gateway) []Problem {
	seen := now.Add(-time.Duration(max(0, g.SeenSeconds) * float64(time.Second)))
	if g.State != Alive {
		offline := Affected{Site: g.Site, Name: g.Name, Detail: lastBacklog(g), source: g.Report}
		if g.State == Dead {
			offline.source = reporterOf(g, site)
		}
		if g.SeenSeconds >= 0 {
			offline.Since = seen
		}
		all = addAffected(all, absences[g.State], offline)
	}
	if g.Report == nil {
		return all
	}
	for _, w := range g.Report.Warnings {
		isOutOfDate := (g.State == Left || g.State == Dead) && !slices.Contains(persistentCodes, w.Code)
		if isOutOfDate || w.Code == api.GatewayDown {
			continue
		}
		age := max(0, g.Report.Time.Sub(w.Since)) // correct even if the gateway's clock is wrong
		own, detail := trustedWarning(&w)
		a := Affected{Site: g.Site, Name: g.Name, Since: seen.Add(-age), Detail: detail, device: w.Device, user: w.User, source: g.Report}
		for _, name := range w.About {
			if isMember(site, name) {
				a.Name, a.isSubject, a.secondhand = name, true, name != g.Name
				all = addAffected(all, own, a)
			}
		}
		if !a.isSubject {
			all = addAffected(all, own, a)
		}
	}
	return all
}

// reporterOf returns the report of the first gateway in a site that lists g as unreachable, or nil.
func reporterOf(g *Gateway, site []Gateway) *api.Report {
	for i := range site[:min(len(site), metadata.MaxMembers)] {
		if r := site[i].Report; site[i].State != Dead && r != nil && slices.Contains(r.Unreachable, g.Name) {
			return r
		}
	}
	return nil
}

// isMember reports whether site, which must be sorted, contains a gateway with the given name. Without this
// check, forged reports could invent any number of gateways.
func isMember(site []Gateway, name string) bool {
	_, found := slices.BinarySearchFunc(site, name, func(g Gateway, name string) int { return cmp.Compare(g.Name, name) })
	return found && len(site) <= metadata.MaxMembers
}

// causeOf returns the index of the problem that causes a warning, or -1. A warning that names its gateway can
// only be caused by a problem of that gateway.
func causeOf(all []Problem, code api.Code, a Affected) int {
	for _, c := range causes {
		if !slices.Contains(c.consequences, code) {
			continue
		}
		if i := index(all, c.code); i >= 0 && (!a.isSubject || all[i].indexOf(a.Name) >= 0) {
			return i
		}
	}
	return -1
}

// addAffected adds a gateway to the problem for w, unless it is already listed. A gateway's own report
// replaces what another gateway reported about it.
func addAffected(all []Problem, w api.Warning, a Affected) []Problem {
	i := index(all, w.Code)
	if i < 0 {
		return append(all, Problem{Warning: w, Gateways: []Affected{a}})
	}
	p := &all[i]
	if j := p.indexOf(a.Name); j < 0 {
		p.Gateways = append(p.Gateways, a)
	} else if p.Gateways[j].secondhand && !a.secondhand {
		p.Gateways[j] = a
	}
	return all
}

// merge adds the problems of a site to those of other sites.
func merge(all, perSite []Problem) []Problem {
	for _, p := range perSite {
		i := index(all, p.Code)
		if i < 0 {
			i, all = len(all), append(all, Problem{Warning: p.Warning})
		}
		sum := &all[i]
		sum.Severity = worse(sum.Severity, p.Severity)
		sum.Gateways = append(sum.Gateways, p.Gateways...)
		sum.Consequences = merge(sum.Consequences, p.Consequences)
	}
	return all
}

// splitBySite returns the parts of these problems that belong to each site, and the problems without a site.
func splitBySite(problems []Problem) (perSite map[string][]Problem, rest []Problem) {
	perSite, rest = map[string][]Problem{}, []Problem{}
	for _, p := range problems {
		for _, a := range p.Gateways {
			if a.Site == "" {
				rest = addAffected(rest, p.Warning, a)
			} else {
				perSite[a.Site] = addAffected(perSite[a.Site], p.Warning, a)
			}
		}
	}
	return perSite, rest
}

func index(all []Problem, code api.Code) int {
	for i := range all {
		if all[i].Code == code {
			return i
		}
	}
	return -1
}

// indexOf returns the index of a gateway in a single site's problem, or -1. It searches only as many gateways
// as a site can have, so that forged reports can't slow it down.
func (p *Problem) indexOf(gateway string) int {
	return slices.IndexFunc(p.Gateways[:min(len(p.Gateways), metadata.MaxMembers)], func(a Affected) bool { return a.Name == gateway })
}

// withConsequences yields each problem, and then its consequences.
func withConsequences(all []Problem) iter.Seq[*Problem] {
	return func(yield func(*Problem) bool) {
		for i := range all {
			if !yield(&all[i]) {
				return
			}
			for j := range all[i].Consequences {
				if !yield(&all[i].Consequences[j]) {
					return
				}
			}
		}
	}
}

// worstOf returns the worst severity among the problems and consequences with one of the given codes, or ""
// if there are none.
func worstOf(all []Problem, codes []api.Code) (worst api.Severity) {
	for p := range withConsequences(all) {
		if slices.Contains(codes, p.Code) {
			worst = worse(worst, p.Severity)
		}
	}
	return worst
}

func hasAny(all []Problem, codes []api.Code) bool { return worstOf(all, codes) != "" }

// isGatewayFault reports whether a warning is about a fault in the gateway itself, as opposed to one that it
// merely observes.
func isGatewayFault(c api.Code) bool {
	return !slices.Contains(api.IntakeCodes, c) && !slices.Contains(api.UplinkCodes, c)
}

// ownSeverities returns the severity of each gateway of a site that has a fault, by name.
func ownSeverities(problems []Problem) map[string]api.Severity {
	all := map[string]api.Severity{}
	for _, p := range problems {
		for _, a := range p.Gateways {
			if p.Severity != api.Info && isGatewayFault(p.Code) {
				all[a.Name] = worse(all[a.Name], p.Severity)
			}
		}
	}
	return all
}

// disambiguateNames appends the ID to the name of each gateway that shares its site and name with another one.
// If they share the ID too, it also appends the start time. It returns a problem that lists these gateways.
func disambiguateNames(now time.Time, all []Gateway) Problem {
	names, keys := make(map[[2]string]int, len(all)), map[string]int{}
	for i := range all {
		names[[2]string{all[i].Site, all[i].Name}]++
	}
	var duplicates []*Gateway
	for i := range all {
		if g := &all[i]; names[[2]string{g.Site, g.Name}] > 1 {
			keys[g.Report.Key()]++
			duplicates = append(duplicates, g)
		}
	}
	p := Problem{Warning: sameName}
	for _, g := range duplicates {
		r := g.Report
		g.Name = strings.TrimPrefix(r.Key(), r.Site+"/")
		if keys[r.Key()] > 1 {
			g.Name += r.Started.UTC().Format(" (Jan 2 15:04:05)")
		}
		since := now.Add(-time.Duration(g.SeenSeconds*float64(time.Second)) - max(0, r.Time.Sub(r.Started)))
		p.Gateways = append(p.Gateways, Affected{Site: g.Site, Name: g.Name, Since: since, Detail: g.State + ", " + human.Plural(r.Devices, "device")})
	}
	return p
}

// trustedWarning returns this binary's own text for a reported warning. Otherwise anyone who can write reports
// could give the operator advice in Cistern's name, or invent any number of problems. All unknown codes
// therefore map to a single problem, with their text as its detail.
func trustedWarning(w *api.ActiveWarning) (own api.Warning, detail string) {
	if w.Code.Rank() >= 0 {
		return w.Code.Warning(), w.Detail
	}
	own = unknownWarning
	if w.Severity == api.Info {
		own = unknownNote
	}
	return own, fmt.Sprintf("%s, %q: %s", w.Code, w.Title, w.Detail)
}

func lastBacklog(g *Gateway) string {
	if g.State == Dead || g.Report == nil || g.Report.Backlog.Records == 0 { // others lead the partitions of a dead gateway
		return ""
	}
	return human.Plural(g.Report.Backlog.Records, "record") + " in the backlog at its last report"
}

// sortProblems sorts by severity, then in the order of api.Warnings. This package's own warnings have rank -1
// and come last.
func sortProblems(all []Problem) {
	slices.SortFunc(all, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(severityRank(a.Severity), severityRank(b.Severity)), cmp.Compare(uint(a.Code.Rank()), uint(b.Code.Rank())), cmp.Compare(a.Code, b.Code))
	})
	for i := range all {
		slices.SortFunc(all[i].Gateways, func(a, b Affected) int { return cmp.Or(cmp.Compare(a.Site, b.Site), cmp.Compare(a.Name, b.Name)) })
		sortProblems(all[i].Consequences)
	}
}

// severityRank returns a smaller number for a worse severity.
func severityRank(s api.Severity) int {
	return slices.Index([]api.Severity{api.Failing, api.Warn, api.Info, ""}, s)
}

func worse(a, b api.Severity) api.Severity {
	if severityRank(b) < severityRank(a) {
		return b
	}
	return a
}

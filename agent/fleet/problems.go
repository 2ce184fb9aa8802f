package fleet

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/gossip/metadata"
)

// Problem is a root cause, together with the affected gateways and the warnings that result from it. Its
// severity is the worst among them.
type Problem struct {
	api.Warning
	Headline     string     `json:"headline"` // Title with its subject, such as "gateway-3 is down"
	Seconds      float64    `json:"seconds"`  // since it first affected a gateway; -1 if unknown
	Details      []string   `json:"details"`  // a few human-readable lines that summarize Gateways
	Consequences []Problem  `json:"consequences,omitempty"`
	Gateways     []Affected `json:"gateways"`
}

// Affected is a gateway that has a Problem. If Site and Name are empty, it stands for the report topic.
type Affected struct {
	Site    string    `json:"site"`
	Name    string    `json:"name"`
	Since   time.Time `json:"since,omitzero"`    // zero if it is unknown
	Details []string  `json:"details,omitempty"` // one for each cause

	device, user string // see api.Subject
	isSubject    bool   // the warning names the gateway, in Subject.About and in its detail
	isAbsent     bool   // it is not alive
	secondhand   bool   // reported by another gateway

	source *api.Report // the report that shows the problem; nil if there is none
}

// absences maps each gateway state other than Alive to its warning.
var absences = map[string]api.Code{Unresponsive: api.GatewayUnresponsive, Dead: api.GatewayDown, Left: api.GatewayStopped}

// findProblems returns the problems of one site, most urgent first. more lists additional problems that are
// not in the reports.
func findProblems(now time.Time, gateways []Gateway, more []Problem) []Problem {
	flat := more
	for i, own := range doubtsOf(gateways) {
		flat = gateways[i].addProblems(flat, now, gateways, own)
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
		if p.Code == api.GatewayStopped && (len(p.Gateways) == len(gateways) || slices.ContainsFunc(gateways, Gateway.stoppedWithBacklog)) {
			p.Severity = worse(p.Severity, api.Warn)
		}
	}
	sortProblems(all)
	return all
}

// addProblems adds the problems that result from the gateway's state and its report. site lists the gateways in
// its site, and doubts those of its doubts that still count.
func (g *Gateway) addProblems(all []Problem, now time.Time, site []Gateway, doubts []api.Doubt) []Problem {
	seen := now.Add(-time.Duration(max(0, g.SeenSeconds) * float64(time.Second)))
	missing := slices.IndexFunc(doubts, func(d api.Doubt) bool { return d.Cause == api.DoubtDiskMissing })
	if missing >= 0 {
		a := Affected{Site: g.Site, Name: g.Name, Since: seen, Details: []string{doubts[missing].Detail}, isSubject: true, isAbsent: true, source: g.Report}
		all = addAffected(all, api.DiskMissing.Warning(), a)
	}
	isExplained := missing >= 0 && g.succession == replaced // nobody should check the power of a disk that was replaced
	if g.State != Alive && !isExplained {
		offline := Affected{Site: g.Site, Name: g.Name, Details: lastBacklog(g), isAbsent: true, source: g.Report}
		if g.SeenSeconds >= 0 {
			offline.Since = now.Add(-time.Duration(g.absentSeconds(site) * float64(time.Second)))
		}
		if reporter := reporterOf(g, site); reporter != nil {
			offline.source = reporter.Report
		}
		all = addAffected(all, absences[g.State].Warning(), offline)
	}
	if g.Report == nil {
		return all
	}
	for _, w := range g.Report.Warnings {
		if !g.stillWarns(w.Code, len(site), doubts) {
			continue
		}
		age := max(0, g.Report.Time.Sub(w.Since)) // correct even if the gateway's clock is wrong
		own, detail := trustedWarning(&w)
		a := Affected{Site: g.Site, Name: g.Name, Since: seen.Add(-age), Details: []string{detail}, device: w.Device, user: w.User, source: g.Report}
		for _, name := range w.About {
			if isMember(site, name) {
				a.Name = name
				a.isSubject = true
				a.secondhand = name != g.Name
				all = addAffected(all, own, a)
			}
		}
		if !a.isSubject {
			all = addAffected(all, own, a)
		}
	}
	return all
}

// stillWarns reports whether a warning in the gateway's last report counts. Once a gateway is gone, the others know
// better, except about its doubts.
func (g *Gateway) stillWarns(code api.Code, siteSize int, doubts []api.Doubt) bool {
	switch {
	case code == api.GatewayDown: // the states of the gateways say that
		return false
	case code == api.RecordsLost, code == api.RecordsMaybeLost:
		return slices.ContainsFunc(doubts, func(d api.Doubt) bool { return d.Code() == code })
	case api.HasDoubt(doubts, api.DoubtDiskMissing): // its advice would be applied to the new disk
		return false
	case g.State == Left, g.State == Dead:
		return code.Definition().Effect == api.EffectMaybeLost && siteSize == 1
	}
	return true
}

// absentSeconds returns for how long a gateway has not been alive. One that is down may have gone
// on for minutes after its last report, so the warning of another gateway says more.
func (g *Gateway) absentSeconds(site []Gateway) float64 {
	reporter := reporterOf(g, site)
	if reporter == nil {
		return g.SeenSeconds
	}
	for _, w := range reporter.Report.Warnings {
		if w.Code == api.GatewayDown && !w.Since.IsZero() {
			return min(g.SeenSeconds, max(0, reporter.SeenSeconds)+max(0, reporter.Report.Time.Sub(w.Since).Seconds()))
		}
	}
	return g.SeenSeconds
}

// reporterOf returns the first gateway in a site that lists g as unreachable, or nil if there is none or g is not dead.
func reporterOf(g *Gateway, site []Gateway) *Gateway {
	if g.State != Dead {
		return nil
	}
	for i := range site[:min(len(site), metadata.MaxMembers)] {
		if r := site[i].Report; site[i].State != Dead && r != nil && slices.Contains(r.Unreachable, g.Name) {
			return &site[i]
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
	for _, cause := range code.Definition().Causes {
		if i := index(all, cause); i >= 0 && (!a.isSubject || all[i].indexOf(a.Name) >= 0) {
			return i
		}
	}
	return -1
}

// addAffected adds a gateway to the problem for w. Its details come from one report, preferably its own.
func addAffected(all []Problem, w api.Warning, a Affected) []Problem {
	i := index(all, w.Code)
	if i < 0 {
		return append(all, Problem{Warning: w, Gateways: []Affected{a}})
	}
	p := &all[i]
	p.shareAdvice(w)
	if j := p.indexOf(a.Name); j < 0 {
		p.Gateways = append(p.Gateways, a)
	} else if p.Gateways[j].secondhand && !a.secondhand {
		p.Gateways[j] = a
	} else if known := &p.Gateways[j]; known.source == a.source {
		known.Details = slices.Concat(known.Details, a.Details)
		known.device = ""
		known.user = ""
	}
	return all
}

// shareAdvice makes the advice fit another warning with the same code too.
func (p *Problem) shareAdvice(w api.Warning) {
	if general := w.Code.Warning(); w.Hint != p.Hint {
		p.Hint = general.Hint
		p.Command = general.Command
	}
}

// merge adds the problems of a site to those of other sites.
func merge(all, perSite []Problem) []Problem {
	for _, p := range perSite {
		i := index(all, p.Code)
		if i < 0 {
			i = len(all)
			all = append(all, Problem{Warning: p.Warning})
		}
		sum := &all[i]
		sum.shareAdvice(p.Warning)
		sum.Severity = worse(sum.Severity, p.Severity)
		sum.Gateways = append(sum.Gateways, p.Gateways...)
		sum.Consequences = merge(sum.Consequences, p.Consequences)
	}
	return all
}

// splitBySite returns the parts of these problems that belong to each site, and the problems without a site.
func splitBySite(problems []Problem) (perSite map[string][]Problem, rest []Problem) {
	perSite = map[string][]Problem{}
	rest = []Problem{}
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
	return slices.IndexFunc(all, func(p Problem) bool { return p.Code == code })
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

// worstIn returns the worst severity above Info among the problems and consequences in an area, or "".
func worstIn(all []Problem, area api.Area) (worst api.Severity) {
	for p := range withConsequences(all) {
		if p.Severity != api.Info && p.Code.Definition().Area == area {
			worst = worse(worst, p.Severity)
		}
	}
	return worst
}

func hasEffect(all []Problem, effect api.Effect) bool {
	for p := range withConsequences(all) {
		if p.Code.Definition().Effect == effect {
			return true
		}
	}
	return false
}

// isGatewayFault reports whether a warning is about a fault in the gateway itself, as opposed to one that it
// merely observes.
func isGatewayFault(c api.Code) bool {
	area := c.Definition().Area
	return area != api.AreaDevices && area != api.AreaUplink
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

// trustedWarning returns this binary's own text for a reported warning. Otherwise anyone who can write reports
// could give the operator advice in Cistern's name, or invent any number of problems. All unknown codes
// therefore map to a single problem, with their text as its detail.
func trustedWarning(w *api.ActiveWarning) (own api.Warning, detail string) {
	if w.Code == api.DevicesRejected && w.WrongPassword {
		return api.WrongPassword, w.Detail
	}
	if w.Code.Rank() >= 0 {
		return w.Code.Warning(), w.Detail
	}
	code := api.ReportsUnread
	if w.Severity == api.Info {
		code = api.SetupAdvice
	}
	return code.Warning(), fmt.Sprintf("This version does not know the code %q, which has the title %q.", w.Code, w.Title)
}

func lastBacklog(g *Gateway) []string {
	if g.State == Dead || g.Report == nil || g.Report.Backlog.Records == 0 { // others lead the partitions of a dead gateway
		return nil
	}
	return []string{fmt.Sprintf("The last report showed a backlog of %s.", g.Report.Backlog.Text())}
}

// sortProblems sorts by severity, then in the order of api.Definitions.
func sortProblems(all []Problem) {
	slices.SortFunc(all, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(severityRank(a.Severity), severityRank(b.Severity)), cmp.Compare(a.Code.Rank(), b.Code.Rank()))
	})
	for i := range all {
		slices.SortFunc(all[i].Gateways, func(a, b Affected) int { return cmp.Or(cmp.Compare(a.Site, b.Site), cmp.Compare(a.Name, b.Name)) })
		sortProblems(all[i].Consequences)
	}
}

// severityRank returns a smaller number for a worse severity.
//
//go:noinline // keeps the binary small
func severityRank(s api.Severity) int {
	return slices.Index([]api.Severity{api.Failing, api.Warn, api.Info, ""}, s)
}

func worse(a, b api.Severity) api.Severity {
	if severityRank(b) < severityRank(a) {
		return b
	}
	return a
}

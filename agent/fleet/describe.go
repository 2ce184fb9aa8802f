package fleet

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// predicates replace the titles of the problems whose subject is a gateway: for one gateway, and for several.
var predicates = map[api.Code][2]string{
	api.GatewayDown:     {" is down", " are down"},
	stoppedGateway.Code: {" is stopped", " are stopped"},
	silentGateway.Code:  {" does not report", " do not report"},
}

// headline returns the title of a problem with its subject and its place.
func (s scope) headline(p *Problem) string {
	first, place := &p.Gateways[0], ""
	if sites := countSites(p.Gateways); !s.isSite && sites > 1 {
		place = " (" + human.Plural(sites, "site") + ")"
	} else if !s.isSite && first.Site != "" {
		place = " (" + first.Site + ")"
	}
	predicate, isOfState := predicates[p.Code]
	switch {
	case isOfState:
		return subject(p.Gateways) + predicate[min(len(p.Gateways)-1, 1)] + place
	case p.Code == api.DevicesRejected && plainName.MatchString(first.device) && p.hasOneDevice():
		return first.device + " is refused" + place
	case s.isNamed(p):
		place = " (" + subject(p.Gateways) + ")"
	}
	return p.Title + place
}

// isNamed reports whether the headline of a problem on a site names its gateways. It does not if all have the problem, or merely
// notice it.
func (s scope) isNamed(p *Problem) bool {
	_, isOfState := predicates[p.Code]
	return s.isSite && p.Gateways[0].Name != "" && (isOfState || isOfGateway(p.Code) && len(p.Gateways) < s.sums.Alive)
}

// subject returns the names of one or two gateways of a site, or else the number of gateways.
func subject(all []Affected) string {
	if len(all) > 2 || countSites(all) > 1 {
		return human.Plural(len(all), "gateway")
	}
	if len(all) == 2 {
		return all[0].Name + " and " + all[1].Name
	}
	return all[0].Name
}

func (p *Problem) hasOneDevice() bool {
	first := &p.Gateways[0]
	return !slices.ContainsFunc(p.Gateways, func(a Affected) bool { return a.device != first.device || a.user != first.user })
}

// countSites returns the number of sites of sorted gateways.
func countSites(all []Affected) (n int) {
	for i := range all {
		if i == 0 || all[i].Site != all[i-1].Site {
			n++
		}
	}
	return n
}

// lastCommand matches the end of an advice that is a command.
var lastCommand = regexp.MustCompile(": `([^`]+)`\\.$")

// plainName matches the names that can stand in a command line, or in a verdict. Devices and reports may have any others.
var plainName = regexp.MustCompile(`^\w[\w.@:-]*$`)

// describe sets the texts of a problem and its consequences.
func (s scope) describe(p *Problem) {
	p.Headline, p.Seconds, p.Details = s.headline(p), s.age(p), s.facts(p, true)
	for i := range p.Consequences {
		c := &p.Consequences[i]
		c.Headline, c.Seconds, c.Details = c.Title, s.age(c), s.facts(c, false)
	}
	m := lastCommand.FindStringSubmatch(p.Hint)
	if m == nil {
		return
	}
	p.Hint, p.Command = strings.TrimSuffix(p.Hint, m[0])+":", m[1]
	if name := p.Gateways[0].Name; len(p.Gateways) == 1 && plainName.MatchString(name) {
		p.Command = strings.Replace(p.Command, " NAME", " "+name, 1)
	}
	if user := p.Gateways[0].user; p.hasOneDevice() && plainName.MatchString(user) {
		p.Command = strings.Replace(p.Command, " USER", " "+user, 1)
	}
}

// age returns Problem.Seconds.
func (s scope) age(p *Problem) float64 {
	seconds := -1.0
	for _, a := range p.Gateways {
		if !a.Since.IsZero() {
			seconds = max(seconds, 0, s.now.Sub(a.Since).Seconds())
		}
	}
	return seconds
}

const (
	maxFacts = 4 // lines of a problem
	maxNames = 3 // gateways that a line names
)

// facts returns the details of a problem. Gateways of a site with the same detail share a line.
func (s scope) facts(p *Problem, isCause bool) []string {
	var groups [][]Affected
	more := 0
	for _, a := range p.Gateways {
		switch i := slices.IndexFunc(groups, func(g []Affected) bool { return g[0].Site == a.Site && g[0].Detail == a.Detail }); {
		case i >= 0:
			groups[i] = append(groups[i], a)
		case len(groups) < maxFacts:
			groups = append(groups, []Affected{a})
		default:
			more++
		}
	}
	lines := []string{}
	for _, g := range groups {
		isSaid := s.isNamed(p) && len(p.Gateways) == 1 // by the headline
		if !isCause {
			isSaid = s.isSite && (g[0].isSubject || len(g) == s.sums.Alive)
		}
		var parts []string
		if !isSaid && g[0].Name != "" && (!s.isSite || len(s.gateways) > 1) {
			parts = append(parts, s.names(g))
		}
		if g[0].Detail != "" {
			parts = append(parts, plainTables(g[0].Detail))
		}
		if len(parts) > 0 {
			lines = append(lines, strings.Join(parts, ": "))
		}
	}
	if more > 0 {
		lines = append(lines, "and "+human.Plural(more, "more gateway"))
	}
	return lines
}

// names returns the names of gateways of one site, with the site if the scope has several.
func (s scope) names(all []Affected) string {
	var names []string
	for _, a := range all[:min(len(all), maxNames)] {
		names = append(names, a.Name)
	}
	text := strings.Join(names, ", ")
	if len(all) > maxNames {
		text += fmt.Sprintf(" and %d more", len(all)-maxNames)
	}
	if !s.isSite {
		return all[0].Site + "/" + text
	}
	return text
}

// tableName matches the name of a table's partition.
var tableName = regexp.MustCompile(regexp.QuoteMeta(metadata.TablePrefix) + `([\w-]+)(/0)?`)

// tableContents has the contents of the tables whose names do not say them.
var tableContents = strings.NewReplacer("retained", "retained messages", "publishers", "QoS 2 states", "shares", "shared subscriptions", "offsets", "consumer offsets")

// plainTables replaces the names of tables in a text by their contents.
func plainTables(text string) string {
	return tableName.ReplaceAllStringFunc(text, func(name string) string {
		return "the " + tableContents.Replace(tableName.FindStringSubmatch(name)[1])
	})
}

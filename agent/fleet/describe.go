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

// predicates replace the titles of problems whose subject is a gateway. Each entry has a singular and a
// plural form.
var predicates = map[api.Code][2]string{
	api.GatewayDown:          {" is down", " are down"},
	stoppedGateway.Code:      {" is stopped", " are stopped"},
	unresponsiveGateway.Code: {" is not reporting", " are not reporting"},
}

// headline returns a problem's title, with its subject and location.
func (s scope) headline(p *Problem) string {
	first, place := &p.Gateways[0], ""
	if sites := countSites(p.Gateways); !s.isSite && sites > 1 {
		place = " (" + human.Plural(sites, "site") + ")"
	} else if !s.isSite && first.Site != "" {
		place = " (" + first.Site + ")"
	}
	predicate, aboutState := predicates[p.Code]
	switch {
	case aboutState:
		return subject(p.Gateways) + predicate[min(len(p.Gateways)-1, 1)] + place
	case p.Code == api.DevicesRejected && plainName.MatchString(first.device) && p.hasOneDevice():
		return first.device + " is rejected" + place
	case p.Code == api.DevicesOffline && s.sums.DevicesOffline > 0:
		return offlineText(s.sums.DevicesOffline, first.device) + place
	case s.isNamed(p):
		place = " (" + subject(p.Gateways) + ")"
	}
	return p.Title + place
}

// offlineText says that n devices are offline. device is the client id of one of them, or "".
func offlineText(n int64, device string) string {
	switch {
	case n > 1:
		return human.Plural(n, "device") + " are offline"
	case plainName.MatchString(device):
		return device + " is offline"
	}
	return "1 device is offline"
}

// isNamed reports whether the headline of a problem in a site names the affected gateways. It does not if all
// gateways have the problem, or if they merely observe it.
func (s scope) isNamed(p *Problem) bool {
	if !s.isSite || p.Gateways[0].Name == "" {
		return false
	}
	_, aboutState := predicates[p.Code]
	affectsOnlySome := isGatewayFault(p.Code) && len(p.Gateways) < s.sums.Alive
	return aboutState || affectsOnlySome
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

// countSites returns the number of distinct sites in all, which must be sorted.
func countSites(all []Affected) (n int) {
	for i := range all {
		if i == 0 || all[i].Site != all[i-1].Site {
			n++
		}
	}
	return n
}

// lastCommand matches a command at the end of a hint.
var lastCommand = regexp.MustCompile(": `([^`]+)`\\.$")

// plainName matches names that are safe to put in a command line or a health summary. Devices and reports can
// supply arbitrary names.
var plainName = regexp.MustCompile(`^\w[\w.@:-]*$`)

// describe sets the texts of a problem and its consequences.
func (s scope) describe(p *Problem) {
	p.Headline, p.Seconds, p.Details = s.headline(p), s.age(p), s.details(p, true)
	for i := range p.Consequences {
		c := &p.Consequences[i]
		c.Headline, c.Seconds, c.Details = c.Title, s.age(c), s.details(c, false)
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
	maxDetailLines = 4 // detail lines per problem
	maxNames       = 3 // gateways named per line
)

// details returns the detail lines of a problem. Gateways in the same site with the same detail share a line.
func (s scope) details(p *Problem, isCause bool) []string {
	var groups [][]Affected
	more := 0
	for _, a := range p.Gateways {
		switch i := slices.IndexFunc(groups, func(g []Affected) bool { return g[0].Site == a.Site && g[0].Detail == a.Detail }); {
		case i >= 0:
			groups[i] = append(groups[i], a)
		case len(groups) < maxDetailLines:
			groups = append(groups, []Affected{a})
		default:
			more++
		}
	}
	lines := []string{}
	for _, g := range groups {
		alreadyNamed := s.isNamed(p) && len(p.Gateways) == 1 // the headline names the gateway
		if !isCause || slices.Contains(api.AbsenceCodes, p.Code) {
			alreadyNamed = s.isSite && (g[0].isSubject || len(g) == s.sums.Alive)
		}
		var parts []string
		ambiguous := !s.isSite || len(s.gateways) > 1
		if !alreadyNamed && g[0].Name != "" && ambiguous {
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

// names formats the names of gateways from one site, prefixed with the site if the scope covers several.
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

// tableContents describes the tables whose names are not self-explanatory.
var tableContents = strings.NewReplacer("retained", "retained messages", "client-ids", "client IDs", "shared-subscriptions", "shared subscriptions", "offsets", "consumer offsets",
	"site-config", "site config")

// plainTables replaces the table names in text with descriptions of their contents.
func plainTables(text string) string {
	return tableName.ReplaceAllStringFunc(text, func(name string) string {
		return "the " + tableContents.Replace(tableName.FindStringSubmatch(name)[1])
	})
}

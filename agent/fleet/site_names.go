package fleet

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"cistern/agent/api"
)

// Sites that have one name are listed apart, as NAME@SUFFIX. The suffix is the fingerprint of the site key. A gateway that
// has neither a key nor a site name of its owner's choice is a site by itself, and its suffix is its own name.
const suffixSeparator = "@"

// unnamedSite is the default of gateway.site.
const unnamedSite = "default"

// isSelected reports whether the reports of a site's name belong to the selection, which is "" for all sites, and may
// have a suffix.
func isSelected(name, selection string) bool {
	return selection == "" || selection == name || strings.HasPrefix(selection, name+suffixSeparator)
}

// separateSites adds a suffix to the Site of each gateway whose site shares its name with another one. It returns the
// gateways of the selected site, and a problem that lists those with a suffix.
func separateSites(all []Gateway, selection string) ([]Gateway, Problem) {
	byName := map[string][]*Gateway{}
	for i := range all {
		byName[all[i].Site] = append(byName[all[i].Site], &all[i])
	}
	for _, group := range byName {
		if len(group) > 1 {
			addSuffixes(group)
		}
	}
	all = slices.DeleteFunc(all, func(g Gateway) bool { return !isSelected(g.Site, selection) && g.Report.Site != selection })
	p := Problem{Warning: api.SiteConflict.Warning()}
	for _, g := range all {
		if g.Site != g.Report.Site {
			detail := "Several sites are named " + g.Report.Site + ", so consumers can't tell their records apart. " +
				"Change site in [gateway] at all but one. If one no longer exists, delete its reports: see docs/guides/monitor.md."
			p.Gateways = append(p.Gateways, Affected{Site: g.Site, Name: g.Name, Details: []string{detail}})
		}
	}
	return all, p
}

// addSuffixes adds a suffix to the gateways that report one site name, if they belong to several sites.
func addSuffixes(group []*Gateway) {
	suffixes := suffixesByID(group)
	distinct := slices.Compact(slices.Sorted(maps.Values(suffixes)))
	if len(distinct) < 2 {
		return
	}
	for _, g := range group {
		if suffix := suffixes[g.Report.ID]; suffix != "" {
			g.Site += suffixSeparator + suffix
		}
	}
}

// suffixesByID returns the suffix for each Report.ID that has one. The gateways of a site share their ID even while they
// have different keys, or while some have the version 0.10.0, which reports none.
func suffixesByID(group []*Gateway) map[string]string {
	slices.SortFunc(group, func(a, b *Gateway) int { return cmp.Compare(a.Name, b.Name) })
	suffixes := map[string]string{}
	for _, g := range group {
		if r := g.Report; r.Site == unnamedSite {
			suffixes[r.ID] = cmp.Or(suffixes[r.ID], r.Gateway)
		}
	}
	slices.SortStableFunc(group, func(a, b *Gateway) int { return cmp.Compare(b.SeenSeconds, a.SeenSeconds) }) // the latest key wins
	successors := map[string]string{}                                                                          // the ID that has replaced a report's key
	for _, g := range group {
		r := g.Report
		if r.SiteKey != "" {
			suffixes[r.ID] = r.SiteKey
		}
		for _, key := range r.PreviousKeys {
			successors[key] = r.ID
		}
	}
	for _, g := range group {
		if id, hasMoved := successors[g.Report.Key()]; hasMoved && suffixes[id] != "" {
			suffixes[g.Report.ID] = suffixes[id]
		}
	}
	return suffixes
}

package fleet

import (
	"cmp"
	"math"
	"slices"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/gossip/base/human"
)

// maxOutcomeName is the length in bytes at which the label and the state of an outcome are cut off.
const maxOutcomeName = 64

// limitOutcomes returns the latest outcomes of a report, within the limits that every gateway keeps to.
func limitOutcomes(all []configdata.Outcome) []configdata.Outcome {
	if len(all) > configdata.MaxOutcomes {
		all = slices.Clone(all[len(all)-configdata.MaxOutcomes:]) // frees the others
	}
	for i := range all {
		o := &all[i]
		o.Label = human.Shorten(o.Label, maxOutcomeName)
		o.State = human.Shorten(o.State, maxOutcomeName)
		o.Reason = human.Shorten(o.Reason, api.MaxReportDetail)
	}
	return all
}

// Changes returns the latest changes to a site's config and to its users, oldest first, according to the gateway that
// knows most. site is a Site.Name, so a name that several sites share matches none of them. The caller must not modify
// the results.
func (v *View) Changes(site string) (config, users []configdata.Outcome) {
	for gateways := range bySite(v.Gateways) {
		if gateways[0].Site == site {
			return currentOutcomes(gateways, false), currentOutcomes(gateways, true)
		}
	}
	return nil, nil
}

// currentOutcomes returns the outcomes of one kind at a site. The latest report need not have them: its gateway may be
// cut off, or still catching up.
func currentOutcomes(gateways []Gateway, ofUsers bool) []configdata.Outcome {
	latest := slices.MinFunc(gateways, func(a, b Gateway) int { return cmp.Compare(reportAge(&a), reportAge(&b)) }).Report
	if latest == nil {
		return nil
	}
	current := outcomesIn(latest, ofUsers)
	for i := range gateways {
		r := gateways[i].Report
		if r == nil || r.ID != latest.ID { // another ID is that of a previous disk
			continue
		}
		if other := outcomesIn(r, ofUsers); continues(other, current) {
			current = other
		}
	}
	return current
}

func reportAge(g *Gateway) float64 {
	switch {
	case g.Report == nil:
		return math.Inf(1)
	case g.SeenSeconds < 0:
		return math.MaxFloat64
	}
	return g.SeenSeconds
}

func outcomesIn(r *api.Report, ofUsers bool) []configdata.Outcome {
	if ofUsers {
		return r.UserChanges
	}
	return r.Changes
}

// continues reports whether the history a is a later state of b.
func continues(a, b []configdata.Outcome) bool {
	if len(b) == 0 {
		return true
	}
	last := b[len(b)-1]
	i := slices.IndexFunc(a, func(o configdata.Outcome) bool { return o.Revision == last.Revision && o.Label == last.Label })
	if i < 0 {
		return false
	}
	hasEnded := last.State == configdata.RollingOut && a[i].State != configdata.RollingOut
	return hasEnded || i < len(a)-1
}

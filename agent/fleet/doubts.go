package fleet

import (
	"fmt"
	"slices"
	"time"

	"cistern/agent/api"
)

// siteDoubts holds the doubts of one site that still count, by the index of the gateway that they come from. The problems,
// the health summary and the completeness of a site all take theirs from here.
type siteDoubts [][]api.Doubt

// doubtsOf returns the doubts of a site's gateways.
func doubtsOf(site []Gateway) siteDoubts {
	all := make(siteDoubts, len(site))
	isInformed := map[string]bool{} // by Report.ID
	for i := range site {
		if g := &site[i]; g.isInformed() {
			isInformed[g.Report.ID] = true
		}
	}
	superseded := supersededIn(site)
	for i := range site {
		g := &site[i]
		if g.Report == nil {
			continue
		}
		isOutdated := !g.isInformed() && isInformed[g.Report.ID] // the gateways that are in touch with their site know better
		for _, d := range reportedDoubts(g.Report) {
			if !isOutdated || isAboutOwnDisk(&d) {
				all[i] = append(all[i], d)
			}
		}
		if superseded[g] && g.State != Alive {
			all[i] = append(all[i], missingDisk(g))
		}
	}
	return all
}

func (g *Gateway) isInformed() bool {
	isReporting := g.State == Alive && g.Report != nil
	return isReporting && !g.isCutOff() && !api.HasDoubt(g.Report.Doubts, api.DoubtStarting)
}

// isAboutOwnDisk reports whether the other gateways may not know of a doubt. Kept records count, since a gateway has them
// to itself until they are replicated.
func isAboutOwnDisk(d *api.Doubt) bool {
	isLocal := slices.Contains([]api.DoubtCause{api.DoubtDamaged, api.DoubtDeadLetters, api.DoubtRejected}, d.Cause)
	return d.Gateway == "" && (d.Certain || isLocal)
}

// losses returns the highest counts of any gateway, since they may all count the same records.
func (all siteDoubts) losses() (counts api.Durability) {
	for _, own := range all {
		lost, maybeLost := api.CountLosses(own)
		counts.Merge(api.Durability{Lost: lost, MaybeLost: maybeLost})
	}
	return counts
}

// list returns each doubt once, with the highest count that any gateway has for it.
func (all siteDoubts) list() (list []api.Doubt) {
	indexes := map[api.Doubt]int{}
	for _, d := range slices.Concat(all...) {
		key := d
		key.Records = 0
		key.Detail = ""
		switch i, isKnown := indexes[key]; {
		case !isKnown:
			indexes[key] = len(list)
			list = append(list, d)
		case d.Records > list[i].Records:
			list[i] = d
		}
	}
	return list
}

// reportedDoubts returns the doubts of a report. Version 0.10.0 lists none, but has them in other fields.
func reportedDoubts(r *api.Report) []api.Doubt {
	if len(r.Doubts) > 0 {
		return r.Doubts
	}
	var all []api.Doubt
	add := func(holds bool, d api.Doubt) {
		if holds {
			d.Detail = fmt.Sprintf("The status of %s has the reason (%s).", r.Gateway, d.Code())
			all = append(all, d)
		}
	}
	g := Gateway{Report: r}
	maybeLost := r.Durability.MaybeLost
	isMaybeLost := maybeLost != api.Bound{} || g.warns(api.RecordsMaybeLost)
	if maybeLost.Unknown {
		maybeLost.Records = 0
	}
	add(r.Durability.Lost > 0 || g.warns(api.RecordsLost), api.Doubt{Cause: api.DoubtUnspecified, Certain: true, Records: r.Durability.Lost})
	add(r.Delivery.LacksEarlier, api.Doubt{Cause: api.DoubtClusterReplaced})
	add(isMaybeLost, api.Doubt{Cause: api.DoubtUnspecified, Records: maybeLost.Records})
	add(r.Delivery.HasDeadLetters, api.Doubt{Cause: api.DoubtDeadLetters})
	add(r.Delivery.HasRejected, api.Doubt{Cause: api.DoubtRejected})
	return all
}

// supersededIn returns the gateways of a site under whose name another disk has reported more recently. The new disk
// knows nothing of the old one, so only the reports upstream can show that. site must have passed disambiguateNames.
func supersededIn(site []Gateway) (superseded map[*Gateway]bool) {
	var twins []*Gateway
	for i := range site {
		if g := &site[i]; g.Report != nil && g.Name != g.Report.Gateway {
			twins = append(twins, g)
		}
	}
	if len(twins) == 0 {
		return nil
	}
	latest := map[string]*Gateway{}
	for _, g := range twins {
		if other := latest[g.Report.Gateway]; other == nil || g.SeenSeconds < other.SeenSeconds {
			latest[g.Report.Gateway] = g
		}
	}
	superseded = map[*Gateway]bool{}
	for _, g := range twins {
		successor := latest[g.Report.Gateway]
		isSameDisk := successor == g || slices.Contains(successor.Report.PreviousKeys, g.Report.Key())
		if !isSameDisk {
			superseded[g] = true
		}
	}
	return superseded
}

// missingDisk returns the doubt about a superseded gateway that is silent. Its last backlog is no bound, because it may
// have gone on without an uplink.
func missingDisk(g *Gateway) api.Doubt {
	d := api.Doubt{Cause: api.DoubtDiskMissing, Gateway: g.Name, Since: g.Report.Delivery.DrainedUpTo}
	what := "its backlog"
	if !d.Since.IsZero() {
		what = "whatever it acknowledged after " + d.Since.UTC().Format(time.DateTime) + " UTC"
	}
	d.Detail = fmt.Sprintf("%s now reports from another disk. The previous one has the only copy of %s.", g.Report.Gateway, what)
	return d
}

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
		isGone := g.succession == replaced || (g.succession == overlapped && g.State != Alive)
		if isGone && !isOutdated { // otherwise it is a member, whose site accounts for its disk
			all[i] = append(all[i], missingDisk(g))
		}
	}
	return all
}

func (g *Gateway) isInformed() bool {
	isReporting := g.State == Alive && g.Report != nil && g.succession != replaced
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

// missingDisk returns the doubt about a gateway whose name another disk has taken. Its last backlog is no bound, because it may
// have gone on without an uplink.
func missingDisk(g *Gateway) api.Doubt {
	d := api.Doubt{Cause: api.DoubtDiskMissing, Gateway: g.Name, Since: g.Report.Delivery.DrainedUpTo}
	what := "its backlog"
	if !d.Since.IsZero() {
		what = "whatever it acknowledged after " + d.Since.UTC().Format(time.DateTime) + " UTC"
	}
	d.Detail = fmt.Sprintf("%s now reports from another disk. The previous one has the only copy of %s.", g.Report.Gateway, what)
	if b := g.Report.Backlog; b.Records > 0 {
		d.Detail += fmt.Sprintf(" Its last report showed a backlog of %s.", b.Text())
	}
	return d
}

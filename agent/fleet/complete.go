package fleet

import (
	"cmp"
	"slices"
	"time"

	"cistern/agent/api"
)

// Completeness says how far a site has delivered its records, according to its reports.
type Completeness struct {
	// UpTo is a time such that every record that the site acknowledged before it has reached the upstream, or an operator
	// has accepted that it won't. It is zero if no such time is known.
	UpTo time.Time `json:"complete_up_to,omitzero"`
	// Note says why UpTo is zero, or why it stands still.
	Note string `json:"complete_note,omitempty"`
	// Doubts hold UpTo back until they are resolved or dismissed.
	Doubts []api.Doubt `json:"doubts,omitempty"`
}

// completeness returns how far a site is drained, but no further than its doubts allow.
func completeness(now time.Time, gateways []Gateway) Completeness {
	c := drained(now, gateways)
	c.Doubts = doubtsOf(gateways).list()
	if len(c.Doubts) == 0 {
		return c
	}
	first := slices.MinFunc(c.Doubts, func(a, b api.Doubt) int { return a.Since.Compare(b.Since) })
	c.Note = noteOf(&first)
	if first.Since.Before(c.UpTo) {
		c.UpTo = first.Since
	}
	return c
}

func noteOf(d *api.Doubt) string {
	switch {
	case d.Cause == api.DoubtDeadLetters:
		return "the site has dead letters"
	case d.Cause == api.DoubtRejected:
		return "the site keeps rejected messages"
	case d.Cause == api.DoubtClusterReplaced, d.Cause == api.DoubtClusterSwitched:
		return "earlier records went to a previous Kafka cluster"
	case d.Cause == api.DoubtStarting:
		return "the site was starting"
	case d.Certain:
		return "records were lost"
	}
	return "records may be lost"
}

// drained returns the earliest time among a site's gateways. One that has stopped reporting holds it back,
// because nobody knows what it has stored since.
func drained(now time.Time, gateways []Gateway) (c Completeness) {
	reporting := map[string]int{} // by Report.ID
	for i := range gateways {
		reporting[gateways[i].Report.ID]++
	}
	for i := range gateways {
		g := &gateways[i]
		own := g.drained(now)
		switch {
		case own.UpTo.IsZero():
			return own
		case reporting[g.Report.ID] < g.Report.Delivery.Members:
			return Completeness{Note: "some gateways have not reported yet"}
		case i == 0 || own.UpTo.Before(c.UpTo):
			c = own
		}
	}
	if !offlineSince(now, gateways).IsZero() {
		c.Note = "offline"
	}
	return c
}

func (g *Gateway) drained(now time.Time) Completeness {
	r := g.Report
	ahead := r.Time.Sub(now.Add(-time.Duration(g.SeenSeconds * float64(time.Second))))
	switch {
	case r.Clock == "unset" || ahead.Abs() > api.MaxClockError:
		return Completeness{Note: "the clock of " + g.Name + " is wrong"}
	case r.Delivery.DrainedUpTo.IsZero():
		return Completeness{Note: g.Name + " can't tell the age of its backlog"}
	}
	c := Completeness{UpTo: r.Delivery.DrainedUpTo.Add(-max(0, ahead))}
	if g.State != Alive {
		c.Note = g.Name + " is " + g.StateText
	}
	return c
}

// addCompleteness sets that of each site. All gateways must have a report. invalid lists the keys whose latest report
// can't be read, and so may have any doubt.
func (v *View) addCompleteness(invalid []Affected) {
	// Sites that share a name count as one, since consumers can't tell their records apart.
	gateways := map[string][]Gateway{}
	for site := range bySite(v.Gateways) {
		if name := site[0].Report.Site; gateways[name] == nil {
			gateways[name] = site
		} else {
			gateways[name] = slices.Concat(gateways[name], site)
		}
	}
	byName := map[string]Completeness{}
	for name, all := range gateways {
		byName[name] = completeness(v.Time, all)
	}
	for _, a := range invalid {
		byName[a.Site] = Completeness{Note: "a report can't be read", Doubts: byName[a.Site].Doubts}
	}
	for i := range v.Sites {
		s := &v.Sites[i]
		s.Completeness = byName[cmp.Or(s.SharedName, s.Name)]
	}
}

// Unread returns the reasons why the view may lack gateways of a site, or of any site if site is "", even after
// [Reader.LoadAll].
func (v *View) Unread(site string) (reasons []string) {
	concernsSite := func(a Affected) bool { return site == "" || a.Site == "" || a.Site == site }
	for p := range withConsequences(v.Problems) {
		if p.Code == api.ReportsUnread && slices.ContainsFunc(p.Gateways, concernsSite) {
			reasons = append(reasons, p.Title)
		}
	}
	return reasons
}

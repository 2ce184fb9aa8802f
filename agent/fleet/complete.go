package fleet

import (
	"slices"
	"time"

	"cistern/agent/api"
)

// Completeness says how far a site has delivered its records, according to its reports.
type Completeness struct {
	// UpTo is a time such that every record that the site acknowledged before it has reached the upstream or was
	// discarded. It is zero if no such time is known.
	UpTo time.Time `json:"complete_up_to,omitzero"`
	// Note says why UpTo is zero, or why it stands still.
	Note string `json:"complete_note,omitempty"`
}

// completeness returns the earliest time among a site's gateways. One that has stopped reporting holds it back,
// because nobody knows what it has stored since.
func completeness(now time.Time, gateways []Gateway) (c Completeness) {
	reporting := map[string]int{} // by Report.ID
	for i := range gateways {
		reporting[gateways[i].Report.ID]++
	}
	for i := range gateways {
		g := &gateways[i]
		own := g.completeness(now)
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

func (g *Gateway) completeness(now time.Time) Completeness {
	r := g.Report
	ahead := r.Time.Sub(now.Add(-time.Duration(g.SeenSeconds * float64(time.Second))))
	switch {
	case r.Delivery.HasDeadLetters:
		return Completeness{Note: g.Name + " has dead letters"}
	case r.Delivery.HasRejected:
		return Completeness{Note: g.Name + " keeps rejected messages"}
	case r.Delivery.LacksEarlier:
		return Completeness{Note: "earlier records went to a previous Kafka cluster"}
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

// addCompleteness sets that of each site. All gateways must have a report.
func (v *View) addCompleteness() {
	byName := map[string]Completeness{}
	for gateways := range bySite(v.Gateways) {
		byName[gateways[0].Site] = completeness(v.Time, gateways)
	}
	for i := range v.Sites {
		v.Sites[i].Completeness = byName[v.Sites[i].Name]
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

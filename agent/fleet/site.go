package fleet

import (
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/agent/health/digest"
)

// Members returns the gateways of a site with their states from gossip, which is better informed than their
// reports. A member that is alive but missing from reported is unresponsive. If formed is true, members
// without an ID were removed or have not joined yet.
func Members(site string, members []api.Member, formed bool, reported []Gateway) (all []Gateway) {
	for _, m := range members {
		g := Gateway{Site: site, Name: m.Name, State: Unresponsive, SeenSeconds: -1}
		if i := slices.IndexFunc(reported, func(o Gateway) bool { return o.Name == m.Name }); i >= 0 {
			g = reported[i]
			g.Site = site
			g.OfflineSince = time.Time{}
		} else if m.ID == 0 && !m.Self && formed {
			continue
		}
		switch {
		case m.State == api.MemberLeft:
			g.State = Left
			g.Report = withoutBacklog(g.Report)
		case m.IsDead():
			g.State = Dead
		case g.State != Alive:
			g.State = Unresponsive
		}
		if (g.State == Left || m.State == api.MemberDead) && !m.Since.IsZero() {
			g.SeenSeconds = time.Since(m.Since).Seconds()
		}
		all = append(all, g)
	}
	return all
}

// withoutBacklog returns a copy of the report of a gateway that has stopped. Others lead its partitions now.
func withoutBacklog(r *api.Report) *api.Report {
	if r == nil {
		return nil
	}
	left := *r
	left.Backlog = api.Backlog{OldestSeconds: -1}
	left.Streams = nil
	return &left
}

// SiteView builds the view of a site from its gateways' documents. own is the document that supplies the
// member list.
func SiteView(own *api.Document, others []*api.Document) View {
	var all []Gateway
	for _, d := range others {
		all = append(all, gatewayOf(d))
	}
	return viewOf(own, all)
}

// OwnSummary returns the health summary for one gateway's document. It assumes that the other live gateways
// have no warnings.
func OwnSummary(d *api.Document) api.Summary {
	var others []Gateway
	for _, name := range d.Site.Names(func(m *api.Member) bool { return !m.Self && !m.IsDead() && m.State != api.MemberLeft }) {
		others = append(others, Gateway{Site: d.Gateway.Site, Name: name, State: Alive})
	}
	return viewOf(d, others).Summary
}

// gatewayOf returns the Gateway for a document. Unlike a transmitted report, its report has all warnings with
// their full details.
func gatewayOf(d *api.Document) Gateway {
	r := digest.NewReport(d, time.Minute)
	r.Warnings = d.Warnings()
	r.MoreWarnings = 0
	return Gateway{Site: r.Site, Name: r.Gateway, State: Alive, Report: r}
}

func viewOf(own *api.Document, others []Gateway) View {
	site := own.Gateway.Site
	all := []Gateway{gatewayOf(own)}
	if s := own.Site; s != nil && s.Self() != nil && !s.Quorum.Removed { // a removed gateway's member list is stale
		all = append(all, others...)
		for _, r := range own.LastReports {
			if r != nil {
				all = append(all, Gateway{Name: r.Gateway, State: Unresponsive, SeenSeconds: -1, Report: r})
			}
		}
		all = Members(site, s.Members, s.Formed, all)
	}
	v := NewView(time.Now(), site, all)
	v.Gateway = own.Gateway.Name
	return v
}

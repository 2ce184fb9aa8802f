package report

import (
	"cmp"
	"context"
	"slices"
	"time"

	"cistern/agent/fleet"
	"cistern/agent/page"
	"cistern/agent/status"
)

var _ page.Source = (*Reports)(nil)

// Interval returns the interval that reports announce.
func (r *Reports) Interval() time.Duration { return cmp.Or(r.cfg.File.Status.Report, reportDefault) }

// View implements page.Source: the gateways of the site, with their states from gossip and their present reports.
func (r *Reports) View(ctx context.Context) (fleet.View, error) {
	r.collecting.Lock()
	isOld := time.Since(r.collected) > reportAgeMax
	r.collecting.Unlock()
	if isOld {
		r.collect(ctx, r.status(), r.Interval())
	}
	v := r.fleet.View(time.Now(), r.correct)
	v.Gateway = r.cfg.File.Gateway.Name
	return v, nil
}

// History implements page.Source.
func (r *Reports) History(_ context.Context, site, stream string) (fleet.History, error) {
	return r.fleet.History(site, stream), nil
}

// correct returns the gateways of the site with their states from gossip. Without a site, it returns this gateway.
func (r *Reports) correct(reported []fleet.Gateway) (all []fleet.Gateway) {
	members := []status.Member{{Name: r.cfg.File.Gateway.Name, Self: true}}
	if s := r.cfg.Site; s != nil {
		members = s.Members()
	}
	for _, m := range members {
		g := fleet.Gateway{Site: r.cfg.File.Gateway.Site, Name: m.Name, SeenSeconds: -1}
		if i := slices.IndexFunc(reported, func(o fleet.Gateway) bool { return o.Site == g.Site && o.Name == g.Name }); i >= 0 {
			g = reported[i]
		} else if m.ID == 0 && !m.Self && r.cfg.Site.ID() != "" {
			continue // it was removed, and still runs
		}
		if m.State != status.MemberUnknown && !m.Since.IsZero() {
			g.SeenSeconds = time.Since(m.Since).Seconds()
		}
		switch {
		case m.State == status.MemberLeft:
			g.State = fleet.Left
			g.Report = withoutBacklog(g.Report)
		case m.IsDead():
			g.State = fleet.Dead
		default:
			g.State, g.SeenSeconds = fleet.Alive, 0
		}
		all = append(all, g)
	}
	return all
}

// withoutBacklog returns a copy of the report of a gateway that has stopped. Others lead its partitions now.
func withoutBacklog(r *status.Report) *status.Report {
	if r == nil {
		return nil
	}
	left := *r
	left.Backlog, left.Streams = status.Backlog{OldestSeconds: -1}, nil
	return &left
}

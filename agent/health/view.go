package health

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"time"

	"cistern/agent/admin/webui"
	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/gossip/base/sys"
)

var _ webui.Source = (*Reports)(nil)

// Interval returns the interval that reports announce.
func (r *Reports) Interval() time.Duration {
	return cmp.Or(r.cfg.File.Status.Report, defaultReportInterval)
}

// View implements webui.Source. It returns the site's gateways with their gossip states and current reports.
func (r *Reports) View(ctx context.Context, _ string) fleet.View {
	return r.view(ctx, false)
}

// WithoutDevices returns a webui.Source whose views do not name devices; see api.Report.WithoutDevices.
func (r *Reports) WithoutDevices() webui.Source { return withoutDevices{r} }

type withoutDevices struct{ *Reports }

func (w withoutDevices) View(ctx context.Context, _ string) fleet.View {
	return w.view(ctx, true)
}

func (r *Reports) view(ctx context.Context, hidesDevices bool) fleet.View {
	if r.sinceCollected() > maxReportAge {
		r.collect(ctx, r.status(), r.Interval())
	}
	now := time.Now()
	self := &r.cfg.File.Gateway
	reported := r.fleet.Gateways(now, self.Site)
	for i := range reported {
		g := &reported[i]
		if g.SeenSeconds > unresponsiveAfter.Seconds() {
			g.State = fleet.Unresponsive
		}
		if hidesDevices && g.Report != nil {
			g.Report = g.Report.WithoutDevices()
		}
	}
	members := r.cfg.Site.Members()
	formed := r.cfg.Site.ID() != ""
	v := fleet.NewView(now, self.Site, fleet.Members(self.Site, members, formed, reported))
	v.Gateway = self.Name
	v.AdaptCommands(r.shell())
	return v
}

// shell returns the shell for the commands in the web UI. Nothing is known about the browser's host, so it is on this gateway.
func (r *Reports) shell() fleet.Shell {
	self := &r.cfg.File.Gateway
	flags := ""
	switch file := r.cfg.File.Sources().File; {
	case r.cfg.Packaged: // commands find it by themselves
	case r.cfg.File.Status.Socket != "" && file != "":
		flags = pathFlag("config", file)
	default:
		flags = pathFlag("data", self.Data)
	}
	return fleet.Shell{
		Sudo:             r.cfg.Packaged, // only root may access the packaged service
		Flags:            map[string]string{fleet.AnyGateway: flags, self.Name: flags},
		Place:            "on " + self.Name,
		LacksOperatorKey: len(r.cfg.File.Site.Operators) > 0,
	}
}

// pathFlag returns a flag with a path that is valid in any directory.
func pathFlag(name, path string) string {
	if absolute, err := filepath.Abs(path); err == nil {
		path = absolute
	}
	return " --" + name + " " + sys.ShellQuote(path)
}

// lastReportsOfAbsent returns api.Document.LastReports. site may be nil.
func (r *Reports) lastReportsOfAbsent(site *api.Site) (all []*api.Report) {
	absent := site.Names(func(m *api.Member) bool { return m.IsDead() || m.State == api.MemberLeft })
	for _, g := range r.fleet.Gateways(time.Now(), "") {
		if slices.Contains(absent, g.Name) {
			all = append(all, g.Report)
		}
	}
	return all
}

// History implements webui.Source.
func (r *Reports) History(string) fleet.History {
	return r.fleet.History(time.Now(), "")
}

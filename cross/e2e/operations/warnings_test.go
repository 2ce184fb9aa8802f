//go:build e2e

package operations

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"cistern/agent/api"
	"cistern/cross/internal/fakekafka"
	"cistern/gossip/quorum"
)

// followWarnings runs the commands that the gateway's warnings recommend to the operator.
func (g *gateway) followWarnings(ctx context.Context) error {
	if !g.isOn {
		return nil
	}
	d, err := g.Status(ctx)
	if err != nil {
		return nil // it is starting or stopping
	}
	g.w.createMissingTopic(ctx, d)
	if g.site == "" {
		return nil
	}
	for _, a := range d.Health {
		switch a.Code {
		case api.ListenerDown:
			if !d.Site.Quorum.Removed {
				continue
			}
			g.w.note("%s was removed from its site: cistern site remove", g.Name)
			return forget(ctx, g)
		case api.SiteNoQuorum:
			if g.seesAll(d.Site) {
				return g.w.recoverSite(ctx, g.site)
			}
		case api.PartitionLeaderless:
			if g.seesAll(d.Site) {
				return g.electLeaders(d)
			}
		case api.SiteConflict:
			if g.isInLesserSite(ctx, d.Site) {
				g.w.note("%s is in a second site with the same key: cistern site remove", g.Name)
				return forget(ctx, g)
			}
		case api.SiteForming:
			if n := len(g.w.members(g.site)); g.expect > n && d.Site.WaitsFor == "" {
				g.w.note("%s waits for %d gateways, but its site has %d now: change bootstrap_expect", g.Name, g.expect, n)
				return g.restart(ctx)
			}
			if strings.Contains(d.Site.WaitsFor, "restart this gateway") && g.seesAll(d.Site) {
				g.w.note("%s waits for the site of a gateway that has left: restart", g.Name)
				return g.restart(ctx)
			}
			hopeless := slices.ContainsFunc(d.Site.Quorum.Voters, g.hasLeft) || g.seesAll(d.Site) // there is no gateway left to start
			if strings.Contains(d.Site.WaitsFor, "`cistern site remove` without a name") && hopeless {
				g.w.note("%s began to form a site with a gateway that has left or forgotten it: cistern site remove", g.Name)
				return forget(ctx, g)
			}
		}
	}
	if d.Site != nil && d.Site.Quorum.HasQuorum {
		g.removePreviousMembers(d.Site)
	}
	return nil
}

// createMissingTopic creates the topic if a gateway asks for that, because another site or an earlier disk had created it.
func (w *walk) createMissingTopic(ctx context.Context, d *api.Document) {
	if !slices.ContainsFunc(d.Health, func(a api.ActiveWarning) bool { return strings.Contains(a.Detail, "does not recreate it") }) {
		return
	}
	client, err := fakekafka.NewReader(w.upstream.Address()).Client()
	if err != nil {
		return
	}
	defer client.Close()
	if _, err := kadm.NewClient(client).CreateTopic(ctx, streamPartitions, -1, map[string]*string{"retention.ms": new("-1")}, stream); err == nil {
		w.note("%s does not recreate the topic: kafka-topics.sh --create", d.Gateway.Name)
	}
}

// isInLesserSite reports whether another site with the gateway's key has a majority and at least as many
// gateways. In a tie, the site with the lower ID wins.
func (g *gateway) isInLesserSite(ctx context.Context, own *api.Site) bool {
	sizes, hasQuorum := map[string]int{}, map[string]bool{}
	for _, m := range g.w.members(g.site) {
		if d, err := m.Status(ctx); err == nil && d.Site != nil && d.Site.ID != "" {
			sizes[d.Site.ID]++
			hasQuorum[d.Site.ID] = hasQuorum[d.Site.ID] || d.Site.Quorum.HasQuorum
		}
	}
	for id, size := range sizes {
		isGreater := size > sizes[own.ID] || (size == sizes[own.ID] && id < own.ID)
		if own.ID != "" && hasQuorum[id] && isGreater {
			return true
		}
	}
	return false
}

// hasLeft reports whether no gateway in g's site has the given name.
func (g *gateway) hasLeft(name string) bool {
	return !slices.ContainsFunc(g.w.members(g.site), func(o *gateway) bool { return o.Name == name })
}

// removePreviousMembers runs cistern site remove for gateways that have left the site.
func (g *gateway) removePreviousMembers(s *api.Site) {
	for _, m := range s.Members {
		if !g.hasLeft(m.Name) || m.ID == 0 || m.State == api.MemberAlive {
			continue
		}
		if _, err := g.Run("site", "remove", m.Name, "--yes"); err == nil { // after an error, the next call tries again
			g.w.note("%s has left site %s: cistern site remove", m.Name, g.site)
		}
	}
}

// electLeaders runs cistern partitions elect --unclean for all partitions without a leader.
// Their in-sync replicas have left the site, or their logs were orphaned. The election excuses no loss: a record that
// is still on a disk must be drained.
func (g *gateway) electLeaders(d *api.Document) error {
	for _, s := range d.Streams {
		for _, p := range s.Partitions {
			if p.Leader != "" {
				continue
			}
			id := fmt.Sprintf("%s/%d", s.Name, p.Partition)
			if _, err := g.Run("partitions", "elect", id, "--unclean", "--yes"); err == nil { // after an error, the next call tries again
				g.w.note("%s has no leader: cistern partitions elect --unclean", id)
			}
		}
	}
	return nil
}

// seesAll reports whether this gateway's status shows all current members of the site as alive, in which case
// no other gateway will come back.
func (g *gateway) seesAll(s *api.Site) bool {
	for _, m := range g.w.members(g.site) {
		if seen := s.Member(m.Name); seen == nil || seen.State != api.MemberAlive {
			return false
		}
	}
	return true
}

// recoverSite removes all other gateways on the one with the newest raft log, and makes the others forget the
// site. A gateway that was still joining cannot recover the site.
func (w *walk) recoverSite(ctx context.Context, site string) error {
	w.note("site %s has no majority: cistern site remove NAME...", site)
	var best *gateway
	var newest quorum.Report
	members := w.members(site)
	for _, g := range members {
		if err := g.cutPower(); err != nil {
			return err
		}
		r, err := quorum.Inspect(filepath.Join(g.data(), "quorum"))
		isMember := slices.ContainsFunc(r.Servers, func(s quorum.Server) bool { return s.Name == g.Name })
		if err == nil && isMember && (r.Term > newest.Term || (r.Term == newest.Term && r.LogIndex > newest.LogIndex)) {
			best, newest = g, r
		}
	}
	for _, g := range members {
		if g != best {
			if err := g.forgetSite(); err != nil {
				return err
			}
		} else if err := g.recoverAsSoleVoter(newest.Servers); err != nil {
			return err
		}
	}
	for _, g := range members {
		if err := g.start(ctx); err != nil {
			return err
		}
	}
	return nil
}

// recoverAsSoleVoter makes a stopped gateway the only voter among servers, unless it is that already.
func (g *gateway) recoverAsSoleVoter(servers []quorum.Server) error {
	var others []string
	for _, s := range servers {
		if s.Voter && s.Name != g.Name {
			others = append(others, s.Name)
		}
	}
	if len(others) == 0 {
		return nil
	}
	_, err := g.Run(append([]string{"site", "remove", "--yes"}, others...)...)
	return err
}

// forgetSite runs cistern site remove without a name. It is not an error if the gateway has no site or has
// never been started with its disk.
func (g *gateway) forgetSite() error {
	g.recordDeparture()
	_, err := g.Run("site", "remove", "--yes")
	if err != nil && (strings.Contains(err.Error(), "does not belong to a site") || strings.Contains(err.Error(), "holds no store")) {
		return nil
	}
	return err
}

// note records a command that was run because of a warning.
func (w *walk) note(format string, args ...any) {
	w.notes = append(w.notes, fmt.Sprintf(format, args...))
}

package fleet

import (
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
)

// succession says how a gateway relates to the one that has reported last under the same site and name. A new disk knows
// nothing of the previous one, so only the reports upstream can show that.
type succession int

const (
	current    succession = iota // there is no other, or this is the latest one, or it has only changed its key
	overlapped                   // the other seems to have run at the same time, but a clock that was set can feign that
	replaced                     // the other started after this one's last report
)

// successionOf returns the succession of g, given the latest gateway with its name.
func successionOf(g, latest *Gateway) succession {
	const rounding = 1 // reports have whole seconds
	switch {
	case g == latest || slices.Contains(latest.Report.PreviousKeys, g.Report.Key()):
		return current
	case latest.runningSeconds() <= g.SeenSeconds+rounding:
		return replaced
	}
	return overlapped
}

// runningSeconds returns how long ago the gateway's process started.
func (g *Gateway) runningSeconds() float64 {
	return g.SeenSeconds + max(0, g.Report.Time.Sub(g.Report.Started).Seconds())
}

// disambiguateNames appends the ID to the name of each gateway that shares its site and name with another one, and sets
// its succession. If they share the ID too, it also appends the start time. It returns a problem that lists those that
// have run at the same time.
func disambiguateNames(now time.Time, all []Gateway) Problem {
	counts := make(map[[2]string]int, len(all))
	for i := range all {
		counts[[2]string{all[i].Site, all[i].Name}]++
	}
	groups := map[[2]string][]*Gateway{}
	for i := range all {
		if name := [2]string{all[i].Site, all[i].Name}; counts[name] > 1 {
			groups[name] = append(groups[name], &all[i])
		}
	}
	p := Problem{Warning: api.SiteConflict.Warning()}
	for _, group := range groups {
		concurrent := tellApart(group)
		if len(concurrent) < 2 {
			continue
		}
		for _, g := range concurrent {
			since := now.Add(-time.Duration(g.runningSeconds() * float64(time.Second)))
			p.Gateways = append(p.Gateways, Affected{Site: g.Site, Name: g.Name, Since: since, Details: []string{"They report under the same name."}})
		}
	}
	return p
}

// tellApart sets the names and successions of gateways with the same name, and returns those that have run at the same time.
func tellApart(group []*Gateway) (concurrent []*Gateway) {
	keys := map[string]int{}
	latest := group[0]
	for _, g := range group {
		keys[g.Report.Key()]++
		if g.SeenSeconds < latest.SeenSeconds {
			latest = g
		}
	}
	for _, g := range group {
		r := g.Report
		g.Name = strings.TrimPrefix(r.Key(), r.Site+"/")
		if keys[r.Key()] > 1 {
			g.Name += r.Started.UTC().Format(" (Jan 2 15:04:05)")
		}
		g.succession = successionOf(g, latest)
		if g == latest || g.succession == overlapped {
			concurrent = append(concurrent, g)
		}
	}
	return concurrent
}

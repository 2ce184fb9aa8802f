package fleet

import (
	"math"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/human"
)

// overdueAfter is how many seconds late a report may be before the previous one no longer describes the present. The
// gateway gets no warning until it is Unresponsive, which takes more than twice as long.
const overdueAfter = 15

// advance moves the view's time forward, which makes its reports older.
func (v *View) advance(by time.Duration) {
	v.Time = v.Time.Add(by)
	for i := range v.Gateways {
		if g := &v.Gateways[i]; g.SeenSeconds >= 0 {
			g.SeenSeconds += by.Seconds()
		}
	}
}

// markAges sets the ages of the view's figures, and marks those that are outdated. All are if isBehind, which says
// that newer reports can't be read. It may be called again after advance.
func (v *View) markAges(isBehind bool) {
	sites := make(map[string]*Site, len(v.Sites))
	for i := range v.Sites {
		s := &v.Sites[i]
		s.Outdated = 0
		sites[s.Name] = s
	}
	v.Total.Outdated = 0
	for i := range v.Gateways {
		g := &v.Gateways[i]
		if g.State != Alive || g.Report == nil {
			continue
		}
		g.Outdated = isBehind || g.SeenSeconds > float64(g.Report.NextSeconds+overdueAfter)
		if g.Outdated && g.Severity == "" {
			g.StateText = stateTexts[Unresponsive]
		}
		sites[g.Site].addAge(g)
		v.Total.addAge(g)
	}
	for i := range v.Sites {
		s := &v.Sites[i]
		s.Summary = s.dated(s.Summary)
	}
	v.Summary = v.Total.dated(v.Summary)
	v.Pipeline.markAge(&v.Total)
}

func (s *Sums) addAge(g *Gateway) {
	s.AgeSeconds = max(s.AgeSeconds, math.Floor(g.SeenSeconds))
	if g.Outdated {
		s.Outdated++
	}
}

// dated puts a healthy summary in the past tense if it rests on an outdated report.
func (s *Sums) dated(summary api.Summary) api.Summary {
	if summary.Healthy && s.Outdated > 0 {
		summary = newSummary(api.Info, "All was well "+human.Seconds(s.AgeSeconds)+" ago.", "A report is overdue.")
		summary.Healthy = true
	}
	return summary
}

// markAge sets Age. If all reports are outdated, no stage is known to work.
func (p *Pipeline) markAge(sums *Sums) {
	switch age := human.Seconds(sums.AgeSeconds); {
	case sums.Alive == 0:
		return
	case sums.Alive < sums.Gateways:
		p.Age = "The reports of live gateways are up to " + age + " old."
	case sums.Alive > 1:
		p.Age = "The reports are up to " + age + " old."
	default:
		p.Age = "The report is " + age + " old."
	}
	if sums.Outdated < sums.Alive {
		return
	}
	p.setLastKnown(sums.Devices, sums.Rates, sums.Backlog)
	p.Gateways.Severity = worse(p.Gateways.Severity, api.Info)
	if p.Upstream.Severity == "" {
		p.Upstream.Note = "state unknown"
		p.Upstream.Severity = api.Info
	}
	p.Buffer = ""
}

package fleet

import (
	"cmp"
	"slices"
	"time"

	"cistern/agent/status"
	"cistern/bridge/drain"
)

// View is the state of all gateways at one moment. `cistern fleet` prints it and the web page shows it.
// NewView makes one.
type View struct {
	Time       time.Time      `json:"time"`
	Site       string         `json:"site,omitempty"`        // "" for the view of all sites, at the centre
	Gateway    string         `json:"gateway,omitempty"`     // the gateway that has made the view; "" at the centre
	ReportedBy string         `json:"reported_by,omitempty"` // the possible authors of the reports; only at the centre
	Summary    status.Summary `json:"summary"`
	Problems   []Problem      `json:"problems"` // most urgent first
	Sites      []Site         `json:"sites"`    // sorted by name
	Gateways   []Gateway      `json:"gateways"` // sorted by site and name
}

// Problem is a warning with the gateways that have it.
type Problem struct {
	status.Warning
	Gateways []Affected `json:"gateways"`
}

// Affected is a gateway with a Problem.
type Affected struct {
	Site   string    `json:"site"`
	Name   string    `json:"name"`
	Since  time.Time `json:"since"`
	Detail string    `json:"detail,omitempty"`
}

// Site has the sums of a site's gateways, without the dead ones. The others lead their partitions.
type Site struct {
	Name         string                `json:"name"`
	Backlog      status.Backlog        `json:"backlog"`
	Streams      []status.ReportStream `json:"streams"` // sorted by name
	Rates        status.Rates          `json:"rates"`
	EmptySeconds float64               `json:"empty_seconds"` // until the backlog is drained, at the present rate; -1 if unknown
}

// States of a Gateway. At the centre they follow from the reports, on a site from gossip.
const (
	Alive  = "alive"
	Silent = "silent" // no report for much longer than it announced
	Dead   = "dead"   // other gateways of its site can't reach it
	Left   = "left"   // has stopped, and announced that
)

// Gateway is the latest report of one gateway.
type Gateway struct {
	Site         string         `json:"site"`
	Name         string         `json:"name"` // NAME@ID if another gateway has the same site and name
	State        string         `json:"state"`
	Condition    string         `json:"condition"`     // State, or the severity of the worst warning of a gateway that is alive: error or warning
	Rank         int            `json:"rank"`          // of Condition; 0 is the worst
	SeenSeconds  float64        `json:"seen_seconds"`  // since its last sign of life; -1 if there was none
	EmptySeconds float64        `json:"empty_seconds"` // until its backlog is drained, at the present rate; -1 if unknown
	Report       *status.Report `json:"report"`        // nil if none has arrived yet
}

// conditions has the values of Gateway.Condition, worst first.
var conditions = []string{Dead, Silent, string(status.Failing), string(status.Warn), Left, Alive}

// assess sets Condition and Rank.
func (g *Gateway) assess() {
	g.Condition = g.State
	if g.State == Alive && g.Report != nil {
		own := func(w status.ActiveWarning) bool { return w.Code != status.GatewayDead }
		if i := slices.IndexFunc(g.Report.Warnings, own); i >= 0 {
			if worst := g.Report.Warnings[i].Severity; worst == status.Failing || worst == status.Warn {
				g.Condition = string(worst)
			}
		}
	}
	g.Rank = slices.Index(conditions, g.Condition)
}

// History is the backlog over time of one stream, or of all.
type History struct {
	Times   []int64 `json:"times"`   // Unix seconds, ascending
	Records []int64 `json:"records"` // at these times
	Bytes   []int64 `json:"bytes"`
}

// NewView returns the view with these gateways. It sorts them, and adds the sites and the summary. more has
// problems that are not in the reports.
func NewView(now time.Time, gateways []Gateway, more ...Problem) View {
	return newView(now, "", gateways, more)
}

// newView is like NewView, for the gateways of one site. At the centre site is "".
func newView(now time.Time, site string, gateways []Gateway, more []Problem) View {
	gateways = append([]Gateway{}, gateways...)
	slices.SortFunc(gateways, compareNames)
	v := View{Time: now, Site: site, Gateways: gateways, Sites: []Site{}}
	for i := range gateways {
		g := &gateways[i]
		g.EmptySeconds = -1
		g.assess()
		if len(v.Sites) == 0 || v.Sites[len(v.Sites)-1].Name != g.Site {
			v.Sites = append(v.Sites, Site{Name: g.Site, Backlog: status.Backlog{OldestSeconds: -1}, Streams: []status.ReportStream{}})
		}
		if g.Report != nil {
			if g.State == Alive || g.Report.Backlog.Records > 0 { // it may have received records since its last report
				g.EmptySeconds = emptySeconds(g.Report.Backlog, gateways[i:i+1])
			}
			v.Sites[len(v.Sites)-1].add(g)
		}
	}
	rest := gateways
	for i := range v.Sites {
		s := &v.Sites[i]
		s.sumStreams()
		count := 0
		for count < len(rest) && rest[count].Site == s.Name {
			count++
		}
		s.EmptySeconds = emptySeconds(s.Backlog, rest[:count])
		rest = rest[count:]
	}
	v.Problems = problems(now, gateways, more)
	v.Summary = summarize(&v)
	return v
}

func compareNames(a, b Gateway) int {
	return cmp.Or(cmp.Compare(a.Site, b.Site), cmp.Compare(a.Name, b.Name))
}

// add adds a gateway's report to the sums.
func (s *Site) add(g *Gateway) {
	if g.State == Dead {
		return
	}
	r := g.Report
	s.Backlog.Add(r.Backlog)
	if g.State == Alive {
		s.Rates.Add(r.Rates)
	}
	s.Streams = append(s.Streams, r.Streams...)
}

// sumStreams leaves one entry for each stream, and sorts them.
func (s *Site) sumStreams() {
	slices.SortFunc(s.Streams, func(a, b status.ReportStream) int { return cmp.Compare(a.Name, b.Name) })
	sums := s.Streams[:0]
	for _, stream := range s.Streams {
		if last := len(sums) - 1; last >= 0 && sums[last].Name == stream.Name {
			sums[last].Backlog.Add(stream.Backlog)
		} else {
			sums = append(sums, stream)
		}
	}
	s.Streams = sums
}

// drainedMin is the lowest rate of a drain that works. Reports have rates with one decimal.
const drainedMin = 0.05

// emptySeconds returns the time until these gateways have drained the backlog, or -1 if they don't drain it now.
// Their rates are means, which stay above zero for a while after the uplink has failed or the drain was paused.
func emptySeconds(b status.Backlog, gateways []Gateway) float64 {
	if b.Records == 0 {
		return 0
	}
	drained := 0.0
	for i := range gateways {
		g := &gateways[i]
		if g.State != Alive || g.Report == nil {
			continue
		}
		isHalted := func(w status.ActiveWarning) bool {
			return w.Code == status.DrainPaused || w.Code == status.DrainStopped
		}
		if slices.ContainsFunc(g.Report.Warnings, isHalted) {
			return -1
		}
		if g.Report.Uplink != drain.UplinkDown && g.Report.Uplink != drain.UplinkConnecting {
			drained += g.Report.Rates.Drained
		}
	}
	if drained < drainedMin {
		return -1
	}
	return float64(b.Records) / drained
}

package fleet

import (
	"cmp"
	"iter"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/health/digest"
	"cistern/bridge/status"
)

// View is a snapshot of the state of a set of gateways. Use NewView to create one.
type View struct {
	Time       time.Time   `json:"time"`
	Site       string      `json:"site,omitempty"`        // "" for the view of all sites
	Gateway    string      `json:"gateway,omitempty"`     // the gateway that built the view; "" if it was read from the upstream
	ReportedBy string      `json:"reported_by,omitempty"` // who could have written the reports; set only if read from the upstream
	Summary    api.Summary `json:"summary"`
	Pipeline   Pipeline    `json:"pipeline"`
	Total      Sums        `json:"total"`
	Problems   []Problem   `json:"problems"`             // most urgent first
	Rollouts   []Rollout   `json:"rollouts"`             // the latest changes with a label, newest first; empty unless read from the upstream
	Sites      []Site      `json:"sites"`                // those with problems first, then by name
	MoreSites  int         `json:"more_sites,omitempty"` // number of sites that Shorten omitted
	Gateways   []Gateway   `json:"gateways"`             // sorted by site and name
}

// Site is the state of one site.
type Site struct {
	Name       string      `json:"name"`                  // NAME@SUFFIX if another site has the same name
	SharedName string      `json:"shared_name,omitempty"` // the name in its records, if another site has that too
	Summary    api.Summary `json:"summary"`
	Sums
	Completeness                    // only if the view was read from the upstream
	Streams      []api.ReportStream `json:"streams"` // sorted by name
	Buffer       Buffer             `json:"buffer"`  // the most urgent of its gateways
}

// Sums are totals over several gateways. A dead gateway's records are not counted, because other gateways
// lead its partitions.
type Sums struct {
	Gateways       int         `json:"gateways"`
	Alive          int         `json:"alive"`
	Devices        int64       `json:"devices"`                   // connected to live gateways
	DevicesOffline int64       `json:"devices_offline,omitempty"` // as in api.MQTT
	Backlog        api.Backlog `json:"backlog"`                   // includes LastKnown.Records
	Rates          api.Rates   `json:"rates"`                     // of live gateways
	EmptySeconds   float64     `json:"empty_seconds"`             // time to drain the backlog at the current rate; -1 if unknown

	AgeSeconds float64 `json:"age_seconds,omitempty"` // of the oldest report of a live gateway, in whole seconds
	Outdated   int     `json:"outdated,omitempty"`    // number of live gateways with Gateway.Outdated

	LastKnown    LastKnown `json:"last_known,omitzero"`
	OfflineSince time.Time `json:"offline_since,omitzero"` // arrival of the last report; zero if any gateway is alive
}

// LastKnown sums the last reports of unresponsive gateways. They may still be running, without an uplink.
type LastKnown struct {
	Gateways int       `json:"gateways"`
	Devices  int64     `json:"devices"`
	Records  int64     `json:"records"` // in the backlog
	Rates    api.Rates `json:"rates"`
}

func (l *LastKnown) add(o LastKnown) {
	l.Gateways += o.Gateways
	l.Devices += o.Devices
	l.Records += o.Records
	l.Rates.Add(o.Rates)
}

// IsLastKnown reports whether there are only last known figures, because no gateway is reporting and some may
// still be running.
func (s *Sums) IsLastKnown() bool { return s.Alive == 0 && s.LastKnown.Gateways > 0 }

// States of a Gateway. They are derived from the reports upstream, and from gossip within a site.
const (
	Alive        = "alive"
	Unresponsive = "unresponsive" // its report is missing or long overdue
	Dead         = "dead"         // other gateways of its site can't reach it
	Left         = "left"         // announced its shutdown
)

// Gateway is the latest report of one gateway.
type Gateway struct {
	Site         string       `json:"site"`
	Name         string       `json:"name"` // NAME@ID if another gateway has the same site and name
	State        string       `json:"state"`
	Condition    string       `json:"condition"`              // State, or Severity if the gateway is alive and has one
	Severity     api.Severity `json:"severity,omitempty"`     // of its own worst problem; "" if it has none, or only notes
	StateText    string       `json:"state_text"`             // for display: ok, down, stopped, offline, unknown, warning or error
	SeenSeconds  float64      `json:"seen_seconds"`           // since it was last seen; -1 if it never was
	Outdated     bool         `json:"outdated,omitempty"`     // it counts as alive, but its next report is overdue or can't be read
	OfflineSince time.Time    `json:"offline_since,omitzero"` // arrival of its last report upstream; zero unless it is Unresponsive
	EmptySeconds float64      `json:"empty_seconds"`          // as in Sums
	Buffer       Buffer       `json:"buffer"`
	Report       *api.Report  `json:"report"` // nil if none has arrived yet

	succession succession // set by disambiguateNames
}

// conditions lists the values of Gateway.Condition.
var conditions = []string{Dead, Unresponsive, string(api.Failing), string(api.Warn), Left, Alive}

var stateTexts = map[string]string{Alive: "ok", Dead: "down", Left: "stopped", Unresponsive: "unknown"}

// NewView returns a view of the given gateways. It sorts and retains the slice. site is their site, or "" for
// a view of all sites. more lists additional problems that are not in the reports.
func NewView(now time.Time, site string, gateways []Gateway, more ...Problem) View {
	slices.SortFunc(gateways, func(a, b Gateway) int { return cmp.Or(cmp.Compare(a.Site, b.Site), cmp.Compare(a.Name, b.Name)) })
	v := View{Time: now, Site: site, Gateways: gateways, Sites: []Site{}, Rollouts: []Rollout{}, Total: Sums{Backlog: api.Backlog{OldestSeconds: -1}}}
	perSite, all := splitBySite(more)
	unread := hasEffect(all, api.EffectUnknown)
	total := safety{allRejected: len(gateways) > 0}
	for group := range bySite(gateways) {
		name := group[0].Site
		problems := findProblems(now, group, perSite[name])
		delete(perSite, name)
		s := newSite(now, group, problems)
		all = merge(all, problems)
		own := safetyOf(group, problems)
		own.unknown = own.unknown || unread
		total.add(own)
		s.Summary = scope{now: now, isSite: true, safety: own, gateways: group, sums: s.Sums}.summary(problems)
		v.Total.add(&s.Sums)
		v.Sites = append(v.Sites, s)
	}
	for _, problems := range perSite { // sites without a valid report
		all = merge(all, problems)
	}
	slices.SortStableFunc(v.Sites, func(a, b Site) int {
		return cmp.Compare(severityRank(a.Summary.Severity), severityRank(b.Summary.Severity))
	})
	sortProblems(all)
	v.Total.OfflineSince = offlineSince(now, gateways)
	total.unknown = total.unknown || hasEffect(all, api.EffectUnknown)
	s := scope{now: now, isSite: site != "", safety: total, gateways: gateways, sums: v.Total}
	for i := range all {
		s.describe(&all[i])
	}
	v.Problems = all
	v.Summary = s.summary(all)
	v.Pipeline = s.pipeline(all)
	if len(v.Sites) > 1 && !unread {
		v.countAffectedSites()
	}
	v.markAges(false)
	if gateways == nil {
		v.Gateways = []Gateway{}
	}
	return v
}

// bySite yields the gateways of each site. all must be sorted.
func bySite(all []Gateway) iter.Seq[[]Gateway] {
	return func(yield func([]Gateway) bool) {
		for len(all) > 0 {
			n := 1
			for n < len(all) && all[n].Site == all[0].Site {
				n++
			}
			if !yield(all[:n]) {
				return
			}
			all = all[n:]
		}
	}
}

// newSite returns the sums of a site's gateways, and sets their conditions.
func newSite(now time.Time, gateways []Gateway, problems []Problem) Site {
	s := Site{Name: gateways[0].Site, Streams: []api.ReportStream{}, Sums: Sums{Gateways: len(gateways), Backlog: api.Backlog{OldestSeconds: -1}}}
	if r := gateways[0].Report; r != nil && strings.HasPrefix(s.Name, r.Site+suffixSeparator) {
		s.SharedName = r.Site
	}
	s.Buffer = setBuffers(gateways)
	severities := ownSeverities(problems)
	hasMajority := slices.ContainsFunc(gateways, Gateway.isInMajority)
	for i := range gateways {
		g := &gateways[i]
		r := gateways[i].Report
		g.Severity = severities[g.Name]
		g.Condition = g.State
		g.StateText = stateTexts[g.State]
		g.EmptySeconds = -1
		if g.State == Alive && g.Severity != "" {
			g.Condition = string(g.Severity)
			g.StateText = string(g.Severity)
		}
		if !g.OfflineSince.IsZero() {
			g.StateText = "offline"
		}
		if g.State == Alive {
			s.Alive++
		}
		if r == nil || g.State == Dead {
			continue
		}
		if g.State == Alive || r.Backlog.Records > 0 { // it may have received records since its last report
			g.EmptySeconds = emptySeconds(r.Backlog, gateways[i:i+1])
		}
		if g.State == Alive {
			s.Rates.Add(r.Rates)
			s.Devices += r.Devices
			s.DevicesOffline = max(s.DevicesOffline, r.DevicesOffline)
		}
		if g.State == Unresponsive {
			s.LastKnown.add(LastKnown{1, r.Devices, r.Backlog.Records, r.Rates})
		}
		s.Backlog.Add(r.Backlog)
		if hasMajority && g.isCutOff() && r.Backlog.Records > 0 { // the majority counts the same partitions
			s.Backlog.AtMost = true
		}
		s.Streams = append(s.Streams, r.Streams...)
	}
	s.Streams = digest.SumStreams(s.Streams)
	s.EmptySeconds = emptySeconds(s.Backlog, gateways)
	if s.IsLastKnown() { // it may have received records since
		s.EmptySeconds = -1
	}
	s.OfflineSince = offlineSince(now, gateways)
	return s
}

// offlineSince returns Sums.OfflineSince.
func offlineSince(now time.Time, gateways []Gateway) (since time.Time) {
	for i := range gateways {
		g := &gateways[i]
		if g.State == Alive {
			return time.Time{}
		}
		if seen := now.Add(-time.Duration(g.SeenSeconds * float64(time.Second))); g.SeenSeconds >= 0 && seen.After(since) {
			since = seen.Round(time.Millisecond)
		}
	}
	return since
}

func (s *Sums) add(o *Sums) {
	s.Gateways += o.Gateways
	s.Alive += o.Alive
	s.Devices += o.Devices
	s.DevicesOffline += o.DevicesOffline
	s.Backlog.Add(o.Backlog)
	s.Rates.Add(o.Rates)
	s.LastKnown.add(o.LastKnown)
	if s.EmptySeconds < 0 || o.EmptySeconds < 0 {
		s.EmptySeconds = -1
	} else {
		s.EmptySeconds = max(s.EmptySeconds, o.EmptySeconds)
	}
}

// minDrained is the lowest rate at which a drain counts as working. Reports round rates to one decimal.
const minDrained = 0.05

// emptySeconds returns the time that the gateways need to drain the backlog, or -1 if they are not draining
// it. Their rates alone don't show that, because they are averages that stay above zero for a while after the
// uplink fails or the drain is paused.
func emptySeconds(b api.Backlog, gateways []Gateway) float64 {
	if b.Records == 0 {
		return 0
	}
	drained := 0.0
	for i := range gateways {
		g := &gateways[i]
		if g.State != Alive || g.Report == nil {
			continue
		}
		if g.warns(api.DrainPaused, api.DrainStopped, api.FallingBehind) {
			return -1
		}
		if g.Report.Uplink != status.UplinkDown && g.Report.Uplink != status.UplinkConnecting {
			drained += g.Report.Rates.Drained
		}
	}
	if drained < minDrained {
		return -1
	}
	return float64(b.Records) / drained
}

// warns reports whether the gateway's latest report has one of these warnings.
func (g *Gateway) warns(codes ...api.Code) bool {
	return g.Report != nil && slices.ContainsFunc(g.Report.Warnings, func(w api.ActiveWarning) bool { return slices.Contains(codes, w.Code) })
}

// The web UI shows this many reasons for the failures of a rollout, and this many sites for each reason or state.
const maxShownFailures, maxShownSites = 5, 20

// Shorten removes what the web UI does not display, so that the view's size does not depend on the number of
// gateways. It keeps the first maxSites sites whose name or state contains filter, ignoring case. A
// single-site view keeps its gateways.
func (v *View) Shorten(filter string, maxSites int) {
	filter = strings.ToLower(filter)
	v.Sites = slices.DeleteFunc(v.Sites, func(s Site) bool {
		text := s.Name + " " + s.Summary.Text
		if !s.OfflineSince.IsZero() {
			text += " offline"
		}
		return !strings.Contains(strings.ToLower(text), filter)
	})
	v.MoreSites = max(0, len(v.Sites)-maxSites)
	v.Sites = v.Sites[:len(v.Sites)-v.MoreSites]
	for p := range withConsequences(v.Problems) {
		p.Gateways = nil
	}
	for i := range v.Rollouts {
		v.Rollouts[i] = v.Rollouts[i].Shortened(maxShownFailures, min(maxSites, maxShownSites))
	}
	if v.Site == "" {
		v.Gateways = []Gateway{}
	}
}

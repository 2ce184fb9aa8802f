package fleet

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"sort"
	"strings"

	"cistern/agent/config/configdata"
	"cistern/gossip/base/human"
)

// Rollout is the state of one labeled change at all sites.
type Rollout struct {
	Label   string         `json:"label"`
	ToUsers bool           `json:"to_users,omitempty"` // it changes users, and not the site config
	Text    string         `json:"text"`               // the number of sites in each state, such as "38 committed, 2 waiting"
	Groups  []RolloutGroup `json:"groups"`             // failures first, the most frequent reason first
	// MoreFailures is the number of sites in the groups that Shortened omitted.
	MoreFailures int `json:"more_failures,omitempty"`
}

// RolloutGroup lists the sites at which a change has the same state, for the same reason.
type RolloutGroup struct {
	State  string   `json:"state"`            // rolled back, rejected, waiting, rolling out, unknown, not reported or committed
	Reason string   `json:"reason,omitempty"` // why it was rolled back or rejected
	Count  int      `json:"count"`
	Sites  []string `json:"sites"` // sorted; fewer than Count after Shortened
}

// States of a RolloutGroup, besides those of a configdata.Outcome.
const (
	Waiting     = "waiting"      // the change was sent to the site, which has not reported an outcome
	NotReported = "not reported" // the site's reports lack the change, and it is not known to have been sent there
	Unknown     = "unknown"      // the site may have had the change, but its reports can't tell
)

// rolloutStates is the order of Rollout.Groups.
var rolloutStates = []string{configdata.RolledBack, configdata.NotAllowed, Waiting, configdata.RollingOut, Unknown, NotReported, configdata.Committed}

// IsAwaited reports whether any site is waiting for the change.
func (r *Rollout) IsAwaited() bool {
	return slices.ContainsFunc(r.Groups, func(g RolloutGroup) bool { return g.State == Waiting })
}

const (
	// recentRollouts is how many rollouts a View lists. Older ones follow, up to maxRollouts, if they have failed, or a site
	// is waiting for them: a revocation must not drop out of sight while its site is offline.
	recentRollouts, maxRollouts = 4, 12
	// minTimeRevision separates the revisions that are Unix times, and so can be compared between sites, from counters.
	minTimeRevision = 1_000_000_000
)

// change identifies a rollout.
type change struct {
	label   string
	toUsers bool
}

// changeInfo is what all sites together tell about a change.
type changeInfo struct {
	rank      int64 // the higher, the newer
	first     int64 // its lowest revision
	isAwaited bool
	hasFailed bool
}

// siteChanges is what is known about the changes at one site.
type siteChanges struct {
	name          string
	config, users []configdata.Outcome
	sent          []Sent
}

func (s *siteChanges) outcomes(ofUsers bool) []configdata.Outcome {
	if ofUsers {
		return s.users
	}
	return s.config
}

func (s *siteChanges) isWaitingFor(sent Sent) bool {
	return !slices.ContainsFunc(s.outcomes(sent.ToUsers), func(o configdata.Outcome) bool { return o.Revision >= sent.Revision })
}

// setRollouts sets v.Rollouts. sent may be nil.
func (v *View) setRollouts(sent []Sent) {
	sites := v.siteChanges(sent)
	infos := listChanges(sites)
	newestFirst := make([]change, 0, len(infos))
	for c := range infos {
		newestFirst = append(newestFirst, c)
	}
	sort.Slice(newestFirst, func(i, j int) bool { // unlike slices.SortFunc, it keeps the binary small
		a, b := newestFirst[i], newestFirst[j]
		if order := cmp.Or(cmp.Compare(infos[b].rank, infos[a].rank), cmp.Compare(a.label, b.label)); order != 0 {
			return order < 0
		}
		return b.toUsers && !a.toUsers
	})
	v.Rollouts = []Rollout{}
	for i, c := range newestFirst {
		isWanted := i < recentRollouts || infos[c].isAwaited || infos[c].hasFailed
		if isWanted && len(v.Rollouts) < maxRollouts {
			v.Rollouts = append(v.Rollouts, newRollout(c, infos[c].first, sites))
		}
	}
}

// siteChanges returns the view's sites, and those that were sent a change but have never reported, sorted by name.
func (v *View) siteChanges(sent []Sent) []siteChanges {
	sentTo := map[string][]Sent{}
	for _, s := range sent {
		if isSelected(s.Site, v.Site) {
			sentTo[s.Site] = append(sentTo[s.Site], s)
		}
	}
	silent := maps.Clone(sentTo)
	all := make([]siteChanges, 0, len(v.Sites))
	for gateways := range bySite(v.Gateways) {
		g := &gateways[0] // from the upstream, so it has a report
		all = append(all, siteChanges{g.Site, currentOutcomes(gateways, false), currentOutcomes(gateways, true), sentTo[g.Report.Site]})
		delete(silent, g.Report.Site)
	}
	for name, sent := range silent {
		all = append(all, siteChanges{name: name, sent: sent})
	}
	sort.Slice(all, func(i, j int) bool { return all[i].name < all[j].name })
	return all
}

// listChanges returns all changes that have a label.
func listChanges(sites []siteChanges) map[change]changeInfo {
	infos := map[change]changeInfo{}
	add := func(c change, rank, revision int64, isAwaited, hasFailed bool) {
		if c.label == "" {
			return
		}
		info, known := infos[c]
		if !known {
			info.first = math.MaxInt64
		}
		infos[c] = changeInfo{max(info.rank, rank), min(info.first, revision), info.isAwaited || isAwaited, info.hasFailed || hasFailed}
	}
	for i := range sites {
		s := &sites[i]
		for _, ofUsers := range []bool{false, true} {
			rank := int64(0)
			for _, o := range s.outcomes(ofUsers) {
				rank = max(rank+1, min(o.Revision, maxCount)) // a direct change may have a lower revision than the one before it
				add(change{o.Label, ofUsers}, rank, o.Revision, false, o.HasFailed())
			}
		}
		for _, sent := range s.sent {
			add(change{sent.Label, sent.ToUsers}, sent.Revision, sent.Revision, s.isWaitingFor(sent), false)
		}
	}
	return infos
}

// stateOf returns the state of a change at the site, and the reason for a failure. first is the change's lowest revision.
func (s *siteChanges) stateOf(c change, first int64) (state, reason string) {
	var sent Sent // the latest, since a command can be repeated
	for _, one := range s.sent {
		if c == (change{one.Label, one.ToUsers}) && one.Revision > sent.Revision {
			sent = one
		}
	}
	wasSent := sent.Revision > 0
	if wasSent && s.isWaitingFor(sent) {
		return Waiting, ""
	}
	outcomes := s.outcomes(c.toUsers)
	for _, o := range slices.Backward(outcomes) {
		lacksOnlyLabel := wasSent && o.Label == "" && o.Revision == sent.Revision // as with version 0.10.0
		if o.Label != c.label && !lacksOnlyLabel {
			continue
		}
		switch o.State {
		case configdata.RolledBack, configdata.NotAllowed:
			return o.State, o.Reason
		case configdata.RollingOut, configdata.Committed:
			return o.State, ""
		}
		return Unknown, ""
	}
	if wasSent || mayHide(outcomes, first) {
		return Unknown, ""
	}
	return NotReported, ""
}

// mayHide reports whether a site may have had a change although none of its outcomes has that label: later ones may have
// displaced it, or the gateways may not know labels. first is the change's lowest revision.
func mayHide(outcomes []configdata.Outcome, first int64) bool {
	reachesBack := len(outcomes) < configdata.MaxOutcomes
	for _, o := range outcomes {
		switch {
		case min(o.Revision, first) < minTimeRevision: // a counter does not tell which came first
		case o.Revision < first:
			reachesBack = true
		case o.Label == "":
			return true
		}
	}
	return !reachesBack
}

func newRollout(c change, first int64, sites []siteChanges) Rollout {
	r := Rollout{Label: c.label, ToUsers: c.toUsers}
	indexes := map[[2]string]int{} // in r.Groups, by state and reason
	counts := map[string]int{}
	for i := range sites {
		state, reason := sites[i].stateOf(c, first)
		n, known := indexes[[2]string{state, reason}]
		if !known {
			n = len(r.Groups)
			indexes[[2]string{state, reason}] = n
			r.Groups = append(r.Groups, RolloutGroup{State: state, Reason: reason})
		}
		r.Groups[n].Sites = append(r.Groups[n].Sites, sites[i].name)
		r.Groups[n].Count++
		counts[state]++
	}
	sort.Slice(r.Groups, func(i, j int) bool {
		a, b := &r.Groups[i], &r.Groups[j]
		byState := cmp.Compare(slices.Index(rolloutStates, a.State), slices.Index(rolloutStates, b.State))
		return cmp.Or(byState, cmp.Compare(b.Count, a.Count), cmp.Compare(a.Reason, b.Reason)) < 0
	})
	texts := []string{human.Count(counts[configdata.Committed]) + " " + configdata.Committed}
	for _, state := range rolloutStates {
		if counts[state] > 0 && state != configdata.Committed {
			texts = append(texts, human.Count(counts[state])+" "+state)
		}
	}
	r.Text = strings.Join(texts, ", ")
	return r
}

// Shortened returns a copy of r with at most maxFailures groups that have failed, and at most maxSites names in each group.
func (r *Rollout) Shortened(maxFailures, maxSites int) Rollout {
	short := *r
	short.Groups = nil
	for i, g := range r.Groups {
		if (configdata.Outcome{State: g.State}).HasFailed() && i >= maxFailures {
			short.MoreFailures += g.Count
			continue
		}
		g.Sites = g.Sites[:min(len(g.Sites), maxSites)]
		short.Groups = append(short.Groups, g)
	}
	return short
}

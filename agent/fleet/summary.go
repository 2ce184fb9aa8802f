package fleet

import (
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
)

// scope is the set of gateways that a text describes.
type scope struct {
	now      time.Time
	isSite   bool // they all belong to one site, which therefore need not be named
	unread   bool // some of their reports may not have been read
	gateways []Gateway
	sums     Sums
}

const (
	// maxCauseLength is the maximum length of a summary's first sentence if it names two problems.
	maxCauseLength = 64
	// minBacklogAge is the backlog age, in seconds, at which the summary starts to mention it. A younger backlog
	// is normal.
	minBacklogAge = 60
)

// summary describes the most severe problem, and what the problems mean for messages. problems must be
// sorted.
func (s scope) summary(problems []Problem) api.Summary {
	n := 0
	for n < len(problems) && problems[n].Severity != api.Info {
		n++
	}
	switch {
	case len(s.gateways) == 0 && n == 0:
		return api.Summary{Text: "No gateway has reported yet.", Severity: api.Warn}
	case n == 0 && s.unread:
		return api.Summary{Text: "Its state is unknown.", Severity: api.Warn}
	case n == 0:
		return api.Summary{Text: "All is well. " + s.progress(), Healthy: true}
	}
	cause := s.headline(&problems[0])
	if strings.HasPrefix(cause, problems[0].Title) { // not a name
		cause = strings.ToUpper(cause[:1]) + cause[1:]
	}
	if n > 1 {
		second := ", and " + s.headline(&problems[1])
		if n > 2 || len(cause+second) > maxCauseLength {
			second = ", and " + human.Plural(n-1, "more problem")
		}
		cause += second
	}
	return api.Summary{Text: cause + ". " + s.effect(problems), Severity: problems[0].Severity}
}

// progress describes the state of the messages when no gateway has a problem. A replica may still be catching
// up, or a gateway restarting.
func (s scope) progress() string {
	durability := s.durability()
	switch b := s.sums.Backlog; {
	case durability.OneCopy > 0:
		return oneCopyText(durability.OneCopy)
	case durability.FewCopies > 0:
		return messagesAre(durability.FewCopies) + " not fully replicated yet."
	case durability != api.Durability{}:
		return "Some replicas are not in sync yet."
	case !s.any(func(g *Gateway) bool { return g.Report != nil && g.Report.Uplink != status.UplinkNone }):
		return "Messages are safe here, but no upstream is configured."
	case b.Records > 0 && b.OldestSeconds >= minBacklogAge:
		return messagesAre(b.Records) + " in the backlog."
	}
	return "All messages are safe."
}

// effect describes the worst effect of the problems on messages, and how many messages have only one copy. It
// claims that nothing is lost only if the state of every gateway is known, and that messages are safe only if
// each has its configured number of copies.
func (s scope) effect(problems []Problem) string {
	durability := s.durability()
	impact := s.impact(problems, durability)
	switch {
	case durability.OneCopy > 0:
		return strings.TrimSpace(impact + " " + oneCopyText(durability.OneCopy))
	case impact != "":
		return impact
	case hasAny(problems, api.IntakeCodes) && durability == api.Durability{}:
		return "Stored messages are safe."
	}
	return "Nothing is lost."
}

// impact describes the worst that has or may have happened to messages. It returns "" if all are known to be
// available.
func (s scope) impact(problems []Problem, d api.Durability) string {
	switch {
	case hasAny(problems, api.LossCodes) && d.Lost > 1:
		return "About " + human.Plural(d.Lost, "message") + " were lost."
	case hasAny(problems, api.LossCodes):
		return "Messages were lost."
	case isCounted(d.MaybeLost) && !hasAny(problems, uncountedRiskCodes):
		return "Up to " + human.Plural(d.MaybeLost.Records, "message") + " may be lost."
	case hasAny(problems, api.RiskCodes), d.MaybeLost != api.Bound{}:
		return "Messages may be lost."
	case hasAny(problems, api.RejectionCodes):
		return strings.TrimSpace("New messages are rejected. " + unavailableText(d))
	case s.unread, hasAny(problems, unknownCodes), s.any((*Gateway).hasUnlisted):
		return "The state is not fully known."
	}
	someOffline := s.sums.Alive < s.sums.Gateways
	if hasAny(problems, api.UnavailableCodes) || someOffline && s.any((*Gateway).hasUnavailable) {
		d.Unavailable.Unknown = d.Unavailable.Unknown || d.Unavailable.Records == 0
	}
	return unavailableText(d)
}

func isCounted(b api.Bound) bool { return b.Records > 0 && !b.Unknown }

// unavailableText describes the messages that exist only on offline gateways, or returns "" if there are none.
func unavailableText(d api.Durability) string {
	switch {
	case isCounted(d.Unavailable) && !d.MaybeUnavailable:
		return "Up to " + messagesAre(d.Unavailable.Records) + " unavailable."
	case d.Unavailable != api.Bound{}:
		return "Some messages are unavailable."
	case d.MaybeUnavailable:
		return "Some messages may be unavailable."
	}
	return ""
}

// uncountedRiskCodes are the risks whose records api.Durability does not count.
var uncountedRiskCodes = slices.DeleteFunc(slices.Clone(api.RiskCodes), func(c api.Code) bool { return c == api.RecordsDiscarded })

// durability sums the counts of all live gateways. The reports of the others are stale, except for their
// losses.
func (s scope) durability() (sum api.Durability) {
	sites := map[string]api.Durability{}
	for i := range s.gateways {
		g := &s.gateways[i]
		if g.Report == nil {
			continue
		}
		own, perSite := g.Report.Durability, sites[g.Site]
		if g.State != Alive {
			own = api.Durability{Lost: own.Lost}
		}
		perSite.Merge(own)
		sites[g.Site] = perSite
	}
	for _, perSite := range sites {
		sum.Add(perSite.WithoutCounted())
	}
	return sum
}

func messagesAre(n int64) string {
	if n == 1 {
		return "1 message is"
	}
	return human.Plural(n, "message") + " are"
}

func oneCopyText(n int64) string {
	if n == 1 {
		return "1 message has only one copy."
	}
	return human.Plural(n, "message") + " have only one copy."
}

func (s scope) any(holds func(*Gateway) bool) bool {
	for i := range s.gateways {
		if holds(&s.gateways[i]) {
			return true
		}
	}
	return false
}

// hasUnlisted reports whether the gateway's report may have omitted a warning about lost records.
func (g *Gateway) hasUnlisted() bool {
	r := g.Report
	truncated := r != nil && r.MoreWarnings > 0 && len(r.Warnings) > 0
	if !truncated {
		return false
	}
	last := r.Warnings[len(r.Warnings)-1]
	return last.Code.Rank() < api.RecordsDropped.Rank()
}

// hasUnavailable reports whether the gateway is offline with records that no other gateway has, or knows of
// such records.
func (g *Gateway) hasUnavailable() bool {
	if g.State == Alive {
		return g.Report != nil && g.Report.Leaderless > 0
	}
	return g.stoppedWithBacklog()
}

// stoppedWithBacklog reports whether the gateway stopped with a backlog that it could not hand over.
func (g Gateway) stoppedWithBacklog() bool {
	return g.State == Left && g.Report != nil && g.Report.Backlog.Records > 0
}

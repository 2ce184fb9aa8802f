package fleet

import (
	"fmt"
	"slices"
	"sort"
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
	safety   safety
	gateways []Gateway
	sums     Sums
}

// minBacklogAge is the backlog age, in seconds, at which the summary starts to mention it. A younger backlog is normal.
const minBacklogAge = 60

// safety is the present state of the messages of one or more sites.
type safety struct {
	api.Durability
	someLost                  bool
	someRejected, allRejected bool // new messages
	unknown                   bool // a gateway may have a problem that is not listed
}

// safetyOf returns the state of a site's messages. Losses come from its doubts, and the rest from its live gateways.
func safetyOf(gateways []Gateway, problems []Problem) safety {
	s := safety{unknown: hasEffect(problems, api.EffectUnknown)}
	unavailable := hasEffect(problems, api.EffectUnavailable)
	someOffline := slices.ContainsFunc(gateways, func(g Gateway) bool { return g.State != Alive })
	hasMajority := slices.ContainsFunc(gateways, Gateway.isInMajority)
	for i := range gateways {
		g := &gateways[i]
		if g.Report == nil {
			continue
		}
		unavailable = unavailable || (someOffline && g.hasUnavailable())
		if g.State != Alive {
			continue
		}
		if !hasMajority || !g.isCutOff() { // otherwise the others know better
			s.Merge(g.Report.Durability)
		}
		s.unknown = s.unknown || g.hasUnlisted() || g.succession == overlapped // it may have been replaced after all
		s.MaybeUnavailable = s.MaybeUnavailable || (g.warns(api.StoreFailed) && g.Report.Backlog.Records > 0)
	}
	s.someRejected, s.allRejected = rejections(gateways)
	s.Durability = s.WithoutCounted()
	doubts := doubtsOf(gateways)
	s.someLost = slices.ContainsFunc(doubts.list(), func(d api.Doubt) bool { return d.Certain })
	losses := doubts.losses()
	s.Lost = losses.Lost
	s.MaybeLost = losses.MaybeLost
	if hasEffect(problems, api.EffectMaybeLost) && s.MaybeLost.Records == 0 {
		s.MaybeLost.Unknown = true
	}
	if unavailable && s.Unavailable.Records == 0 {
		s.Unavailable.Unknown = true
	}
	return s
}

// rejections reports whether a site fails to acknowledge some or all new messages. A gateway's own fault does not
// count while it leads nothing and holds no messages.
func rejections(gateways []Gateway) (some, all bool) {
	var running, rejecting, leading, leadingWithoutDisk int
	for i := range gateways {
		g := &gateways[i]
		if g.State == Dead || g.State == Left {
			continue
		}
		running++
		if g.State != Alive || g.Report == nil {
			leading++ // for all we know
			continue
		}
		if slices.ContainsFunc(g.Report.Warnings, func(w api.ActiveWarning) bool { return w.Code.Definition().Effect == api.EffectRejects }) {
			rejecting++
		}
		leading += g.Report.Leads
		if g.warns(api.StoreFailed, api.DiskFull) {
			leadingWithoutDisk += g.Report.Leads
		}
		some = some || g.warns(api.MessagesUnacked)
	}
	noLeaderWorks := leading > 0 && leadingWithoutDisk == leading
	all = noLeaderWorks || (rejecting > 0 && rejecting == running)
	return some || all || leadingWithoutDisk > 0, all
}

// add adds another site.
func (s *safety) add(o safety) {
	s.Add(o.Durability)
	s.someLost = s.someLost || o.someLost
	s.someRejected = s.someRejected || o.someRejected
	s.allRejected = s.allRejected && o.allRejected
	s.unknown = s.unknown || o.unknown
}

func newSummary(severity api.Severity, headline, safety string) api.Summary {
	return api.Summary{Text: strings.TrimSpace(headline + " " + safety), Headline: headline, Safety: safety, Severity: severity, Healthy: severity == ""}
}

// summary describes the most urgent problem, and the state of the messages. problems must be sorted.
func (s scope) summary(problems []Problem) api.Summary {
	n := 0
	for n < len(problems) && problems[n].Severity != api.Info {
		n++
	}
	switch {
	case len(s.gateways) == 0 && n == 0:
		return newSummary(api.Warn, "No gateway has reported yet.", "")
	case n == 0 && s.safety.unknown:
		return newSummary(api.Warn, "Its state is unknown.", "")
	case n == 0 && s.safety.harm() != "": // its warning follows only if that lasts
		return newSummary(api.Warn, s.earlyHeadline(problems), s.safety.harm())
	case n == 0:
		return newSummary("", "All is well.", s.progress())
	}
	headline := s.headline(&problems[0])
	if n > 1 {
		headline += fmt.Sprintf(" (1 of %d problems)", n)
	}
	return newSummary(problems[0].Severity, headline+".", s.effect(problems))
}

// earlyHeadline returns the headline for messages that are out of reach before any warning is due. notes are the problems.
func (s scope) earlyHeadline(notes []Problem) string {
	if i := index(notes, api.GatewayStopped); i >= 0 {
		return s.headline(&notes[i]) + "."
	}
	return "A replica is out of reach."
}

// countAffectedSites replaces the headline, which would describe only one of a fleet's problems.
func (v *View) countAffectedSites() {
	n := sort.Search(len(v.Sites), func(i int) bool { return v.Sites[i].Summary.Healthy })
	format := "%s of %s sites need attention."
	if n == 1 {
		format = "%s of %s sites needs attention."
	}
	if n > 0 {
		v.Summary = newSummary(v.Summary.Severity, fmt.Sprintf(format, human.Count(n), human.Count(len(v.Sites))), v.Summary.Safety)
	}
}

// progress describes the state of the messages when no gateway has a problem. A replica may still be catching
// up, or a gateway restarting.
func (s scope) progress() string {
	switch d, b := s.safety.Durability, s.sums.Backlog; {
	case d.OneCopy > 0:
		return s.oneCopyText(d.OneCopy)
	case d.FewCopies > 0:
		return messagesAre(d.FewCopies) + " not fully replicated yet."
	case d != api.Durability{}:
		return "Some replicas are not in sync yet."
	case !slices.ContainsFunc(s.gateways, func(g Gateway) bool { return g.Report != nil && g.Report.Uplink != status.UplinkNone }):
		return "Messages are safe here, but no upstream is configured."
	case b.Records > 0 && b.OldestSeconds >= minBacklogAge && !b.AtMost:
		return messagesAre(b.Records) + " in the backlog."
	}
	return "All messages are safe."
}

// effect describes the state of new and of stored messages when there are problems. It claims that nothing is lost
// only if the state of every gateway is known, and that messages are safe only if each has all its copies.
func (s scope) effect(problems []Problem) string {
	var sentences []string
	if s.safety.allRejected {
		sentences = append(sentences, "New messages are rejected.")
	} else if s.safety.someRejected {
		sentences = append(sentences, "Some new messages are not acknowledged.")
	}
	if harm := s.safety.harm(); harm != "" {
		sentences = append(sentences, harm)
	}
	if n := s.safety.OneCopy; n > 0 {
		sentences = append(sentences, s.oneCopyText(n))
	}
	switch {
	case len(sentences) > 0:
		return strings.Join(sentences, " ")
	case worstIn(problems, api.AreaDevices) == "":
		return "Nothing is lost."
	case s.safety.Durability == api.Durability{}: // what devices could not send or receive may well be lost
		return "Stored messages are safe."
	}
	return "No stored message is lost."
}

// harm describes the worst that has or may have happened to stored messages. It returns "" if all are known to be
// available.
func (s *safety) harm() string {
	switch {
	case s.someLost && s.Lost > 1:
		return fmt.Sprintf("About %s messages were lost.", human.Count(s.Lost))
	case s.someLost:
		return "At least one message was lost."
	case isCounted(s.MaybeLost):
		return fmt.Sprintf("Up to %s may be lost.", human.Plural(s.MaybeLost.Records, "message"))
	case s.MaybeLost != api.Bound{}:
		return "Messages may be lost."
	case s.unknown:
		return "The state is not fully known."
	case isCounted(s.Unavailable) && !s.MaybeUnavailable:
		return fmt.Sprintf("Up to %s unavailable.", messagesAre(s.Unavailable.Records))
	case s.Unavailable != api.Bound{}:
		return "Some messages are unavailable."
	case s.MaybeUnavailable:
		return "Some messages may be unavailable."
	}
	return ""
}

func isCounted(b api.Bound) bool { return b.Records > 0 && !b.Unknown }

func messagesAre(n int64) string {
	if n == 1 {
		return "1 message is"
	}
	return human.Plural(n, "message") + " are"
}

func (s scope) oneCopyText(n int64) string {
	if s.sums.Backlog.AtMost {
		return fmt.Sprintf("Up to %s may have only one copy.", human.Plural(n, "message"))
	}
	if n == 1 {
		return "1 message has only one copy."
	}
	return human.Plural(n, "message") + " have only one copy."
}

// isCutOff reports whether the gateway, which must have a report, can't reach a majority of its site.
func (g *Gateway) isCutOff() bool { return g.Report.Durability.MaybeUnavailable }

func (g Gateway) isInMajority() bool {
	isReporting := g.State == Alive && g.Report != nil
	return isReporting && g.Report.Leads > 0 && !g.isCutOff()
}

// hasUnlisted reports whether the gateway's report may have omitted a warning about lost records.
func (g *Gateway) hasUnlisted() bool {
	r := g.Report
	truncated := r != nil && r.MoreWarnings > 0 && len(r.Warnings) > 0
	if !truncated {
		return false
	}
	last := r.Warnings[len(r.Warnings)-1]
	return last.Code.Rank() < api.AssertionFailed.Rank()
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

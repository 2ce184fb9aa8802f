package fleet

import (
	"strings"
	"time"

	"cistern/agent/status"
	"cistern/bridge/drain"
	"cistern/gossip/human"
)

// scope has the gateways that a text speaks about.
type scope struct {
	now      time.Time
	isSite   bool // they are of one site, which needs no name
	isUnread bool // some of their reports may not have been read
	gateways []Gateway
	sums     Sums
}

const (
	// causeMax is the length up to which the verdict names two problems.
	causeMax = 64
	// waitingMin is the age in seconds from which on the verdict counts waiting messages. Younger ones come and go all the time.
	waitingMin = 60
)

// verdict returns the worst problem, and what the problems mean for messages. They are sorted.
func (s scope) verdict(problems []Problem) status.Summary {
	n := 0
	for n < len(problems) && problems[n].Severity != status.Info {
		n++
	}
	switch {
	case len(s.gateways) == 0 && n == 0:
		return status.Summary{Text: "No gateway has reported yet.", Severity: status.Warn}
	case n == 0 && s.isUnread:
		return status.Summary{Text: "Its state is unknown.", Severity: status.Warn}
	case n == 0:
		return status.Summary{Text: "All is well. " + s.progress(), IsWell: true}
	}
	cause := s.headline(&problems[0])
	if strings.HasPrefix(cause, problems[0].Title) { // not a name
		cause = strings.ToUpper(cause[:1]) + cause[1:]
	}
	if n > 1 {
		second := ", and " + s.headline(&problems[1])
		if n > 2 || len(cause+second) > causeMax {
			second = ", and " + human.Plural(n-1, "more problem")
		}
		cause += second
	}
	return status.Summary{Text: cause + ". " + s.effect(problems), Severity: problems[0].Severity}
}

// progress describes the messages of gateways without a problem.
func (s scope) progress() string {
	switch b := s.sums.Backlog; {
	case !s.any(func(g *Gateway) bool { return g.Report != nil && g.Report.Uplink != drain.UplinkNone }):
		return "Messages are safe here, but no centre is configured."
	case b.Records == 1 && b.OldestSeconds >= waitingMin:
		return "1 message is waiting."
	case b.Records > 0 && b.OldestSeconds >= waitingMin:
		return human.Plural(b.Records, "message") + " are waiting."
	}
	return "All messages are safe."
}

// effect returns the worst that the problems mean for messages. It says that nothing is lost only if all gateways are known.
func (s scope) effect(problems []Problem) string {
	isAway := s.sums.Alive < s.sums.Gateways
	switch {
	case hasAny(problems, status.LossCodes):
		return "Messages were lost."
	case hasAny(problems, status.RiskCodes):
		return "Messages may be lost."
	case hasAny(problems, status.RefusalCodes):
		return "New messages are refused."
	case s.isUnread, hasAny(problems, unknownCodes), s.any((*Gateway).hasUnlisted):
		return "The state is not fully known."
	case hasAny(problems, status.OutOfReachCodes), isAway && s.any((*Gateway).hasOutOfReach):
		return "Some messages are out of reach."
	case hasAny(problems, status.IntakeCodes):
		return "Stored messages are safe."
	}
	return "Nothing is lost."
}

func (s scope) any(holds func(*Gateway) bool) bool {
	for i := range s.gateways {
		if holds(&s.gateways[i]) {
			return true
		}
	}
	return false
}

// hasUnlisted reports whether the gateway's report may have left out a loss.
func (g *Gateway) hasUnlisted() bool {
	r := g.Report
	return r != nil && r.MoreWarnings > 0 && len(r.Warnings) > 0 && r.Warnings[len(r.Warnings)-1].Code.Rank() < status.RecordsDropped.Rank()
}

// hasOutOfReach reports whether the gateway is away with records that no other one has, or knows of such records.
func (g *Gateway) hasOutOfReach() bool {
	if g.State == Alive {
		return g.Report != nil && g.Report.Leaderless > 0
	}
	return g.hasLeftRecords() || g.warns(status.RecordsParked)
}

// hasLeftRecords reports whether the gateway has stopped with waiting records that it could not hand over.
func (g Gateway) hasLeftRecords() bool {
	return g.State == Left && g.Report != nil && g.Report.Backlog.Records > 0
}

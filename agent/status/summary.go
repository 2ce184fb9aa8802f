package status

import (
	"fmt"
	"slices"
	"strings"

	"cistern/bridge/drain"
	"cistern/gossip/human"
	"cistern/gossip/metadata"
)

// Summary answers whether all messages are safe and on their way to the centre.
type Summary struct {
	Text   string `json:"text"`
	IsWell bool   `json:"well"` // the operator has nothing to do
}

// Complete sets the fields that follow from the others: the summary, and the state and time left of each
// partition. So the commands and the web page show the same.
func (d *Document) Complete() {
	d.Summary.Text, d.Summary.IsWell = summary(d)
	for s, p := range d.Partitions() {
		rate := p.RecordsPerSecond // a mean, which stays above zero for a while after the drain has stopped
		if d.IsHalted(p) {
			rate = 0
		}
		p.StateText, p.SecondsLeft = partitionState(d, s, p), TimeLeft(p.Backlog.Records, rate)
	}
}

// standstill has the states of a partition that is not drained now.
var standstill = []string{drain.StateOff, drain.StateConnecting, drain.StateRetrying, drain.StateStopped, drain.StatePaused, drain.StateMending}

// IsHalted reports whether the drain of a partition has stopped, or waits for the hours of the uplink's schedule.
func (d *Document) IsHalted(p *Partition) bool {
	pacing := d.Uplink.Pacing
	return slices.Contains(standstill, p.State) || p.State == drain.StatePaced && pacing != nil && !pacing.Open
}

// TimeLeft returns the seconds until the present backlog is drained, or nil if that is unknown.
func TimeLeft(records int64, perSecond float64) *float64 {
	seconds := 0.0
	if records > 0 {
		if perSecond == 0 {
			return nil
		}
		seconds = float64(records) / perSecond
	}
	return &seconds
}

func partitionState(d *Document, s *Stream, p *Partition) string {
	switch {
	case d.Site != nil && p.Leader == "":
		return "no leader"
	case p.Paused:
		return drain.StatePaused
	case d.Site != nil && p.Role == RoleFollower && p.State == "":
		return "follows " + p.Leader
	case d.Site != nil && p.Role == "":
		return "at " + p.Leader
	case s.SiteOnly && p.Reason == "":
		return "site only"
	case p.State != "":
		return p.State
	case p.Drainer != "" && p.Drainer != d.Gateway.Name:
		return "drained by " + p.Drainer
	case p.Reason != "":
		return "failed"
	}
	return "buffering"
}

// summary returns the summary of a document. isWell reports whether the operator has nothing to do.
func summary(d *Document) (text string, isWell bool) {
	text, isWell = storedSummary(d)
	if problem := firstTitle(d, IntakeCodes); problem != "" {
		return text + " But some messages do not reach the gateway: " + problem + ".", false
	}
	if problem := firstTitle(d, []Code{ShareUsedUp}); problem != "" {
		return text + " But " + problem + ".", false
	}
	return text, isWell && len(d.Site.Dead()) == 0 && Healthy(d.Health)
}

// SafeText begins the summary of a site of which some gateways can't be reached.
func SafeText(unreachable int) string {
	if unreachable == 0 {
		return "All messages are safe"
	}
	return fmt.Sprintf("Records may wait on %s that can't be reached. All other messages are safe", human.Plural(unreachable, "gateway"))
}

// firstTitle returns the title of the first active warning with one of these codes, or "". Active
// warnings are sorted by severity.
func firstTitle(d *Document, codes []Code) string {
	i := slices.IndexFunc(d.Health, func(a ActiveWarning) bool { return slices.Contains(codes, a.Code) })
	if i < 0 {
		return ""
	}
	return d.Health[i].Title
}

// storedSummary returns the summary of the messages that reached the gateway.
func storedSummary(d *Document) (text string, isWell bool) {
	if problem := firstTitle(d, UnsafeCodes); problem != "" {
		return "Some messages are not safe: " + problem + ".", false
	}
	if d.Site != nil && !d.Site.Formed && len(d.Streams) == 0 {
		return "This gateway waits for its site, and devices can't connect yet. All its records are at the centre.", true
	}
	text = SafeText(len(d.Site.Dead()))
	backlog, parked := d.BacklogTotal(), d.ParkedTotal()
	if problem := firstTitle(d, DelayCodes); problem != "" && backlog.Records+parked.Records+parked.Held > 0 {
		return text + ", but some can't reach the centre now: " + problem + ".", false
	}
	if d.Uplink.State == drain.UplinkNone && (d.Site == nil || !d.Site.HasUplink()) {
		return text + " on this gateway. There is no uplink to the centre.", true
	}
	return text + ProgressText(backlog, isDraining(d)) + exceptions(d) + ".", true
}

// ProgressText follows SafeText. It says whether the backlog is on its way to the centre.
func ProgressText(backlog Backlog, isDraining bool) string {
	left := fmt.Sprintf("%s, the oldest from %s ago", human.Plural(backlog.Records, "record"), human.Seconds(backlog.OldestSeconds))
	switch {
	case backlog.Records == 0:
		return " and at the centre"
	case isDraining:
		return " and on their way to the centre: " + left
	}
	return ", but not at the centre yet: " + left
}

// isDraining reports whether this gateway drains all partitions with a backlog. Those that other
// gateways drain count as not draining.
func isDraining(d *Document) bool {
	for _, p := range d.Partitions() {
		if p.Backlog.Records > 0 && p.State != drain.StateDraining {
			return false
		}
	}
	return true
}

// exceptions returns the end of the summary: the records that don't go to the centre, and the numbers of
// partitions that have no leader, or whose state this gateway does not know.
func exceptions(d *Document) string {
	var quarantined, dropped, lost int64
	unknown, leaderless := 0, 0
	var siteOnly []string
	for i := range d.Streams {
		s := &d.Streams[i]
		if s.isKept() {
			siteOnly = append(siteOnly, s.Name)
		}
		quarantined += s.InQuarantine
		dropped += s.Dropped
		lost += s.Lost
		for i := range s.Partitions {
			switch p := &s.Partitions[i]; {
			case d.Site == nil || p.Role != "":
			case p.Leader == "" && !metadata.IsReserved(s.Name):
				leaderless++
			default:
				unknown++
			}
		}
	}
	var counts []string
	if quarantined > 0 {
		counts = append(counts, human.Plural(quarantined, "quarantined record"))
	} else if firstTitle(d, []Code{Quarantined}) != "" { // at another gateway, of a removed stream, or not readable
		counts = append(counts, "quarantined records")
	}
	if dropped > 0 {
		counts = append(counts, human.Plural(dropped, "dropped record"))
	}
	if lost > 0 {
		counts = append(counts, human.Plural(lost, "lost record"))
	}
	if firstTitle(d, []Code{MessagesRefused}) != "" {
		counts = append(counts, human.Plural(d.MQTT.Refused, "refused message"))
	}
	if len(siteOnly) > 0 {
		counts = append(counts, SiteOnlyText(siteOnly))
	}
	text := ""
	if last := len(counts) - 1; last >= 0 {
		text = ", except for " + strings.Join(counts[:last], ", ")
		if last > 0 {
			text += " and "
		}
		text += counts[last]
	}
	if leaderless > 0 {
		text += fmt.Sprintf("; there is no leader for %s now", human.Plural(leaderless, "partition"))
	}
	if unknown > 0 {
		text += fmt.Sprintf("; other gateways show the state of %s", human.Plural(unknown, "more partition"))
	}
	return text
}

// isKept reports whether the stream has messages of devices that never go to the centre.
func (s *Stream) isKept() bool { return s.SiteOnly && !metadata.IsReserved(s.Name) }

// SiteOnlyText names the messages of streams that never go to the centre.
func SiteOnlyText(streams []string) string {
	return "those of " + joinNames(streams) + " (drain = false)"
}

package fleet

import (
	"cmp"
	"fmt"

	"cistern/agent/api"
	"cistern/gossip/base/human"
)

// markLastKnown corrects the stages if gateways are not reporting. Their figures are unknown rather than zero, and
// no stage is known to work if all gateways are offline.
func (p *Pipeline) markLastKnown(sums *Sums) {
	last := &sums.LastKnown
	switch {
	case sums.IsLastKnown():
		p.setLastKnown(last.Devices, last.Rates, sums.Backlog)
		p.LastKnown = "These are the last known figures. A gateway without an uplink keeps storing messages."
	case sums.Alive == 0 && sums.Gateways > 0: // all are stopped
		p.Devices.Severity = api.Info
		p.In.Severity = api.Info
	case last.Gateways > 0:
		if sums.Devices == 0 {
			p.Devices.Severity = cmp.Or(p.Devices.Severity, api.Info)
		}
		if last.Devices > 0 {
			p.Devices.Note += ", " + human.Count(last.Devices) + " more last known"
		}
		p.Gateways.Note = sums.Backlog.Count() + " in backlog (partly last known)"
		p.LastKnown = fmt.Sprintf("Last known from %s not reporting: %s, %s/s in, %s in backlog. The totals include only the backlog.",
			human.Plural(last.Gateways, "gateway"), human.Plural(last.Devices, "device"), human.Rate(last.Rates.Received), human.Count(last.Records))
	}
}

// setLastKnown replaces the figures of the stages with those of the last reports.
func (p *Pipeline) setLastKnown(devices int64, rates api.Rates, backlog api.Backlog) {
	p.Devices = Stage{human.Plural(devices, "device"), "last known", api.Info}
	p.In = Stage{Text: "was " + human.Rate(rates.Received) + "/s", Severity: api.Info}
	p.Gateways.Note = backlog.Count() + " in backlog (last known)"
	p.Out = Stage{Text: "was " + human.Rate(rates.Drained) + "/s", Severity: api.Info}
}

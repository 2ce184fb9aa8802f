package fleet

import (
	"cmp"
	"fmt"

	"cistern/agent/api"
	"cistern/gossip/base/human"
)

// markLastKnown corrects the stages if gateways are not reporting. Their figures are unknown rather than zero, and
// no stage is known to work if all gateways are offline.
func (w *Pipeline) markLastKnown(sums *Sums) {
	last := &sums.LastKnown
	switch {
	case sums.IsLastKnown():
		w.Devices = Stage{human.Plural(last.Devices, "device"), "last known", api.Info}
		w.In = Stage{Text: "was " + human.Rate(last.Rates.Received) + "/s", Severity: api.Info}
		w.Gateways.Note = sums.Backlog.Count() + " in backlog (last known)"
		w.Out = Stage{Text: "was " + human.Rate(last.Rates.Drained) + "/s", Severity: api.Info}
		w.LastKnown = "These are the last known figures. A gateway without an uplink keeps storing messages."
	case sums.Alive == 0 && sums.Gateways > 0: // all are stopped
		w.Devices.Severity = api.Info
		w.In.Severity = api.Info
	case last.Gateways > 0:
		if sums.Devices == 0 {
			w.Devices.Severity = cmp.Or(w.Devices.Severity, api.Info)
		}
		if last.Devices > 0 {
			w.Devices.Note += ", " + human.Count(last.Devices) + " more last known"
		}
		w.Gateways.Note = sums.Backlog.Count() + " in backlog (partly last known)"
		w.LastKnown = fmt.Sprintf("Last known from %s not reporting: %s, %s/s in, %s in backlog. The totals include only the backlog.",
			human.Plural(last.Gateways, "gateway"), human.Plural(last.Devices, "device"), human.Rate(last.Rates.Received), human.Count(last.Records))
	}
}

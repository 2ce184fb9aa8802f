package fleet

import (
	"cmp"
	"fmt"
	"slices"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
)

// Pipeline describes, for display, the path of messages from the devices to the upstream.
type Pipeline struct {
	Devices  Stage `json:"devices"`
	In       Stage `json:"in"`
	Gateways Stage `json:"gateways"`
	Out      Stage `json:"out"`
	Upstream Stage `json:"upstream"`

	// Buffer is the most urgent forecast of the gateways, such as "could buffer about 14 months"; "" if none
	// has a time.
	Buffer string `json:"buffer,omitempty"`
	// Age says how old the reports of the live gateways are; "" if there are none. A gateway's own view is current, and
	// need not show it.
	Age string `json:"age,omitempty"`
	// LastKnown explains how the stages count gateways that are not reporting; "" if there are none.
	LastKnown string `json:"last_known,omitempty"`
}

// Stage is a node or a link in a Pipeline.
type Stage struct {
	Text     string       `json:"text"`               // such as "7 devices", or the rate of a link
	Note     string       `json:"note,omitempty"`     // for nodes, and "rejected" for a link that passes nothing on
	Severity api.Severity `json:"severity,omitempty"` // of its worst problem; Info if it is not in use; "" if it works
}

var upstreamNames = map[string]string{"kafka": "Kafka", "mqtt": "MQTT broker"}

func (s scope) pipeline(problems []Problem) Pipeline {
	sums := &s.sums
	w := Pipeline{
		Devices:  s.devices(problems),
		In:       Stage{Text: human.Rate(sums.Rates.Received) + "/s"},
		Gateways: Stage{Text: human.Plural(sums.Gateways, "gateway"), Note: sums.Backlog.Count() + " in backlog"},
		Out:      Stage{Text: human.Rate(sums.Rates.Drained) + "/s", Severity: worstIn(problems, api.AreaUplink)},
		Upstream: s.upstream(problems),
		Buffer:   s.bufferText(),
	}
	if s.safety.someRejected {
		w.In.Severity = api.Failing
	}
	if s.safety.allRejected { // the rate counts what devices send, not what is stored
		w.In.Note = "rejected"
	}
	if sums.Backlog.OldestSeconds >= minBacklogAge && sums.EmptySeconds > 0 {
		w.Gateways.Note += ", done in " + human.Seconds(sums.EmptySeconds)
	}
	if sums.Alive < sums.Gateways {
		w.Gateways.Text = fmt.Sprintf("%s of %s", human.Count(sums.Alive), w.Gateways.Text)
	}
	for i := range problems {
		if p := &problems[i]; p.Severity != api.Info && isGatewayFault(p.Code) {
			w.Gateways.Severity = worse(w.Gateways.Severity, p.Severity)
		}
	}
	if w.Upstream.Severity != "" { // the rate is an average, so it stays above zero for a while
		w.Out = Stage{Text: "0/s", Severity: worse(w.Out.Severity, w.Upstream.Severity)}
	}
	w.markLastKnown(sums)
	return w
}

// devices returns the first stage.
func (s scope) devices(problems []Problem) Stage {
	connected := s.sums.Devices
	offline := s.sums.DevicesOffline
	stage := Stage{human.Plural(connected, "device"), "connected", worstIn(problems, api.AreaDevices)}
	switch {
	case offline > 0:
		stage.Text = fmt.Sprintf("%s, %s offline", human.Plural(connected+offline, "device"), human.Count(offline))
		stage.Note = human.Count(connected) + " connected"
		stage.Severity = worse(stage.Severity, api.Warn)
	case stage.Severity != "":
	case connected == 0:
		stage.Severity = api.Info
	}
	return stage
}

// upstream returns the last stage. It counts as working if any gateway is connected to it, unless another
// gateway in the site warns of an outage, because an idle gateway is slow to notice one.
func (s scope) upstream(problems []Problem) Stage {
	outage := s.isSite && slices.ContainsFunc(s.gateways, Gateway.hasOutage)
	kind := ""
	configured := false
	for i := range s.gateways {
		g := &s.gateways[i]
		if g.Report == nil || g.Report.Uplink == status.UplinkNone {
			continue
		}
		kind = cmp.Or(upstreamNames[g.Report.Upstream], kind)
		configured = true
		if g.State == Alive && g.Report.Uplink == status.UplinkUp && !outage {
			return Stage{Text: cmp.Or(kind, "Upstream"), Note: "connected"}
		}
	}
	if !configured {
		return Stage{"No upstream", "configured", api.Info}
	}
	return Stage{cmp.Or(kind, "Upstream"), "not connected", cmp.Or(worstIn(problems, api.AreaUplink), api.Info)}
}

// hasOutage reports whether the gateway's uplink is down and no other gateway is covering for it.
func (g Gateway) hasOutage() bool {
	return g.State == Alive && g.warns(api.UplinkDown) && g.Report.Uplink != status.UplinkUp
}

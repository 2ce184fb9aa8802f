package warn

import (
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/bridge/status"
)

// detailOf returns the detail of a warning, or "" if it is not active.
func detailOf(h *Health, code api.Code) string {
	for _, w := range h.Active() {
		if w.Code == code {
			return w.Detail
		}
	}
	return ""
}

func TestFallingBehindNamesTheBottleneck(t *testing.T) {
	limit := &status.Pacing{Open: true, BytesPerSecond: 2048}
	for name, test := range map[string]struct {
		change func(*status.Uplink, *api.Partition)
		want   string // "": no warning
	}{
		"known to the sink":   {func(u *status.Uplink, _ *api.Partition) { u.Bottleneck = "a quota" }, "A quota."},
		"unused rate limit":   {func(u *status.Uplink, _ *api.Partition) { u.Pacing = limit }, "the round trip"},
		"paced by live_first": {func(_ *status.Uplink, p *api.Partition) { p.Behind.Paced = 0.6 }, "the round trip"},

		"keeps up":       {func(_ *status.Uplink, p *api.Partition) { p.Behind = nil }, ""},
		"uplink down":    {func(u *status.Uplink, _ *api.Partition) { u.State = status.UplinkDown }, ""},
		"limiter closed": {func(u *status.Uplink, _ *api.Partition) { u.Pacing = &status.Pacing{} }, ""},
		"paused":         {func(_ *status.Uplink, p *api.Partition) { p.Paused = true }, ""},
		"stopped":        {func(_ *status.Uplink, p *api.Partition) { p.State = status.DrainStopped }, ""},
	} {
		d := &api.Document{
			Uplink:  status.Uplink{State: status.UplinkUp, RoundTripSeconds: 0.1},
			Streams: []api.Stream{{Name: "mqtt", Partitions: []api.Partition{{Partition: 0}, {Partition: 1}}}},
		}
		p := &d.Streams[0].Partitions[1]
		p.Behind = &status.BacklogGrowth{InPerSecond: 100, OutPerSecond: 50, InFlight: 5, AwaitingAck: 0.4}
		var h Health
		h.with(d)
		test.change(&d.Uplink, p)
		h.with(d)
		if got := detailOf(&h, api.FallingBehind); !strings.Contains(got, test.want) || (got == "") != (test.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

// Another gateway claims that its uplink works, but has not sent anything yet.
func TestOutageLastsUntilAnotherGatewayDrains(t *testing.T) {
	var h Health
	for _, step := range []struct {
		name, drainer   string
		stored, backlog int64
		want            bool
	}{
		{"another gateway drains", "b", 100, 10, false},
		{"nothing to send", "a", 100, 0, false},
		{"records wait here", "a", 110, 10, true},
		{"handed over", "b", 120, 20, true},
		{"the other one makes progress", "b", 130, 25, false},
		{"and works off the backlog", "b", 140, 35, false},
	} {
		p := api.Partition{HighWatermark: step.stored, Backlog: api.Backlog{Records: step.backlog}}
		p.Drainer = step.drainer
		d := &api.Document{Gateway: api.Gateway{Name: "a"}, Site: &api.Site{}, Streams: []api.Stream{{Name: "mqtt", Partitions: []api.Partition{p}}}}
		if got := (&check{Facts: &Facts{Document: d}, h: &h}).hasOutage(true, true); got != step.want {
			t.Errorf("%s: got %t, want %t", step.name, got, step.want)
		}
	}
}

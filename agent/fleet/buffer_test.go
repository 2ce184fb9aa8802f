package fleet

import (
	"strings"
	"testing"

	"cistern/agent/api"
)

// A site that rejects all messages neither buffers them nor fills its disks.
func TestNoForecastWhileRejecting(t *testing.T) {
	for state, want := range map[api.ForecastState]string{api.ForecastSteady: "", api.ForecastFilling: "", api.ForecastFull: "disk full (g1)"} {
		s := newTestSite("plant")
		s[0].Report.Forecast = api.Forecast{State: state}
		s[0].Report.Warnings = []api.ActiveWarning{{Warning: api.MessagesUnacked.Warning()}}
		s[1].State, s[2].State = Dead, Dead
		v := NewView(start, "plant", s)
		if v.Pipeline.Buffer != want || v.Gateways[0].Buffer.HasTime() != (want != "") {
			t.Errorf("%s: got %q, and %q for the gateway; want %q", state, v.Pipeline.Buffer, v.Gateways[0].Buffer.Text, want)
		}
		if v.Pipeline.In.Note != "rejected" {
			t.Errorf("%s: the incoming rate is %+v, want it marked as rejected", state, v.Pipeline.In)
		}
	}
}

func TestBuffer(t *testing.T) {
	const day int64 = 24 * 3600
	set := func(g *Gateway, state api.ForecastState, seconds int64) {
		g.Report.Forecast = api.Forecast{State: state, Seconds: seconds}
	}
	for name, test := range map[string]struct {
		change     func(g3 *Gateway)
		line, cell string // expected for the site, and for g3
	}{
		"healthy":           {func(*Gateway) {}, "could buffer about 14 months", "16 months"},
		"filling":           {func(g *Gateway) { set(g, api.ForecastFilling, 4000*day) }, "disk full in more than 10 years (g3)", "full in 10+ years"},
		"full":              {func(g *Gateway) { set(g, api.ForecastFull, 0) }, "disk full (g3)", "full"},
		"idle":              {func(g *Gateway) { set(g, api.ForecastIdle, 0) }, "could buffer about 14 months", "-"},
		"newer version":     {func(g *Gateway) { set(g, "\x1b", 5) }, "could buffer about 14 months", "-"},
		"dead":              {func(g *Gateway) { set(g, api.ForecastFull, 0); g.State = Dead }, "could buffer about 14 months", "-"},
		"unresponsive":      {func(g *Gateway) { g.State, g.SeenSeconds = Unresponsive, float64(480*day) }, "disk may be full in about 5 days (g3)", "full in 5 days?"},
		"long unresponsive": {func(g *Gateway) { g.State, g.SeenSeconds = Unresponsive, float64(500*day) }, "disk may be full (g3)", "full?"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTestSite("plant")
			for i, days := range []int64{455, 425, 485} {
				set(&s[i], api.ForecastSteady, days*day)
			}
			test.change(&s[2])
			v := NewView(start, "plant", s)
			if v.Pipeline.Buffer != test.line || v.Gateways[2].Buffer.Text != test.cell {
				t.Errorf("got %q and %q, want %q and %q", v.Pipeline.Buffer, v.Gateways[2].Buffer.Text, test.line, test.cell)
			}
			if got := v.Sites[0].Buffer.String(); !strings.HasPrefix(test.line, got) {
				t.Errorf("the site has %q, want that of %q", got, test.line)
			}
		})
	}
}

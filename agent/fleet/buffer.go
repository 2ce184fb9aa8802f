package fleet

import (
	"slices"

	"cistern/agent/api"
)

// Buffer is the current estimate of the time until a disk is full.
type Buffer struct {
	api.Forecast
	Text string `json:"text"` // Forecast.Short
}

// setBuffers sets the Buffer of each gateway of a site, and returns the most urgent one.
func setBuffers(site []Gateway) Buffer {
	someRejected, allRejected := rejections(site)
	for i := range site {
		f := site[i].forecast()
		// A forecast assumes that new messages are stored.
		isFalsePromise := someRejected && f.State == api.ForecastSteady
		hasStoppedFilling := allRejected && f.State == api.ForecastFilling
		if isFalsePromise || hasStoppedFilling {
			f = api.Forecast{State: api.ForecastUnknown}
		}
		site[i].Buffer = Buffer{f, f.Short()}
	}
	return firstToFill(site).Buffer
}

// forecast returns the forecast from the gateway's latest report, brought up to date. No reports arrive
// during an outage, which is when the forecast matters most, so the countdown continues for an unresponsive
// gateway.
func (g *Gateway) forecast() api.Forecast {
	unknown := api.Forecast{State: api.ForecastUnknown}
	if g.Report == nil {
		return unknown
	}
	switch f := g.Report.Forecast; {
	case g.State == Alive && (f.HasTime() || f.State == api.ForecastIdle):
		return f
	case g.State == Unresponsive && f.HasTime():
		return api.Forecast{State: api.ForecastPresumed, Seconds: max(0, f.Seconds-int64(max(0, g.SeenSeconds)))}
	}
	return unknown
}

// firstToFill returns the gateway with the most urgent Buffer. gateways must not be empty.
func firstToFill(gateways []Gateway) Gateway {
	return slices.MinFunc(gateways, func(a, b Gateway) int { return a.Buffer.Compare(b.Buffer.Forecast) })
}

// bufferText returns the value of Pipeline.Buffer.
func (s scope) bufferText() string {
	if len(s.gateways) == 0 {
		return ""
	}
	switch g := firstToFill(s.gateways); {
	case !g.Buffer.HasTime():
		return ""
	case !s.isSite:
		return g.Buffer.String() + " (" + g.Site + ")"
	case len(s.gateways) > 1 && g.Buffer.Filling():
		return g.Buffer.String() + " (" + g.Name + ")"
	default:
		return g.Buffer.String()
	}
}

package agent

import (
	"context"
	"time"

	"cistern/agent/api"
	"cistern/agent/host/clock"
	"cistern/segstore"
)

// openBootTimes loads this host's boot times.
func (a *Agent) openBootTimes() error {
	var s clock.Site
	if a.hasPeers() {
		s = a.site
	}
	a.bootTimes = clock.NewBootTimes(a.clock, a.askUpstreamTime, a.store.State(), s, a.log)
	return nil
}

// askUpstreamTime returns the upstream's time. If that is still unknown just after the uplink has come up, it
// triggers a report, whose response carries the time.
func (a *Agent) askUpstreamTime() (time.Time, bool) {
	now, ok := a.upstream.UpstreamTime()
	if upFor, up := a.upstream.UpFor(); !ok && up && upFor < clock.LearningTime {
		a.reporter.Reports.SendFirst()
	}
	return now, ok
}

// expectsTime implements drain.Config.ExpectsTime. The time may arrive with the uplink or with a gateway, and a
// gateway that has just started has yet to report its boot.
func (a *Agent) expectsTime() bool {
	a.askUpstreamTime() // with a battery-backed clock, nothing else asks
	if upFor, _ := a.upstream.UpFor(); upFor < clock.LearningTime {
		return true
	}
	return a.hasPeers() && time.Since(a.site.LastArrival()) < clock.LearningTime
}

// trustedTime implements segstore.Clock.Trusted.
func (a *Agent) trustedTime() (r segstore.TimeReading) {
	if a.clock.IsTrusted() {
		r.Verified = a.clock.IsSynced()
		r.Battery = !r.Verified
		r.Add(a.clock.Now())
	}
	if now, ok := a.upstream.UpstreamTime(); ok {
		r.Verified = true
		r.Add(now)
	}
	if r.Earliest.IsZero() { // another gateway may know the time, if only from its battery-backed clock
		boot, uptime := a.clock.Boot()
		if at, ok := a.bootTimes.BootAt(boot); ok {
			r.Add(time.UnixMilli(at).Add(uptime))
		}
	}
	return r
}

// readClock handles api.GetClock.
func (a *Agent) readClock(context.Context) (api.ClockReading, error) {
	boot, uptime := a.clock.Boot()
	return api.ClockReading{Boot: boot, Uptime: uptime.Milliseconds(), BootAt: a.bootTimes.Measure()}, nil
}

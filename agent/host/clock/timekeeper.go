package clock

import (
	"context"
	"log/slog"
	"time"

	"cistern/agent/api"
	"cistern/bridge/downlink"
	"cistern/bridge/drain/rebatch"
	"cistern/segstore"
)

// Timekeeper tells the time from the best source that a gateway has: its clock, its upstream, or another gateway.
type Timekeeper struct {
	*BootTimes

	shaper   *rebatch.Shaper
	upstream Upstream // see Follow
	reports  Reports
}

// Upstream is implemented by uplink.Upstream, where the methods are documented.
type Upstream interface {
	UpstreamTime() (now time.Time, ok bool)
	UpFor() (time.Duration, bool)
}

// Reports sends status reports, whose responses carry the upstream's time. It is implemented by health.Reports.
type Reports interface {
	SendFirst()
	SendSoon()
}

// NewTimekeeper loads the stored boots. site is nil on a standalone gateway.
func NewTimekeeper(c *Clock, state State, site Site, log *slog.Logger) *Timekeeper {
	t := new(Timekeeper)
	t.BootTimes = newBootTimes(c, t.askUpstreamTime, state, site, log)
	t.shaper = rebatch.New(rebatch.Config{BootAt: t.BootAt})
	return t
}

// Shaper returns the drain's Shaper. Correct uses it too, so that both agree to the millisecond.
func (t *Timekeeper) Shaper() *rebatch.Shaper { return t.shaper }

// Correct is [rebatch.Shaper.Correct].
func (t *Timekeeper) Correct(batches []byte) { t.shaper.Correct(batches) }

// Now returns the corrected timestamp of a record that arrives now, from which the ages of others count. If the time
// is not known, such a record keeps that of the wall clock.
func (t *Timekeeper) Now() (now time.Time, isKnown bool) {
	if t.clock.IsTrusted() {
		return time.Now(), true
	}
	boot, uptime := t.clock.Boot()
	if at, ok := t.BootAt(boot); ok {
		return time.UnixMilli(at).Add(uptime), true
	}
	return time.Now(), false
}

// Follow adds the upstream as a source. It comes later because its drain needs the times of boots. Until then, only
// BootAt, Shaper, Correct and Now may be called.
func (t *Timekeeper) Follow(upstream Upstream, reports Reports) {
	t.upstream = upstream
	t.reports = reports
}

// RequestTime implements downlink.Config.RequestTime.
func (t *Timekeeper) RequestTime() { t.reports.SendSoon() }

// askUpstreamTime returns the upstream's time. If that is still unknown just after the uplink has come up, it
// triggers a report, whose response carries the time.
func (t *Timekeeper) askUpstreamTime() (time.Time, bool) {
	now, ok := t.upstream.UpstreamTime()
	if upFor, up := t.upstream.UpFor(); !ok && up && upFor < learningTime {
		t.reports.SendFirst()
	}
	return now, ok
}

// ExpectsTime implements drain.Config.ExpectsTime. The time may arrive with the uplink or with a gateway, and a
// gateway that has just started has yet to report its boot.
func (t *Timekeeper) ExpectsTime() bool {
	t.askUpstreamTime() // with a battery-backed clock, nothing else asks
	if upFor, _ := t.upstream.UpFor(); upFor < learningTime {
		return true
	}
	return t.site != nil && time.Since(t.site.LastArrival()) < learningTime
}

// TrustedTime is the source for [segstore.Store.UseTime].
func (t *Timekeeper) TrustedTime() (r segstore.TimeReading) {
	if t.clock.IsTrusted() {
		r.Verified = t.clock.IsSynced()
		r.Battery = !r.Verified
		r.Add(t.clock.Now())
	}
	if now, ok := t.upstream.UpstreamTime(); ok {
		r.Verified = true
		r.Add(now)
	}
	if r.Earliest.IsZero() { // another gateway may know the time, if only from its battery-backed clock
		boot, uptime := t.clock.Boot()
		if at, ok := t.BootAt(boot); ok {
			r.Add(time.UnixMilli(at).Add(uptime))
		}
	}
	return r
}

// TimeAndSource implements downlink.Config.Now. The upstream's time lags by the latency of its last response,
// so a trusted wall clock that is slightly ahead of it is the better estimate.
func (t *Timekeeper) TimeAndSource() (time.Time, downlink.TimeSource) {
	now := time.Now()
	upstream, ok := t.upstream.UpstreamTime()
	ahead := now.Round(0).Sub(upstream)
	switch isPlausible := t.clock.IsTrusted() && ahead >= 0 && ahead < time.Minute; {
	case ok && isPlausible:
		return now, downlink.UpstreamTime
	case ok:
		return upstream, downlink.UpstreamTime
	case t.clock.IsSynced():
		return now, downlink.SyncedClock
	case t.clock.IsTrusted():
		return now, downlink.BatteryClock
	}
	return now, downlink.NoTime
}

// ReliableTime returns the current time and whether this gateway has a reliable source for it.
func (t *Timekeeper) ReliableTime() (now time.Time, known bool) {
	now, source := t.TimeAndSource()
	return now, source != downlink.NoTime
}

// Read handles api.GetClock.
func (t *Timekeeper) Read(context.Context) (api.ClockReading, error) {
	boot, uptime := t.clock.Boot()
	now, _ := t.Now()
	return api.ClockReading{Boot: boot, Uptime: uptime.Milliseconds(), BootAt: t.Measure(), Now: now.UTC()}, nil
}

package pace

import "time"

const (
	// SaveInterval is the delay between a change to the [State] and its save. Changes made in the meantime
	// are saved together.
	SaveInterval = 10 * time.Second
	// firstYear is the earliest year in which the clock counts as set. The agent uses the same value.
	firstYear = 2024
	// durableDivisor makes a save durable once 1/durableDivisor of the daily budget has been used since the last
	// durable save. A power cut can lose that much of the count.
	durableDivisor = 32
	// upSaveInterval is how far the saved UpAt may lag. A ramp-up does not need more precision.
	upSaveInterval = time.Minute
	// unsetSaveInterval is how far the saved ClockUnset may lag.
	unsetSaveInterval = time.Hour
)

// State is the part of a Limiter's state that must survive a restart.
type State struct {
	Day  string    // local date, such as "2026-11-22"; empty if unknown
	Used int64     // bytes counted on Day
	UpAt time.Time // wall-clock time at which the uplink was last seen up
	// ClockUnset is how long the gateway has run today with its clock unset. Such a day ends after 24 hours
	// of uptime, even if the gateway is switched off in between.
	ClockUnset time.Duration
}

// dayLimits enforces the schedule and the daily budget.
type dayLimits struct {
	state        State
	saved        State
	durableUsed  int64         // bytes used as of the day's last durable save
	durableUnset time.Duration // ClockUnset as of the last durable save
	saving       *time.Timer   // nil if no save is pending

	clockSet    bool
	unsetSince  time.Time     // start of the current period with an unset clock, monotonic
	unsetBytes  int64         // bytes used since unsetSince
	unsetBefore time.Duration // ClockUnset as of unsetSince

	inSchedule bool      // the schedule is open
	changesAt  time.Time // wall-clock time at which the schedule next opens or closes
	wall       time.Time // wall-clock time of the last update
}

func (l *dayLimits) load(c *Config) {
	if c.Load != nil {
		l.state = c.Load()
	}
	l.saved = l.state
	l.durableUsed = l.state.Used
	l.durableUnset = l.state.ClockUnset
	l.inSchedule = true
}

// update applies the current wall-clock time. While the clock is unset, the schedule is always open and a day
// is 24 hours of uptime.
func (l *dayLimits) update(c *Config, wall, now time.Time) {
	l.wall = wall
	l.clockSet = wall.Year() >= firstYear
	if !l.clockSet {
		l.inSchedule = true
		l.changesAt = time.Time{}
		if l.unsetSince.IsZero() {
			l.unsetSince = now
			l.unsetBefore = l.state.ClockUnset
		}
		l.state.ClockUnset = l.unsetBefore + now.Sub(l.unsetSince)
		if l.state.ClockUnset >= 24*time.Hour {
			l.unsetSince = now
			l.unsetBefore = 0
			l.state.ClockUnset = 0
			l.unsetBytes = 0
			l.state.Used = 0
			l.durableUsed = 0
		}
		return
	}
	l.inSchedule, l.changesAt = schedule(c.Schedule).at(wall)
	switch day := wall.Format(time.DateOnly); l.state.Day {
	case day:
	case "":
		l.state.Day = day
	default:
		// Bytes sent just before the clock was set most likely belong to the new day.
		l.state.Day = day
		l.state.Used = l.unsetBytes
		l.durableUsed = 0
	}
	l.unsetSince = time.Time{}
	l.unsetBytes = 0
	l.state.ClockUnset = 0
}

// open reports whether the schedule and the daily budget allow sending.
func (l *dayLimits) open(c *Config) bool { return l.inSchedule && !l.budgetExhausted(c) }

// budgetExhausted reports whether the daily budget is exhausted.
func (l *dayLimits) budgetExhausted(c *Config) bool {
	return c.DailyBytes > 0 && l.state.Used >= c.DailyBytes
}

// reopensAt returns the wall-clock time at which the schedule and the daily budget will allow sending again,
// or the zero time if that is unknown.
func (l *dayLimits) reopensAt(c *Config) time.Time {
	var at time.Time
	if !l.inSchedule {
		at = l.changesAt
	}
	if !l.clockSet || !l.budgetExhausted(c) {
		return at
	}
	midnight := onDay(l.wall, 1, 0)
	if in, next := schedule(c.Schedule).at(midnight); !in {
		return next
	}
	return midnight
}

// markUp records that the uplink is up.
func (l *dayLimits) markUp(wall time.Time) {
	if l.clockSet {
		l.state.UpAt = wall
	}
}

// count adds n bytes to today's total. n is negative for bytes that were counted but not sent.
func (l *Limiter) count(n int64) {
	h := &l.day
	h.state.Used = max(0, h.state.Used+n)
	if !h.clockSet {
		h.unsetBytes = max(0, h.unsetBytes+n)
	}
	l.saveLater()
}

// saveLater schedules a save if the state has changed enough.
func (l *Limiter) saveLater() {
	h := &l.day
	if l.cfg.Save == nil || h.saving != nil || l.closed {
		return
	}
	counted := l.cfg.DailyBytes > 0 && (h.state.Used != h.saved.Used || h.state.Day != h.saved.Day)
	if counted || h.unsetSaveDue(&l.cfg) || h.state.UpAt.Sub(h.saved.UpAt).Abs() >= upSaveInterval {
		h.saving = time.AfterFunc(SaveInterval, func() { l.save(false) })
	}
}

// unsetSaveDue reports whether the uptime with an unset clock has changed by unsetSaveInterval since the last
// durable save.
func (l *dayLimits) unsetSaveDue(c *Config) bool {
	return c.DailyBytes > 0 && (l.state.ClockUnset-l.durableUnset).Abs() >= unsetSaveInterval
}

// save calls Config.Save if the state has changed.
func (l *Limiter) save(closing bool) {
	l.saving.Lock()
	defer l.saving.Unlock()
	l.mu.Lock()
	if l.closed && !closing {
		l.mu.Unlock()
		return
	}
	h := &l.day
	if h.saving != nil {
		h.saving.Stop()
		h.saving = nil
	}
	m := h.state
	durable := (l.cfg.DailyBytes > 0 && (m.Used-h.durableUsed)*durableDivisor >= l.cfg.DailyBytes) || h.unsetSaveDue(&l.cfg)
	if l.cfg.Save == nil || m == h.saved {
		l.mu.Unlock()
		return
	}
	if durable {
		h.durableUsed = m.Used
		h.durableUnset = m.ClockUnset
	}
	h.saved = m
	l.mu.Unlock()
	l.cfg.Save(m, durable)
}

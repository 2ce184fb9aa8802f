package pace

import "time"

const (
	// SaveInterval is the time from a change of the Memory to its save. Changes in between are saved
	// together.
	SaveInterval = 10 * time.Second
	// firstYear is the first year of a set clock. The agent uses the same one.
	firstYear = 2024
	// durableShare makes a save durable once 1/durableShare of the daily budget was used since the
	// last durable one. A power cut can lose that part of the count.
	durableShare = 32
	// upSaveInterval is how far the saved UpAt may be behind. A ramp-up needs no more precision.
	upSaveInterval = time.Minute
	// unsetSaveInterval is how far the saved ClockUnset may be behind.
	unsetSaveInterval = time.Hour
)

// Memory is the state of a Limiter that has to survive a restart.
type Memory struct {
	Day  string    // local, like "2026-11-22"; "": not known
	Used int64     // bytes counted on Day
	UpAt time.Time // when the uplink was last seen up; wall clock
	// ClockUnset is how long the gateway has run today without a set clock. Such a day ends after 24 hours
	// of running, even if the gateway is switched off in between.
	ClockUnset time.Duration
}

// hours enforces the schedule and the daily budget.
type hours struct {
	memory       Memory
	saved        Memory
	durableUsed  int64         // memory.Used at the last durable save of the day
	durableUnset time.Duration // memory.ClockUnset at the last durable save
	saving       *time.Timer   // nil: no save is due

	clockSet    bool
	unsetSince  time.Time     // start of the current time without a set clock, monotonic
	unsetBytes  int64         // part of memory.Used since unsetSince
	unsetBefore time.Duration // memory.ClockUnset at unsetSince

	inside    bool      // the schedule is open
	changesAt time.Time // when inside changes; wall clock
	wall      time.Time // wall clock at the last update
}

func (h *hours) load(c *Config) {
	if c.Load != nil {
		h.memory = c.Load()
	}
	h.saved, h.durableUsed, h.durableUnset = h.memory, h.memory.Used, h.memory.ClockUnset
	h.inside = true
}

// update applies the time of the wall clock. Without a set clock the schedule is always open, and a day
// is 24 hours of running.
func (h *hours) update(c *Config, wall, now time.Time) {
	h.wall = wall
	h.clockSet = wall.Year() >= firstYear
	if !h.clockSet {
		h.inside, h.changesAt = true, time.Time{}
		if h.unsetSince.IsZero() {
			h.unsetSince, h.unsetBefore = now, h.memory.ClockUnset
		}
		h.memory.ClockUnset = h.unsetBefore + now.Sub(h.unsetSince)
		if h.memory.ClockUnset >= 24*time.Hour {
			h.unsetSince, h.unsetBefore, h.memory.ClockUnset = now, 0, 0
			h.unsetBytes, h.memory.Used, h.durableUsed = 0, 0, 0
		}
		return
	}
	h.inside, h.changesAt = schedule(c.Schedule).at(wall)
	switch day := wall.Format(time.DateOnly); h.memory.Day {
	case day:
	case "":
		h.memory.Day = day
	default:
		// Bytes sent just before the clock was set most likely belong to the new day.
		h.memory.Day, h.memory.Used, h.durableUsed = day, h.unsetBytes, 0
	}
	h.unsetSince, h.unsetBytes, h.memory.ClockUnset = time.Time{}, 0, 0
}

// open reports whether schedule and daily budget allow to send.
func (h *hours) open(c *Config) bool { return h.inside && !h.spent(c) }

// spent reports whether the daily budget is used up.
func (h *hours) spent(c *Config) bool { return c.DailyBytes > 0 && h.memory.Used >= c.DailyBytes }

// reopensAt returns when schedule and daily budget allow to send again, by the wall clock. The zero time
// means that this is not known.
func (h *hours) reopensAt(c *Config) time.Time {
	var at time.Time
	if !h.inside {
		at = h.changesAt
	}
	if !h.clockSet || !h.spent(c) {
		return at
	}
	midnight := onDay(h.wall, 1, 0)
	if in, next := schedule(c.Schedule).at(midnight); !in {
		return next
	}
	return midnight
}

// markUp notes that the uplink is up.
func (h *hours) markUp(wall time.Time) {
	if h.clockSet {
		h.memory.UpAt = wall
	}
}

// count adds n bytes to the day. n is negative for bytes that were counted and not sent.
func (l *Limiter) count(n int64) {
	h := &l.hours
	h.memory.Used = max(0, h.memory.Used+n)
	if !h.clockSet {
		h.unsetBytes = max(0, h.unsetBytes+n)
	}
	l.saveLater()
}

// saveLater starts the timer for a save if the Memory has changed enough.
func (l *Limiter) saveLater() {
	h := &l.hours
	if l.cfg.Save == nil || h.saving != nil || l.closed {
		return
	}
	counted := l.cfg.DailyBytes > 0 && (h.memory.Used != h.saved.Used || h.memory.Day != h.saved.Day)
	if counted || h.unsetSaveDue(&l.cfg) || h.memory.UpAt.Sub(h.saved.UpAt).Abs() >= upSaveInterval {
		h.saving = time.AfterFunc(SaveInterval, func() { l.save(false) })
	}
}

// unsetSaveDue reports whether memory.ClockUnset has changed by unsetSaveInterval since its last durable save.
func (h *hours) unsetSaveDue(c *Config) bool {
	return c.DailyBytes > 0 && (h.memory.ClockUnset-h.durableUnset).Abs() >= unsetSaveInterval
}

// save calls Config.Save if the Memory has changed.
func (l *Limiter) save(closing bool) {
	l.saving.Lock()
	defer l.saving.Unlock()
	l.mu.Lock()
	if l.closed && !closing {
		l.mu.Unlock()
		return
	}
	h := &l.hours
	if h.saving != nil {
		h.saving.Stop()
		h.saving = nil
	}
	m := h.memory
	durable := l.cfg.DailyBytes > 0 && (m.Used-h.durableUsed)*durableShare >= l.cfg.DailyBytes || h.unsetSaveDue(&l.cfg)
	if l.cfg.Save == nil || m == h.saved {
		l.mu.Unlock()
		return
	}
	if durable {
		h.durableUsed, h.durableUnset = m.Used, m.ClockUnset
	}
	h.saved = m
	l.mu.Unlock()
	l.cfg.Save(m, durable)
}

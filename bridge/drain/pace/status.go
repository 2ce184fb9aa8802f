package pace

import "time"

// Values of Status.Why.
const (
	ClosedHours  = "outside the hours of the schedule"
	ClosedBudget = "the daily budget is used up"
	ClosedRamp   = "the random delay before the ramp-up"
)

// Status is the state of a Limiter.
type Status struct {
	Open           bool          `json:"open"`
	Why            string        `json:"why,omitempty"`              // ClosedHours, ClosedBudget or ClosedRamp
	Until          time.Time     `json:"until,omitzero"`             // wall-clock time of reopening; zero if open or unknown
	ClockUnset     bool          `json:"clock_unset,omitempty"`      // the schedule is ignored, and a day is 24 hours of uptime
	Schedule       []string      `json:"schedule,omitempty"`         // windows in local time
	BytesToday     int64         `json:"bytes_today"`                // counted against the daily budget
	DailyBytes     int64         `json:"daily_bytes,omitempty"`      // the daily budget, or 0 for no limit
	BytesPerSecond int64         `json:"bytes_per_second,omitempty"` // the current cap, or 0 for none
	Ramping        bool          `json:"ramping,omitempty"`          // the cap is ramping up after an outage
	Unanswered     int64         `json:"unanswered_bytes"`
	BackfillMax    int64         `json:"backfill_unanswered_max,omitempty"` // with LiveFirst, the limit on backlog bytes in flight; 0 means one batch
	Classes        []ClassStatus `json:"classes,omitempty"`
}

// ClassStatus is the state of one class.
type ClassStatus struct {
	Lane       string  `json:"lane"`
	Backfill   bool    `json:"backfill,omitempty"`
	Weight     float64 `json:"weight"`
	Waiting    int64   `json:"waiting_bytes"`
	Unanswered int64   `json:"unanswered_bytes"`
	Sent       int64   `json:"sent_bytes"` // by this process
}

// Limits reports whether the limiter is closed, or has a cap, a daily budget or a schedule.
func (s *Status) Limits() bool {
	limited := s.BytesPerSecond > 0 || s.DailyBytes > 0 || len(s.Schedule) > 0
	return !s.Open || limited
}

// IsSpent reports whether the daily budget is exhausted.
func (s *Status) IsSpent() bool { return s.DailyBytes > 0 && s.BytesToday >= s.DailyBytes }

// Status returns the state of the limiter. A nil Limiter is open.
func (l *Limiter) Status() Status {
	if l == nil {
		return Status{Open: true}
	}
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.poll(now, true)
	l.serve(now)
	s := Status{
		Open: l.isOpen(now), ClockUnset: !l.hours.clockSet,
		BytesToday: l.hours.memory.Used, DailyBytes: l.cfg.DailyBytes,
		BytesPerSecond: l.rate(), Ramping: l.ramp.rate > 0,
		Unanswered: l.inflight.bytes,
	}
	for _, w := range l.cfg.Schedule {
		s.Schedule = append(s.Schedule, w.String())
	}
	if !s.Open {
		s.Why, s.Until = l.why(now)
	}
	if l.cfg.LiveFirst {
		s.BackfillMax = l.inflight.limit()
	}
	for _, c := range l.order {
		s.Classes = append(s.Classes, ClassStatus{
			Lane: c.Lane, Backfill: c.Backfill, Weight: c.weight, Waiting: c.waiting, Unanswered: c.unanswered, Sent: c.sent,
		})
	}
	return s
}

// why returns the reason the limiter is closed and when it will open, or the zero time if that is unknown.
func (l *Limiter) why(now time.Time) (string, time.Time) {
	switch h := &l.hours; {
	case !h.inside:
		return ClosedHours, h.reopensAt(&l.cfg)
	case h.spent(&l.cfg):
		return ClosedBudget, h.reopensAt(&l.cfg)
	case l.ramp.delays(now):
		return ClosedRamp, l.cfg.Now().Add(l.ramp.startAt.Sub(now))
	}
	return "", time.Time{} // after Close
}

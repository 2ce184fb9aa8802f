package pace

import (
	"time"

	"cistern/bridge/status"
)

// Values of Status.Reason.
const (
	ClosedSchedule = "outside the hours of the schedule"
	ClosedBudget   = "the daily budget is used up"
	ClosedRamp     = "the random delay before the ramp-up"
)

// Status returns the state of the limiter. A nil Limiter is open.
func (l *Limiter) Status() status.Pacing {
	if l == nil {
		return status.Pacing{Open: true}
	}
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.poll(now, true)
	l.serve(now)
	s := status.Pacing{
		Open: l.isOpen(now), ClockUnset: !l.day.clockSet,
		BytesToday: l.day.state.Used, DailyBytes: l.cfg.DailyBytes,
		BytesPerSecond: l.rate(), Ramping: l.ramp.rate > 0,
		InFlight: l.inflight.bytes,
	}
	for _, w := range l.cfg.Schedule {
		s.Schedule = append(s.Schedule, w.String())
	}
	if !s.Open {
		s.Reason, s.Until = l.closedReason(now)
	}
	if l.cfg.LiveFirst {
		s.MaxBackfill = l.inflight.limit()
	}
	for _, c := range l.classList {
		s.Classes = append(s.Classes, status.PacingClass{
			Lane: c.Lane, Backfill: c.Backfill, Queued: c.queuedBytes, InFlight: c.inFlight, Sent: c.sent,
		})
	}
	return s
}

// closedReason returns the reason the limiter is closed and when it will open, or the zero time if that is unknown.
func (l *Limiter) closedReason(now time.Time) (string, time.Time) {
	switch h := &l.day; {
	case !h.inSchedule:
		return ClosedSchedule, h.reopensAt(&l.cfg)
	case h.budgetExhausted(&l.cfg):
		return ClosedBudget, h.reopensAt(&l.cfg)
	case l.ramp.inDelay(now):
		return ClosedRamp, l.cfg.Now().Add(l.ramp.startAt.Sub(now))
	}
	return "", time.Time{} // after Close
}

package pace

import (
	"cmp"
	"math/rand/v2"
	"time"
)

// After a long uplink outage the limiter starts slowly, because a thousand gateways may reconnect at the same
// moment, each with a backlog.
const (
	// RampAfter is the shortest outage that triggers a ramp-up.
	RampAfter = time.Hour
	// RampStart is the initial rate, in bytes per second. The rate doubles every RampStep until it reaches
	// the cap, or RampEnd.
	RampStart = 256 << 10
	RampStep  = 10 * time.Second
	RampEnd   = 1 << 30
	// MaxRampDelay limits the random delay before the ramp-up.
	MaxRampDelay = 5 * time.Second
)

// ramp is a cap that rises after an outage.
type ramp struct {
	rate     int64     // bytes per second, or 0 if no ramp-up is in progress
	next     time.Time // when the rate doubles
	startAt  time.Time // end of the random delay
	upAt     time.Time // wall-clock time at which the uplink was last seen up; zero if never
	restored bool      // upAt was saved by an earlier process
}

func (r *ramp) load(upAt time.Time) {
	r.upAt = upAt
	r.restored = !upAt.IsZero()
}

// markUp records that the uplink is up and returns the length of the preceding outage. After a restart with
// an unset clock the length is unknown, and the outage is assumed to have been long.
func (r *ramp) markUp(since, wall time.Time, clockSet bool) time.Duration {
	upAt := r.upAt
	restored := r.restored
	r.upAt = wall
	r.restored = false
	switch {
	case upAt.IsZero():
		return 0 // a new gateway
	case restored && !clockSet:
		return RampAfter
	}
	return max(0, since.Sub(upAt))
}

// rampAfter starts a ramp-up if the outage was long.
func (l *Limiter) rampAfter(outage time.Duration, now time.Time) {
	if !l.cfg.RampUp || outage < RampAfter {
		return
	}
	random := l.cfg.Rand
	if random == nil {
		random = func(max time.Duration) time.Duration { return rand.N(max) }
	}
	r := &l.ramp
	r.startAt = now.Add(random(MaxRampDelay))
	r.rate = RampStart
	r.next = r.startAt.Add(RampStep)
}

// inDelay reports whether the random delay is still running.
func (r *ramp) inDelay(now time.Time) bool { return now.Before(r.startAt) }

// advance doubles the rate for each RampStep that has passed. The ramp-up ends at limit.
func (r *ramp) advance(now time.Time, limit int64) {
	limit = cmp.Or(limit, RampEnd)
	for r.rate > 0 && !now.Before(r.next) {
		r.rate = 2 * r.rate
		r.next = r.next.Add(RampStep)
		if r.rate >= limit {
			r.rate = 0
		}
	}
}

// untilStep returns the time until the rate next doubles, or 0 if no ramp-up is in progress.
func (r *ramp) untilStep(now time.Time) time.Duration {
	if r.rate == 0 {
		return 0
	}
	return max(minTimer, r.next.Sub(now))
}

// rate returns the current cap in bytes per second, or 0 if there is none.
func (l *Limiter) rate() int64 {
	limit := l.cfg.BytesPerSecond
	ramp := l.ramp.rate
	if limit == 0 || (ramp > 0 && ramp < limit) {
		return ramp
	}
	return limit
}

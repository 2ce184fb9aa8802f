package tail

import (
	"context"
	"time"

	"golang.org/x/time/rate"
)

const (
	throttleShare = 0.25                   // of one core
	throttleBurst = 100 * time.Millisecond // of work at full speed, so that a small query is not delayed
	// busyFactor is how many times work counts while a commit is being written. The busier ingest is, the
	// more often that is the case.
	busyFactor = 10
)

// Throttle limits a group of readers to a quarter of one core in total, however many there are, and to a tenth
// of that while ingest is saturated. It measures elapsed time rather than CPU time, so on a busy host the readers
// get even less. A nil Throttle has no limit.
type Throttle struct {
	microseconds *rate.Limiter
	isCommitting func() bool
}

// NewThrottle returns a Throttle. isCommitting reports whether the store is writing a commit right now.
func NewThrottle(isCommitting func() bool) *Throttle {
	return &Throttle{rate.NewLimiter(throttleShare*1e6, int(throttleBurst.Microseconds())), isCommitting}
}

// Meter measures the time that one reader works. It is not safe for concurrent use. A nil Meter never pauses.
type Meter struct {
	throttle *Throttle
	began    time.Time
}

// NewMeter returns a Meter for a reader that starts working now.
func (t *Throttle) NewMeter() *Meter {
	if t == nil {
		return nil
	}
	return &Meter{t, time.Now()}
}

// Restart discards the time since the last pause. A reader calls it after it has been idle.
func (m *Meter) Restart() {
	if m != nil {
		m.began = time.Now()
	}
}

// Pause charges the time since the last pause to the throttle, and waits until the reader may continue. It
// returns an error if ctx is done first.
func (m *Meter) Pause(ctx context.Context) error {
	if m == nil {
		return ctx.Err()
	}
	defer m.Restart()
	worked := time.Since(m.began)
	if m.throttle.isCommitting() {
		worked *= busyFactor
	}
	worked = min(worked, throttleBurst) // anything longer was spent waiting for the disk or for another gateway
	return m.throttle.microseconds.WaitN(ctx, int(worked.Microseconds()))
}

// Package pace decides when a gateway may send upstream. It enforces a rate cap, a schedule and a daily
// budget, and gives each lane an equal share of the uplink.
//
// All partitions of a gateway share one [Limiter]. A partition requests the bytes for a batch, waits until
// they are granted, sends the batch, and reports the outcome:
//
//	r := limiter.Reserve(class, len(batch))
//	select {
//	case <-r.Granted():
//	case <-ctx.Done():
//		r.Cancel()
//	}
//	// Send the batch. Then call r.Done() on a response, or r.Lost() if there is none.
//
// # Fair sharing
//
// Each [Class] has a token bucket that may go negative. A class with no deficit may send its next batch
// immediately, however large it is, and the batch then leaves a deficit. The cap refills all buckets that
// have a deficit simultaneously, in proportion to their weights. This is generalized processor sharing
// (Parekh and Gallager, 1993). As a result:
//
//   - Live records don't wait for a large backlog batch. A 1 MB batch takes 50 s at a cap of 20 kB/s, but
//     live records keep their share of the cap.
//   - An idle class's share goes to the others.
//   - In any interval t, at most cap × (t + BurstTime) bytes are sent, plus one batch per class.
//
// Without a cap, only the backlog is limited, based on the measured speed of the link; see inflight.go.
package pace

import (
	"math"
	"sync"
	"time"
)

// Limits and shares.
const (
	// BackfillShare is the weight of a lane's backlog relative to its live records.
	BackfillShare = 0.25
	// BurstTime bounds how much unused capacity may be carried over. It compensates for timers that fire
	// late.
	BurstTime = 100 * time.Millisecond
	// MinPreferredBytes is the smallest size that Limiter.PreferredBytes recommends. Smaller batches compress
	// poorly.
	MinPreferredBytes = 8 << 10
	// MaxClasses limits the number of classes. Any further class is treated as the first one.
	MaxClasses = 16
	// pollInterval is the minimum time between two polls of the wall clock and the uplink by [Limiter.Reserve].
	pollInterval = time.Second
	// recheckInterval is the longest that a closed limiter sleeps, since the wall clock may be set in the
	// meantime.
	recheckInterval = 30 * time.Second
	// minTimer keeps timers from firing for just a few bytes.
	minTimer = time.Millisecond
	// minDeficit is the smallest deficit that counts, in bytes. It absorbs floating-point rounding errors.
	minDeficit = 1
)

// Class is a kind of traffic. Its weight is BackfillShare for a backlog, and otherwise 1.
type Class struct {
	Lane     string // the stream's lane; see metadata.Lanes
	Backfill bool   // the backlog of an outage; see drain.OrderLiveFirst
}

// ReplayLane is the Class.Lane of a replay. It always counts as backlog, and its bytes in flight are limited
// even without Config.LiveFirst, so that it has little impact on the live drain.
const ReplayLane = "replay"

// Config configures a Limiter. The zero value imposes no limits.
type Config struct {
	BytesPerSecond int64    // 0 means no cap
	LiveFirst      bool     // limit the backlog bytes in flight; see inflight.go
	Schedule       []Window // in local time; if empty, sending is always allowed
	DailyBytes     int64    // budget per local day, exceeded by at most one batch; 0 means no limit
	RampUp         bool     // start slowly after a long uplink outage; see RampAfter

	// Load returns the most recently saved state, which may be from an earlier process. If it is nil, no
	// state is restored. Save is called from its own goroutine, at most once per SaveInterval, and by Close.
	// If durable is true, the state must be on disk when Save returns.
	Load func() State
	Save func(m State, durable bool)
	// Uplink reports whether the uplink is up, and since when. It is called about once a second and must not
	// block. If it is nil, there is no ramp-up.
	Uplink func() (since time.Time, up bool)

	// Wire returns how many bytes this gateway has written to and read from the link. It must not block, and
	// it must account for a batch before the response to that batch arrives. If it is nil, the limiter counts
	// the bytes it has granted.
	Wire func() (written, read int64)

	Now  func() time.Time                      // the wall clock; defaults to time.Now
	Rand func(max time.Duration) time.Duration // defaults to math/rand/v2
}

// Limiter grants uplink bandwidth to the partitions of a gateway. It is safe for concurrent use, and starts
// no goroutines other than those of its timers. A nil Limiter is always open.
type Limiter struct {
	saving sync.Mutex // held while Config.Save runs

	mu         sync.Mutex
	cfg        Config // only SetLimits changes it
	classes    map[Class]*class
	classList  []*class // in order of first use
	unused     float64  // bytes of the cap that no class used, up to BurstTime's worth
	virtual    float64  // virtual time; see class.start
	refilledAt time.Time
	polledAt   time.Time
	timer      *time.Timer
	closed     bool
	inflight   inflight
	day        dayLimits
	ramp       ramp
	wire       wire
}

// New returns a Limiter.
func New(c Config) *Limiter {
	l := &Limiter{cfg: c, classes: map[Class]*class{}}
	if l.cfg.Now == nil {
		l.cfg.Now = time.Now
	}
	now := time.Now()
	l.refilledAt = now
	l.day.load(&l.cfg)
	l.ramp.load(l.day.state.UpAt)
	if c.Wire != nil {
		l.wire.written, l.wire.read = c.Wire()
	}
	l.poll(now, true)
	return l
}

// SetLimits replaces the fields of [Config] with these names. It applies to the batches that are waiting, too. The
// bytes that were already sent today count toward a new budget.
func (l *Limiter) SetLimits(bytesPerSecond, dailyBytes int64, schedule []Window) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.poll(now, true) // the time up to now counts at the previous rate
	l.cfg.BytesPerSecond = bytesPerSecond
	l.cfg.DailyBytes = dailyBytes
	l.cfg.Schedule = schedule
	l.poll(now, true)
	l.serve(now)
}

// HasLimits reports whether there is a cap, a daily budget or a schedule.
func (l *Limiter) HasLimits() bool {
	if l == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cfg.BytesPerSecond > 0 || l.cfg.DailyBytes > 0 || len(l.cfg.Schedule) > 0
}

// Close saves the state. Afterwards the limiter neither grants nor saves.
func (l *Limiter) Close() {
	if l == nil {
		return
	}
	l.mu.Lock()
	l.chargeWire()
	l.closed = true
	if l.timer != nil {
		l.timer.Stop()
	}
	l.mu.Unlock()
	l.save(true)
}

// PreferredBytes returns a batch size that suits the limits: what the cap allows within d, but no more than
// the remaining daily budget. A larger batch would be sent as a burst, or overshoot the budget further. It
// returns 0 if there are no limits.
func (l *Limiter) PreferredBytes(d time.Duration) int {
	if l == nil {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	n := int64(math.MaxInt32)
	if rate := l.rate(); rate > 0 {
		n = min(n, int64(float64(rate)*d.Seconds()))
	}
	if l.cfg.DailyBytes > 0 {
		n = min(n, l.cfg.DailyBytes-l.day.state.Used)
	}
	if n == math.MaxInt32 {
		return 0
	}
	return int(max(n, MinPreferredBytes))
}

// serve grants every batch that may be sent now, and sets the timer for the rest.
func (l *Limiter) serve(now time.Time) {
	l.refill(now)
	for l.isOpen(now) {
		c := l.next()
		if c == nil {
			break
		}
		l.grant(c.pop(), now)
	}
	l.setTimer(now)
}

// isOpen reports whether the schedule, the daily budget and the ramp-up allow sending.
func (l *Limiter) isOpen(now time.Time) bool {
	return !l.closed && l.day.open(&l.cfg) && !l.ramp.inDelay(now)
}

// poll reads the wall clock, the link's byte counts and the uplink state. Unless force is set, it does so at
// most once per pollInterval.
func (l *Limiter) poll(now time.Time, force bool) {
	if !force && now.Sub(l.polledAt) < pollInterval {
		return
	}
	l.polledAt = now
	wall := l.cfg.Now()
	l.day.update(&l.cfg, wall, now)
	l.refill(now)
	l.chargeWire()
	if l.cfg.Uplink != nil {
		if since, up := l.cfg.Uplink(); up {
			outage := l.ramp.markUp(since, wall, l.day.clockSet)
			l.rampAfter(outage, now)
			l.day.markUp(wall)
		}
	}
	l.saveLater()
}

// Poll polls the wall clock and the uplink, as [Limiter.Reserve] does. Call it about every 5 s, so that the
// limiter notices changes while no partition is sending.
func (l *Limiter) Poll() {
	if l == nil {
		return
	}
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.poll(now, true)
	l.serve(now)
}

// untilOpen returns how long the limiter will stay closed, or 0 if that is unknown.
func (l *Limiter) untilOpen(now time.Time) time.Duration {
	d := max(0, l.ramp.startAt.Sub(now))
	if at := l.day.reopensAt(&l.cfg); !at.IsZero() {
		d = max(d, at.Sub(l.cfg.Now()), minTimer)
	}
	return d
}

// setTimer sets the timer for the next time at which a queued batch may be sent.
func (l *Limiter) setTimer(now time.Time) {
	if l.closed || !l.anyQueued() {
		return
	}
	var d time.Duration
	if l.isOpen(now) {
		d = l.untilRefilled()
		if step := l.ramp.untilStep(now); step > 0 && (d == 0 || step < d) {
			d = step
		}
		if d == 0 {
			return // only the in-flight limit is blocking batches, and the next response will call serve
		}
	} else {
		d = recheckInterval
		if until := l.untilOpen(now); until > 0 {
			d = min(d, until)
		}
	}
	d = max(d, minTimer)
	if l.timer == nil {
		l.timer = time.AfterFunc(d, l.Poll)
	} else {
		l.timer.Reset(d)
	}
}

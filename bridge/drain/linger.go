package drain

import (
	"math"
	"sync"
	"time"

	"cistern/gossip/metadata"
)

// This file decides how long a trickle of records waits for a request. See "Linger" in DESIGN.md.

const (
	// worthBytes is the uncompressed size at which a batch is worth a request of its own, and TrickleRate is the
	// number of records per second below which a gateway lingers. Both are multiplied by the seconds of
	// Config.Linger: whoever raises that cares more about bytes than about latency.
	worthBytes  = 16 << 10
	TrickleRate = 250
	// pauseLingers is how long a flow must have been idle for its next record to leave at once even though other
	// flows are lingering, as a multiple of Config.Linger.
	pauseLingers = 5
)

// beat schedules the small batches of all flows, so that they share their requests. It is safe for concurrent use.
type beat struct {
	mu       sync.Mutex
	interval time.Duration // Config.Linger, until SetLinger changes it
	at       time.Time     // when small batches last left, or when those that are waiting will
	rate     float64       // records sent per second at rateAt, averaged over about a second
	rateAt   time.Time
}

// Linger returns the interval in effect.
func (d *Drainer) Linger() time.Duration {
	d.beat.mu.Lock()
	defer d.beat.mu.Unlock()
	return d.beat.interval
}

// SetLinger replaces Config.Linger. Records that are lingering wait no longer than the new interval.
func (d *Drainer) SetLinger(interval time.Duration) {
	d.beat.mu.Lock()
	defer d.beat.mu.Unlock()
	if interval != d.beat.interval {
		d.beat.interval = interval
		d.beat.at = time.Time{}
		d.lingerChanged.Wake()
	}
}

// next returns when a small batch may leave.
func (b *beat) next(now time.Time) time.Time {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch since := now.Sub(b.at); {
	case since >= b.interval:
		b.at = now
	case since >= 0:
		b.at = b.at.Add(b.interval)
	}
	return b.at
}

// count adds records that were just sent, and returns the current rate.
func (b *beat) count(records int32) (perSecond float64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	b.rate = b.rate*math.Exp(-now.Sub(b.rateAt).Seconds()) + float64(records)
	b.rateAt = now
	return b.rate
}

// MayLinger reports whether new records of a stream in the given lane are subject to Config.Linger.
func MayLinger(stream, lane string) bool {
	return lane != metadata.AlarmLane && stream != metadata.ReceiptsStream && !metadata.IsOrphan(stream)
}

// mayLinger reports whether the attempt's small batches are subject to Config.Linger.
func (a *attempt) mayLinger() bool {
	savesBytes := a.d.Linger() > 0 && !a.traits.Unbatched
	isLive := a.kind == Live && !a.aging.old
	return savesBytes && isLive && MayLinger(a.id.Stream, a.d.cfg.LaneFor(a.id.Stream))
}

// linger updates lingerUntil for a batch of the given uncompressed size.
func (a *attempt) linger(bytes int) {
	now := time.Now()
	interval := a.d.Linger()
	isTrickle := float64(bytes) < worthBytes*interval.Seconds() && a.d.beat.count(0) < TrickleRate*interval.Seconds()
	switch {
	case !isTrickle || !a.mayLinger() || a.isFlushing():
		a.lingerUntil = time.Time{}
	case a.lingerUntil.IsZero():
		next := a.d.beat.next(now)
		if next.After(now) && now.Sub(a.sentAt) < pauseLingers*interval {
			a.lingerUntil = next
		}
	}
}

// EndLinger sends the records that are lingering, and all later ones at once.
func (d *Drainer) EndLinger() {
	d.lingerEnded.Store(true)
	d.lingerChanged.Wake()
}

func (a *attempt) isFlushing() bool { return a.flushTo > 0 || a.d.lingerEnded.Load() }

// startFlush ends the lingering at a shutdown. A backlog is left for the next start.
func (a *attempt) startFlush() {
	hasBacklog := a.sentFull && len(a.inFlight) > 0 && a.fullAt == 0
	if a.mayLinger() && !hasBacklog {
		a.flushTo = a.highWatermark()
		a.lingerUntil = time.Time{}
	}
}

// flush sends what it can of the records below flushTo. If they have to wait for memory, it returns a channel that is
// closed when they have it.
func (a *attempt) flush() (memory <-chan struct{}) {
	if a.next >= a.flushTo {
		return nil
	}
	if a.fill() != nil { // the next start deals with it
		a.flushTo = 0
		return nil
	}
	return a.memory()
}

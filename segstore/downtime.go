package segstore

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"
)

// The store's age stands still while the store is closed. This file measures those gaps, so that retention can count
// them. Within one boot, the host's uptime gives their exact length. Across boots it takes the time of day on both
// sides, and any doubt makes a gap shorter: it lasts from the latest time that a source showed before it to the
// earliest time that a source shows after it.

// TimeReading is the current time according to all sources that a host trusts. It is zero if there are none.
type TimeReading struct {
	Earliest, Latest time.Time
	Verified         bool // one source is a time service or the upstream
	Battery          bool // one source is a battery-backed clock that no time service has set since the boot
}

// Add adds the time according to one more source.
func (r *TimeReading) Add(t time.Time) {
	t = t.Round(0) // compare wall times, not monotonic ones
	if r.Earliest.IsZero() || t.Before(r.Earliest) {
		r.Earliest = t
	}
	if t.After(r.Latest) {
		r.Latest = t
	}
}

// gap is time that is missing from the store's age.
type gap struct {
	_msgpack struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Age      int64    `msgpack:"age"`       // records committed at a lower store age precede the gap
	Likely   int64    `msgpack:"likely"`    // length in ms
	Proven   int64    `msgpack:"proven"`    // the part of it that does not rest on a battery-backed clock alone
}

// bootClock sums up the TimeReadings of one boot. Its times are Unix times minus the store's age, in ms.
type bootClock struct {
	Known    bool  `msgpack:"known"`
	Earliest int64 `msgpack:"earliest"`
	Latest   int64 `msgpack:"latest"`
	Verified bool  `msgpack:"verified"`
	Battery  bool  `msgpack:"battery"`
}

// timeline is the value of the state entry timelineKey.
type timeline struct {
	Gaps []gap `msgpack:"gaps"` // oldest first, without lastPowerOff

	Boot    string    `msgpack:"boot"`   // name of the current boot; "" if it is unknown
	Uptime  int64     `msgpack:"uptime"` // the host's uptime minus the store's age, in ms
	Current bootClock `msgpack:"current"`

	Previous    bootClock `msgpack:"previous"`     // of the last earlier boot that knew the time
	PreviousEnd int64     `msgpack:"previous_end"` // store age at the end of that boot
}

const (
	maxGaps        = 64
	clockTolerance = 2000 // ms; smaller differences are not worth a write
)

// lastPowerOff returns the gap after the previous boot, as far as it is known yet.
func (t *timeline) lastPowerOff() gap {
	g := gap{Age: t.PreviousEnd}
	if !t.Previous.Known || !t.Current.Known {
		return g
	}
	g.Likely = max(0, t.Current.Earliest-t.Previous.Latest)
	if t.Current.Verified && t.canProve() {
		g.Proven = g.Likely
	}
	return g
}

// canProve reports whether a verified time in this boot proves the length of the last power-off. A battery-backed
// clock that was wrong before it is harmless only if it is just as wrong afterward.
func (t *timeline) canProve() bool {
	return t.Previous.Verified || (t.Previous.Battery && t.Current.Battery)
}

// addGap adds a gap. Beyond maxGaps, the one that is smallest in relation to its age is merged into its predecessor,
// so the records between them expire later.
func (t *timeline) addGap(g gap, now int64) {
	at := len(t.Gaps)
	for at > 0 && t.Gaps[at-1].Age > g.Age {
		at--
	}
	t.Gaps = slices.Insert(t.Gaps, at, g)
	if len(t.Gaps) <= maxGaps {
		return
	}
	least := 1
	leastShare := 1.0
	later := int64(0)
	for i := len(t.Gaps) - 1; i > 0; i-- {
		g := t.Gaps[i]
		later += g.Likely
		if share := float64(g.Likely) / float64(now-g.Age+later+1); share < leastShare {
			least = i
			leastShare = share
		}
	}
	t.Gaps[least-1].Likely += t.Gaps[least].Likely
	t.Gaps[least-1].Proven += t.Gaps[least].Proven
	t.Gaps = slices.Delete(t.Gaps, least, least+1)
}

// beginBoot is called when the store is first opened in a boot, at the given age.
func (t *timeline) beginBoot(name string, uptime, age int64) {
	t.Boot = name
	t.Uptime = uptime
	if !t.Current.Known {
		return
	}
	t.addGap(t.lastPowerOff(), age)
	t.Previous = t.Current
	t.PreviousEnd = age
	t.Current = bootClock{}
}

// observeUptime adds a gap at the given age if the uptime has moved ahead of the store's age, because the store was
// closed or the host was suspended. It reports whether it did.
func (t *timeline) observeUptime(uptime, age int64) bool {
	missed := uptime - t.Uptime
	if missed < clockTolerance {
		return false
	}
	t.addGap(gap{Age: age, Likely: missed, Proven: missed}, age)
	t.Uptime += missed
	t.Previous.Latest += missed
	t.Current.Earliest += missed
	t.Current.Latest += missed
	return true
}

// observe adds a reading that was taken at the given store age, and reports whether that changed anything.
func (c *bootClock) observe(r TimeReading, age int64) bool {
	if r.Earliest.IsZero() {
		return false
	}
	before := *c
	if earliest := r.Earliest.UnixMilli() - age; !c.Known || earliest < c.Earliest-clockTolerance {
		c.Earliest = earliest
	}
	if latest := r.Latest.UnixMilli() - age; !c.Known || latest > c.Latest+clockTolerance {
		c.Latest = latest
	}
	c.Known = true
	c.Verified = c.Verified || r.Verified
	c.Battery = c.Battery || r.Battery
	return *c != before
}

// downtime guards the store's timeline.
type downtime struct {
	mu sync.Mutex
	timeline
	observedAt int64              // store age when the clocks were last read
	trusted    func() TimeReading // see Store.UseTime
}

// loadTimeline continues the stored timeline. The result must be durable before the first record is, or the next Open
// could date that record to an earlier boot.
func (s *Store) loadTimeline() error {
	s.clock.ageBase++ // separates new records from all earlier ones
	d := &s.downtime
	d.observedAt = s.clock.ageBase
	stored := s.state.Get(timelineKey)
	if stored != nil {
		if err := msgpack.Unmarshal(stored, &d.timeline); err != nil {
			return fmt.Errorf("state %q (%v): %w", timelineKey, err, ErrFormat)
		}
	}
	boot, uptime := s.uptime()
	if boot != "" && boot == d.Boot {
		d.observeUptime(uptime, s.clock.ageBase)
	} else {
		d.beginBoot(boot, uptime, s.clock.ageBase)
	}
	if stored != nil || boot != "" {
		s.putTimeline()
	}
	return nil
}

// uptime returns the current values for timeline.Boot and timeline.Uptime.
func (s *Store) uptime() (boot string, ms int64) {
	if s.clock.Boot == nil {
		return "", 0
	}
	boot, uptime := s.clock.Boot()
	return boot, uptime.Milliseconds() - s.clock.age()
}

func (s *Store) putTimeline() {
	b, err := msgpack.Marshal(&s.downtime.timeline)
	if err != nil { // cannot happen: these are plain fields of our own structs
		panic("encoding the timeline: " + err.Error())
	}
	s.state.Put(timelineKey, b)
}

// UseTime gives the store its source for the time of day. Call it before Run.
func (s *Store) UseTime(trusted func() TimeReading) {
	s.downtime.mu.Lock()
	defer s.downtime.mu.Unlock()
	s.downtime.trusted = trusted
}

// readClocks updates the timeline, and reports whether it has changed.
func (s *Store) readClocks() bool {
	d := &s.downtime
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.trusted == nil {
		return false
	}
	_, uptime := s.uptime()
	resumed := d.observeUptime(uptime, d.observedAt)
	reading := d.trusted()
	d.observedAt = s.clock.age()
	learned := d.Current.observe(reading, d.observedAt)
	if resumed || learned {
		s.putTimeline()
	}
	return resumed || learned
}

// ageClock tells how old records are at one moment.
type ageClock struct {
	now      int64 // the store's age
	gaps     []gap
	unproven int64 // records below this store age may prove to be older once the time is verified
}

func (s *Store) ageClock() ageClock {
	d := &s.downtime
	d.mu.Lock()
	defer d.mu.Unlock()
	c := ageClock{now: s.clock.age(), gaps: append(slices.Clip(d.Gaps), d.lastPowerOff())}
	if d.canProve() && !d.Current.Verified {
		c.unproven = d.PreviousEnd
	}
	return c
}

// since returns the time that has passed since the store had the given age; see gap for the two results.
func (c ageClock) since(age int64) (likely, proven time.Duration) {
	sum := gap{Likely: c.now - age, Proven: c.now - age}
	for _, g := range c.gaps {
		if age < g.Age {
			sum.Likely += g.Likely
			sum.Proven += g.Proven
		}
	}
	return time.Duration(sum.Likely) * time.Millisecond, time.Duration(sum.Proven) * time.Millisecond
}

// hasGapBetween reports whether a gap separates two store ages.
func (c ageClock) hasGapBetween(a, b int64) bool {
	return slices.ContainsFunc(c.gaps, func(g gap) bool { return (a < g.Age) != (b < g.Age) })
}

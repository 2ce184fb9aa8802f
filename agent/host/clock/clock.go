// Package clock determines whether the wall clock can be trusted. A [Clock] marks the records that are
// received while it can't, and [BootTimes] recovers their real times later.
package clock

import (
	"crypto/rand"
	"encoding/hex"
	"sync/atomic"
	"time"

	"cistern/segstore/batch"
)

// Clock states, as shown in the status.
const (
	Unset    = "unset"    // the time is earlier than this software could have run
	Unsynced = "unsynced" // not verified by a time service or a battery-backed clock
	RTC      = "rtc"      // agrees with a battery-backed clock, or is kept by a virtual machine's host
	Synced   = "synced"   // synchronized by a time service
)

// firstYear is the earliest year that can be correct. Boards without a battery start in 1970, or at the date
// of their image.
const firstYear = 2024

// Source is a host's clock. The time since boot is always correct.
type Source struct {
	Now    func() time.Time
	Synced func() bool              // by a time service
	RTC    func(now time.Time) bool // whether a clock that runs while the host is off agrees; may be nil
	Uptime func() time.Duration     // since boot
	Boot   string                   // name of this boot
}

// Clock reports whether the wall clock can be trusted, and marks records if it can't.
type Clock struct {
	source Source
	state  atomic.Value // string
	at     atomic.Pointer[instant]
	marked atomic.Bool // a record was marked since the process started
}

// instant is the time of the last check.
type instant struct {
	wall time.Time // with Go's monotonic reading
	up   time.Duration
}

// New returns a Clock that has checked its source once.
func New(s Source) *Clock {
	c := &Clock{source: s}
	c.Check()
	return c
}

// Check updates the state of the clock and returns it. A synced clock stays synced: after some hours without
// a time server the kernel reports it as unsynchronized, but it is still accurate to about a second, and a
// gateway may have no uplink for weeks.
//
// The RTC state is trusted too, because a battery-backed clock drifts by only seconds per week, and otherwise
// a site without a time service would mark every record. If such a clock was set incorrectly, earlier records
// keep the wrong time after it is corrected.
func (c *Clock) Check() string {
	before, _ := c.state.Load().(string)
	state := Unsynced
	at := &instant{wall: c.source.Now(), up: c.source.Uptime()}
	switch {
	case at.wall.Year() < firstYear:
		state = Unset
	case before == Synced || c.source.Synced():
		state = Synced
	case before == RTC || (c.source.RTC != nil && c.source.RTC(at.wall)):
		state = RTC
	}
	c.at.Store(at)
	c.state.Store(state)
	return state
}

// IsTrusted reports whether the wall clock can be trusted.
func (c *Clock) IsTrusted() bool {
	state := c.state.Load()
	return state == Synced || state == RTC
}

// IsSynced reports whether a time service has synchronized the wall clock.
func (c *Clock) IsSynced() bool { return c.state.Load() == Synced }

// Mark appends a record's clock mark to dst if the wall clock can't be trusted. The mark holds the name of
// the boot and the time since boot. That time is extrapolated from the last check, because a system call per
// record would be slow.
func (c *Clock) Mark(dst []byte, now time.Time) []byte {
	if c.IsTrusted() {
		return dst
	}
	if !c.marked.Load() {
		c.marked.Store(true)
	}
	at := c.at.Load()
	up := max(at.up+now.Sub(at.wall), 0)
	return batch.AppendClockMark(dst, c.source.Boot, up.Milliseconds())
}

// Now returns the time of the wall clock.
func (c *Clock) Now() time.Time { return c.source.Now() }

// Boot returns the name of the current boot, and the time since then.
func (c *Clock) Boot() (name string, uptime time.Duration) { return c.source.Boot, c.source.Uptime() }

// bootAt returns the boot time according to the wall clock, in Unix milliseconds.
func (c *Clock) bootAt() int64 {
	at := c.at.Load()
	return at.wall.UnixMilli() - at.up.Milliseconds()
}

// processBoot is the fallback for systems without boot IDs. It returns a random boot name, and a function
// that returns the time since the call.
func processBoot() (name string, uptime func() time.Duration) {
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	started := time.Now()
	return hex.EncodeToString(id[:]), func() time.Duration { return time.Since(started) }
}

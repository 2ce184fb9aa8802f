// Package clock knows whether the wall clock can be trusted. A [Clock] marks the records that are taken while it can't, and
// [BootTimes] finds their real times later.
package clock

import (
	"crypto/rand"
	"encoding/hex"
	"sync/atomic"
	"time"

	"cistern/segstore/batch"
)

// States of the clock in the status.
const (
	Unset    = "unset"    // it shows a time before this program existed
	Unsynced = "unsynced" // no time service has confirmed it, and no battery
	RTC      = "rtc"      // a clock with a battery, or the host of a virtual machine, has the same time
	Synced   = "synced"   // a time service has confirmed it
)

// firstYear is the first year in which a clock can be right. Boards without a battery start in 1970, or at the date of
// their image.
const firstYear = 2024

// Source is the clock of a computer. The time since the boot is always right.
type Source struct {
	Now    func() time.Time
	Synced func() bool              // by a time service
	RTC    func(now time.Time) bool // a clock that runs while the computer is off has the same time; may be nil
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

// Check updates the state of the clock, and returns it. A synced clock stays synced: after hours without a time server
// the kernel reports it as not synced, but it is still right to a second. A gateway may have no uplink for weeks.
//
// A kept clock is trusted as well, since a battery clock is wrong by seconds a week. Otherwise a site without a time
// service would mark all records. If such a clock was set wrong, earlier records keep the wrong time when it is
// corrected.
func (c *Clock) Check() string {
	before, _ := c.state.Load().(string)
	state := Unsynced
	at := &instant{wall: c.source.Now(), up: c.source.Uptime()}
	switch {
	case at.wall.Year() < firstYear:
		state = Unset
	case before == Synced || c.source.Synced():
		state = Synced
	case before == RTC || c.source.RTC != nil && c.source.RTC(at.wall):
		state = RTC
	}
	c.at.Store(at)
	c.state.Store(state)
	return state
}

// IsTrusted reports whether the wall clock is right.
func (c *Clock) IsTrusted() bool {
	state := c.state.Load()
	return state == Synced || state == RTC
}

// IsSynced reports whether a time service has confirmed the wall clock.
func (c *Clock) IsSynced() bool { return c.state.Load() == Synced }

// Mark appends the clock mark of a record to dst, if the wall clock can't be trusted. The mark has the name of the boot
// and the time since then. That is computed from the last check, since a system call for each record would be slow.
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

// bootAt returns the time of the boot according to the wall clock, in ms since 1970.
func (c *Clock) bootAt() int64 {
	at := c.at.Load()
	return at.wall.UnixMilli() - at.up.Milliseconds()
}

// processBoot returns a random boot name, and the time since the call. It is for systems without boot names.
func processBoot() (name string, uptime func() time.Duration) {
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	started := time.Now()
	return hex.EncodeToString(id[:]), func() time.Duration { return time.Since(started) }
}

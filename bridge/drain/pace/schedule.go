package pace

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Window is a daily time window, in local time. It includes From but not To, and may span midnight.
type Window struct{ From, To Minute }

// Minute is a time of day in minutes since midnight, from 0 to 1440.
type Minute int16

const minutesPerDay = 24 * 60

// ParseWindow parses a window such as "02:00-05:00" or "22:30-06:00". "00:00-24:00" is the whole day. It
// returns an error if s is malformed or the window is empty.
func ParseWindow(s string) (Window, error) {
	bad := fmt.Errorf("%q is not a time window, such as \"02:00-05:00\", or \"22:00-06:00\" over midnight", s)
	from, to, ok := strings.Cut(strings.ReplaceAll(s, " ", ""), "-")
	w := Window{From: parseMinute(from), To: parseMinute(to)}
	parsed := ok && w.From >= 0 && w.To >= 0
	switch {
	case !parsed || w.From == minutesPerDay:
		return Window{}, bad
	case w.From == w.To:
		return Window{}, fmt.Errorf("%q is empty; \"00:00-24:00\" is the whole day", s)
	}
	return w, nil
}

// parseMinute parses a time of day in the form "hh:mm". It returns -1 if s is invalid.
func parseMinute(s string) Minute {
	hour, minute, ok := strings.Cut(s, ":")
	if !ok || len(minute) != 2 {
		return -1
	}
	h, err := strconv.ParseUint(hour, 10, 8)
	if err != nil {
		return -1
	}
	m, err := strconv.ParseUint(minute, 10, 8)
	if err != nil {
		return -1
	}
	if m > 59 || h*60+m > minutesPerDay {
		return -1
	}
	return Minute(h*60 + m)
}

// String returns the window in the format that ParseWindow accepts.
func (w Window) String() string { return w.From.String() + "-" + w.To.String() }

// String returns the time of day as "hh:mm".
func (m Minute) String() string { return fmt.Sprintf("%02d:%02d", m/60, m%60) }

func (w Window) contains(m Minute) bool {
	if w.From < w.To {
		return w.From <= m && m < w.To
	}
	return w.From <= m || m < w.To
}

// schedule lists the windows in which the uplink may be used. An empty schedule is always open. Windows may
// overlap.
type schedule []Window

// at reports whether the schedule is open at now, and when that next changes. until is zero if it never does.
//
// Windows follow the local clock across daylight saving time transitions. A window that starts or ends in the
// skipped hour does so when the clock jumps. A window in the repeated hour is open twice.
func (s schedule) at(now time.Time) (open bool, until time.Time) {
	if len(s) == 0 {
		return true, time.Time{}
	}
	open = s.contains(now)
	// The state can only change at the start or end of a window.
	for day := range 3 {
		for _, w := range s {
			for _, m := range [2]Minute{w.From, w.To} {
				t := onDay(now, day, m)
				changes := t.After(now) && s.contains(t) != open
				if changes && (until.IsZero() || t.Before(until)) {
					until = t
				}
			}
		}
	}
	return open, until
}

func (s schedule) contains(t time.Time) bool {
	m := Minute(t.Hour()*60 + t.Minute())
	return slices.ContainsFunc(s, func(w Window) bool { return w.contains(m) })
}

// onDay returns time of day m, the given number of days after now, in now's time zone.
func onDay(now time.Time, days int, m Minute) time.Time {
	y, month, d := now.Date()
	return time.Date(y, month, d+days, int(m)/60, int(m)%60, 0, 0, now.Location())
}

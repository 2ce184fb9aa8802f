package pace

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestParseWindow(t *testing.T) {
	for text, want := range map[string]Window{
		"02:00-05:00": {120, 300}, "22:30 - 06:00": {1350, 360}, "0:00-24:00": {0, 1440}, "23:59-00:00": {1439, 0},
	} {
		w, err := ParseWindow(text)
		if err != nil || w != want {
			t.Errorf("%q: got %v, %v; want %v", text, w, err, want)
		}
		if again, err := ParseWindow(w.String()); again != w || err != nil {
			t.Errorf("%q: String returned %q, which ParseWindow does not accept", text, w)
		}
	}
	for _, text := range []string{"", "2-5", "02:00", "02:00-02:00", "24:00-01:00", "02:60-03:00", "25:00-26:00", "-1:00-03:00", "02:0-03:00", "24:01-25:00", "02:00-03:00-04:00"} {
		if w, err := ParseWindow(text); err == nil {
			t.Errorf("%q: got %s, want an error", text, w)
		}
	}
}

func windows(t *testing.T, text ...string) (s schedule) {
	for _, one := range text {
		w, err := ParseWindow(one)
		if err != nil {
			t.Fatal(err)
		}
		s = append(s, w)
	}
	return s
}

func TestSchedule(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Skip("no time zones on this host: ", err)
	}
	const none = "0001-01-01 00:00"
	for name, test := range map[string]struct {
		windows []string
		now     string
		open    bool
		until   string
	}{
		"always":                {nil, "2026-11-22 12:00", true, none},
		"whole day":             {[]string{"00:00-24:00"}, "2026-11-22 12:00", true, none},
		"before":                {[]string{"02:00-05:00"}, "2026-11-22 01:59", false, "2026-11-22 02:00"},
		"begin":                 {[]string{"02:00-05:00"}, "2026-11-22 02:00", true, "2026-11-22 05:00"},
		"end":                   {[]string{"02:00-05:00"}, "2026-11-22 05:00", false, "2026-11-23 02:00"},
		"over midnight":         {[]string{"22:00-06:00"}, "2026-11-22 23:00", true, "2026-11-23 06:00"},
		"after midnight":        {[]string{"22:00-06:00"}, "2026-11-22 05:59", true, "2026-11-22 06:00"},
		"until midnight":        {[]string{"22:00-24:00"}, "2026-12-31 23:00", true, "2027-01-01 00:00"},
		"adjacent windows":      {[]string{"22:00-24:00", "00:00-03:00"}, "2026-11-22 23:00", true, "2026-11-23 03:00"},
		"two windows":           {[]string{"01:00-02:00", "12:00-13:00"}, "2026-11-22 02:00", false, "2026-11-22 12:00"},
		"window in another one": {[]string{"01:00-08:00", "02:00-03:00"}, "2026-11-22 01:30", true, "2026-11-22 08:00"},
		"spring":                {[]string{"02:30-05:00"}, "2026-03-29 01:59", false, "2026-03-29 03:30"}, // the hour from 02:00 is skipped
		"autumn":                {[]string{"01:00-02:30"}, "2026-10-25 01:30", true, "2026-10-25 02:30"},  // 02:30 exists twice
	} {
		t.Run(name, func(t *testing.T) {
			now, err := time.ParseInLocation("2006-01-02 15:04", test.now, berlin)
			if err != nil {
				t.Fatal(err)
			}
			open, until := windows(t, test.windows...).at(now)
			if open != test.open || until.Format("2006-01-02 15:04") != test.until {
				t.Errorf("got open %v until %s, want %v until %s", open, until, test.open, test.until)
			}
		})
	}
}

// wallClock is a running clock that can be set.
type wallClock struct{ offset atomic.Int64 }

func (w *wallClock) set(shows time.Time) { w.offset.Store(int64(time.Until(shows))) }
func (w *wallClock) now() time.Time      { return time.Now().Add(time.Duration(w.offset.Load())) }

func wallAt(shows time.Time) func() time.Time {
	w := new(wallClock)
	w.set(shows)
	return w.now
}

var noon = time.Date(2026, 11, 22, 12, 0, 0, 0, time.Local)

// Nothing is granted outside the schedule. A queued batch is sent when the next window opens.
func TestScheduleEnforced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wall := wallAt(noon)
		lim := New(Config{Schedule: windows(t, "22:00-01:00"), Now: wall})
		s := lim.Status()
		type summary struct {
			Open       bool
			Reason     string
			Until      time.Time
			ClockUnset bool
		}
		got := summary{s.Open, s.Reason, s.Until, s.ClockUnset}
		want := summary{Open: false, Reason: ClosedSchedule, Until: noon.Add(10 * time.Hour), ClockUnset: false}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("status (-want +got):\n%s", diff)
		}
		p := lim.Reserve(Class{}, 1)
		<-p.Granted()
		if late := wall().Sub(noon.Add(10 * time.Hour)); late < 0 || late > time.Second {
			t.Errorf("granted %s after the window opened", late)
		}
		time.Sleep(4 * time.Hour)
		if s := lim.Status(); s.Open || !s.Until.Equal(noon.Add(34*time.Hour)) {
			t.Errorf("unexpected status %+v", s)
		}
	})
}

// While the clock is unset, the schedule is always open. When the clock is set, forward or back, the schedule
// applies immediately.
func TestScheduleWithoutClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var wall wallClock
		wall.set(time.Unix(0, 0))
		lim := New(Config{Schedule: windows(t, "02:00-03:00"), Now: wall.now})
		if s := lim.Status(); !s.Open || !s.ClockUnset {
			t.Errorf("unexpected status %+v", s)
		}
		<-lim.Reserve(Class{}, 1).Granted()
		wall.set(noon)
		time.Sleep(pollInterval)
		p := lim.Reserve(Class{}, 1)
		if s := lim.Status(); s.Open || s.ClockUnset {
			t.Errorf("unexpected status %+v", s)
		}
		wall.set(noon.Add(-10 * time.Hour)) // the clock is corrected
		start := time.Now()
		<-p.Granted()
		if d := time.Since(start); d > recheckInterval {
			t.Errorf("the limiter opened after %s, want at most %s", d, recheckInterval)
		}
		wall.set(noon)
		if lim.Status().Open {
			t.Error("the limiter is open at noon, want closed")
		}
		wall.set(time.Unix(0, 0)) // the clock is unset again
		if s := lim.Status(); !s.Open || !s.ClockUnset {
			t.Errorf("unexpected status %+v", s)
		}
	})
}

// memory stores a limiter's state across restarts.
type memory struct {
	mu sync.Mutex
	State
	saves, durable int
}

func (m *memory) get() (now State, saves, durable int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.State, m.saves, m.durable
}

func (m *memory) config(c Config) Config {
	c.Load = func() State { return m.State }
	c.Save = func(now State, durable bool) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.State = now
		m.saves++
		if durable {
			m.durable++
		}
	}
	return c
}

// Once the daily budget is exhausted, nothing is granted until midnight, even after a restart.
func TestDailyBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wall, kept := wallAt(noon), memory{}
		lim := New(kept.config(Config{DailyBytes: 100_000, Now: wall}))
		for range 99 {
			p := lim.Reserve(Class{}, 1000)
			<-p.Granted()
			p.Done()
			time.Sleep(time.Second)
		}
		<-lim.Reserve(Class{}, 50_000).Granted() // exceeds the budget
		lim.Reserve(Class{}, 1)                  // stays queued until this process exits
		midnight := time.Date(2026, 11, 23, 0, 0, 0, 0, time.Local)
		s := lim.Status()
		type summary struct {
			Open       bool
			Reason     string
			BytesToday int64
			Until      time.Time
		}
		got := summary{s.Open, s.Reason, s.BytesToday, s.Until}
		want := summary{Open: false, Reason: ClosedBudget, BytesToday: 149_000, Until: midnight}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("status (-want +got):\n%s", diff)
		}
		time.Sleep(SaveInterval + time.Second)
		m, saves, durable := kept.get()
		if m.Used != 149_000 {
			t.Errorf("m.Used = %v, want 149_000", m.Used)
		}
		if m.Day != "2026-11-22" {
			t.Errorf("m.Day = %q, want \"2026-11-22\"", m.Day)
		}
		if saves > 12 {
			t.Errorf("saves = %v, want at most 12", saves)
		}
		if durable == 0 {
			t.Error("no save was durable")
		}
		lim.Close()

		lim = New(kept.config(Config{DailyBytes: 100_000, Now: wall}))
		p := lim.Reserve(Class{}, 7)
		<-p.Granted()
		if late := wall().Sub(midnight); late < 0 || late > time.Second {
			t.Errorf("granted %s after midnight", late)
		}
		if s := lim.Status(); s.BytesToday != 7 {
			t.Errorf("unexpected status %+v", s)
		}
		lim.Close()
		if m, _, _ := kept.get(); m.Used != 7 || m.Day != "2026-11-23" {
			t.Errorf("got %+v, want 7 bytes on the next day", m)
		}
	})
}

// A new daily budget starts at midnight, but can't be used until the schedule opens.
func TestBudgetAndSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lim := New(Config{DailyBytes: 1000, Schedule: windows(t, "11:00-13:00"), Now: wallAt(noon)})
		<-lim.Reserve(Class{}, 1000).Granted()
		if s := lim.Status(); s.Reason != ClosedBudget || !s.Until.Equal(noon.Add(23*time.Hour)) {
			t.Errorf("unexpected status %+v", s)
		}
	})
}

// With an unset clock, the count continues across a restart, and a day is 24 hours.
func TestBudgetWithoutClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kept := memory{State: State{Day: "2026-11-21", Used: 300}}
		var wall wallClock
		wall.set(time.Unix(0, 0))
		lim := New(kept.config(Config{DailyBytes: 1000, Now: wall.now}))
		<-lim.Reserve(Class{}, 400).Granted()
		if s := lim.Status(); s.BytesToday != 700 || !s.Open {
			t.Errorf("unexpected status %+v", s)
		}
		wall.set(noon) // noon of the next day, which the 400 bytes belong to
		if s := lim.Status(); s.BytesToday != 400 {
			t.Errorf("unexpected status %+v", s)
		}
		wall.set(time.Unix(0, 0))
		<-lim.Reserve(Class{}, 600).Granted()
		p := lim.Reserve(Class{}, 1)
		start := time.Now()
		<-p.Granted()
		if d := time.Since(start); d < 23*time.Hour || d > 25*time.Hour {
			t.Errorf("the day had %s, want about 24 hours", d)
		}
	})
}

// uplink is the result of Config.Uplink.
type uplink struct {
	since time.Time
	up    bool
}

func (u *uplink) state() (time.Time, bool) { return u.since, u.up }

// After a long outage the rate rises from RampStart to the cap.
func TestRamp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wall := wallAt(noon)
		u := uplink{wall(), true}
		lim := New(Config{RampUp: true, BytesPerSecond: 2 << 20, Uplink: u.state, Now: wall,
			Rand: func(most time.Duration) time.Duration { return most / 2 }})
		if s := lim.Status(); s.Ramping {
			t.Errorf("at the start: got %+v, want no ramp-up", s)
		}
		u.up = false
		time.Sleep(10 * time.Minute)
		u = uplink{wall(), true}
		if lim.Poll(); lim.Status().Ramping {
			t.Error("got a ramp-up after an outage of ten minutes")
		}
		u.up = false
		time.Sleep(2 * time.Hour)
		u = uplink{wall(), true}
		p := lim.Reserve(Class{}, 1)
		if s := lim.Status(); s.Open || s.Reason != ClosedRamp || !s.Until.Equal(wall().Add(MaxRampDelay/2)) {
			t.Errorf("unexpected status %+v", s)
		}
		start := time.Now()
		<-p.Granted()
		if d := time.Since(start); d != MaxRampDelay/2 {
			t.Errorf("the ramp-up started after %s, want %s", d, MaxRampDelay/2)
		}
		for _, rate := range []float64{256 << 10, 512 << 10, 1 << 20, 2 << 20, 2 << 20} {
			s := &sender{size: 5000}
			run(lim, RampStep, s)
			wantNear(t, "in 10 s", float64(s.sent), rate*RampStep.Seconds(), 0.05)
		}
		if s := lim.Status(); s.Ramping || s.BytesPerSecond != 2<<20 {
			t.Errorf("at the end: got %+v, want no ramp-up, and the cap", s)
		}
	})
}

// The ramp-up also ends if there is no cap. Afterwards there is no limit.
func TestRampEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kept, u := memory{State: State{UpAt: noon.Add(-24 * time.Hour)}}, uplink{noon, true}
		lim := New(kept.config(Config{RampUp: true, Uplink: u.state, Now: wallAt(noon)}))
		lim.Poll()
		<-lim.Reserve(Class{}, 100<<20).Granted() // 400 s at the initial rate
		start := time.Now()
		<-lim.Reserve(Class{}, 1).Granted()
		if d := time.Since(start); d < 30*time.Second || d > 2*time.Minute {
			t.Errorf("granted after %s, want 30s to 2m", d)
		}
		time.Sleep(2 * time.Minute)
		if s := lim.Status(); s.Ramping || s.BytesPerSecond != 0 {
			t.Errorf("unexpected status %+v", s)
		}
	})
}

// An outage may start before a restart. If the clock is unset after the restart, the outage counts as long.
func TestRampAfterRestart(t *testing.T) {
	for name, test := range map[string]struct {
		upAt, now time.Time
		want      bool
	}{
		"new gateway":        {time.Time{}, noon, false},
		"restart":            {noon.Add(-time.Minute), noon, false},
		"long power cut":     {noon.Add(-2 * time.Hour), noon, true},
		"clock not set":      {noon.Add(-2 * time.Hour), time.Unix(1000, 0), true},
		"clock was set back": {noon.Add(2 * time.Hour), noon, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				wall, kept := wallAt(test.now), memory{State: State{UpAt: test.upAt}}
				u := uplink{wall(), false}
				lim := New(kept.config(Config{RampUp: true, Uplink: u.state, Now: wall}))
				time.Sleep(time.Minute)
				u = uplink{wall(), true}
				if lim.Poll(); lim.Status().Ramping != test.want {
					t.Errorf("got %+v, want a ramp-up: %v", lim.Status(), test.want)
				}
				time.Sleep(2 * time.Minute)
				lim.Poll()
				time.Sleep(SaveInterval + time.Second)
				if m, _, _ := kept.get(); test.now.Year() >= firstYear && wall().Sub(m.UpAt) > 30*time.Second {
					t.Errorf("saved UpAt: got %s, want about %s", m.UpAt, wall())
				}
				lim.Close()
			})
		})
	}
}

// A gateway with an unset clock runs nine hours a day. Its budget resets after 24 hours of uptime.
func TestBudgetWithoutClockAndDailyRestart(t *testing.T) {
	c := Config{DailyBytes: 1000, Save: func(State, bool) {}}
	unset := time.Date(1970, 1, 1, 0, 1, 0, 0, time.UTC)
	memory := State{Used: 1000}
	for day := range 4 {
		lim := &Limiter{cfg: c}
		lim.cfg.Load = func() State { return memory }
		h := &lim.day
		h.load(&lim.cfg)
		began := time.Now()
		for hour := range 9 {
			h.update(&c, unset.Add(time.Duration(hour)*time.Hour), began.Add(time.Duration(hour)*time.Hour))
			if open, want := h.open(&c), day*8+hour >= 24; open != want {
				t.Errorf("day %d, hour %d: open is %t", day, hour, open)
			}
			lim.save(true)
			memory = h.saved
		}
	}
	if memory.Used != 0 || memory.ClockUnset != 8*time.Hour {
		t.Errorf("got %+v, want no bytes, and 8 hours without a set clock", memory)
	}
}

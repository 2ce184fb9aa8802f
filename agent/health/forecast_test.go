package health

import (
	"cmp"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/segstore"
)

const (
	testDay  = 24 * time.Hour
	testRate = 300.0 // bytes per second: 10 readings
)

// traffic returns the bytes per second at a time since the start.
type traffic func(at time.Duration) float64

func constant(rate float64) traffic { return func(time.Duration) float64 { return rate } }

// during returns traffic of this rate in [from, to), and t at other times.
func (t traffic) during(from, to time.Duration, rate float64) traffic {
	return func(at time.Duration) float64 {
		if from <= at && at < to {
			return rate
		}
		return t(at)
	}
}

// every repeats the first period of t.
func (t traffic) every(period time.Duration) traffic {
	return func(at time.Duration) float64 { return t(at % period) }
}

// simulation feeds a forecaster as the agent does, every five seconds.
type simulation struct {
	forecaster
	usage   segstore.Usage
	elapsed time.Duration
	in, out traffic // out is the most that the uplink drains
}

func (s *simulation) runUntil(end time.Duration) {
	const step = 5 * time.Second
	for s.elapsed < end {
		in, out := int64(s.in(s.elapsed)*step.Seconds()), int64(s.out(s.elapsed)*step.Seconds())
		s.usage.AddedBytes += in
		s.usage.BacklogBytes = max(in/5, s.usage.BacklogBytes+in-out) // a second's records are in flight
		s.elapsed += step
		s.observe(time.Unix(0, 0).Add(s.elapsed), s.usage)
	}
}

func TestForecast(t *testing.T) {
	const forever, minute, hour = math.MaxInt64, time.Minute, time.Hour
	steady, silent, fast := constant(testRate), constant(0), constant(1e9)
	shifts := constant(testRate/10).during(6*hour, 14*hour, 2.8*testRate).every(testDay) // testRate on average
	random := rand.New(rand.NewPCG(1, 2))
	for name, test := range map[string]struct {
		in, out  traffic
		capacity int64 // 0 for 20 GB
		stalled  bool
		from, to time.Duration // the forecast is checked all this time
		state    api.ForecastState
		rate     float64 // the rate that the forecast must imply, within 10 %
	}{
		"no traffic":               {in: silent, out: fast, to: hour, state: api.ForecastIdle},
		"first minute":             {in: steady, out: fast, from: 5 * time.Second, to: minute, state: api.ForecastUnknown},
		"steady":                   {in: steady, out: fast, from: 65 * time.Second, to: 5 * testDay, state: api.ForecastSteady, rate: testRate},
		"traffic begins late":      {in: steady.during(0, hour, 0), out: fast, from: hour + 65*time.Second, to: 2 * hour, state: api.ForecastSteady, rate: testRate},
		"one test message":         {in: silent.during(0, 5*time.Second, 30), out: fast, from: 65 * time.Second, to: hour, state: api.ForecastIdle},
		"devices after that":       {in: steady.during(5*time.Second, 5*hour, 0), out: fast, from: 5*hour + 5*minute, to: 2 * testDay, state: api.ForecastSteady, rate: testRate},
		"random":                   {in: func(time.Duration) float64 { return testRate * random.ExpFloat64() }, out: fast, from: hour, to: testDay, state: api.ForecastSteady, rate: testRate},
		"hourly bursts":            {in: silent.during(0, 5*minute, 12*testRate).every(hour), out: fast, from: 12 * hour, to: 2 * testDay, state: api.ForecastSteady, rate: testRate},
		"nightly upload":           {in: silent.during(0, hour, 24*testRate).every(testDay), out: fast, from: 2*testDay + hour, to: 5 * testDay, state: api.ForecastSteady, rate: testRate},
		"day and night":            {in: shifts, out: fast, from: testDay, to: 4 * testDay, state: api.ForecastSteady, rate: testRate},
		"quiet weekend":            {in: shifts.during(3*testDay, 5*testDay, testRate/10), out: fast, from: 2 * testDay, to: 6 * testDay, state: api.ForecastSteady, rate: testRate},
		"ten times the devices":    {in: steady.during(testDay, forever, 10*testRate), out: fast, from: testDay + 5*minute, to: 3 * testDay, state: api.ForecastSteady, rate: 10 * testRate},
		"1.5 times the devices":    {in: steady.during(testDay, forever, 1.5*testRate), out: fast, from: 2 * testDay, to: 3 * testDay, state: api.ForecastSteady, rate: 1.5 * testRate},
		"fewer devices":            {in: steady.during(testDay, forever, testRate/10), out: fast, from: 5 * testDay, to: 6 * testDay, state: api.ForecastSteady, rate: testRate / 10},
		"devices are gone":         {in: steady.during(testDay, forever, 0), out: fast, from: 2*testDay + 2*minute, to: 3 * testDay, state: api.ForecastIdle},
		"catch-up after the start": {in: steady.during(0, 5*minute, 1e6), out: fast, from: 11 * minute, to: testDay, state: api.ForecastSteady, rate: testRate},
		"more devices after that": {in: steady.during(0, 5*minute, 1e6).during(hour, forever, 10*testRate), out: fast,
			from: hour + 5*minute, to: testDay, state: api.ForecastSteady, rate: 10 * testRate},
		"import": {in: steady.during(testDay, testDay+hour, 1e6), out: fast, from: testDay + hour + 2*minute, to: 3 * testDay, state: api.ForecastSteady, rate: testRate},

		"outage":                   {in: steady, out: silent, stalled: true, from: 65 * time.Second, to: testDay, state: api.ForecastFilling, rate: testRate},
		"outage without a warning": {in: steady, out: fast.during(hour, forever, 0), from: hour + 5*minute, to: 3 * hour, state: api.ForecastFilling, rate: testRate},
		"slow uplink":              {in: steady, out: constant(0.75 * testRate), from: 5 * minute, to: 3 * hour, state: api.ForecastFilling, rate: testRate / 4},
		"backlog drains":           {in: steady, out: constant(2*testRate).during(0, hour, 0), from: hour + 2*minute, to: 3 * hour, state: api.ForecastSteady, rate: testRate},
		"backlog stays":            {in: steady, out: steady.during(0, hour, 0), from: hour + 3*minute, to: 3 * hour, state: api.ForecastSteady, rate: testRate},
		"disk fills within the shift": {in: shifts, out: fast.during(2*testDay+6*hour, forever, 0), stalled: true, capacity: 4 * 3600 * 2.8 * testRate,
			from: 2*testDay + 7*hour, to: 2*testDay + 9*hour, state: api.ForecastFilling, rate: 2.8 * testRate},
	} {
		t.Run(name, func(t *testing.T) {
			s := simulation{in: test.in, out: test.out, usage: segstore.Usage{CapacityBytes: cmp.Or(test.capacity, 20e9)}}
			for s.runUntil(test.from); s.elapsed <= test.to; s.runUntil(s.elapsed + 35*time.Second) {
				got, want := s.forecast(test.stalled), api.Forecast{State: test.state}
				if test.rate > 0 {
					want.Seconds = int64(float64(s.usage.CapacityBytes-s.usage.BacklogBytes) / test.rate)
				}
				if got.State != want.State || math.Abs(float64(got.Seconds-want.Seconds)) > 0.1*float64(want.Seconds) {
					t.Fatalf("after %s: got %s for %d s, want %s for %d s", s.elapsed, got.State, got.Seconds, want.State, want.Seconds)
				}
			}
			if len(s.added) > historyMinutes || len(s.backlog) > 61 {
				t.Errorf("keeps %d and %d minutes, want at most %d and 61", len(s.added), len(s.backlog), historyMinutes)
			}
		})
	}
}

// After a stall, the process sees several minutes at once. They don't count as a burst.
func TestForecastSpreadsGaps(t *testing.T) {
	var f forecaster
	for _, seconds := range []int64{1, 601} {
		f.observe(time.Unix(seconds, 0), segstore.Usage{CapacityBytes: 1e6, AddedBytes: 100 * seconds})
	}
	if got := f.forecast(false); got.Seconds != 10_000 {
		t.Errorf("got %d s, want 10000", got.Seconds)
	}
}

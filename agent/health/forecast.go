package health

import (
	"slices"
	"sync"
	"time"

	"cistern/agent/api"
	"cistern/segstore"
)

// Time spans used by the forecast, in minutes.
const (
	hour = 60
	day  = 24 * hour

	historyMinutes = 4 * day  // includes a whole working day, even on Monday morning
	maxBurst       = 3 * hour // for a replica's catch-up; shorter than a work shift
	minRise        = 3        // until an unprecedented rate counts as the new normal
	nearHorizon    = 6 * hour // a disk that fills this soon is full before the daily average applies
	growthStep     = 2        // the backlog counts as growing after two such steps
)

// minGrowth is the fraction of new bytes that must stay in the backlog for it to count as growing. Less may be
// records in flight.
const minGrowth = 0.05

// forecaster predicts when the disk will be full, based on the store's usage in each minute of the last four
// days. Its state does not survive a restart. The zero value is ready to use, and it is safe for concurrent
// use.
type forecaster struct {
	mu      sync.Mutex
	lastAt  time.Time // of the latest observation
	last    segstore.Usage
	next    time.Time // end of the current minute; zero until records arrive
	counted int64     // Usage.AddedBytes at the start of the current minute

	added   []int64 // bytes in each minute, oldest first; at most historyMinutes
	backlog []int64 // bytes at the start of each of the last minutes, including the current one; at most hour+1

	// Derived from the above once a minute.
	dailyRate, hourlyRate float64 // bytes per second
	retained              float64 // see retainedFraction
}

// observe records the store's usage. It must be called several times a minute. Only the monotonic clock of now is used.
func (f *forecaster) observe(now time.Time, u segstore.Usage) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !now.After(f.lastAt) || u.AddedBytes < f.last.AddedBytes { // a concurrent call has overtaken this one
		return
	}
	if f.next.IsZero() && u.AddedBytes > 0 {
		f.next = now.Add(time.Minute)
		f.counted = u.AddedBytes
		f.backlog = []int64{u.BacklogBytes}
	}
	minuteEnded := false
	for ; !f.next.IsZero() && !now.Before(f.next); f.next = f.next.Add(time.Minute) {
		part := float64(f.next.Sub(f.lastAt)) / float64(now.Sub(f.lastAt))
		atEnd := func(before, after int64) int64 { return before + int64(part*float64(after-before)) }
		total := atEnd(f.last.AddedBytes, u.AddedBytes)
		f.added = lastN(append(f.added, total-f.counted), historyMinutes)
		f.backlog = lastN(append(f.backlog, atEnd(f.last.BacklogBytes, u.BacklogBytes)), hour+1)
		f.counted = total
		minuteEnded = true
	}
	f.lastAt = now
	f.last = u
	if minuteEnded {
		minutes := withoutBurst(sinceRise(f.added))
		f.dailyRate = busiestDay(minutes)
		f.hourlyRate = perSecond(lastN(minutes, hour))
		f.retained = retainedFraction(f.added, f.backlog)
	}
}

// forecast returns the forecast at the latest observation. stalled means that nothing is being drained, which the
// backlog itself shows only after minutes.
func (f *forecaster) forecast(stalled bool) api.Forecast {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case f.next.IsZero():
		return api.Forecast{State: api.ForecastIdle}
	case len(f.added) == 0:
		return api.Forecast{State: api.ForecastUnknown}
	case f.dailyRate == 0:
		return api.Forecast{State: api.ForecastIdle}
	}
	free := float64(max(0, f.last.CapacityBytes-f.last.BacklogBytes))
	state := api.ForecastSteady
	rate := f.dailyRate
	if free < f.hourlyRate*nearHorizon*60 {
		rate = max(rate, f.hourlyRate)
	}
	shrinking := f.last.BacklogBytes < f.backlog[max(0, len(f.backlog)-2)]
	switch {
	case stalled:
		state = api.ForecastFilling
	case f.retained > 0 && !shrinking:
		state = api.ForecastFilling
		rate = rate * f.retained
	}
	return api.Forecast{State: state, Seconds: max(1, int64(min(free/rate, float64(api.MaxForecastSeconds))))}
}

// sinceRise returns the minutes since traffic rose to more than twice its usual peak, if it is still there.
// Otherwise it returns all of them. A daily mean would take a day to notice new devices.
func sinceRise(minutes []int64) []int64 {
	level := slices.Min(lastN(minutes, minRise))
	start := len(minutes)
	for start > 0 && 2*minutes[start-1] >= level {
		start--
	}
	if start > 0 && level > 2*usualPeak(minutes[:start]) {
		return minutes[start:]
	}
	return minutes
}

// withoutBurst returns a copy of minutes in which a one-time burst is capped at the usual peak.
func withoutBurst(minutes []int64) []int64 {
	peak := usualPeak(minutes)
	cut := make([]int64, len(minutes))
	for i, n := range minutes {
		cut[i] = min(n, peak)
	}
	return cut
}

// usualPeak returns the busiest minute after excluding one burst. The burst is the span whose removal lowers
// the peak the most. Its length is maxBurst, or half of the minutes if that is less. Recurring bursts don't
// fit in one span, so they still count.
func usualPeak(minutes []int64) int64 {
	span := min(maxBurst, len(minutes)/2)
	peakFrom := make([]int64, len(minutes)+1)
	for i, n := range slices.Backward(minutes) {
		peakFrom[i] = max(n, peakFrom[i+1])
	}
	lowest := peakFrom[span]
	peakBefore := int64(0)
	for i, n := range minutes[:len(minutes)-span] {
		peakBefore = max(peakBefore, n)
		lowest = min(lowest, max(peakBefore, peakFrom[i+1+span]))
	}
	return lowest
}

// busiestDay returns the mean bytes per second of the busiest whole day, counting back from the last minute, or of all
// minutes if they are less than a day. It is 0 if nothing has arrived in the last day.
func busiestDay(minutes []int64) float64 {
	rate := perSecond(lastN(minutes, day))
	for end := len(minutes) - day; end >= day && rate > 0; end -= day {
		rate = max(rate, perSecond(minutes[end-day:end]))
	}
	return rate
}

// retainedFraction returns the fraction of new bytes that has stayed in the backlog since it began to grow, or 0 if it
// is not growing. backlog has the values at the boundaries of the last minutes of added.
func retainedFraction(added, backlog []int64) float64 {
	added = lastN(added, len(backlog)-1)
	var fraction float64
	var allAdded, allGrown int64
	for end := len(added); end >= growthStep; end -= growthStep {
		in := sum(added[end-growthStep : end])
		grown := backlog[end] - backlog[end-growthStep]
		if float64(grown) < minGrowth*float64(in) {
			break
		}
		if in > 0 && allAdded > 0 { // excludes the oldest step, during which the growth began
			fraction = min(1, float64(allGrown)/float64(allAdded))
		}
		allAdded += in
		allGrown += grown
	}
	return fraction
}

func perSecond(minutes []int64) float64 { return float64(sum(minutes)) / float64(60*len(minutes)) }

func sum(values []int64) (total int64) {
	for _, n := range values {
		total += n
	}
	return total
}

// lastN returns the last n values, or all if there are fewer.
func lastN(values []int64, n int) []int64 { return values[max(0, len(values)-n):] }

package drain

import (
	"slices"
	"time"
)

// A backlog is a sawtooth: it rises while a batch lingers or is in flight, and drops with the acknowledgment. On a slow
// link one tooth takes minutes. So only the lows show whether the drain keeps up. A partition is falling behind if the lowest
// backlog has risen from each span of time to the next, trendSpans times in a row. A burst or an outage is a single
// rise.

const trendSpans = 5

// trendScales are the lengths of a span. The shortest reports an overload in 25 to 60 s. The others find growth that
// is smaller than the noise, and recurring bursts that are never worked off: these need a span as long as their period.
var trendScales = [...]time.Duration{5 * time.Second, 10 * time.Second, 20 * time.Second, time.Minute, 10 * time.Minute}

// The records in flight grow with the rate of arrivals, which is no fault. So a backlog is measured in seconds of arrivals.
const (
	minFirstRise = 2 * time.Second // after the first rise
	minLastRise  = 5 * time.Second // after the last one
)

// activity is what a flow spends its time on.
type activity uint8

const (
	idle        activity = iota // no record is due
	awaitingAck                 // or memory, which acknowledgments release
	paced                       // the limiter holds the next batch back
	preparing                   // reading, merging and compressing records, or saving the cursor
	retrying                    // between two attempts, or opening a sender
	activities
)

// totals are the counters of a partition's flows at one moment.
type totals struct {
	at             time.Time // monotonic
	acked, arrived int64     // records
	spent          [activities]time.Duration
	recordSeconds  float64 // the integral of the number of records in flight
}

// low is a low point of the backlog.
type low struct {
	totals
	backlog int64
}

// trend has the lows of the latest spans of one scale.
type trend struct {
	lows    []low     // oldest first, at most trendSpans+1; the last span is still running
	begun   time.Time // of the running span
	growing bool
}

// add adds a low. A span ends only with the first low after it, so none is empty.
func (t *trend) add(l low, span time.Duration) {
	switch n := len(t.lows); {
	case n == 0 || l.at.Sub(t.begun) >= span:
		t.lows, t.begun = append(slices.Delete(t.lows, 0, max(0, n-trendSpans)), l), l.at
	case l.backlog < t.lows[n-1].backlog:
		t.lows[n-1] = l
	}
	t.growing = t.hasRisen() || t.growing && t.staysHigh()
}

// hasRisen reports whether each low is higher than the one before, and more than records in flight explain.
func (t *trend) hasRisen() bool {
	if len(t.lows) <= trendSpans {
		return false
	}
	for i := range trendSpans {
		if t.lows[i+1].backlog <= t.lows[i].backlog {
			return false
		}
	}
	first, last := &t.lows[1], &t.lows[trendSpans]
	perSecond := float64(last.arrived-first.arrived) / last.at.Sub(first.at).Seconds()
	return float64(first.backlog) >= perSecond*minFirstRise.Seconds() && float64(last.backlog) >= perSecond*minLastRise.Seconds()
}

// staysHigh reports whether the backlog is above its low of two spans ago. So one span without growth ends no warning.
func (t *trend) staysHigh() bool { return t.lows[trendSpans].backlog > t.lows[trendSpans-2].backlog }

// between returns the means between two moments.
func between(from, to *totals) *Behind {
	seconds := to.at.Sub(from.at).Seconds()
	var all time.Duration // more than that if several flows run
	for a := range activities {
		all += to.spent[a] - from.spent[a]
	}
	share := func(a activity) float64 { return float64(to.spent[a]-from.spent[a]) / float64(max(1, all)) }
	return &Behind{
		InPerSecond:  float64(to.arrived-from.arrived) / seconds,
		OutPerSecond: float64(to.acked-from.acked) / seconds,
		InFlight:     (to.recordSeconds - from.recordSeconds) / seconds,
		AwaitingAck:  share(awaitingAck),
		Paced:        share(paced),
		Preparing:    share(preparing),
		Retrying:     share(retrying),
	}
}

// growth finds out whether the backlog of a partition keeps growing.
type growth struct {
	totals
	trends  [len(trendScales)]trend
	latest  low
	sampled totals // at the last call of sample

	failure  string
	failedAt time.Time
}

// addLow adds a low. underway is the part of the backlog that does not count.
func (g *growth) addLow(now time.Time, backlog, underway int64) {
	g.at, g.arrived = now, g.acked+backlog
	g.latest = low{g.totals, backlog - underway}
	for i, span := range trendScales {
		g.trends[i].add(g.latest, span)
	}
}

// sample stands in for an acknowledgment that is slow to come. The underway records have waited for it for so long, and so
// the drain is at most as fast as their number in that time. If records arrive faster, the next low will be higher than
// the backlog without them is now.
func (g *growth) sample(now time.Time, backlog, underway int64, waited time.Duration) {
	previous := g.sampled
	g.sampled = totals{at: now, arrived: g.acked + backlog}
	if underway == 0 || previous.at.IsZero() || !now.After(previous.at) {
		return
	}
	perSecond := float64(g.sampled.arrived-previous.arrived) / now.Sub(previous.at).Seconds()
	if perSecond*waited.Seconds() > float64(underway) && backlog-underway > g.latest.backlog {
		g.addLow(now, backlog, underway)
	}
}

// behind returns nil unless the backlog keeps growing.
func (g *growth) behind() *Behind {
	for i := range g.trends {
		if t := &g.trends[i]; t.growing {
			from := &t.lows[1].totals // the first low may be from before a long idle time
			b := between(from, &g.latest.totals)
			if g.failedAt.After(from.at) {
				b.Failure = g.failure
			}
			return b
		}
	}
	return nil
}

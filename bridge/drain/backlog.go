package drain

import (
	"slices"
	"time"

	"cistern/bridge/status"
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
func between(from, to *totals) *status.Behind {
	seconds := to.at.Sub(from.at).Seconds()
	var all time.Duration // more than that if several flows run
	for a := range activities {
		all += to.spent[a] - from.spent[a]
	}
	share := func(a activity) float64 { return float64(to.spent[a]-from.spent[a]) / float64(max(1, all)) }
	return &status.Behind{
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
func (g *growth) behind() *status.Behind {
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

// minOutage is how long the uplink has to be down to explain the growth of a backlog. Shorter breaks count as retries.
const minOutage = 5 * time.Second

// work is what a flow is doing. partition.mu guards it.
type work struct {
	activity  activity
	accounted time.Time // up to which its time is in the partition's totals; zero: the flow does not run
	position  int64     // up to which its records are
	inFlight  int64     // records
	underway  int64     // records of the batch that will be acknowledged next
	since     time.Time // from which the underway records wait for an acknowledgment
}

// account adds the flow's time up to now to the partition's totals. The caller holds f.mu.
func (f *flow) account(now time.Time) {
	w := &f.work
	if w.accounted.IsZero() {
		return
	}
	elapsed := now.Sub(w.accounted)
	w.accounted = now
	f.growth.spent[w.activity] += elapsed
	f.growth.recordSeconds += float64(w.inFlight) * elapsed.Seconds()
}

// noteRetrying notes that the flow runs, but has no attempt.
func (f *flow) noteRetrying() {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	f.account(now)
	f.work = work{activity: retrying, accounted: now, position: f.cursor.Position}
}

// noteStopped notes that the flow no longer runs.
func (f *flow) noteStopped() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.account(time.Now())
	f.work = work{}
}

// notePreparing notes that the attempt begins to make and send batches.
func (a *attempt) notePreparing() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.account(time.Now())
	a.work.activity = preparing
}

// noteWaiting notes what the attempt waits for. After an acknowledgment it adds a low of the backlog, so the flow's view
// must be up to date.
func (a *attempt) noteWaiting() {
	next := work{activity: a.waitsFor(), position: a.cursor.Position}
	for i := range a.flights {
		next.inFlight += a.flights[i].records()
	}
	if len(a.flights) > 0 {
		next.underway = a.flights[0].records()
	} else if a.ready != nil {
		next.underway = a.ready.header.NextOffset() - a.ready.header.BaseOffset
	}
	hw := a.log.HighWatermark()

	a.mu.Lock()
	defer a.mu.Unlock()
	now, acked := time.Now(), next.position-a.work.position
	a.account(now)
	next.accounted, next.since = now, a.work.since
	if acked > 0 || a.work.underway == 0 {
		next.since = now
	}
	a.work = next
	if acked > 0 {
		a.growth.acked += acked
		backlog, _, _ := a.measure(now, hw)
		a.growth.addLow(now, backlog, 0)
	}
}

func (a *attempt) waitsFor() activity {
	switch {
	case a.request.granted() != nil:
		return paced
	case len(a.flights) > 0 || a.memory() != nil:
		return awaitingAck
	}
	return idle
}

// measure brings the totals up to date. It returns the backlog of all flows below the high watermark hw, their underway records,
// and how long these have waited since the last acknowledgment. The caller holds p.mu.
func (p *partition) measure(now time.Time, hw int64) (backlog, underway int64, waited time.Duration) {
	var since time.Time
	for _, f := range append(slices.Clone(p.older), p.live) {
		f.account(now)
		backlog += max(0, min(hw, f.end)-f.view.Position)
		underway += f.work.underway
		if f.work.underway > 0 && f.work.since.After(since) {
			since = f.work.since
		}
	}
	return backlog, underway, now.Sub(since)
}

// SampleBacklogs has to be called every few seconds for PartitionStatus.Behind. uplink is the state as the status shows it:
// the caller may know of an outage that the sink has not noticed yet.
func (d *Drainer) SampleBacklogs(uplink status.Uplink) {
	limiter := d.cfg.Limiter.Status()
	held := !limiter.Open || limiter.Ramping
	isOutage := uplink.State != status.UplinkUp && d.cfg.Now().Sub(uplink.Since) >= minOutage
	d.mu.Lock()
	all := slices.Clone(d.order)
	d.mu.Unlock()
	for _, p := range all {
		p.sampleBacklog(held, isOutage)
	}
}

// sampleBacklog forgets growth that has another explanation. held is true if the limiter holds all records back on purpose.
func (p *partition) sampleBacklog(held, isOutage bool) {
	hw := p.log.HighWatermark()
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	backlog, underway, waited := p.measure(now, hw)
	switch {
	case held || p.paused || backlog == 0:
		clear(p.growth.trends[:])
	case isOutage:
		// On the longer scales it is a single rise, unless outages recur. Growth that was found before it goes on.
		if !p.growth.trends[0].growing {
			p.growth.trends[0] = trend{}
		}
	default:
		p.growth.sample(now, backlog, underway, waited)
	}
}

package drain

import (
	"slices"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// The backlog follows a sawtooth pattern: it rises while a batch lingers or is in flight, and drops when the
// batch is acknowledged. On a slow link a single tooth can take minutes, so only the low points show whether
// the drain is keeping up. A partition is falling behind if its minimum backlog has risen from one time span
// to the next trendSpans times in a row. A burst or an outage causes only a single rise.

const trendSpans = 5

// trendScales are the span lengths that are tracked. The shortest detects an overload within 25 to 60
// seconds. The longer ones detect growth that is smaller than the noise, and recurring bursts that are never
// fully drained, which need a span as long as their period.
var trendScales = [...]time.Duration{5 * time.Second, 10 * time.Second, 20 * time.Second, time.Minute, 10 * time.Minute}

// The number of records in flight naturally grows with the arrival rate, so these backlog thresholds are
// expressed in seconds' worth of arrivals.
const (
	minFirstRise = 2 * time.Second // minimum backlog after the first rise
	minLastRise  = 5 * time.Second // minimum backlog after the last rise
)

// activity is what a flow spends its time on.
type activity uint8

const (
	idle        activity = iota // there is nothing to send
	awaitingAck                 // or waiting for memory, which acknowledgments release
	paced                       // the limiter is holding back the next batch
	preparing                   // reading, merging and compressing records, or saving the cursor
	retrying                    // between attempts, or opening a sender
	activities
)

// totals is a snapshot of the counters of a partition's flows.
type totals struct {
	at             time.Time // monotonic
	acked, arrived int64     // records
	spent          [activities]time.Duration
	recordSeconds  float64 // records in flight, integrated over time
}

// lowPoint is a low point of the backlog.
type lowPoint struct {
	totals
	backlog int64
}

// trend holds the low points of the most recent spans at one scale.
type trend struct {
	lows      []lowPoint // oldest first, at most trendSpans+1; the last belongs to the current span
	spanStart time.Time  // start of the current span
	growing   bool
}

// add records a low point. A span does not end until the next low point arrives, so no span is empty.
func (t *trend) add(l lowPoint, span time.Duration) {
	switch n := len(t.lows); {
	case n == 0 || l.at.Sub(t.spanStart) >= span:
		t.lows = append(slices.Delete(t.lows, 0, max(0, n-trendSpans)), l)
		t.spanStart = l.at
	case l.backlog < t.lows[n-1].backlog:
		t.lows[n-1] = l
	}
	t.growing = t.hasRisen() || (t.growing && t.staysHigh())
}

// hasRisen reports whether each low point is higher than the previous one, and the backlog is larger than
// records in flight can account for.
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

// staysHigh reports whether the backlog is above its low point of two spans ago, so that a single span
// without growth does not clear the warning.
func (t *trend) staysHigh() bool { return t.lows[trendSpans].backlog > t.lows[trendSpans-2].backlog }

// averagesBetween returns the average rates and time fractions between two snapshots.
func averagesBetween(from, to *totals) *status.BacklogGrowth {
	seconds := to.at.Sub(from.at).Seconds()
	var all time.Duration // exceeds the elapsed time if several flows are running
	for a := range activities {
		all += to.spent[a] - from.spent[a]
	}
	fraction := func(a activity) float64 { return float64(to.spent[a]-from.spent[a]) / float64(max(1, all)) }
	return &status.BacklogGrowth{
		InPerSecond:  float64(to.arrived-from.arrived) / seconds,
		OutPerSecond: float64(to.acked-from.acked) / seconds,
		InFlight:     (to.recordSeconds - from.recordSeconds) / seconds,
		AwaitingAck:  fraction(awaitingAck),
		Paced:        fraction(paced),
		Preparing:    fraction(preparing),
		Retrying:     fraction(retrying),
	}
}

// growthTracker detects whether a partition's backlog keeps growing.
type growthTracker struct {
	totals
	trends  [len(trendScales)]trend
	latest  lowPoint
	sampled totals // as of the last call to sample

	failure  string
	failedAt time.Time

	leaseWaitAt time.Time // see awaitsLease
	ackedAt     time.Time
	unanswered  int // attempts since then that have ended with batches in flight, not counting those before an outage
}

// addLow records a low point. underway is the part of the backlog to exclude from it.
func (g *growthTracker) addLow(now time.Time, backlog, underway int64) {
	g.at = now
	g.arrived = g.acked + backlog
	g.latest = lowPoint{g.totals, backlog - underway}
	for i, span := range trendScales {
		g.trends[i].add(g.latest, span)
	}
}

// sample estimates a low point when an acknowledgment is slow to arrive. The underway records have been
// waiting for the duration waited, so the drain's throughput is at most underway/waited. If records are
// arriving faster than that, the next low point will be higher than the current backlog minus those records.
func (g *growthTracker) sample(now time.Time, backlog, underway int64, waited time.Duration) {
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

// behind returns the measurements for the status if the backlog keeps growing, and nil otherwise.
func (g *growthTracker) behind() *status.BacklogGrowth {
	for i := range g.trends {
		if t := &g.trends[i]; t.growing {
			from := &t.lows[1].totals // the first low point may predate a long idle period
			b := averagesBetween(from, &g.latest.totals)
			if g.failedAt.After(from.at) {
				b.Failure = g.failure
			}
			return b
		}
	}
	return nil
}

// minOutage is how long the uplink must be down for an outage to explain backlog growth. Shorter
// interruptions count as retries.
const minOutage = 5 * time.Second

// work describes what a flow is currently doing. It is guarded by partition.mu.
type work struct {
	activity  activity
	accounted time.Time // time up to which the partition's totals include this flow; zero if it is not running
	position  int64     // offset up to which the totals include its records
	inFlight  int64     // records
	underway  int64     // records in the batch that will be acknowledged next
	since     time.Time // when the underway records started waiting for an acknowledgment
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

// markRetrying records that the flow is running but has no active attempt.
func (f *flow) markRetrying() {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	f.account(now)
	if f.work.inFlight > 0 && f.work.position == f.cursor.Position {
		f.growth.unanswered++
	}
	f.work = work{activity: retrying, accounted: now, position: f.cursor.Position}
}

// markStopped records that the flow has stopped running.
func (f *flow) markStopped() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.account(time.Now())
	f.work = work{}
}

// markPreparing records that the attempt has started building and sending batches.
func (a *attempt) markPreparing() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.account(time.Now())
	a.work.activity = preparing
}

// markWaiting records what the attempt is waiting for. After an acknowledgment it also records a low point of
// the backlog, so the flow's view must be up to date.
func (a *attempt) markWaiting() {
	next := work{activity: a.waitsFor(), position: a.cursor.Position}
	for i := range a.inFlight {
		next.inFlight += a.inFlight[i].records()
	}
	if len(a.inFlight) > 0 {
		next.underway = a.inFlight[0].records()
	} else if a.ready != nil {
		next.underway = a.ready.header.NextOffset() - a.ready.header.BaseOffset
	}
	hw := a.log.HighWatermark()

	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	acked := next.position - a.work.position
	a.account(now)
	next.accounted = now
	next.since = a.work.since
	if acked > 0 || a.work.underway == 0 {
		next.since = now
	}
	a.work = next
	if acked > 0 {
		a.growth.acked += acked
		a.growth.ackedAt = now
		a.growth.unanswered = 0
		backlog, _, _ := a.measure(now, hw)
		a.growth.addLow(now, backlog, 0)
	}
}

func (a *attempt) waitsFor() activity {
	switch {
	case a.pacing.granted() != nil:
		return paced
	case len(a.inFlight) > 0 || a.memory() != nil:
		return awaitingAck
	}
	return idle
}

// recentAck covers the time between an acknowledgment and the next batch.
const recentAck = 5 * time.Second

// leaseTakeover covers the wait for the lease of a drainer that has failed: see lease.TakeoverTime.
const leaseTakeover = 45 * time.Second

// awaitsLease records that another gateway holds the flow's lease. For a while that counts as progress, or each failover
// would bring newer records closer to overtaking an orphaned log.
func (f *flow) awaitsLease() {
	f.setState(status.DrainWaiting, "another gateway drains these records")
	f.mu.Lock()
	defer f.mu.Unlock()
	f.growth.leaseWaitAt = time.Now()
}

// SendingOrphans returns the orphaned streams that are being drained as fast as the uplink and its limits allow, even if
// that means that their cursors do not move for minutes. It may list a stream more than once.
func (d *Drainer) SendingOrphans() []string {
	d.mu.Lock()
	all := slices.Clone(d.ordered)
	d.mu.Unlock()
	var sending, queued []string
	for _, p := range all {
		if sends, awaitsMemory := p.uplinkUse(); sends {
			sending = append(sending, p.id.Stream)
		} else if awaitsMemory {
			queued = append(queued, p.id.Stream)
		}
	}
	if len(sending) == 0 { // the memory may be held by a read that hangs
		return nil
	}
	return slices.DeleteFunc(append(sending, queued...), func(stream string) bool { return !metadata.IsOrphan(stream) })
}

// uplinkUse reports whether the partition is sending, or else waiting for the memory that other ones use for that.
func (p *partition) uplinkUse() (sends, awaitsMemory bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	sends = time.Since(p.growth.ackedAt) < recentAck || time.Since(p.growth.leaseWaitAt) < leaseTakeover
	mayBeAnswered := p.growth.unanswered <= 1 // on a slow link one timeout is normal, and the next request gets more time
	for i, f := range append(slices.Clone(p.older), p.live) {
		switch w := &f.work; {
		case w.activity == paced || p.reportedState(f, i) == status.DrainPaced:
			sends = true
		case w.activity == awaitingAck && w.inFlight > 0:
			sends = sends || mayBeAnswered
		case w.activity == awaitingAck:
			awaitsMemory = true
		}
	}
	return sends, awaitsMemory
}

// measure brings the totals up to date. It returns the backlog of all flows below the high watermark hw, the
// number of their underway records, and how long those have been waiting since the last acknowledgment. The
// caller holds p.mu.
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

// SampleBacklogs must be called every few seconds to keep PartitionDrain.Behind up to date. uplink is the
// state shown in the status. The caller passes it in because it may know of an outage that the sink has not
// noticed yet.
func (d *Drainer) SampleBacklogs(uplink status.Uplink) {
	limiter := d.cfg.Limiter.Status()
	held := !limiter.Open || limiter.Ramping
	outage := uplink.State != status.UplinkUp && d.cfg.Now().Sub(uplink.Since) >= minOutage
	d.mu.Lock()
	all := slices.Clone(d.ordered)
	d.mu.Unlock()
	for _, p := range all {
		p.sampleBacklog(held, outage)
	}
}

// sampleBacklog samples the partition's backlog, and discards growth that has another explanation. held is
// true if the limiter is deliberately holding back all records.
func (p *partition) sampleBacklog(held, outage bool) {
	hw := p.log.HighWatermark()
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	backlog, underway, waited := p.measure(now, hw)
	if outage {
		p.growth.unanswered = 0
	}
	switch {
	case held || p.paused || backlog == 0:
		clear(p.growth.trends[:])
	case outage:
		// At the longer scales an outage is only a single rise, unless it recurs. Growth that was detected
		// before the outage is still reported.
		if !p.growth.trends[0].growing {
			p.growth.trends[0] = trend{}
		}
	default:
		p.growth.sample(now, backlog, underway, waited)
	}
}

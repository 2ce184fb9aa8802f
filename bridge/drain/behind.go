package drain

import (
	"slices"
	"time"
)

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
func (d *Drainer) SampleBacklogs(uplink Uplink) {
	limiter := d.cfg.Limiter.Status()
	isHeld := !limiter.Open || limiter.Ramping
	isOutage := uplink.State != UplinkUp && d.cfg.Now().Sub(uplink.Since) >= minOutage
	d.mu.Lock()
	all := slices.Clone(d.order)
	d.mu.Unlock()
	for _, p := range all {
		p.sampleBacklog(isHeld, isOutage)
	}
}

// sampleBacklog forgets growth that has another explanation. isHeld is true if the limiter holds all records back on purpose.
func (p *partition) sampleBacklog(isHeld, isOutage bool) {
	hw := p.log.HighWatermark()
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	backlog, underway, waited := p.measure(now, hw)
	switch {
	case isHeld || p.paused || backlog == 0:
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

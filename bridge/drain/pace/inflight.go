package pace

import "time"

// With Config.LiveFirst, the limiter caps how many backlog bytes are in flight.
//
// On a slow link, a few backlog batches fill every buffer on the way upstream, and live records would wait
// behind them for minutes. The limit is therefore the bandwidth-delay product, measured as in BBR (Cardwell,
// Cheng, Gunn, Yeganeh and Jacobson, 2016): the highest recent delivery rate times the shortest recent
// round-trip time, with inflightSlack added to the latter. One batch is always allowed.
//
// The slack fills buffers, which lengthens the measured round trips, and the limit would keep rising with
// them. So, like BBR's ProbeRTT, the limiter occasionally sends a single backlog batch on its own to measure
// a round trip with empty buffers.

const (
	// inflightSlack keeps the link busy while a sender is sleeping.
	inflightSlack = 500 * time.Millisecond
	// maxInflight bounds the limit in case of a bad measurement.
	maxInflight = 1 << 40
	// ratePeriod and rttPeriod are the minimum periods of a maxFilter. On a slow link, a period is extended
	// until it has periodSamples samples.
	ratePeriod    = 10 * time.Second
	rttPeriod     = 30 * time.Second
	periodSamples = 16
)

// inflight counts the bytes in flight and uses the responses to measure the link.
type inflight struct {
	bytes       int64     // granted and awaiting a response, across all classes
	backfill    int64     // the backlog's share of bytes
	delivered   int64     // total bytes that have received a response
	deliveredAt time.Time // time of the last response, or of the first batch after an idle period
	rate        maxFilter // bytes per second
	negativeRTT maxFilter // in seconds; negated, so that the maximum is the shortest round trip
	probeRTT    bool      // send the backlog one batch at a time, until a batch that was sent on its own gets its response
}

// sendState is a snapshot of the counters at the time a batch was granted.
type sendState struct {
	at          time.Time
	delivered   int64     // inflight.delivered
	deliveredAt time.Time // inflight.deliveredAt
	isolated    bool      // no other backlog batch was in flight
}

// maxFilter tracks the largest sample of the current and previous periods.
type maxFilter struct {
	current, previous float64
	count             int       // samples in the current period
	since             time.Time // start of the current period
}

// add adds a sample and reports whether it completes the period.
func (f *maxFilter) add(v float64, at time.Time, period time.Duration) bool {
	if f.count == 0 {
		if f.since.IsZero() {
			f.previous = v
		}
		f.current = v
		f.since = at
	}
	f.current = max(f.current, v)
	f.count++
	if f.count < periodSamples || at.Sub(f.since) < period {
		return false
	}
	f.previous = f.current
	f.count = 0
	return true
}

// get returns the largest sample, or 0 if there are none.
func (f *maxFilter) get() float64 {
	if f.count == 0 {
		return f.previous
	}
	return max(f.current, f.previous)
}

// addInflight starts counting a granted batch as in flight.
func (l *Limiter) addInflight(p *Reservation, now time.Time) {
	f := &l.inflight
	if f.bytes == 0 {
		f.deliveredAt = now // the preceding idle time must not lower the rate
	}
	f.bytes += int64(p.bytes)
	p.class.inFlight += int64(p.bytes)
	p.atSend = sendState{at: now, delivered: f.delivered, deliveredAt: f.deliveredAt, isolated: f.backfill == 0}
	if p.class.Backfill {
		f.backfill += int64(p.bytes)
	}
}

// removeInflight stops counting a batch as in flight. If the batch got a response, it serves as a sample of
// the link's speed.
func (l *Limiter) removeInflight(p *Reservation, now time.Time, responded bool) {
	f := &l.inflight
	f.bytes -= int64(p.bytes)
	p.class.inFlight -= int64(p.bytes)
	if p.class.Backfill {
		f.backfill -= int64(p.bytes)
	}
	if !responded {
		return
	}
	f.delivered += int64(p.bytes)
	f.deliveredAt = now
	if rtt := now.Sub(p.atSend.at); rtt > 0 && f.negativeRTT.add(-rtt.Seconds(), now, rttPeriod) {
		f.probeRTT = true
	}
	if !p.class.Backfill {
		return // live records arrive at their own rate, not at the link's
	}
	if elapsed := now.Sub(p.atSend.deliveredAt); elapsed > 0 {
		f.rate.add(float64(f.delivered-p.atSend.delivered)/elapsed.Seconds(), now, ratePeriod)
	}
	if p.atSend.isolated {
		f.probeRTT = false
	}
}

// limit returns how many backlog bytes it takes to keep the link busy, or 0 if that is unknown.
func (i *inflight) limit() int64 {
	return int64(min(maxInflight, i.rate.get()*(inflightSlack.Seconds()-i.negativeRTT.get())))
}

// heldBack reports whether a class has to wait for responses before it may send more.
func (l *Limiter) heldBack(c *class) bool {
	f := &l.inflight
	limited := (l.cfg.LiveFirst && c.Backfill) || c.Lane == ReplayLane
	if !limited || f.backfill <= 0 {
		return false
	}
	return f.probeRTT || f.backfill >= f.limit()
}

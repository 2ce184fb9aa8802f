package kafkasink

import (
	"cmp"
	"math"
	"sync"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/segstore/batch"
)

const (
	// maxClockAge is how long an observation of the upstream's time remains valid. It expires because the
	// upstream's clock may be corrected as well.
	maxClockAge = time.Hour
	// assumedMaxAhead is the message.timestamp.after.max.ms assumed for topics whose config can't be read. It is
	// the default in Kafka 4.
	assumedMaxAhead = time.Hour
	// maxGuessedHours is the largest number of hours by which the sink will guess that its clock is ahead,
	// which is enough to cover a wrong time zone. A guess that was years too early would be accepted, and
	// retention would then delete the records immediately.
	maxGuessedHours = 24
	// currentTolerance is how close a timestamp must be to the current time to count as current.
	currentTolerance = 2 * time.Second
)

// upstreamClock is the best available estimate of the upstream's time. It advances with the monotonic clock, so
// it stays correct when the gateway's clock is set. It learns from timestamp rejections and from the arrival
// times of posts.
type upstreamClock struct {
	local func() time.Time // the gateway's clock

	mu        sync.Mutex
	time      int64     // upstream time at learnedAt, in Unix milliseconds
	learnedAt time.Time // zero if never
	guess     int       // the guessed offset in hours, or 0 if the upstream reported time
	verified  bool      // the upstream reported time, or has stored a batch since the guess
	arrival   int64     // upstream time at which the last post arrived, in Unix milliseconds
	arrivalAt time.Time // when the response to that post was received; zero if never
}

// ahead returns how far the gateway's clock is ahead of the upstream's, or 0 if unknown. verified is false
// for a guess that the upstream has not accepted yet.
func (c *upstreamClock) ahead() (by time.Duration, verified bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	age := time.Since(c.learnedAt)
	if age > maxClockAge {
		return 0, false
	}
	return c.local().Sub(time.UnixMilli(c.time).Add(age)), c.verified
}

// now returns the upstream's time, or the gateway's if it is unknown.
func (c *upstreamClock) now() time.Time {
	by, _ := c.ahead()
	return c.local().Add(-by)
}

// isCurrent reports whether all timestamps in a batch match the upstream's current time.
func (c *upstreamClock) isCurrent(h *batch.Header) bool {
	now := c.now()
	return now.Sub(time.UnixMilli(h.BaseTimestamp)).Abs() < currentTolerance && now.Sub(time.UnixMilli(h.MaxTimestamp)).Abs() < currentTolerance
}

// set sets the upstream's time, in Unix milliseconds.
func (c *upstreamClock) set(ms int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.time = ms
	c.learnedAt = time.Now()
	c.guess = 0
	c.verified = true
}

// observeArrival updates the clock from the arrival time of a post. Small differences are ignored, because the
// response may have taken several seconds.
func (c *upstreamClock) observeArrival(ms int64) {
	c.mu.Lock()
	c.arrival = ms
	c.arrivalAt = time.Now()
	c.mu.Unlock()
	by, _ := c.ahead()
	if by.Abs() >= time.Minute || c.local().Sub(time.UnixMilli(ms)).Abs() >= time.Minute {
		c.set(ms)
	}
}

// UpstreamTime returns the upstream's time, based on the arrival time of the last post. It lags by the time the
// response spent in transit. ok is false until this process has made a post.
func (s *Sink) UpstreamTime() (now time.Time, ok bool) {
	c := &s.clock
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.UnixMilli(c.arrival).Add(time.Since(c.arrivalAt)), !c.arrivalAt.IsZero()
}

// markVerified records that the upstream has stored a batch.
func (c *upstreamClock) markVerified() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.verified = true
}

// guessEarlier moves the estimate back by an hour, after the upstream has rejected it without reporting its
// own time. The argument is what ahead returned when the batch was sent. After maxGuessedHours guesses, it
// starts over.
func (c *upstreamClock) guessEarlier(previous time.Duration) {
	if by, _ := c.ahead(); (by - previous).Abs() >= currentTolerance {
		return // another rejection has already changed it
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.learnedAt) > maxClockAge {
		c.guess = 0
	}
	c.guess = (c.guess + 1) % (maxGuessedHours + 1)
	c.time = c.local().Add(-time.Duration(c.guess) * time.Hour).UnixMilli()
	c.learnedAt = time.Now()
	c.verified = false
}

// brokerTime derives a broker's time, in Unix milliseconds, from the range of timestamps that it accepts. The
// range extends from the broker's time minus one limit to its time plus another. A disabled limit is
// math.MaxInt64, which makes the sum overflow. maxAhead is the second limit, or 0 if unknown; in that case
// the result may be too late, but the broker will still accept it.
func brokerTime(accepted kafka.TimeRange, maxAhead time.Duration) int64 {
	from, to := accepted.From, accepted.To
	switch {
	case from < math.MinInt64/2:
		return from + math.MaxInt64
	case to < math.MinInt64/2:
		return to - math.MaxInt64
	case maxAhead > 0:
		return to - maxAhead.Milliseconds()
	}
	return to - min(assumedMaxAhead.Milliseconds(), (to-from)/2)
}

// A broker's time must lie in this range, in Unix milliseconds, to be believed.
const (
	plausibleFrom  = 915_148_800_000   // 1999
	plausibleUntil = 4_102_444_800_000 // 2100
)

// isPlausible reports whether the numbers in a broker's error text are a range of times around its own. Redpanda uses
// Kafka's words, but prints its two limits there, as durations. maxAhead is as for brokerTime.
func isPlausible(accepted kafka.TimeRange, maxAhead time.Duration) bool {
	now := brokerTime(accepted, maxAhead)
	containsNow := now-accepted.From >= 0 && accepted.To-now >= 0 // subtracting undoes any overflow
	return containsNow && plausibleFrom <= now && now < plausibleUntil
}

// reportedLimits derives a broker's limits from the range of timestamps that it accepts. maxAhead is as for
// brokerTime.
func reportedLimits(accepted kafka.TimeRange, maxAhead time.Duration) *drain.TimeLimits {
	limit := func(ms int64) time.Duration {
		if ms > math.MaxInt64/int64(time.Millisecond) {
			return 0
		}
		return time.Duration(max(ms, 1)) * time.Millisecond
	}
	now := brokerTime(accepted, maxAhead)
	return &drain.TimeLimits{Age: limit(now - accepted.From), Ahead: limit(accepted.To - now)} // subtracting undoes any overflow
}

// recordTimes records in p how the timestamps in its header h relate to the upstream's time.
func (s *Sink) recordTimes(p *producerBatch, h *batch.Header) {
	p.latest = h.MaxTimestamp
	p.current = s.clock.isCurrent(h)
	p.clockAhead, _ = s.clock.ahead()
}

// learnTime updates the upstream's time after the timestamps of p were rejected. accepted is zero if the
// broker did not report a range. It returns the name of the topic config that explains the rejection, and the
// reported limits, if any.
func (s *Sink) learnTime(p *producerBatch, accepted kafka.TimeRange) (setting string, limits *drain.TimeLimits) {
	config := s.topics.markTimesRejected(p.sender.to.Topic)
	reported := isPlausible(accepted, config.MaxAhead)
	if reported {
		s.clock.set(brokerTime(accepted, config.MaxAhead))
		limits = reportedLimits(accepted, config.MaxAhead)
	} else if p.current {
		s.clock.guessEarlier(p.clockAhead)
	}
	switch {
	case p.latest > s.clock.now().UnixMilli(), p.current && !reported:
		return cmp.Or(config.AheadSetting, "message.timestamp.after.max.ms"), limits
	case config.AgeSetting == "message.timestamp.difference.max.ms":
		return config.AgeSetting, limits
	}
	return "message.timestamp.before.max.ms", limits
}

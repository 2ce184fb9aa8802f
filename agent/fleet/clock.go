package fleet

import "time"

// maxDelay is the longest time between a record's arrival upstream and its receipt by a Reader that is
// following the topic.
const maxDelay = 5 * time.Second

// clock estimates the upstream's time. Kafka does not report its time directly, but it does report when each
// record arrived. Until a record shows otherwise, the estimate is the local time.
type clock struct {
	upstream time.Time // the upstream's time
	local    time.Time // the local time at the same moment, with a monotonic reading

	measured bool // a record has arrived while the topic was being followed
}

// at converts a local time to the upstream's time.
func (c *clock) at(here time.Time) time.Time {
	if c.local.IsZero() {
		return here
	}
	return c.upstream.Add(here.Sub(c.local))
}

// observe corrects the clock using a record's upstream arrival time. An arrival time in the future shows that
// the clock is behind. If isNew is true, the record arrived at most maxDelay before the given local time, so
// a much earlier arrival time shows that the clock is ahead.
func (c *clock) observe(arrived, here time.Time, isNew bool) {
	now := c.at(here)
	c.measured = c.measured || isNew
	if arrived.After(now) || (isNew && now.Sub(arrived) > maxDelay) {
		c.upstream = arrived
		c.local = here
	}
}

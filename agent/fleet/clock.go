package fleet

import "time"

// maxDelay is the longest time from a record's arrival at the centre until a Reader that follows the topic
// has it.
const maxDelay = 5 * time.Second

// clock estimates the time at the centre. Kafka does not report it, but the time at which each record
// arrived there. Without better knowledge, it is the time of this machine.
type clock struct {
	upstream time.Time // time at the centre
	here     time.Time // and here at the same moment, with a monotonic reading

	measured bool // by a record that arrived while the topic was followed
}

// at returns the time at the centre for a time here.
func (c *clock) at(here time.Time) time.Time {
	if c.here.IsZero() {
		return here
	}
	return c.upstream.Add(here.Sub(c.here))
}

// observe corrects the clock by a record that arrived at the centre at this time. A time in the future
// shows that the clock is behind. isNew means that the record arrived within maxDelay before here. So a
// much earlier time shows that the clock is ahead.
func (c *clock) observe(arrived, here time.Time, isNew bool) {
	now := c.at(here)
	c.measured = c.measured || isNew
	if arrived.After(now) || isNew && now.Sub(arrived) > maxDelay {
		c.upstream, c.here = arrived, here
	}
}

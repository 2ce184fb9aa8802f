package session

import (
	"math"
	"time"
)

// clock is the site clock, in milliseconds. It advances while at least one gateway is running. System clocks
// are not used, because many sites have no time service and a session must not expire just because a clock
// was adjusted. Each table entry carries the time of the gateway that wrote it, and the other gateways
// advance to the latest time that they have read.
type clock struct {
	start    time.Time
	ahead    uint64    // added to the time since start
	jumpedAt time.Time // when it last turned out to be more than maxLag behind
}

// maxLag is more than gateways' clocks differ while the table works.
const maxLag = time.Second

// never is later than any other time.
const never = math.MaxUint64

func (c *clock) now() uint64 { return c.ahead + ms(time.Since(c.start)) }

// observe advances the clock to a time seen from another gateway or an earlier process.
func (c *clock) observe(t uint64) {
	lag := t - min(t, c.now())
	c.ahead += lag
	if lag > ms(maxLag) {
		c.jumpedAt = time.Now()
	}
}

func ms(d time.Duration) uint64 { return uint64(d / time.Millisecond) }

// expiresAt returns when an offline client's session expires.
func (d *Durable) expiresAt(e *entry) uint64 {
	switch {
	case e.Expiry != Forever:
		return e.EndedAt + uint64(e.Expiry)*1000
	case d.c.Expiry > 0:
		return e.EndedAt + ms(d.c.Expiry)
	}
	return never
}

// dueAt returns when an offline client's session expires or its will must be published, whichever comes
// first.
func (d *Durable) dueAt(e *entry) uint64 {
	switch {
	case e.Will == nil:
		return d.expiresAt(e)
	case e.State == nil:
		return e.EndedAt + e.WillDelay
	}
	return min(d.expiresAt(e), e.EndedAt+e.WillDelay)
}

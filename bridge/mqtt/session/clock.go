package session

import (
	"math"
	"time"
)

// clock is the clock of a site, in milliseconds. It runs while at least one gateway runs. The
// system clocks are not used, since many sites have no time service, and a session must not end
// because a clock was set. Each entry in the table has the time of the gateway that wrote it. The
// other gateways continue from the latest time that they have read.
type clock struct {
	start time.Time
	ahead uint64 // added to the time since start
}

// never is later than all times.
const never = math.MaxUint64

func (c *clock) now() uint64 { return c.ahead + ms(time.Since(c.start)) }

// observe sets the clock forward to the time of another gateway, or of an earlier process.
func (c *clock) observe(t uint64) {
	if now := c.now(); t > now {
		c.ahead += t - now
	}
}

func ms(d time.Duration) uint64 { return uint64(d / time.Millisecond) }

// expiresAt returns when the session of a client that is away ends.
func (d *Durable) expiresAt(e *entry) uint64 {
	switch {
	case e.Expiry != Forever:
		return e.EndedAt + uint64(e.Expiry)*1000
	case d.c.Expiry > 0:
		return e.EndedAt + ms(d.c.Expiry)
	}
	return never
}

// dueAt returns when the session of a client that is away ends, or its will has to be published.
func (d *Durable) dueAt(e *entry) uint64 {
	switch {
	case e.Will == nil:
		return d.expiresAt(e)
	case e.State == nil:
		return e.EndedAt + e.WillDelay
	}
	return min(d.expiresAt(e), e.EndedAt+e.WillDelay)
}

package pace

import (
	"slices"
	"time"
)

// class is the state of a Class.
type class struct {
	Class
	weight      float64
	deficit     float64        // how far the token bucket is below zero, in bytes; negative if it holds tokens
	start       float64        // virtual time at which the next batch starts
	queue       []*Reservation // pending reservations, oldest first
	queuedBytes int64          // total bytes in queue
	sent        int64          // bytes granted
	recent      float64        // bytes granted, halved on each call to chargeRecent
	inFlight    int64          // bytes granted and awaiting a response
}

func (l *Limiter) class(c Class) *class {
	c.Backfill = c.Backfill || c.Lane == ReplayLane
	if k := l.classes[c]; k != nil {
		return k
	}
	if len(l.classes) >= MaxClasses {
		return l.classList[0]
	}
	k := &class{Class: c, weight: 1, start: l.virtual}
	if c.Backfill {
		k.weight = BackfillShare
	}
	l.classes[c] = k
	l.classList = append(l.classList, k)
	return k
}

func (c *class) push(p *Reservation) {
	c.queue = append(c.queue, p)
	c.queuedBytes += int64(p.bytes)
}

func (c *class) pop() *Reservation {
	p := c.queue[0]
	c.queue = slices.Delete(c.queue, 0, 1) // c.queue[1:] would make the next push allocate
	c.queuedBytes -= int64(p.bytes)
	return p
}

func (c *class) remove(p *Reservation) {
	if i := slices.Index(c.queue, p); i >= 0 {
		c.queue = slices.Delete(c.queue, i, i+1)
		c.queuedBytes -= int64(p.bytes)
	}
}

func (l *Limiter) anyQueued() bool {
	return slices.ContainsFunc(l.classList, func(c *class) bool { return len(c.queue) > 0 })
}

// next returns the class that may send next, or nil. If several are eligible, it picks the one with the
// earliest virtual start time, as in start-time fair queueing (Goyal, Vin and Cheng, 1996). Without a cap
// there are no deficits, and this ordering is all that divides the link.
func (l *Limiter) next() *class {
	var best *class
	for _, c := range l.classList {
		if len(c.queue) == 0 {
			continue
		}
		hasTokens := c.deficit < minDeficit || l.rate() == 0
		if !hasTokens || l.heldBack(c) {
			continue
		}
		if best == nil || c.start < best.start {
			best = c
		}
	}
	return best
}

// charge takes n bytes from the unused capacity first, and the remainder from the class's bucket.
func (l *Limiter) charge(c *class, n int) {
	l.virtual = max(l.virtual, c.start)
	c.start = l.virtual + float64(n)/c.weight
	if l.rate() == 0 {
		return
	}
	free := min(l.unused, float64(n))
	l.unused -= free
	c.deficit += float64(n) - free
}

// refill distributes the bytes that the cap has accrued since the last call among the buckets. The buckets
// are not rate.Limiters, because each one's rate depends on the others, and a batch of any size must be able
// to leave a deficit.
func (l *Limiter) refill(now time.Time) {
	elapsed := now.Sub(l.refilledAt)
	l.refilledAt = now
	rate := float64(l.rate()) // before the ramp's next step
	l.ramp.advance(now, l.cfg.BytesPerSecond)
	if l.rate() == 0 {
		for _, c := range l.classList {
			c.deficit = 0
		}
		l.unused = 0
		return
	}
	burst := rate * BurstTime.Seconds()
	budget := rate * elapsed.Seconds()
	// Each iteration refills all buckets by weight until one is full. The next one divides the remainder
	// among the others.
	for range MaxClasses {
		sum, least := l.demand(burst)
		if sum == 0 || budget < minDeficit {
			break
		}
		bytes := min(budget, least*sum)
		for _, c := range l.classList {
			if c.freeSpace(burst) > 0 {
				c.deficit -= bytes * c.weight / sum
			}
		}
		budget -= bytes
	}
	l.unused = min(l.unused+budget, burst)
}

// freeSpace returns how many more bytes the bucket can hold. While the class has batches queued, its bucket may
// hold up to burst bytes, so that it keeps its share even if the timer fires late.
func (c *class) freeSpace(burst float64) float64 {
	space := c.deficit
	if len(c.queue) > 0 {
		space += burst
	}
	if space < minDeficit {
		return 0
	}
	return space
}

// demand returns the total weight of the classes whose buckets are not full, and the smallest free capacity
// per unit of weight among them.
func (l *Limiter) demand(burst float64) (sum, least float64) {
	for _, c := range l.classList {
		if space := c.freeSpace(burst); space > 0 {
			if sum == 0 || space/c.weight < least {
				least = space / c.weight
			}
			sum += c.weight
		}
	}
	return sum, least
}

// untilRefilled returns how long it will take for the next class to clear its deficit if the shares don't
// change, or 0 if no class has a deficit.
func (l *Limiter) untilRefilled() time.Duration {
	rate := float64(l.rate())
	if rate == 0 {
		return 0
	}
	_, least := l.demand(0)
	sum, _ := l.demand(rate * BurstTime.Seconds()) // refill divides the cap among these
	return time.Duration(min(least*sum/rate, recheckInterval.Seconds()) * float64(time.Second))
}

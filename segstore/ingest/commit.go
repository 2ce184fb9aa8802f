package ingest

import (
	"math"
	"time"
)

// seal is the sealer goroutine. It builds and submits groups as they become due, until the collector is
// stopped.
func (c *collector) seal() {
	defer c.acc.wg.Done()
	defer close(c.sealed)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		g, wait, stop := c.due()
		switch {
		case g != nil:
			c.submit(g)
		case stop:
			return
		default:
			select {
			case <-c.wake:
			case <-after(timer, wait):
			}
		}
	}
}

// idleWait means to wait indefinitely for a signal.
const idleWait = time.Duration(math.MaxInt64)

// after arms timer and returns its channel. For idleWait it returns nil, which avoids arming a timer for
// every commit.
func after(timer *time.Timer, wait time.Duration) <-chan time.Time {
	if wait == idleWait {
		return nil
	}
	timer.Reset(wait)
	return timer.C
}

// due returns the group to build now or, if none is due, the time until the next check. stop is true once the
// collector is stopped and all groups have finished.
func (c *collector) due() (g *group, wait time.Duration, stop bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	idle := c.resumeDue()
	if len(c.queued) == 0 {
		return nil, idle, c.stopped && c.outstanding == 0
	}
	now := time.Now()
	enough := c.bytes >= c.acc.cfg.CommitBytes
	mayOverlap := enough || c.interruptsGathering(now)
	isHurried := c.stopped || c.acc.stoppedWaiting.Load() || c.sharing.isJoining
	switch {
	case c.outstanding >= maxOutstanding, c.outstanding > 0 && !mayOverlap:
		return nil, idleWait, false // endGroup wakes the sealer
	case !enough && !isHurried:
		if wait = max(c.deadline.Sub(now), c.sharing.until.Sub(now), c.delay.Wait(c.records, now)); wait > 0 {
			return nil, min(wait, idle), false
		}
	}
	c.lastCommit = now
	return c.collect(now), 0, false
}

// collect moves up to maxGroupBatches queued batches into a group, in order. c.mu must be held.
func (c *collector) collect(now time.Time) *group {
	var g *group
	if n := len(c.freeGroups); n > 0 {
		g = c.freeGroups[n-1]
		c.freeGroups = c.freeGroups[:n-1]
	} else {
		g = &group{}
	}
	n := min(len(c.queued), maxGroupBatches)
	g.batches = append(g.batches[:0], c.queued[:n]...)
	c.queued = append(c.queued[:0], c.queued[n:]...)
	g.records = 0
	g.isShared = c.sharing.isWaiting()
	c.planSiteCommit(g, now)
	c.sharing.reset()
	for _, b := range g.batches {
		c.bytes -= b.bytes
		g.records += len(b.waiters)
		if b.partition.open == b {
			b.partition.open = nil
		}
	}
	c.records -= g.records
	c.outstanding++
	return g
}

// notifySpace wakes the appends that are waiting for buffer space. c.mu must be held.
func (c *collector) notifySpace() {
	if c.blocked > 0 {
		close(c.spaceFreed)
		c.spaceFreed = make(chan struct{})
	}
}

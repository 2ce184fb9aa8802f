package ingest

import (
	"errors"
	"time"

	"cistern/gossip/retry"
	"cistern/segstore"
)

// seal builds groups when they are due and submits them, until the collector is stopped.
func (c *collector) seal() {
	defer c.acc.wg.Done()
	defer close(c.done)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		g, wait, stop := c.due()
		switch {
		case g != nil:
			if c.acc.cfg.Journal != nil {
				c.submit(g)
				continue
			}
			c.build(g)
			g.submitted = time.Now()
			c.acc.cfg.Store.Submit(&g.Group)
		case stop:
			return
		default:
			timer.Reset(wait)
			select {
			case <-c.wake:
			case <-timer.C:
			}
		}
	}
}

// idleWait is how long the sealer sleeps if no record waits. Append wakes it.
const idleWait = time.Hour

// due returns the group to build now. If none is due, it returns the time until the next check. stop is
// true if the collector is stopped and all groups are finished.
func (c *collector) due() (g *group, wait time.Duration, stop bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	idle := c.resumeDue()
	if len(c.waiting) == 0 {
		return nil, idle, c.stopped && c.outstanding == 0
	}
	enough := c.bytes >= c.commitBytes
	switch {
	case c.outstanding >= outstandingMax, c.outstanding > 0 && !enough:
		return nil, idleWait, false // the finisher wakes the sealer
	case !enough && !c.stopped:
		now := time.Now()
		if wait = max(c.deadline.Sub(now), c.delay.Wait(c.records, now)); wait > 0 {
			return nil, min(wait, idle), false
		}
	}
	return c.collect(), 0, false
}

// collect moves waiting batches into a group, in order, up to its limit. mu is held.
func (c *collector) collect() *group {
	var g *group
	if n := len(c.freeGroups); n > 0 {
		g, c.freeGroups = c.freeGroups[n-1], c.freeGroups[:n-1]
	} else {
		g = &group{}
		g.Done = func(*segstore.Group) { c.done <- g }
	}
	n := min(len(c.waiting), groupBatchesMax)
	g.batches = append(g.batches[:0], c.waiting[:n]...)
	c.waiting = append(c.waiting[:0], c.waiting[n:]...)
	g.bytes, g.records = 0, 0
	for _, b := range g.batches {
		g.bytes += b.bytes
		g.records += len(b.waiters)
		if b.partition.open == b {
			b.partition.open = nil
		}
	}
	c.bytes -= g.bytes
	c.records -= g.records
	c.outstanding++
	return g
}

// build compresses the batches of a group. If one can't be built, only its own records fail.
func (c *collector) build(g *group) {
	g.Entries = g.Entries[:0]
	for _, b := range g.batches {
		var err error
		if b.data, err = b.builder.AppendTo(b.data[:0], b.producer); err != nil {
			c.acc.cfg.Logger.Error("batch can't be built", "partition", b.partition.id, "error", err)
			b.data = b.data[:0]
		}
		g.Entries = append(g.Entries, segstore.Entry{Log: b.partition.log, Batch: b.data})
	}
}

// finish answers the groups that the journal has written, in order.
func (c *collector) finish() {
	defer c.acc.wg.Done()
	for g := range c.done {
		took := time.Since(g.submitted)
		for i, b := range g.batches {
			c.complete(b, &g.Entries[i])
		}
		c.flush()
		c.releaseGroup(g, took)
	}
}

func (c *collector) complete(b *waitingBatch, e *segstore.Entry) {
	err := cause(e.Err)
	for i, w := range b.waiters {
		if w.c != nil && w.c.Complete(w.seq, e.BaseOffset+int64(i), err) {
			c.flushes = append(c.flushes, w.c)
		}
	}
	if err != nil && !errors.Is(err, ErrFull) {
		c.acc.cfg.Logger.Error("records not stored", "partition", b.partition.id, "records", len(b.waiters), "error", err)
	}
}

// releaseGroup releases the memory of an answered group, and wakes appends that wait for room.
func (c *collector) releaseGroup(g *group, took time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.delay.Ended(g.records+c.records, took, time.Now())
	c.held -= g.bytes
	for _, b := range g.batches {
		c.release(b)
	}
	c.retire(g)
	c.notifyRoom()
	retry.Wake(c.wake)
}

// retire removes a group from the unfinished ones, and keeps its memory for another. mu is held.
func (c *collector) retire(g *group) {
	c.outstanding--
	clear(g.batches)
	clear(g.Entries)
	if len(c.freeGroups) < outstandingMax {
		c.freeGroups = append(c.freeGroups, g)
	}
}

// notifyRoom wakes the appends that wait for room. mu is held.
func (c *collector) notifyRoom() {
	if c.blocked > 0 {
		close(c.room)
		c.room = make(chan struct{})
	}
}

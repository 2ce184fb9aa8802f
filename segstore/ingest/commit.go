package ingest

import (
	"errors"
	"time"

	"cistern/gossip/retry"
	"cistern/segstore"
)

// seal builds groups when they are due and submits them, until the collector is stopped.
func (u *collector) seal() {
	defer u.acc.wg.Done()
	defer close(u.done)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		g, wait, stop := u.due()
		switch {
		case g != nil:
			if u.acc.cfg.Journal != nil {
				u.submit(g)
				continue
			}
			u.build(g)
			g.submitted = time.Now()
			u.acc.cfg.Store.Submit(&g.Group)
		case stop:
			return
		default:
			timer.Reset(wait)
			select {
			case <-u.wake:
			case <-timer.C:
			}
		}
	}
}

// idleWait is how long the sealer sleeps if no record waits. Append wakes it.
const idleWait = time.Hour

// due returns the group to build now. If none is due, it returns the time until the next check. stop is
// true if the collector is stopped and all groups are finished.
func (u *collector) due() (g *group, wait time.Duration, stop bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	idle := u.resumeDue()
	if len(u.waiting) == 0 {
		return nil, idle, u.stopped && u.outstanding == 0
	}
	enough := u.bytes >= u.commitBytes
	switch {
	case u.outstanding >= outstandingMax, u.outstanding > 0 && !enough:
		return nil, idleWait, false // the finisher wakes the sealer
	case !enough && !u.stopped:
		now := time.Now()
		if wait = max(u.deadline.Sub(now), u.delay.Wait(u.records, now)); wait > 0 {
			return nil, min(wait, idle), false
		}
	}
	return u.collect(), 0, false
}

// collect moves waiting batches into a group, in order, up to its limit. mu is held.
func (u *collector) collect() *group {
	var g *group
	if n := len(u.freeGroups); n > 0 {
		g, u.freeGroups = u.freeGroups[n-1], u.freeGroups[:n-1]
	} else {
		g = &group{}
		g.Done = func(*segstore.Group) { u.done <- g }
	}
	n := min(len(u.waiting), groupBatchesMax)
	g.batches = append(g.batches[:0], u.waiting[:n]...)
	u.waiting = append(u.waiting[:0], u.waiting[n:]...)
	g.bytes, g.records = 0, 0
	for _, b := range g.batches {
		g.bytes += b.bytes
		g.records += len(b.waiters)
		if b.partition.open == b {
			b.partition.open = nil
		}
	}
	u.bytes -= g.bytes
	u.records -= g.records
	u.outstanding++
	return g
}

// build compresses the batches of a group. If one can't be built, only its own records fail.
func (u *collector) build(g *group) {
	g.Entries = g.Entries[:0]
	for _, b := range g.batches {
		var err error
		if b.data, err = b.builder.AppendTo(b.data[:0], b.producer); err != nil {
			u.acc.cfg.Logger.Error("batch can't be built", "partition", b.partition.id, "error", err)
			b.data = b.data[:0]
		}
		g.Entries = append(g.Entries, segstore.Entry{Log: b.partition.log, Batch: b.data})
	}
}

// finish answers the groups that the journal has written, in order.
func (u *collector) finish() {
	defer u.acc.wg.Done()
	for g := range u.done {
		took := time.Since(g.submitted)
		for i, b := range g.batches {
			u.complete(b, &g.Entries[i])
		}
		u.flush()
		u.releaseGroup(g, took)
	}
}

func (u *collector) complete(b *waitingBatch, e *segstore.Entry) {
	err := cause(e.Err)
	for i, w := range b.waiters {
		if w.c != nil && w.c.Complete(w.seq, e.BaseOffset+int64(i), err) {
			u.flushes = append(u.flushes, w.c)
		}
	}
	if err != nil && !errors.Is(err, ErrFull) {
		u.acc.cfg.Logger.Error("records not stored", "partition", b.partition.id, "records", len(b.waiters), "error", err)
	}
}

// releaseGroup releases the memory of an answered group, and wakes appends that wait for room.
func (u *collector) releaseGroup(g *group, took time.Duration) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.delay.Ended(g.records+u.records, took, time.Now())
	u.held -= g.bytes
	for _, b := range g.batches {
		u.release(b)
	}
	u.retire(g)
	u.notifyRoom()
	retry.Wake(u.wake)
}

// retire removes a group from the unfinished ones, and keeps its memory for another. mu is held.
func (u *collector) retire(g *group) {
	u.outstanding--
	clear(g.batches)
	clear(g.Entries)
	if len(u.freeGroups) < outstandingMax {
		u.freeGroups = append(u.freeGroups, g)
	}
}

// notifyRoom wakes the appends that wait for room. mu is held.
func (u *collector) notifyRoom() {
	if u.blocked > 0 {
		close(u.room)
		u.room = make(chan struct{})
	}
}

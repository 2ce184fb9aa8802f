package fanout

import (
	"math"
	"slices"
	"time"

	"cistern/bridge/record"
	"cistern/segstore/replica"
)

// This file decides when a live message is offered, and finds out when its record will not come. Both follow from the
// fact that a gateway's records are in the log in the order of their numbers; see record.Live. All functions run on
// the live tail's goroutine, with the read lock on Fanout.mu unless they acquire it.

const (
	// stallTime is how long a message waits without any commit, before its partition counts as stalled. It may have no
	// leader for hours, and QoS 0 must keep working then.
	stallTime = 2 * time.Second
	// sweepInterval is how often time limits are checked while there are pending messages.
	sweepInterval = stallTime / 4
	// maxWaitingBytes limits the messages of a partition that wait for earlier records.
	maxWaitingBytes = 1 << 20
	// maxSpareEvents is the capacity up to which the buffer of a mailbox is reused.
	maxSpareEvents = 256
	// eventsPerFlush keeps a burst from overflowing the queues of subscribers that could otherwise keep up.
	eventsPerFlush = 256
)

// feed holds the messages of one origin in one partition. Its numbers are those of the origin's records.
type feed struct {
	queue   []*Pending // those whose records are still to come, in order; some may have been removed from the list
	waiting []*Pending // those that have not been offered yet, in order
	// releaseAt is at most the lowest Pending.after in waiting.
	releaseAt uint64

	passed  uint64 // the records up to this number have been read, or will not be stored
	missed  uint64 // the last message that was dropped here; the others wait for its record
	hurried uint64 // see hurry

	// The origin's reports take effect when the tail has read as far. due stays until then, so that a tail that is always
	// slightly behind gets there too.
	due, latest record.Progress

	jumpedTo uint64 // the last record that a stall has let a message overtake
}

// offerLive handles the events in the mailbox, and offers the pending messages to newcomers.
func (t *tail) offerLive() {
	box := t.p.mailbox
	if !box.hasWork.Load() || !box.hasWork.Swap(false) { // the Load saves an atomic write per record
		return
	}
	events := t.f.arrivals.take(box, t.spareEvents)
	t.f.mu.RLock()
	t.replay()
	t.f.mu.RUnlock()
	for some := range slices.Chunk(events, eventsPerFlush) {
		t.handle(some)
		t.flush()
	}
	t.flush()
	clear(events)
	t.spareEvents = nil
	if cap(events) <= maxSpareEvents {
		t.spareEvents = events[:0]
	}
}

func (t *tail) handle(events []event) {
	t.f.mu.RLock()
	defer t.f.mu.RUnlock()
	feeds := t.p.pending.feeds
	for i := range events {
		e := &events[i]
		f := feeds[e.Origin]
		if f == nil {
			f = &feed{}
			feeds[e.Origin] = f
		}
		if e.isDisconnect {
			t.abandonAll(f)
			delete(feeds, e.Origin)
			continue
		}
		f.noteProgress(&e.Live)
		t.applyProgress(f)
		if e.Message != nil {
			f.missed = max(f.missed, e.missed)
			t.accept(f, &e.Live)
		}
	}
}

func (f *feed) noteProgress(l *record.Live) {
	if l.IsFull && l.Message == nil {
		for _, x := range f.queue {
			x.isFull = x.isFull || (f.latest.Completed < x.recordNumber && x.recordNumber <= l.Completed)
		}
	}
	f.latest = l.Progress
	if f.due.Completed <= f.passed {
		f.due = f.latest
	}
}

// applyProgress applies the reports that the tail has reached.
func (t *tail) applyProgress(f *feed) {
	for f.due.Completed > f.passed && f.due.End <= t.next.Load() {
		t.pass(f, f.due.Completed)
		f.due = f.latest
	}
}

// accept offers a message, or lets it wait for the records that it must not overtake.
func (t *tail) accept(f *feed, l *record.Live) {
	list := &t.p.pending
	x := list.newPending(l)
	x.after = max(l.After, f.missed)
	mustWait := x.after > f.passed && !t.mayJump(x)
	hasSpace := list.hasSpace(x) && (!mustWait || list.waitingBytes < maxWaitingBytes)
	if !hasSpace || list.read.mayHave(x, l) {
		f.missed = max(f.missed, x.recordNumber)
		t.drop(x)
		return
	}
	if x.hasRecord() {
		x.feed = f
		f.queue = append(f.queue, x)
		list.index(x)
	}
	if !mustWait {
		t.release(f, x)
		return
	}
	if len(f.waiting) == 0 || x.after < f.releaseAt {
		f.releaseAt = x.after
	}
	f.waiting = append(f.waiting, x)
	x.isWaiting = true
	list.waitingBytes += x.size
	t.hurry(f, x)
}

// hurry starts the commit that a waiting message needs because an earlier one was dropped here, which its origin does not know.
func (t *tail) hurry(f *feed, x *Pending) {
	if isPending := f.missed > f.latest.Completed; isPending && f.hurried <= f.latest.Completed {
		f.hurried = f.missed
		t.f.c.Interest.Add(x.topic)
		t.f.c.Interest.Remove(x.topic)
	}
}

// mayJump reports whether a message need not wait for earlier records. MQTT orders only messages of the same QoS.
func (t *tail) mayJump(x *Pending) bool { return t.isStalled && x.qos == 0 && !t.f.c.QueueQoS0 }

// drop removes a message that has not been offered.
func (t *tail) drop(x *Pending) {
	if !x.hasRecord() {
		t.f.c.Missed.Inc()
	}
	t.p.pending.remove(x)
}

// pass notes that an origin's records up to a number have been read, or will not be stored.
func (t *tail) pass(f *feed, number uint64) {
	if number <= f.passed {
		return
	}
	f.passed = number
	if len(f.waiting) > 0 && number >= max(f.releaseAt, f.missed) {
		t.releaseWaiting(f)
	}
	t.abandonUpTo(f, number)
	if f.due.Completed <= number {
		f.due = f.latest
	}
}

// releaseWaiting offers the messages that need not wait any longer.
func (t *tail) releaseWaiting(f *feed) {
	f.releaseAt = math.MaxUint64
	f.waiting = slices.DeleteFunc(f.waiting, func(x *Pending) bool {
		switch hasFailed := x.hasRecord() && x.recordNumber <= f.passed; {
		case x.isRemoved:
		case hasFailed && !x.isFull: // see abandonUpTo
		case max(x.after, f.missed) <= f.passed || t.mayJump(x):
			t.release(f, x)
		default:
			f.releaseAt = min(f.releaseAt, x.after)
			return false
		}
		return true
	})
}

// release offers a message.
func (t *tail) release(f *feed, x *Pending) {
	list := &t.p.pending
	list.endWait(x)
	if time.Since(x.sentAt) >= replica.LateAfter || list.read.hasNewer(x) {
		if !x.hasRecord() {
			t.drop(x)
			return
		}
		list.strip(x) // it may be outdated, so its subscribers wait for the record
	}
	if after := max(x.after, f.missed); after > f.passed {
		f.jumpedTo = max(f.jumpedTo, after)
		list.jumps.add(x)
	}
	t.offer(x)
}

// abandonUpTo stops expecting the records up to a number.
func (t *tail) abandonUpTo(f *feed, number uint64) {
	for len(f.queue) > 0 && (f.queue[0].recordNumber <= number || f.queue[0].isRemoved) {
		switch x := f.queue[0]; {
		case x.isRemoved:
		case x.isWaiting: // it may have been withdrawn as outdated
			t.drop(x)
		default:
			t.p.pending.abandon(x)
		}
		f.queue[0] = nil
		f.queue = f.queue[1:]
	}
}

// abandonAll stops expecting the records of an origin, which may have died.
func (t *tail) abandonAll(f *feed) {
	for _, x := range f.waiting {
		if !x.isRemoved {
			t.drop(x)
		}
	}
	t.abandonUpTo(f, math.MaxUint64)
}

// advanceLive is called after the tail has read records, which waiting messages and newcomers may have needed.
func (t *tail) advanceLive() {
	t.f.mu.RLock()
	defer t.f.mu.RUnlock()
	t.replay()
	for _, f := range t.p.pending.feeds {
		t.applyProgress(f)
	}
}

// sweep applies the time limits.
func (t *tail) sweep() {
	t.correctRetained()
	defer t.flush()
	t.f.mu.RLock()
	defer t.f.mu.RUnlock()
	list := &t.p.pending
	hasOverdue := false
	for _, f := range list.feeds {
		t.abandonUpTo(f, f.passed)
		f.waiting = slices.DeleteFunc(f.waiting, func(x *Pending) bool { return x.isRemoved })
		hasOverdue = hasOverdue || f.hasOverdue()
	}
	t.isStalled = hasOverdue && time.Since(t.readAt) >= stallTime
	isCaughtUp := !t.isStalled && t.next.Load() >= t.p.log.HighWatermark()
	if isCaughtUp && time.Since(list.jumps.at) >= replica.LateAfter { // any record that was overtaken is late by now
		list.jumps = jumps{}
	}
	list.expire(t.isStalled && !t.f.c.QueueQoS0)
	t.replay()
	if t.isStalled {
		for _, f := range list.feeds {
			t.releaseWaiting(f)
		}
	}
}

// hasOverdue reports whether a record has been expected for stallTime.
func (f *feed) hasOverdue() bool {
	isOverdue := func(all []*Pending) bool { return len(all) > 0 && time.Since(all[0].sentAt) >= stallTime }
	return f.jumpedTo > f.passed || isOverdue(f.queue) || isOverdue(f.waiting)
}

// dropLive frees the live messages when the tail stops.
func (t *tail) dropLive() {
	for _, e := range t.f.arrivals.take(t.p.mailbox, nil) {
		if e.Message != nil {
			t.f.c.Memory.Release(sizeOf(e.Message))
		}
	}
	t.p.pending.clear()
}

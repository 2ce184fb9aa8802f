package fanout

import (
	"math"
	"slices"
	"time"
)

// tailLimits holds the tuning parameters for tails. Tests use smaller values.
type tailLimits struct {
	readBytes   int   // bytes per Log.Read; a single batch may exceed it
	catchUps    int   // concurrent catch-up tails, across all partitions
	turnReads   int   // reads after which a catch-up tail stops if other readers are waiting
	joinRecords int64 // a reader may join a catch-up tail that is up to this many records behind it
}

var defaultTailLimits = tailLimits{readBytes: 64 << 10, catchUps: 8, turnReads: 64, joinRecords: 10_000}

const (
	// Reconnecting sessions that are far behind wait for each other so that they can read the log together.
	// The wait ends when no session has arrived for gatherQuiet, or after maxGatherDelay at the latest.
	gatherQuiet    = 200 * time.Millisecond
	maxGatherDelay = 3 * time.Second
)

// attach adds a reader that has no tail to the live tail, or queues it for a catch-up tail if it is behind.
// f.mu must be held.
func (f *Fanout) attach(pr *partitionReader) {
	p := pr.partition
	r := pr.reader
	if r.isSuspended() {
		return // resume attaches it later
	}
	if pr.refs == 0 {
		return // the reader has left the partition
	}
	if pr.isNewcomer {
		p.mailbox.signal() // it may have space now
	}
	if pr.waiting || pr.tail.Load() != nil {
		return // already queued or attached
	}
	behind := p.live.next.Load() - pr.next
	pr.returning = pr.returning && behind > f.limits.joinRecords
	if behind <= 0 {
		pr.tail.Store(p.live)
		p.live.joinLive(pr)
		return
	}
	pr.waiting = true
	p.behind = append(p.behind, pr)
	if pr.returning {
		f.gather(p)
	}
	f.enqueue(p)
}

// gather delays the catch-up tail so that more reconnecting sessions can join it. f.mu must be held.
func (f *Fanout) gather(p *partition) {
	now := time.Now()
	if p.gathering != nil {
		if now.Before(p.gatherEnd) {
			p.gathering.Reset(gatherQuiet)
		}
		return
	}
	p.gatherEnd = now.Add(maxGatherDelay - gatherQuiet)
	p.gathering = time.AfterFunc(gatherQuiet, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		p.gathering = nil
		f.enqueue(p)
	})
}

// enqueue queues a partition for a catch-up tail if it has a waiting reader that is not being delayed. f.mu
// must be held.
func (f *Fanout) enqueue(p *partition) {
	if p.queued || p.backoff != nil || p.oldest() == nil {
		return
	}
	p.queued = true
	f.queue = append(f.queue, p)
	if f.catchUps < f.limits.catchUps {
		f.catchUps++
		f.running.Go(f.catchUp)
	}
}

// oldest returns the reader that has waited longest for a catch-up tail, or nil if there is none. It ignores
// readers that are being delayed by gather. Fanout.mu must be held.
func (p *partition) oldest() *partitionReader {
	for _, pr := range p.behind {
		if !pr.returning || p.gathering == nil {
			return pr
		}
	}
	return nil
}

// catchUp runs catch-up tails one after another until no readers are waiting.
func (f *Fanout) catchUp() {
	for t := f.nextCatchUp(); t != nil; t = f.nextCatchUp() {
		var err error
		for t.keepReading(err) {
			err = t.readNext()
		}
	}
}

// nextCatchUp returns a catch-up tail for the partition that has waited longest, or nil if none is waiting.
func (f *Fanout) nextCatchUp() *tail {
	f.mu.Lock()
	defer f.mu.Unlock()
	for len(f.queue) > 0 {
		p := f.queue[0]
		f.queue = slices.Delete(f.queue, 0, 1)
		p.queued = false
		first := p.oldest()
		if first == nil || p.backoff != nil {
			continue
		}
		next := first.next // lowered below to include readers that are only slightly further behind
		for _, pr := range p.behind {
			if pr.next > first.next-f.limits.joinRecords {
				next = min(next, pr.next)
			}
		}
		t := &tail{f: f, p: p}
		t.next.Store(next)
		t.addWaitingReaders()
		f.enqueue(p)
		return t
	}
	f.catchUps--
	return nil
}

// addWaitingReaders adds the waiting readers near the catch-up tail's position to its members. Fanout.mu must be
// held.
func (t *tail) addWaitingReaders() {
	next := t.next.Load()
	t.p.behind = slices.DeleteFunc(t.p.behind, func(pr *partitionReader) bool {
		if pr.next < next || pr.next > next+t.f.limits.joinRecords {
			return false
		}
		pr.waiting = false
		pr.returning = false
		pr.tail.Store(t)
		t.members = append(t.members, pr)
		return true
	})
}

// skipToMembers is called after a member of a catch-up tail has rejected a record. It skips the records that
// none of the remaining members need, and returns false if no members remain.
func (t *tail) skipToMembers() bool {
	t.f.mu.RLock()
	defer t.f.mu.RUnlock()
	t.wasRejected = false
	next := int64(math.MaxInt64)
	for _, pr := range t.members {
		if pr.tail.Load() == t {
			next = min(next, pr.next)
		}
	}
	if next == math.MaxInt64 {
		return false
	}
	t.next.Store(max(t.next.Load(), next))
	return true
}

// keepReading reports whether a catch-up tail should keep reading. err is the result of its last read. If the
// tail stops, its members either join the live tail or queue for another catch-up tail.
func (t *tail) keepReading(err error) bool {
	f := t.f
	f.mu.Lock()
	defer f.mu.Unlock()
	t.members = slices.DeleteFunc(t.members, func(pr *partitionReader) bool { return pr.tail.Load() != t })
	isLive := t.next.Load() >= t.p.live.next.Load()
	turnOver := t.reads >= f.limits.turnReads && len(f.queue) > 0
	hasWork := len(t.members) > 0 && !isLive
	if hasWork && !turnOver && err == nil {
		t.addWaitingReaders()
		t.reads++
		return true
	}
	if err != nil && t.p.backoff == nil && !t.p.isClosed() {
		f.backOff(t.p)
	}
	for _, pr := range t.members {
		pr.next = pr.position()
		pr.tail.Store(nil)
		f.attach(pr)
	}
	return false
}

// backOff delays the next catch-up tail of an unavailable partition. f.mu must be held.
func (f *Fanout) backOff(p *partition) {
	p.backoff = time.AfterFunc(maxBackoff, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		p.backoff = nil
		f.enqueue(p)
	})
}

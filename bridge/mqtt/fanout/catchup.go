package fanout

import (
	"math"
	"slices"
	"time"
)

// tailLimits are the limits of tails. Tests use smaller ones.
type tailLimits struct {
	readBytes   int   // size of a Log.Read; one batch may be larger
	catchUps    int   // catch-up tails of all partitions that run at a time
	turnReads   int   // reads after which a catch-up tail ends if other readers wait for one
	joinRecords int64 // a reader may join a catch-up tail that is behind it by this number of records
}

var defaultTailLimits = tailLimits{readBytes: 64 << 10, catchUps: 8, turnReads: 64, joinRecords: 10_000}

const (
	// Sessions that come back, and are far behind, wait for each other, to read the log together.
	// The wait ends when none has come for gatherQuiet, and after gatherMax at the latest.
	gatherQuiet = 200 * time.Millisecond
	gatherMax   = 3 * time.Second
)

// attach makes a reader without a tail a member of the live tail. If the reader is behind, it waits
// for a catch-up tail instead. mu is held.
func (f *Fanout) attach(pr *partitionReader) {
	p, r := pr.partition, pr.reader
	if r.holds > 0 || len(r.retained) > 0 || pr.users == 0 || pr.isWaiting || pr.tail.Load() != nil {
		return // a reader that is held, or gets retained messages, is attached later: see resume
	}
	behind := p.live.next.Load() - pr.next
	pr.isReturning = pr.isReturning && behind > f.limits.joinRecords
	if behind <= 0 {
		p.live.addMember(pr)
		return
	}
	pr.isWaiting = true
	p.behind = append(p.behind, pr)
	if pr.isReturning {
		f.gather(p)
	}
	f.enqueue(p)
}

// gather delays the catch-up tail for sessions that come back. mu is held.
func (f *Fanout) gather(p *partition) {
	now := time.Now()
	if p.gathering != nil {
		if now.Before(p.gatherEnd) {
			p.gathering.Reset(gatherQuiet)
		}
		return
	}
	p.gatherEnd = now.Add(gatherMax - gatherQuiet)
	p.gathering = time.AfterFunc(gatherQuiet, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		p.gathering = nil
		f.enqueue(p)
	})
}

// enqueue queues a partition for a catch-up tail if a reader waits for one, and is not delayed. mu
// is held.
func (f *Fanout) enqueue(p *partition) {
	if p.isQueued || p.pause != nil || p.oldest() == nil {
		return
	}
	p.isQueued = true
	f.queue = append(f.queue, p)
	if f.catchUps < f.limits.catchUps {
		f.catchUps++
		f.running.Go(f.catchUp)
	}
}

// oldest returns the reader that has waited longest for a catch-up tail. It ignores the readers
// that gather delays, and returns nil if there are no others. mu is held.
func (p *partition) oldest() *partitionReader {
	for _, pr := range p.behind {
		if !pr.isReturning || p.gathering == nil {
			return pr
		}
	}
	return nil
}

// catchUp runs one catch-up tail after the other while readers wait.
func (f *Fanout) catchUp() {
	for t := f.nextCatchUp(); t != nil; t = f.nextCatchUp() {
		var err error
		for t.continues(err) {
			err = t.readNext()
		}
	}
}

// nextCatchUp returns a catch-up tail for the partition that has waited longest, or nil if none
// waits.
func (f *Fanout) nextCatchUp() *tail {
	f.mu.Lock()
	defer f.mu.Unlock()
	for len(f.queue) > 0 {
		p := f.queue[0]
		f.queue = slices.Delete(f.queue, 0, 1)
		p.isQueued = false
		first := p.oldest()
		if first == nil || p.pause != nil {
			continue
		}
		next := first.next // or the position of a reader that is only a little behind the first one
		for _, pr := range p.behind {
			if pr.next > first.next-f.limits.joinRecords {
				next = min(next, pr.next)
			}
		}
		t := &tail{f: f, p: p}
		t.next.Store(next)
		t.takeWaiting()
		f.enqueue(p)
		return t
	}
	f.catchUps--
	return nil
}

// takeWaiting adds the waiting readers with a similar position to the members of a catch-up tail.
// mu is held.
func (t *tail) takeWaiting() {
	next := t.next.Load()
	t.p.behind = slices.DeleteFunc(t.p.behind, func(pr *partitionReader) bool {
		if pr.next < next || pr.next > next+t.f.limits.joinRecords {
			return false
		}
		pr.isWaiting, pr.isReturning = false, false
		pr.tail.Store(t)
		t.members = append(t.members, pr)
		return true
	})
}

// skipToMembers is called after a member of a catch-up tail has refused a record. It skips the
// records that no other member needs, and returns false if there is no other member.
func (t *tail) skipToMembers() bool {
	t.f.mu.RLock()
	defer t.f.mu.RUnlock()
	t.wasRefused = false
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

// continues reports whether a catch-up tail has to read more. err is the error of its last read. If
// the tail ends, its members join the live tail, or wait for another catch-up tail.
func (t *tail) continues(err error) bool {
	f := t.f
	f.mu.Lock()
	defer f.mu.Unlock()
	t.members = slices.DeleteFunc(t.members, func(pr *partitionReader) bool { return pr.tail.Load() != t })
	isLive := t.next.Load() >= t.p.live.next.Load()
	isOver := t.reads >= f.limits.turnReads && len(f.queue) > 0
	if len(t.members) > 0 && !isLive && !isOver && err == nil {
		t.takeWaiting()
		t.reads++
		return true
	}
	if err != nil && t.p.pause == nil && !t.p.isClosed() {
		f.pause(t.p)
	}
	for _, pr := range t.members {
		pr.next = pr.position()
		pr.tail.Store(nil)
		f.attach(pr)
	}
	return false
}

// pause delays the next catch-up tail of a partition that can't be read now. mu is held.
func (f *Fanout) pause(p *partition) {
	p.pause = time.AfterFunc(pauseMax, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		p.pause = nil
		f.enqueue(p)
	})
}

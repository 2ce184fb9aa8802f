package fanout

import (
	"slices"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// partition is the state of a partition that has readers. Its tails are the goroutines that read the log.
type partition struct {
	id      metadata.PartitionID
	log     Log
	readers int // number of readers
	live    *tail
	mailbox *mailbox
	pending pendingList
	done    chan struct{} // closed when the last reader has left

	behind    []*partitionReader // readers waiting for a catch-up tail, longest-waiting first
	queued    bool               // in Fanout.queue
	gathering *time.Timer        // see gather; nil unless a catch-up tail is being delayed
	gatherEnd time.Time          // deadline for extending that delay
	backoff   *time.Timer        // backoff before the next attempt to read the log; nil if it is readable

	waiters     []offsetWaiter
	isVerifying bool // see deliverWhenVerified
}

// offsetWaiter is a subscription that is waiting for the live tail to reach an offset, at which point all
// retained messages below that offset are indexed.
type offsetWaiter struct {
	sub    *subscription
	offset int64
	done   chan struct{} // closed when the offset is reached; if nil, deliverLate is called instead
	since  time.Time     // when it began to wait; set while offset is unverified
}

// open returns the state of a partition, and starts its live tail if it has no readers yet. f.mu must be
// held.
func (f *Fanout) open(id metadata.PartitionID, log Log) *partition {
	if p := f.partitions[id]; p != nil {
		return p
	}
	p := &partition{id: id, log: log, done: make(chan struct{}), mailbox: f.arrivals.open(id), pending: newPendingList(f, id)}
	next := log.HighWatermark()
	if f.c.Retained != nil {
		next = min(next, max(f.c.Retained.From(id), log.StartOffset()))
	}
	p.live = &tail{f: f, p: p}
	p.live.next.Store(next)
	p.pending.read.forgotten = recentRecord{offset: next - 1, readAt: time.Now()}
	f.partitions[id] = p
	f.running.Go(p.live.runLive)
	return p
}

// close stops the tails of a partition that has no more readers. f.mu must be held.
func (f *Fanout) close(p *partition) {
	delete(f.partitions, p.id)
	close(p.done)
	f.arrivals.close(p.id)
	for _, t := range []*time.Timer{p.gathering, p.backoff} {
		if t != nil {
			t.Stop()
		}
	}
}

func (p *partition) isClosed() bool {
	return chans.IsReady(p.done)
}

// whenReached returns a channel that is closed when the live tail reaches offset. Fanout.mu must be held.
func (p *partition) whenReached(sub *subscription, offset int64) <-chan struct{} {
	done := make(chan struct{})
	if p.live.next.Load() >= offset {
		close(done)
	} else {
		p.waiters = append(p.waiters, offsetWaiter{sub: sub, offset: offset, done: done})
	}
	return done
}

// wakeWaiters wakes the waiters whose offsets the live tail has reached.
func (t *tail) wakeWaiters() {
	t.f.mu.RLock()
	n := len(t.p.waiters)
	t.f.mu.RUnlock()
	if n == 0 {
		return
	}
	t.f.mu.Lock()
	defer t.f.mu.Unlock()
	t.p.waiters = slices.DeleteFunc(t.p.waiters, func(w offsetWaiter) bool {
		switch {
		case t.next.Load() < w.offset:
			return false
		case w.done != nil:
			close(w.done)
		default:
			t.f.running.Go(func() { w.sub.deliverLate(t.p) })
		}
		return true
	})
}

// removeWaiter stops a subscription from waiting for an offset. Fanout.mu must be held.
func (p *partition) removeWaiter(sub *subscription) {
	p.waiters = slices.DeleteFunc(p.waiters, func(w offsetWaiter) bool { return w.sub == sub })
}

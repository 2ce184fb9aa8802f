package forward

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// route owns the queue of one partition and carries out its effects.
type route struct {
	f  *Forwarder
	id metadata.PartitionID

	mu     sync.Mutex
	q      *Queue
	closed bool

	// From the most recent metadata.
	leader         metadata.NodeID
	leaderEpoch    int32
	partitionEpoch int32

	wakeAt   time.Time   // the queue's Effects.Wake
	timer    *time.Timer // calls wake
	timerEnd time.Time   // when the timer fires; zero if it is not running

	cancelCheck context.CancelFunc // of the last check
	ackedEnd    atomic.Int64       // the offset after the last acknowledged batch, or -1

	unproven int64 // the value of Counts.Unproven that was last logged
}

// addRoute creates a route. Forwarder.mu must be held.
func (f *Forwarder) addRoute(id metadata.PartitionID) *route {
	r := &route{f: f, id: id, cancelCheck: func() {}}
	r.ackedEnd.Store(-1)
	if s := f.cfg.Leader.Image().Partition(id); s != nil {
		r.leader = s.Leader
		r.leaderEpoch = s.LeaderEpoch
		r.partitionEpoch = s.PartitionEpoch
	}
	r.q = NewQueue(id, replica.NewGatewayID)
	r.timer = time.AfterFunc(time.Hour, r.wake)
	r.timer.Stop()
	f.routes[id] = r
	return r
}

// submit queues a batch. release may be nil; see Item.
func (r *route) submit(b *ingest.Batch, release func(error)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	it := &Item{Data: b.Data, Records: int32(b.Records), Acks: b.Acks, Deferred: b.Deferred, Delay: b.Delay, Owner: b, Offset: -1, release: release}
	if at, ok := b.CheckedAt(); ok {
		it.Review = b.Review
		it.CheckedAt = at
	}
	if r.closed || r.f.stopped.Load() {
		it.Err = ingest.ErrUnavailable
		r.complete(it)
		return
	}
	r.apply(r.q.Submit(r.now(), it))
}

// now returns the time of an event, and tells the queue of any lapse before it. r.mu must be held.
func (r *route) now() time.Time {
	lapse, _ := r.f.cfg.Leader.LastLapse()
	r.q.Lapsed(lapse)
	return time.Now()
}

// setMetadata passes a change in the partition's metadata to the queue.
func (r *route) setMetadata(image *metadata.Image) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := image.Partition(r.id)
	if r.closed || s == nil || s.Leader == metadata.NoNode {
		return
	}
	if s.LeaderEpoch == r.leaderEpoch && s.PartitionEpoch == r.partitionEpoch {
		return // nothing has changed
	}
	hasNewLeader := s.LeaderEpoch != r.leaderEpoch
	if hasNewLeader {
		r.cancelCheck() // it may be waiting for the previous one
		if image.Members[r.leader].Fenced {
			r.q.LeaderFailed()
		}
	}
	r.leader = s.Leader
	r.leaderEpoch = s.LeaderEpoch
	r.partitionEpoch = s.PartitionEpoch
	r.apply(r.q.Changed(r.now(), hasNewLeader))
}

// apply carries out effects. r.mu must be held, which keeps completions and attempts in order.
func (r *route) apply(e *Effects) {
	for _, it := range e.Completed {
		r.complete(it)
	}
	for _, a := range e.Send {
		a.Done = func(*replica.Append) {
			r.handle(func(now time.Time) *Effects { return r.q.Responded(now, a, a.BaseOffset, a.Err) })
		}
		r.f.sendQueue.add(&a.Append)
	}
	if e.Check != nil {
		r.runCheck(e.Check)
	}
	r.wakeAt = e.Wake
	r.setTimer()
	if unproven := r.q.Counts().Unproven; unproven > r.unproven {
		r.unproven = unproven
		r.f.log.Warn("forward: records were withdrawn or rejected, or the leader has forgotten the producer id and may store a batch twice", "partition", r.id)
	}
}

// setTimer arms the timer for wakeAt. If it is already due to fire earlier, it is left as is, and wake rearms
// it.
func (r *route) setTimer() {
	if !r.wakeAt.IsZero() && (r.timerEnd.IsZero() || r.wakeAt.Before(r.timerEnd)) {
		r.timerEnd = r.wakeAt
		r.timer.Reset(time.Until(r.wakeAt))
	}
}

// wake is called by the timer.
func (r *route) wake() {
	r.mu.Lock()
	r.timerEnd = time.Time{}
	if now := r.now(); r.closed || r.wakeAt.IsZero() || r.wakeAt.After(now) {
		r.setTimer()
	} else {
		r.apply(r.q.Tick(now))
	}
	r.mu.Unlock()
	r.f.sendQueue.flush()
}

// handle passes the result of an attempt or a check to the queue.
func (r *route) handle(event func(now time.Time) *Effects) {
	r.mu.Lock()
	if !r.closed {
		now := r.now()
		effects := event(now)
		r.releaseClients(now)
		r.apply(effects)
	}
	r.mu.Unlock()
	r.f.sendQueue.flush()
}

// complete completes the ingest batch that owns an item.
func (r *route) complete(it *Item) {
	b := it.Owner.(*ingest.Batch)
	if it.Offset >= 0 {
		r.ackedEnd.Store(it.Offset + int64(it.Records))
	}
	if it.InFlight() {
		b.Data = nil // an attempt may still be reading the bytes
	}
	finish(b, it.Offset, it.Err)
}

// close fails the remaining batches.
func (r *route) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	r.cancelCheck()
	r.wakeAt = time.Time{}
	r.timer.Stop()
	for _, it := range r.q.pending() {
		it.Offset = -1
		it.Err = ingest.ErrUnavailable
		r.complete(it)
	}
}

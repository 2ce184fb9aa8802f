package forward

import (
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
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
	log    *segstore.Log // the parked log; nil until it is created

	inheritedEnd int64 // end offset of the parked log at startup; see Inherited
	inheritedAt  int64

	// From the most recent metadata.
	leaderEpoch    int32
	partitionEpoch int32

	wakeAt   time.Time   // the queue's Effects.Wake
	timer    *time.Timer // calls wake
	timerEnd time.Time   // when the timer fires; zero if it is not running
	readFrom int64       // offset of the next read of the parked log
	reading  bool        // the route is active or waiting in Forwarder.readers

	// As of the last call to logChanges.
	lastCounts Counts
	hadParked  bool // batches were parked
}

// addRoute creates a route. Forwarder.mu must be held.
func (f *Forwarder) addRoute(id metadata.PartitionID) *route {
	r := &route{f: f, id: id}
	if s := f.cfg.Image().Partition(id); s != nil {
		r.leaderEpoch, r.partitionEpoch = s.LeaderEpoch, s.PartitionEpoch
	}
	var pos, end int64
	var remap Remap
	if r.log = f.cfg.Store.Log(parkedID(id)); r.log != nil {
		pos, remap = loadPosition(f.cfg.Store.State(), r.log)
		end = r.log.EndOffset()
		r.log.Release(pos)
	}
	if r.hadParked = pos < end; r.hadParked {
		r.inheritedEnd, r.inheritedAt = end, lastTimestamp(r.log)
		f.log.Warn("forward: found batches parked by an earlier process", "partition", id, "records", end-pos)
	}
	r.q = NewQueue(id, f.parkAfter, newProducerID, func(acks metadata.Acks) bool { return f.CanAckParked(id, acks) }, pos, end, remap, time.Now())
	r.timer = time.AfterFunc(time.Hour, r.wake)
	r.timer.Stop()
	f.routes[id] = r
	return r
}

// step passes an event to the queue and carries out the effects.
func (r *route) step(event func(*Queue, time.Time) *Effects) {
	r.mu.Lock()
	if !r.closed {
		r.apply(event(r.q, time.Now()))
	}
	r.mu.Unlock()
	r.f.sendQueue.flush()
}

// submit queues a batch. release may be nil; see Item.
func (r *route) submit(b *ingest.Batch, release func(error)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	it := &Item{Data: b.Data, Records: int32(b.Records), Acks: b.Acks, Owner: b, Withdraw: b.Withdraw, Offset: -1, release: release}
	if r.closed || r.f.stopped.Load() {
		it.Err = ingest.ErrUnavailable
		r.complete(it)
		return
	}
	r.apply(r.q.Submit(time.Now(), it))
}

func (r *route) checkWritable() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.q.CheckWritable(time.Now()); err != nil {
		return ingestError(err)
	}
	return nil
}

// setMetadata passes a change in the partition's metadata to the queue.
func (r *route) setMetadata(s *metadata.PartitionState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed || s == nil || s.Leader == metadata.NoNode {
		return
	}
	if s.LeaderEpoch == r.leaderEpoch && s.PartitionEpoch == r.partitionEpoch {
		return // nothing has changed
	}
	hasNewLeader := s.LeaderEpoch != r.leaderEpoch
	r.leaderEpoch, r.partitionEpoch = s.LeaderEpoch, s.PartitionEpoch
	r.apply(r.q.Changed(time.Now(), hasNewLeader))
}

// apply carries out effects. r.mu must be held, which keeps completions and attempts in order.
func (r *route) apply(e *Effects) {
	for _, it := range e.Completed {
		r.complete(it)
	}
	for _, a := range e.Send {
		a.Done = func(*replica.Append) { r.handleResponse(a) }
		r.f.sendQueue.add(&a.Append)
	}
	if items := e.Park; len(items) > 0 {
		r.f.jobs.add(func() { r.park(items) })
	}
	if e.Save {
		r.f.jobs.add(func() {
			err := r.syncPosition()
			r.step(func(q *Queue, now time.Time) *Effects { return q.Saved(now, err) })
		})
	}
	if e.Moved {
		r.storePosition()
	}
	if r.reading && (e.Read >= 0 || !r.q.Reading()) {
		r.reading = false
		r.f.readers.release()
	}
	if e.Read >= 0 {
		r.readFrom, r.reading = e.Read, true
		r.f.readers.request(r)
	}
	r.wakeAt = e.Wake
	r.setTimer()
	r.logChanges()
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
	if now := time.Now(); r.closed || r.wakeAt.IsZero() || r.wakeAt.After(now) {
		r.setTimer()
	} else {
		r.apply(r.q.Tick(now))
	}
	r.mu.Unlock()
	r.f.sendQueue.flush()
}

// handleResponse passes the leader's response for an attempt to the queue.
func (r *route) handleResponse(a *Attempt) {
	r.step(func(q *Queue, now time.Time) *Effects {
		effects := q.Responded(now, a, a.BaseOffset, a.Err)
		r.releaseClients(now)
		return effects
	})
}

// complete completes the ingest batch that owns an item.
func (r *route) complete(it *Item) {
	b := it.Owner.(*ingest.Batch)
	if it.InFlight() {
		b.Data = nil // an attempt may still be reading the bytes
	}
	finish(b, it.Offset, it.Err)
}

// logChanges logs when parking starts and stops, and when records are lost.
func (r *route) logChanges() {
	pos, end := r.q.Position()
	c := r.q.Counts()
	log := r.f.log
	if c.Renewed > r.lastCounts.Renewed {
		log.Warn("forward: the leader has forgotten the producer id, or records were withdrawn; using a new id", "partition", r.id)
	}
	if c.Lost > r.lastCounts.Lost {
		log.Error("forward: the disk has lost parked records", "partition", r.id, "records", c.Lost-r.lastCounts.Lost)
	}
	if hasParked := pos < end; hasParked != r.hadParked {
		r.hadParked = hasParked
		if hasParked {
			log.Warn("forward: parking records because the leader did not respond in time", "partition", r.id, "reason", r.q.lastErr)
		} else {
			log.Info("forward: the leader has all parked records", "partition", r.id, "batches", c.HandedOff)
		}
	}
	r.lastCounts = c
}

// close fails the remaining batches.
func (r *route) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed, r.wakeAt = true, time.Time{}
	r.timer.Stop()
	for _, it := range r.q.pending() {
		it.Offset, it.Err = -1, ingest.ErrUnavailable
		it.Owner.(*ingest.Batch).Data = nil // the store may still be reading the bytes
		r.complete(it)
	}
}

package replica

import (
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

// Group commit limits.
const (
	maxRoundWait  = 20 * time.Millisecond  // measured from the start of a group commit; nothing waits for it longer than this
	minRoundDelay = 2 * time.Millisecond   // time for an ack to reach a device and for its next record to arrive
	roundBytes    = 16 << 10               // this much data justifies a commit of its own and does not wait
	roundsPause   = 100 * time.Millisecond // see noteFollowing
)

// rounds implements the leader's group commit for one lane. A group commit consists of a journal commit on
// the leader, a fetch, and a journal commit on each follower. It ends when all of its batches have completed.
//
// Batches that arrive during a group commit wait for it to end. This adds no latency, because the followers
// would not fetch them any sooner. They then wait briefly for the next batches from the gateways that have
// just been acknowledged. As a result all gateways share one group commit, instead of each paying for three
// flushes of its own.
type rounds struct {
	store *segstore.Store

	mu          sync.Mutex
	queued      []*leaderGroup
	bytes       int  // total size of the queued batches
	isUrgent    bool // one of the queued batches must not wait
	submitting  bool // a goroutine is in Store.Submit and will also submit, in order, the groups queued meanwhile
	timer       *time.Timer
	pausedUntil time.Time // see noteFollowing

	began      time.Time // start of the last group commit
	groups     int       // number of groups in it
	unanswered int       // number of its batches that have not completed
	delay      segstore.CommitDelay
	delayedAt  int // len(queued) when the delay started, or 0 if it has not started
}

func newRounds(store *segstore.Store) *rounds {
	r := &rounds{store: store, delay: segstore.CommitDelay{Min: minRoundDelay}}
	r.timer = time.AfterFunc(time.Hour, func() {
		r.mu.Lock()
		r.flush()
	})
	r.timer.Stop()
	return r
}

// submit passes a group to the journal, either immediately or as part of the next group commit.
func (r *rounds) submit(g *leaderGroup) {
	r.mu.Lock()
	r.queued = append(r.queued, g)
	r.isUrgent = r.isUrgent || time.Now().Before(r.pausedUntil)
	for _, a := range g.appends {
		r.bytes += len(a.Batch)
		r.isUrgent = r.isUrgent || bypassesGroupCommit(a) || r.bytes >= roundBytes
	}
	r.flush()
}

// bypassesGroupCommit reports whether a batch goes straight to the journal, because it does not wait for
// followers or has a commit delay of its own.
func bypassesGroupCommit(a *Append) bool { return a.Acks != metadata.AcksAll || a.Delay > 0 }

// noteFollowing is called when the lane writes records fetched from another leader. These commits keep a slow
// disk busy, so a batch that waited for a group commit would then have to wait for one of them as well. Group
// commit is therefore suspended for a while.
func (r *rounds) noteFollowing(flushTime time.Duration) {
	if flushTime > minRoundDelay {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.pausedUntil = time.Now().Add(roundsPause)
	}
}

// responded is called when a batch of the current group commit has completed.
func (r *rounds) responded() {
	r.mu.Lock()
	if r.unanswered--; r.unanswered > 0 {
		r.mu.Unlock()
		return
	}
	now := time.Now()
	r.delay.Ended(r.groups+len(r.queued), min(now.Sub(r.began), maxRoundWait), now)
	r.flush()
}

// flush submits the queued groups if they are due. It must be called with the mutex held, and releases it.
func (r *rounds) flush() {
	defer r.mu.Unlock()
	for len(r.queued) > 0 && !r.submitting {
		now := time.Now()
		if wait := r.wait(now); wait > 0 {
			r.timer.Reset(wait)
			return
		}
		g := r.take(now)
		r.submitting = true
		r.mu.Unlock() // a closed store calls Done synchronously
		r.store.Submit(&g.group)
		r.mu.Lock()
		r.submitting = false
	}
}

// wait returns how much longer the queued groups should wait.
func (r *rounds) wait(now time.Time) time.Duration {
	switch {
	case r.isUrgent:
		return 0
	case r.unanswered > 0:
		return r.began.Add(maxRoundWait).Sub(now)
	}
	wait := r.delay.Wait(len(r.queued), now)
	if wait > 0 && r.delayedAt == 0 {
		r.delayedAt = len(r.queued)
	}
	return wait
}

// take merges the queued groups into one and returns it. This starts a new group commit, unless the group is
// urgent or the previous group commit is overdue.
func (r *rounds) take(now time.Time) *leaderGroup {
	r.timer.Stop()
	g := r.queued[0]
	for _, more := range r.queued[1:] {
		g.merge(more)
	}
	g.group.Done = g.done
	if !r.isUrgent && r.unanswered == 0 {
		if r.delayedAt > 0 {
			r.delay.Waited(len(r.queued) - r.delayedAt)
		}
		r.began, r.groups, r.unanswered = now, len(r.queued), len(g.appends)
		for _, a := range g.appends {
			a.round = r
		}
	}
	clear(r.queued)
	r.queued, r.bytes, r.isUrgent, r.delayedAt = r.queued[:0], 0, false, 0
	return g
}

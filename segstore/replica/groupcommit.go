package replica

import (
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

// Limits of rounds.
const (
	maxRoundWait  = 20 * time.Millisecond  // from a round's start; after that nothing waits for it
	minRoundDelay = 2 * time.Millisecond   // for an answer to reach its device, and for the next record to come back
	roundBytes    = 16 << 10               // batches of this size are worth a commit of their own, and do not wait
	roundsPause   = 100 * time.Millisecond // see noteFollowing
)

// rounds is the leader's group commit for one lane. A round is a commit here, its fetch, and a commit at each follower. It
// ends when its batches are answered.
//
// Batches that arrive during a round wait for its end. That costs no time: the followers would not fetch them before. Then
// they wait for the next batches of the gateways that were just answered. So all gateways share a round, and each does
// not pay for three flushes of its own.
type rounds struct {
	store *segstore.Store

	mu          sync.Mutex
	queued      []*leaderGroup
	bytes       int  // of queued
	isUrgent    bool // a queued batch must not wait
	submitting  bool // a goroutine is in Store.Submit; it also submits the groups queued meanwhile, in order
	timer       *time.Timer
	pausedUntil time.Time // see noteFollowing

	began      time.Time // of the last round
	groups     int       // in the last round
	unanswered int       // batches of that round
	delay      segstore.CommitDelay
	delayedAt  int // length of queued when the delay began; 0: it has not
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

// submit passes a group to the journal, at once or with the next round.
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

// bypassesGroupCommit reports whether a batch goes to the journal at once: it does not wait for followers, or it has a
// commit delay of its own.
func bypassesGroupCommit(a *Append) bool { return a.Acks != metadata.AcksAll || a.Delay > 0 }

// noteFollowing is called when the lane writes records from another leader. A slow card is then busy with these commits,
// and a batch that waited for a round would wait for one of them too. So batches don't wait for a while.
func (r *rounds) noteFollowing(flushTime time.Duration) {
	if flushTime > minRoundDelay {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.pausedUntil = time.Now().Add(roundsPause)
	}
}

// responded is called for each batch of a round.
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

// flush submits the queued groups if they are due, and unlocks r.mu.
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
		r.mu.Unlock() // a closed store answers at once
		r.store.Submit(&g.group)
		r.mu.Lock()
		r.submitting = false
	}
}

// wait returns how long the queued groups wait.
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

// take makes one group of the queued ones. It begins a round unless it is urgent, or the last round is overdue.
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

package replica

import (
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

// Group commit limits.
const (
	maxGroupCommitWait  = 20 * time.Millisecond  // measured from the start of a group commit; nothing waits for it longer than this
	minGroupCommitDelay = 2 * time.Millisecond   // time for an ack to reach a device and for its next record to arrive
	groupCommitBytes    = 16 << 10               // this much data justifies a commit of its own and does not wait
	groupCommitPause    = 100 * time.Millisecond // see pauseIfSlow
)

// laneCommitter decides when a leader's batches go to the journal. Each lane has its own.
type laneCommitter interface {
	submit(g *leaderGroup)
	pauseIfSlow(flushTime time.Duration)
}

// groupCommitter implements the leader's group commit for one lane. A group commit consists of a journal commit on
// the leader, a fetch, and a journal commit on each follower. It ends when all of its batches have completed.
//
// Batches that arrive during a group commit wait for it to end. This adds no latency, because the followers
// would not fetch them any sooner. They then wait briefly for the next batches from the gateways that have
// just been acknowledged. As a result all gateways share one group commit, instead of each paying for three
// flushes of its own.
type groupCommitter struct {
	store *segstore.Store

	mu          sync.Mutex
	queued      []*leaderGroup
	bytes       int  // total size of the queued batches
	urgent      bool // one of the queued batches must not wait
	submitting  bool // a goroutine is in Store.Submit and will also submit, in order, the groups queued meanwhile
	timer       *time.Timer
	pausedUntil time.Time // see pauseIfSlow

	started   time.Time // start of the last group commit
	groups    int       // number of groups in it
	inFlight  int       // number of its batches that have not completed
	delay     segstore.CommitDelay
	delayedAt int // len(queued) when the delay started, or 0 if it has not started
}

func newGroupCommitter(store *segstore.Store) *groupCommitter {
	gc := &groupCommitter{store: store, delay: segstore.CommitDelay{Min: minGroupCommitDelay}}
	gc.timer = time.AfterFunc(time.Hour, func() {
		gc.mu.Lock()
		gc.flush()
	})
	gc.timer.Stop()
	return gc
}

// submit passes a group to the journal, either immediately or as part of the next group commit.
func (gc *groupCommitter) submit(g *leaderGroup) {
	gc.mu.Lock()
	gc.queued = append(gc.queued, g)
	gc.urgent = gc.urgent || time.Now().Before(gc.pausedUntil)
	for _, a := range g.appends {
		gc.bytes += len(a.Batch)
		gc.urgent = gc.urgent || bypassesGroupCommit(a) || gc.bytes >= groupCommitBytes
	}
	gc.flush()
}

// bypassesGroupCommit reports whether a batch goes straight to the journal, because it does not wait for
// followers or has a commit delay of its own.
func bypassesGroupCommit(a *Append) bool { return a.Acks != metadata.AcksAll || a.Delay > 0 }

// pauseIfSlow is called when the lane writes records fetched from another leader. These commits keep a slow
// disk busy, so a batch that waited for a group commit would then have to wait for one of them as well. Group
// commit is therefore suspended for a while.
func (gc *groupCommitter) pauseIfSlow(flushTime time.Duration) {
	if flushTime > minGroupCommitDelay {
		gc.mu.Lock()
		defer gc.mu.Unlock()
		gc.pausedUntil = time.Now().Add(groupCommitPause)
	}
}

// batchDone is called when a batch of the current group commit has completed.
func (gc *groupCommitter) batchDone() {
	gc.mu.Lock()
	if gc.inFlight--; gc.inFlight > 0 {
		gc.mu.Unlock()
		return
	}
	now := time.Now()
	gc.delay.Ended(gc.groups+len(gc.queued), min(now.Sub(gc.started), maxGroupCommitWait), now)
	gc.flush()
}

// flush submits the queued groups if they are due. It must be called with the mutex held, and releases it.
func (gc *groupCommitter) flush() {
	defer gc.mu.Unlock()
	for len(gc.queued) > 0 && !gc.submitting {
		now := time.Now()
		if wait := gc.wait(now); wait > 0 {
			gc.timer.Reset(wait)
			return
		}
		g := gc.take(now)
		gc.submitting = true
		gc.mu.Unlock() // a closed store calls Done synchronously
		gc.store.Submit(&g.group)
		gc.mu.Lock()
		gc.submitting = false
	}
}

// wait returns how much longer the queued groups should wait.
func (gc *groupCommitter) wait(now time.Time) time.Duration {
	switch {
	case gc.urgent:
		return 0
	case gc.inFlight > 0:
		return gc.started.Add(maxGroupCommitWait).Sub(now)
	}
	wait := gc.delay.Wait(len(gc.queued), now)
	if wait > 0 && gc.delayedAt == 0 {
		gc.delayedAt = len(gc.queued)
	}
	return wait
}

// take merges the queued groups into one and returns it. This starts a new group commit, unless the group is
// urgent or the previous group commit is overdue.
func (gc *groupCommitter) take(now time.Time) *leaderGroup {
	gc.timer.Stop()
	g := gc.queued[0]
	for _, more := range gc.queued[1:] {
		g.merge(more)
	}
	g.group.Done = g.done
	if !gc.urgent && gc.inFlight == 0 {
		if gc.delayedAt > 0 {
			gc.delay.Waited(len(gc.queued) - gc.delayedAt)
		}
		gc.started = now
		gc.groups = len(gc.queued)
		gc.inFlight = len(g.appends)
		for _, a := range g.appends {
			a.committer = gc
		}
	}
	clear(gc.queued)
	gc.queued = gc.queued[:0]
	gc.bytes = 0
	gc.urgent = false
	gc.delayedAt = 0
	return g
}

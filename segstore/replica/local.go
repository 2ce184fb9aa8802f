package replica

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica/repair"
)

// local is this gateway's replica of one partition: the protocol, the log, and the appends that
// wait for a confirmation.
type local struct {
	m      *Manager
	id     metadata.PartitionID
	log    *segstore.Log
	rounds *rounds // of its lane

	quiet         atomic.Bool  // tick has nothing to do; changed under mu
	divergedSince atomic.Int64 // the time.Duration since which fetches fail with ErrDiverged; 0: they don't

	mu                 sync.Mutex
	p                  *Partition
	members            map[metadata.NodeID]metadata.Member // of the last image that was applied
	waiting            []waiting                           // appends, ordered by end
	polls              map[*poll]struct{}                  // of the sessions that include this partition
	releasedSent       map[metadata.NodeID]int64           // the released offset that each follower was sent last
	drainer            metadata.NodeID                     // from the site's metadata: see releasedSource
	saved              time.Duration                       // when the checkpoint was last stored
	savedHW            int64                               // high watermark of the last checkpoint that this process stored
	unsaved            bool
	broken             bool          // the partition has stopped, and an error was logged
	closed             bool          // the log was set aside: its checkpoint is not stored any more
	left               bool          // the site has no replica here any more
	truncating         bool          // truncateTail is truncating the log
	restoringProducers bool          // restoreProducers is running
	fetchError         string        // why this follower has got no records from its leader for a second or longer
	mustRepair         bool          // it may lack records, and RepairAll has not started yet
	repairUntil        time.Duration // no fetches before this time, while RepairAll is running
	starved            Starved       // the last records that a follower waited for and no replica has
	starvedAt          time.Duration // when the follower last requested them
}

// waiting is an append that is on flash here, and not yet on all in-sync replicas.
type waiting struct {
	a    *Append
	base int64
	end  int64
}

// isSameBatch reports whether w waits for the batch at these offsets. Old duplicates have no base, and may share an end.
func (w waiting) isSameBatch(base, end int64) bool {
	return base >= 0 && w.base == base && w.end == end
}

// newLocal opens a replica. It loads the stored high watermark and producers, and reads the batches
// after them from the log.
func newLocal(m *Manager, id metadata.PartitionID, log *segstore.Log) (*local, error) {
	c, _ := m.cfg.Store.Stream(id.Stream)
	l := &local{m: m, id: id, log: log, rounds: m.rounds[c.Lane], polls: map[*poll]struct{}{}, releasedSent: map[metadata.NodeID]int64{}}
	stored, err := loadCheckpoint(m.cfg.Store.State(), id)
	if err != nil {
		return nil, err
	}
	if !m.cfg.Alone {
		log.Replicate(l.placed)
	}
	self, incarnation := m.Self()
	l.p = NewPartition(id, log, stored.HighWatermark, Options{Self: self, MaxReplicaLag: m.cfg.MaxReplicaLag, Slow: m.cfg.Slow, Unreached: m.cfg.Unreached,
		Fenced: l.isFenced, Alone: m.cfg.Alone})
	l.p.Registered(incarnation)
	if err := l.replay(stored.producers); err != nil {
		return nil, err
	}
	log.BeforeFree(l.saveBelow)
	log.SetHighWatermark(l.p.HighWatermark())
	retry.Wake(m.busy)
	l.mustRepair = repair.MayLackRecords(m.cfg.Store.State(), id)
	return l, nil
}

func (l *local) registered(incarnation uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.p.Registered(incarnation)
}

// apply applies the site's state of this partition. If state is nil, the site has no replica here.
// It reports whether role, leader or epoch changed: fetchers then need a new request.
func (l *local) apply(state *metadata.PartitionState, image *metadata.Image, minInsync int) (changed bool) {
	l.mu.Lock()
	l.endQuiet()
	role, leader, epoch := l.p.Role(), l.p.Leader(), l.p.LeaderEpoch()
	l.members = image.Members
	l.left = state == nil && (l.left || l.p.HasReplica())
	e := l.p.ApplyImage(l.m.now(), state, image.Incarnation, minInsync)
	drainer, _, _ := image.Drainer(l.id)
	l.setDrainer(drainer)
	if changed = role != l.p.Role() || leader != l.p.Leader() || epoch != l.p.LeaderEpoch(); changed {
		l.divergedSince.Store(0) // the next leader may have the records
		level := slog.LevelInfo
		if l.m.cfg.Alone {
			level = slog.LevelDebug
		}
		l.m.log.Log(context.Background(), level, "partition has another leader, epoch or role", "partition", l.id, "role", l.p.Role(), "leader", image.NameOf(l.p.Leader()), "epoch", l.p.LeaderEpoch(), "end", l.log.EndOffset())
		if l.p.Role() == RoleLeader {
			l.m.counts.elections.Add(1)
		}
		l.wake()
	}
	l.finish(e)
	return changed
}

// isFenced implements Options.Fenced. l.mu is held.
func (l *local) isFenced(n metadata.NodeID) bool { return l.members[n].Fenced }

func (l *local) setFetchError(reason string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fetchError = reason
}

// admit is called by the lane right before it places a batch.
func (l *local) admit(h *batch.Header, base int64, acks metadata.Acks) (int32, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.endQuiet()
	return l.p.Admit(h, base, acks)
}

// placed is called by the lane right before it writes batches: followers may fetch them from now
// on.
func (l *local) placed() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.wake()
}

// appended is called when the journal has written or refused a batch that this gateway leads.
func (l *local) appended(a *Append, e *segstore.Entry) {
	dup, repeated := errors.AsType[*DuplicateError](e.Err)
	switch {
	case e.Err == nil:
		h, _ := batch.ParseHeader(e.Batch)
		l.wait(a, e.BaseOffset, e.BaseOffset+int64(h.LastOffsetDelta)+1)
	case repeated && dup.End > l.log.UnsyncedOffset(): // its first copy was in the same commit, which has failed
		a.fail(ErrJournal)
	case repeated:
		l.wait(a, dup.Base, dup.End)
	case errors.Is(e.Err, segstore.ErrFailed), errors.Is(e.Err, segstore.ErrEpochSpent):
		l.failed()
		a.fail(rejection(e.Err))
	default:
		a.fail(rejection(e.Err))
	}
}

// wait answers an append once the high watermark has reached its end. The leader epoch does not
// matter then: every later leader has the same bytes below the high watermark.
//
// An append never waits for replicas that are gone, since a Kafka client gets no later response meanwhile. And only the
// latest retry of a batch waits, so retries don't pile up.
func (l *local) wait(a *Append, base, end int64) {
	l.mu.Lock()
	switch {
	case a.Acks != metadata.AcksAll || end <= l.p.HighWatermark():
		l.mu.Unlock()
		a.respond(base, nil)
	case l.p.Role() != RoleLeader:
		l.mu.Unlock()
		a.fail(ErrNotLeader)
	case l.p.lacksReplicas():
		l.mu.Unlock()
		a.fail(ErrNotEnoughReplicasAfterAppend)
	default:
		i := len(l.waiting) // a duplicate may end before appends that came earlier
		for i > 0 && l.waiting[i-1].end > end {
			i--
		}
		if i > 0 && l.waiting[i-1].isSameBatch(base, end) {
			earlier := l.waiting[i-1].a
			l.waiting[i-1].a = a
			l.mu.Unlock()
			earlier.fail(errRetried)
			return
		}
		l.waiting = slices.Insert(l.waiting, i, waiting{a, base, end})
		l.mu.Unlock()
	}
}

// synced is called when the log's synced end has moved.
func (l *local) synced() {
	l.mu.Lock()
	l.unsaved = true
	l.finish(l.p.Synced(l.m.now()))
}

// failed is called when placed batches could not be written.
func (l *local) failed() {
	l.mu.Lock()
	l.finish(l.p.Failed(l.m.now()))
}

// tick makes the regular checks. A quiet replica needs none, so a gateway pays only for the partitions that are in use.
func (l *local) tick() {
	if l.quiet.Load() {
		return
	}
	l.mu.Lock()
	if l.unsaved && l.m.now()-l.saved >= checkpointInterval {
		l.save()
	}
	l.finish(l.p.Tick(l.m.now()))
	l.truncateTail()
	l.startRepair()

	l.mu.Lock()
	l.quiet.Store(!l.unsaved && l.p.isQuiet(l.m.now()) && !l.hasTailToTruncate())
	l.mu.Unlock()
	// A follower is in no session if its journal was still writing when it got its role.
	if leader, p, ok := l.nextFetch(); ok {
		if f := l.m.fetcher(leader); !f.hasRequested(p) {
			f.interrupt()
		}
	}
}

// hasTailToTruncate reports whether the replica was removed from this gateway, and its log still has records above the
// high watermark. l.mu is held.
func (l *local) hasTailToTruncate() bool { return l.left && l.p.HighWatermark() < l.log.EndOffset() }

// endQuiet is called at each event. It has to come first if the event may put a follower behind. l.mu is held.
func (l *local) endQuiet() {
	if l.quiet.Swap(false) {
		l.p.noteCaughtUp(l.m.now())
		retry.Wake(l.m.busy)
	}
}

func (l *local) altered(a *metadata.AlterPartition, r metadata.Result, err error) {
	l.mu.Lock()
	l.finish(l.p.Altered(l.m.now(), a, r, err))
}

// finish carries out the protocol's effects, and unlocks l.mu. Appends are answered after that,
// since their Done may call this package again.
func (l *local) finish(e Effects) {
	l.endQuiet()
	var done, failed []waiting
	restoreProducers := l.p.HasIncompleteProducers() && !l.restoringProducers // happens after an unclean election that removed many records
	l.restoringProducers = l.restoringProducers || restoreProducers
	if e.Moved {
		l.log.SetHighWatermark(e.HighWatermark)
		n := 0
		for n < len(l.waiting) && l.waiting[n].end <= e.HighWatermark {
			n++
		}
		done, l.waiting = l.waiting[:n:n], l.waiting[n:]
		l.unsaved = true
		l.wake()
	}
	if e.Broken != "" && !l.broken {
		l.broken = true
		l.m.counts.broken.Add(1)
		l.m.log.Error("partition stopped: the site's state contradicts the log; the replica here neither leads nor follows until the gateway is restarted", "partition", l.id, "reason", e.Broken)
	}
	var reason error
	switch {
	case e.Resigned || e.Broken != "":
		failed, l.waiting, reason = l.waiting, nil, ErrNotLeader
	case l.p.lacksReplicas():
		failed, l.waiting, reason = l.waiting, nil, ErrNotEnoughReplicasAfterAppend
	}
	if len(l.waiting) == 0 {
		l.waiting = nil
	}
	l.mu.Unlock()
	if restoreProducers && !l.m.Go(l.restoreProducers) {
		l.mu.Lock()
		l.restoringProducers = false
		l.mu.Unlock()
	}
	if e.Alter != nil {
		l.m.propose(l, e.Alter)
	}
	if e.Elect != nil {
		l.m.handOver(e.Elect)
	}
	for _, w := range done {
		w.a.respond(w.base, nil)
	}
	for _, w := range failed {
		w.a.fail(reason)
	}
}

// nextFetch returns this replica's next request to its leader. ok is false if there is none now.
func (l *local) nextFetch() (metadata.NodeID, FetchPartition, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mustRepair || l.m.now() < l.repairUntil {
		l.endQuiet()
		return metadata.NoNode, FetchPartition{}, false
	}
	leader, r, ok := l.p.NextFetch()
	if !ok && l.p.Role() == RoleFollower {
		l.endQuiet() // tick has to add it to a session later
	}
	if !l.p.caughtUp {
		r.HighWatermark = -1 // so the leader answers, even if it has no records
	}
	return leader, r, ok
}

// save stores the checkpoint. It reaches flash with the next commit.
func (l *local) save() {
	if l.closed {
		return
	}
	l.saved, l.savedHW, l.unsaved = l.m.now(), l.p.HighWatermark(), false
	checkpoint{HighWatermark: l.savedHW, producers: l.p.Producers().Encode()}.put(l.m.cfg.Store.State(), l.id)
}

// saveBelow stores the checkpoint if the last one lacks batches below start. Retention is about to free these batches, so
// the next process can't read their producers from the log.
func (l *local) saveBelow(start int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unsaved && l.savedHW < start {
		l.save()
	}
}

// close fails the appends that still wait: it is unknown whether they will be confirmed.
func (l *local) close() {
	l.mu.Lock()
	l.save()
	l.finish(l.p.Resign(l.m.now()))
}

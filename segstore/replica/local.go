package replica

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica/repair"
)

// localReplica is this gateway's replica of one partition. It ties together the protocol state machine, the log, and
// the appends that are waiting to be committed.
type localReplica struct {
	m         *Manager
	id        metadata.PartitionID
	log       *segstore.Log
	committer laneCommitter // shared by all replicas in the lane

	quiescent     atomic.Bool                // tick has nothing to do; written only with mu held
	divergedSince atomic.Int64               // time.Duration at which fetches started failing with ErrDiverged, or 0
	divergence    atomic.Pointer[Divergence] // from the last fetch response, or nil

	mu                 sync.Mutex
	p                  *Partition
	ages               recordAges
	seenEnds           seenEnds
	members            map[metadata.NodeID]metadata.Member // from the last applied image
	pending            []pendingAppend                     // sorted by end offset
	watchers           map[*changeWatcher]struct{}         // one for each session that includes this partition
	releasedSent       map[metadata.NodeID]int64           // the released offset last sent to each follower
	drainer            metadata.NodeID                     // from the site's metadata; see releasedSource
	saved              time.Duration                       // when the checkpoint was last stored
	unsaved            bool
	broken             bool          // the partition has stopped and the error has been logged
	closed             bool          // the log has been orphaned, so its checkpoint is no longer stored
	removed            bool          // the replica is no longer assigned to this gateway
	truncating         bool          // truncateTail is in progress
	restoringProducers bool          // restoreProducers is in progress
	fetchError         string        // why this follower has been unable to fetch for a second or more
	mustRepair         bool          // records may be missing and RepairAll has not been started yet
	repairUntil        time.Duration // fetching is suspended until this time while RepairAll runs
	starved            StarvedRange  // the last unrecoverable range that a follower was waiting for
	starvedAt          time.Duration // when the follower last requested that range
}

// pendingAppend is an append that is on the leader's disk but has not yet reached all in-sync replicas.
type pendingAppend struct {
	a    *Append
	base int64
	end  int64
}

// isSameBatch reports whether a is waiting for the batch at the given offsets. Duplicates of old batches have
// no base offset and may share an end offset, so they never match.
func (a pendingAppend) isSameBatch(base, end int64) bool {
	return base >= 0 && a.base == base && a.end == end
}

// newLocalReplica opens a replica. It loads the high watermark and producer table from the checkpoint, and replays
// any later batches from the log.
func newLocalReplica(m *Manager, id metadata.PartitionID, log *segstore.Log) (*localReplica, error) {
	c, _ := m.cfg.Store.Stream(id.Stream)
	l := &localReplica{m: m, id: id, log: log, committer: m.committers[c.Lane], watchers: map[*changeWatcher]struct{}{}, releasedSent: map[metadata.NodeID]int64{}}
	stored, err := loadCheckpoint(m.cfg.Store.State(), id)
	if err != nil {
		return nil, err
	}
	m.sharing.share(l)
	self, incarnation := m.Self()
	l.p = NewPartition(id, log, stored.HighWatermark, Options{Self: self, MaxReplicaLag: m.cfg.MaxReplicaLag, SlowFlush: m.cfg.SlowFlush, CannotLead: m.cfg.CannotLead,
		Fenced: l.isFenced, Standalone: m.cfg.Standalone})
	l.p.Registered(incarnation)
	if err := l.replay(stored.producers); err != nil {
		return nil, err
	}
	l.ages.end = log.EndOffset()
	l.ages.oldBelow = l.ages.end // they are from before the restart
	log.BeforeFree(l.saveBeforeFree)
	log.SetHighWatermark(l.p.HighWatermark())
	chans.Wake(m.busy)
	l.mustRepair = repair.MayLackRecords(m.cfg.Store.State(), id)
	return l, nil
}

func (l *localReplica) registered(incarnation uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.p.Registered(incarnation)
}

// apply applies the partition's state from the site's metadata. A nil state means that no replica is assigned
// to this gateway. It reports whether the role, leader or epoch changed, in which case the fetchers must send
// new requests.
func (l *localReplica) apply(state *metadata.PartitionState, image *metadata.Image, minInsync int) (changed bool) {
	l.mu.Lock()
	l.unquiesce()
	role := l.p.Role()
	leader := l.p.Leader()
	epoch := l.p.LeaderEpoch()
	l.members = image.Members
	l.removed = state == nil && (l.removed || l.p.HasReplica())
	e := l.p.ApplyImage(l.m.now(), state, image.Incarnation, minInsync)
	drainer, _, _ := image.Drainer(l.id)
	l.setDrainer(drainer)
	if changed = role != l.p.Role() || leader != l.p.Leader() || epoch != l.p.LeaderEpoch(); changed {
		l.divergedSince.Store(0) // the new leader may have the records
		l.m.log.Log(context.Background(), l.m.roleLevel, "partition leader, epoch or role changed", "partition", l.id, "role", l.p.Role(), "leader", image.NameOf(l.p.Leader()), "epoch", l.p.LeaderEpoch(), "end", l.log.EndOffset())
		if l.p.Role() == RoleLeader {
			l.m.counts.elections.Add(1)
		}
		l.wake()
	}
	l.applyAndUnlock(e)
	return changed
}

// isFenced implements Options.Fenced. l.mu must be held.
func (l *localReplica) isFenced(n metadata.NodeID) bool { return l.members[n].Fenced }

func (l *localReplica) setFetchError(reason string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fetchError = reason
}

// admit is called by the lane just before it appends a batch.
func (l *localReplica) admit(h *batch.Header, base int64, acks metadata.Acks) (int32, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unquiesce()
	return l.p.Admit(h, base, acks)
}

// onUnsynced is called by the lane just before it writes batches. From that point on, followers can fetch them.
func (l *localReplica) onUnsynced() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.wake()
}

// appended is called on the leader when the journal has written or rejected a batch.
func (l *localReplica) appended(a *Append, e *segstore.Entry) {
	dup, repeated := errors.AsType[*DuplicateError](e.Err)
	switch {
	case e.Err == nil:
		h, _ := batch.ParseHeader(e.Batch)
		l.awaitCommit(a, e.BaseOffset, e.BaseOffset+int64(h.LastOffsetDelta)+1)
	case repeated && dup.End > l.log.UnsyncedOffset(): // the original was part of the same commit, which failed
		a.fail(ErrJournal)
	case repeated:
		l.awaitCommit(a, dup.Base, dup.End)
	case errors.Is(e.Err, segstore.ErrFailed), errors.Is(e.Err, segstore.ErrEpochSpent):
		l.failed()
		a.fail(toPeerError(e.Err))
	default:
		a.fail(toPeerError(e.Err))
	}
}

// awaitCommit completes an append once the high watermark has reached its end. The leader epoch no longer matters at
// that point, because every later leader has the same bytes below the high watermark.
//
// An append never waits for replicas that are down, since that would hold up all later responses to a Kafka
// client. Only the most recent retry of a batch is kept waiting, so retries do not pile up.
func (l *localReplica) awaitCommit(a *Append, base, end int64) {
	l.mu.Lock()
	switch {
	case a.Acks != metadata.AcksAll || end <= l.p.HighWatermark():
		l.mu.Unlock()
		a.respond(base, nil)
	case l.p.Role() != RoleLeader:
		l.mu.Unlock()
		a.fail(ErrNotLeader)
	case l.p.isUnderMinISR():
		l.mu.Unlock()
		a.fail(ErrNotEnoughReplicasAfterAppend)
	default:
		i := len(l.pending) // a duplicate may end before appends that arrived earlier
		for i > 0 && l.pending[i-1].end > end {
			i--
		}
		if i > 0 && l.pending[i-1].isSameBatch(base, end) {
			earlier := l.pending[i-1].a
			l.pending[i-1].a = a
			l.mu.Unlock()
			earlier.fail(errRetried)
			return
		}
		l.pending = slices.Insert(l.pending, i, pendingAppend{a, base, end})
		l.mu.Unlock()
	}
}

// synced is called when the log's synced end has advanced.
func (l *localReplica) synced() {
	l.mu.Lock()
	l.unsaved = true
	l.applyAndUnlock(l.p.Synced(l.m.now()))
}

// failed is called when admitted batches could not be written.
func (l *localReplica) failed() {
	l.mu.Lock()
	l.applyAndUnlock(l.p.Failed(l.m.now()))
}

// tick runs the periodic checks. A quiescent replica skips them, so a gateway pays only for partitions that
// are in use.
func (l *localReplica) tick() {
	if l.quiescent.Load() {
		return
	}
	l.mu.Lock()
	if l.unsaved && l.m.now()-l.saved >= checkpointInterval {
		l.save()
	}
	l.applyAndUnlock(l.p.Tick(l.m.now()))
	l.truncateTail()
	l.startRepair()

	l.mu.Lock()
	l.quiescent.Store(!l.unsaved && l.p.isQuiescent(l.m.now()) && !l.hasTailToTruncate())
	l.mu.Unlock()
	// A replica that became a follower while its journal was still writing is not in any fetch session yet.
	if leader, p, ok := l.nextFetch(); ok {
		if f := l.m.fetcher(leader); !f.hasRequested(p) {
			f.interrupt()
		}
	}
}

// hasTailToTruncate reports whether the replica has been removed from this gateway while its log still has
// records above the high watermark. l.mu must be held.
func (l *localReplica) hasTailToTruncate() bool {
	return l.removed && l.p.HighWatermark() < l.log.EndOffset()
}

// unquiesce is called on every event. If the event can cause a follower to fall behind, it must be called
// before the event is applied. l.mu must be held.
func (l *localReplica) unquiesce() {
	if l.quiescent.Swap(false) {
		l.p.refreshCaughtUp(l.m.now())
		chans.Wake(l.m.busy)
	}
}

func (l *localReplica) altered(a *metadata.AlterPartition, r metadata.Result, err error) {
	l.mu.Lock()
	l.applyAndUnlock(l.p.Altered(l.m.now(), a, r, err))
}

// applyAndUnlock carries out the protocol's effects. It must be called with l.mu held, and releases it. Appends are
// completed after unlocking, because their Done callbacks may call back into this package.
func (l *localReplica) applyAndUnlock(e Effects) {
	l.unquiesce()
	var done, failed []pendingAppend
	restoreProducers := l.p.HasIncompleteProducers() && !l.restoringProducers // happens after an unclean election that removed many records
	l.restoringProducers = l.restoringProducers || restoreProducers
	l.updateAges()
	l.updateSeenEnds()
	if e.HighWatermarkMoved {
		l.noteCommit(e.HighWatermark)
		l.log.SetHighWatermark(e.HighWatermark)
		n := 0
		for n < len(l.pending) && l.pending[n].end <= e.HighWatermark {
			n++
		}
		done = l.pending[:n:n]
		l.pending = l.pending[n:]
		l.unsaved = true
		l.wake()
	}
	if e.Broken != "" && !l.broken {
		l.broken = true
		l.m.counts.broken.Add(1)
		l.m.log.Error("partition stopped: the site's state contradicts the log; this replica will neither lead nor follow until the gateway is restarted", "partition", l.id, "reason", e.Broken)
	}
	var reason error
	switch {
	case e.Resigned || e.Broken != "":
		failed = l.pending
		l.pending = nil
		reason = ErrNotLeader
	case l.p.isUnderMinISR():
		failed = l.pending
		l.pending = nil
		reason = ErrNotEnoughReplicasAfterAppend
	}
	if len(l.pending) == 0 {
		l.pending = nil
	}
	epoch := l.p.LeaderEpoch()
	l.mu.Unlock()
	if restoreProducers && !l.m.Go(func(ctx context.Context) { l.restoreProducers(ctx, epoch) }) {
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

// nextFetch returns this replica's leader and the next request to send to it. The last result is false if
// there is nothing to send right now.
func (l *localReplica) nextFetch() (metadata.NodeID, FetchPartition, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mustRepair || l.m.now() < l.repairUntil {
		l.unquiesce()
		return metadata.NoNode, FetchPartition{}, false
	}
	leader, r, ok := l.p.NextFetch()
	if !ok && l.p.Role() == RoleFollower {
		l.unquiesce() // tick must add it to a session later
	}
	if !l.p.caughtUp {
		r.HighWatermark = -1 // makes the leader respond even if it has no records
	}
	return leader, r, ok
}

// save stores the checkpoint, which reaches the disk with the next commit.
func (l *localReplica) save() {
	if l.closed {
		return
	}
	l.saved = l.m.now()
	l.unsaved = false
	checkpoint{HighWatermark: l.p.HighWatermark(), producers: l.p.Producers().Encode()}.put(l.m.cfg.Store.State(), l.id)
}

// saveBeforeFree brings the checkpoint up to date before retention deletes batches. After a restart, their
// producers could not be recovered from the log, and a table needs the records that have superseded them.
func (l *localReplica) saveBeforeFree() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unsaved {
		l.save()
	}
}

// close stores the checkpoint and fails all pending appends, since it is unknown whether they will be
// committed.
func (l *localReplica) close() {
	l.mu.Lock()
	l.save()
	l.applyAndUnlock(l.p.Resign(l.m.now()))
}

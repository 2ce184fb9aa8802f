package replica

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/gossip/base/invariant"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// This file implements the replication protocol for one partition on one gateway. It follows Kafka's
// protocol, except that a replica acknowledges only what it has synced to disk. [Partition] is a pure state
// machine: the caller passes in each event along with the current time, and carries out the returned
// [Effects].
//
// # Offsets
//
// Every replica maintains the invariant
//
//	log start ≤ high watermark ≤ synced end ≤ unsynced end
//
// Records between the synced end and the unsynced end have been assigned offsets but may not survive a power
// failure. Records below the high watermark are committed: they are acknowledged to producers and visible to
// readers.
//
// # Roles
//
// The controller assigns the leader and the set of in-sync replicas (ISR). Every leader change increments the
// leader epoch, and every ISR change increments the partition epoch. Fetch requests and responses carry the
// leader epoch and are rejected if it does not match the receiver's (KIP-320). A gateway that restarts
// becomes a new incarnation, and the leader discards whatever the previous incarnation reported (KIP-380,
// KIP-903). All fencing is done with epochs and incarnations, so safety never depends on a clock.
//
// # Replication
//
// A record is committed in four steps:
//
//  1. The leader checks the producer's sequence number (KIP-98), stamps the batch with its leader epoch and
//     appends it (Admit).
//  2. A follower requests the records after its synced end (NextFetch). The leader serves them without
//     waiting for its own sync to finish (Fetch).
//  3. The follower appends the same bytes and syncs them (Fetched, AdmitFetched). Its next request serves as
//     the acknowledgment.
//  4. The leader raises the high watermark to the lowest synced end in the ISR (advanceHighWatermark), unless
//     the ISR is smaller than min_insync (KIP-966). Followers learn the new value from fetch responses.
//
// # ISR changes
//
// The leader asks the controller to remove followers that lag and to add those that have caught up
// (desiredISR). Until the leader knows the outcome, the high watermark waits for the members of both the
// current and the requested ISR (KIP-497).
//
// # Truncation
//
// After an election, a follower may have uncommitted records that the new leader lacks. It identifies them by
// leader epoch, never by its own high watermark (KIP-101). Every fetch request carries the follower's end
// offset and last epoch. If the leader's log differs (checkDivergence), the response says where that epoch
// ends on the leader (KIP-595). The follower then truncates (truncateDiverging) and fetches again, repeating until
// the logs match (KIP-279). It never truncates records that may have been acknowledged, and reports
// ErrDiverged instead (checkTruncation).
//
// The role can change while a truncation is being written, and the journal may admit the next batch before it
// reports the truncation as synced. Whichever of the two comes first updates the state (settleTruncation).
//
// # Recovery
//
// A disk can lose writes that it reported as synced. A leader that has just started therefore appends nothing
// until every in-sync follower has either fetched or left the ISR (isAwaitingFollowers), and it hands
// leadership over to a follower that turns out to have a more complete log (followerIsAhead). A leader whose
// journal fails resigns.
//
// The rest of the file follows the same order. Package mutanttest disables its safety rules one at a time, to
// demonstrate the failure that each one prevents.

// ---- State ----
//
// A Partition does no locking of its own. The caller serializes all calls with a single lock.

// Partition is the replication state machine for one partition on one gateway. It decides which batches are
// appended, fetched, committed and truncated. It starts no goroutines, reads no clock and performs no I/O.
// The caller must hold a lock during each call and carry out the returned [Effects].
type Partition struct {
	id          metadata.PartitionID
	log         Log
	opt         Options
	incarnation uint64 // this process's incarnation; 0 until Registered is called

	role          Role
	hasState      bool                    // whether state is valid
	state         metadata.PartitionState // the latest state received from the controller
	incarnations  map[metadata.NodeID]uint64
	minInsync     int
	epoch         int32 // the leader epoch in which role was assumed, or -1
	resignedEpoch int32 // this gateway must not lead in this or any earlier epoch
	electAfter    time.Duration
	recovering    bool // the log may have lost committed records before this process started; see followerIsAhead
	hw            int64
	broken        string
	producers     *Producers

	truncating bool          // a truncation or reset has been admitted but not yet reported as synced
	truncateTo int64         // upper bound on the synced end while truncating is set
	unsettled  *FollowerStep // that truncation or reset, until settleTruncation has seen its outcome

	knownEnds map[metadata.NodeID]knownEnd // only for Status; no decision depends on it

	leaderState   // valid while role is RoleLeader
	followerState // valid while role is RoleFollower
}

// Role is the part that a gateway plays in replicating a partition.
type Role uint8

const (
	RoleIdle     Role = iota // has no replica, or has no leader to follow
	RoleFollower             // replicates the leader's log
	RoleLeader
)

// String returns the name of the role as it appears in logs and in the CLI.
func (r Role) String() string {
	switch r {
	case RoleFollower:
		return "follower"
	case RoleLeader:
		return "leader"
	}
	return "idle"
}

// leaderState is the state that only a leader keeps. It is reset at the start of every epoch.
type leaderState struct {
	epochStart int64 // the log's end offset at the start of the epoch
	prevEpoch  int32 // the epoch of the last record at that time, or -1 if the log was empty
	followers  map[metadata.NodeID]*followerProgress
	alter      alterState
	lagging    int // number of ISR members that are lagging; see isUnderMinISR

	admittedBefore int64 // end offset of the last batch admitted before this epoch
}

// followerProgress is the leader's view of one follower's progress in the current epoch.
type followerProgress struct {
	incarnation  uint64        // incarnation in its last request, or 0 if it has not sent one
	end          int64         // its synced end, up to which its log matches the leader's; -1 if unknown
	lastFetch    time.Duration // when its last request arrived
	lastFetchEnd int64         // the leader's end offset at that time
	lastCaughtUp time.Duration // when it was last known to have reached the leader's end
	rejoinAt     time.Duration // see isExcludedFromISR
	sentHW       int64         // the last high watermark sent to it
	readState    ReadState     // state of the log read for its last request
}

// followerState is the state that only a follower keeps. It is reset at the start of every epoch.
type followerState struct {
	leaderHW int64 // the leader's high watermark, taken only from responses that showed the logs to match
	caughtUp bool  // a response has shown that this log had all of the leader's records
}

// Log is the read-only view of a log that a [Partition] needs. It is implemented by *segstore.Log.
type Log interface {
	StartOffset() int64
	EndOffset() int64      // the synced end; all records below it survive a power failure
	UnsyncedOffset() int64 // the end offset including batches that are not synced yet
	LastEpoch() int32      // epoch of the last batch, synced or not; -1 if there is none
	// EndOffsetForEpoch returns the largest epoch in the log that is less than or equal to the given one, and
	// the offset after that epoch's last record. It returns -1, -1 if there is no such epoch. Unsynced
	// batches are included.
	EndOffsetForEpoch(epoch int32) (int32, int64)
}

// Options configures a [Partition].
type Options struct {
	Self          metadata.NodeID
	MaxReplicaLag time.Duration // how long a follower may lag; 0 means DefaultMaxReplicaLag
	// SlowFlush, if non-nil, returns how long a gateway's disk takes per flush, or 0 if it does not count as slow.
	SlowFlush func(metadata.NodeID) time.Duration
	// Fenced, if non-nil, reports whether the controller has fenced a gateway.
	Fenced func(metadata.NodeID) bool
	// CannotLead, if non-nil, reports whether a gateway is alive, but cannot be reached from this one or cannot write.
	CannotLead func(metadata.NodeID) bool
	// Standalone is set if there can never be followers. A leader then keeps its epoch after a failed write.
	Standalone bool
}

// Effects lists the actions that the caller must take after a call to a [Partition].
type Effects struct {
	HighWatermark      int64                    // the current high watermark
	HighWatermarkMoved bool                     // set HighWatermark on the log and acknowledge the appends below it
	Alter              *metadata.AlterPartition // send this to the controller once and pass the response to Altered
	Elect              *metadata.Elect          // send this to the controller once to request another leader; the response is not needed
	Resigned           bool                     // this gateway is no longer the leader: fail pending appends with ErrNotLeader
	Broken             string                   // if non-empty, an invariant was violated and the partition has stopped permanently
}

// NewPartition returns the state machine for a log whose stored high watermark is hw.
func NewPartition(id metadata.PartitionID, log Log, hw int64, o Options) *Partition {
	o.MaxReplicaLag = cmp.Or(o.MaxReplicaLag, DefaultMaxReplicaLag)
	p := &Partition{id: id, log: log, opt: o, epoch: -1, resignedEpoch: -1, recovering: true, producers: NewProducers(),
		incarnations: map[metadata.NodeID]uint64{}}
	p.hw = min(max(hw, log.StartOffset()), log.EndOffset())
	return p
}

// syncedEnd returns the end of the part of the log that would survive a power failure. While a truncation is
// being written, this is capped at the truncation point, because a sync that started before the truncation
// does not cover batches appended after it.
func (p *Partition) syncedEnd() int64 {
	if p.truncating {
		return min(p.truncateTo, p.log.EndOffset())
	}
	return p.log.EndOffset()
}

// ---- Role changes ----
//
// A new partition state arrives either in a metadata image or in the response to an ISR change. In both
// cases, updateRole derives the role from it.

// Registered sets the incarnation that the controller assigned to this process. The partition does not become
// leader until it has been called.
func (p *Partition) Registered(incarnation uint64) { p.incarnation = incarnation }

// ApplyImage applies the partition's state from a metadata image. A nil state means that no replica is
// assigned to this gateway. A state older than the current one is ignored.
func (p *Partition) ApplyImage(now time.Duration, state *metadata.PartitionState, incarnation func(metadata.NodeID) uint64, minInsync int) Effects {
	p.rememberEnds()
	if state == nil {
		p.hasState = false
		p.state = metadata.PartitionState{}
		return p.updateRole(now)
	}
	if !p.hasState || state.PartitionEpoch >= p.state.PartitionEpoch {
		p.minInsync = minInsync
	}
	p.observeIncarnation(p.opt.Self, incarnation(p.opt.Self))
	for _, n := range state.Replicas {
		p.observeIncarnation(n, incarnation(n))
	}
	for _, n := range state.ISR {
		p.observeIncarnation(n, incarnation(n))
	}
	p.updateState(state)
	return p.updateRole(now)
}

// observeIncarnation records a gateway's incarnation, which only ever increases. A new incarnation may have lost
// records that its predecessor had on disk.
func (p *Partition) observeIncarnation(n metadata.NodeID, incarnation uint64) {
	if incarnation > p.incarnations[n] {
		p.incarnations[n] = incarnation
	}
}

// updateState replaces the partition's state if the given one is newer.
func (p *Partition) updateState(state *metadata.PartitionState) {
	switch {
	case p.hasState && state.PartitionEpoch < p.state.PartitionEpoch:
		return
	case p.hasState && state.LeaderEpoch < p.state.LeaderEpoch:
		p.markBroken("the leader epoch moved backward from %d to %d", p.state.LeaderEpoch, state.LeaderEpoch)
		return
	case p.hasState && state.PartitionEpoch == p.state.PartitionEpoch:
		return
	}
	p.hasState = true
	p.state = state.Clone()
	p.electAfter = 0
	p.clearAlter()
}

// updateRole switches to the role that the partition's state assigns to this gateway.
func (p *Partition) updateRole(now time.Duration) Effects {
	var fx Effects
	role := p.nextRole()
	epoch := p.state.LeaderEpoch
	prevRole := p.role
	prevEpoch := p.epoch
	fx.Resigned = prevRole == RoleLeader && role != RoleLeader
	p.role = role
	p.epoch = epoch
	switch {
	case role == RoleLeader && (prevRole != RoleLeader || epoch != prevEpoch):
		p.becomeLeader(now)
	case role == RoleLeader:
		p.updateFollowers(now)
	case role == RoleFollower && (prevRole != RoleFollower || epoch != prevEpoch):
		p.becomeFollower()
	}
	if role != RoleLeader {
		p.leaderState = leaderState{}
	}
	return p.computeEffects(now, fx)
}

// nextRole returns the role that this gateway should have in the current state.
func (p *Partition) nextRole() Role {
	s := &p.state
	switch {
	case !p.hasState || p.broken != "" || s.Leader == metadata.NoNode:
		return RoleIdle
	case s.Leader != p.opt.Self:
		if s.IsReplica(p.opt.Self) || s.InISR(p.opt.Self) {
			return RoleFollower
		}
		return RoleIdle
	case s.LeaderEpoch <= p.resignedEpoch || p.incarnation == 0:
		return RoleIdle
	case p.incarnations[p.opt.Self] != p.incarnation:
		return RoleIdle // the leader named in the state is a different incarnation of this gateway
	}
	return RoleLeader
}

// becomeLeader starts a new epoch as the leader.
func (p *Partition) becomeLeader(now time.Duration) {
	if last := p.log.LastEpoch(); last >= p.epoch {
		p.markBroken("elected leader in epoch %d, but the log already has records from epoch %d", p.epoch, last)
	}
	p.recovering = p.recovering && p.epoch > 0 // nothing can have been committed before the first epoch
	p.leaderState = leaderState{epochStart: p.log.UnsyncedOffset(), prevEpoch: p.log.LastEpoch(), followers: map[metadata.NodeID]*followerProgress{}}
	p.admittedBefore = p.producers.End()
	p.updateFollowers(now)
}

// updateFollowers reconciles the set of followers with the partition's state. A new follower is given
// MaxReplicaLag to catch up. If a follower has restarted, its end offset is unknown until its next request.
func (p *Partition) updateFollowers(now time.Duration) {
	for n := range p.followers {
		if !p.state.IsReplica(n) && !p.state.InISR(n) {
			delete(p.followers, n)
		}
	}
	for _, nodes := range [][]metadata.NodeID{p.state.Replicas, p.state.ISR} {
		for _, n := range nodes {
			f := p.followers[n]
			switch {
			case n == p.opt.Self:
			case f == nil:
				p.followers[n] = &followerProgress{end: -1, lastCaughtUp: now}
			case f.incarnation != 0 && f.incarnation != p.incarnations[n]:
				*f = followerProgress{end: -1, lastCaughtUp: f.lastCaughtUp}
			}
		}
	}
}

// becomeFollower starts a new epoch as a follower.
func (p *Partition) becomeFollower() { p.followerState = followerState{} }

// hasEarlierEpochs reports whether the log is known to contain all records from earlier epochs. A follower
// may still have to fetch some of them, and a recovering leader may have lost some. A new leader's journal
// may also have admitted a batch or a truncation that is not yet visible in the log.
func (p *Partition) hasEarlierEpochs() bool {
	if p.role == RoleLeader {
		return !p.isAwaitingFollowers() && !p.truncating && p.log.UnsyncedOffset() >= min(p.admittedBefore, p.producers.End())
	}
	if p.role != RoleFollower {
		return false
	}
	if p.caughtUp {
		return true
	}
	endsInThisEpoch := p.log.LastEpoch() == p.epoch
	return endsInThisEpoch && p.log.EndOffset() == p.log.UnsyncedOffset()
}

// HasReplica reports whether a replica of the partition is assigned to this gateway.
func (p *Partition) HasReplica() bool { return p.hasState }

// AdmitRemoval is called by the journal just before it truncates a replica that is no longer assigned to this
// gateway to its high watermark. The caller must then call TruncationSynced or Failed. It returns
// [ErrFencedLeaderEpoch] if the replica has been assigned to this gateway again in the meantime, or if
// another truncation is in progress.
func (p *Partition) AdmitRemoval() error {
	if p.hasState {
		return fmt.Errorf("%s: the replica is assigned to this gateway again: %w", p.id, ErrFencedLeaderEpoch)
	}
	if p.truncating {
		return fmt.Errorf("%s: another truncation is in progress: %w", p.id, ErrFencedLeaderEpoch)
	}
	p.beginTruncation(&FollowerStep{Truncate: true, Offset: p.hw})
	return nil
}

// ---- Events for every role ----
//
// Most event handlers finish by calling computeEffects, which derives the Effects from the new state.

// Synced is called when the log's synced end has advanced.
func (p *Partition) Synced(now time.Duration) Effects { return p.computeEffects(now, Effects{}) }

// Failed is called when admitted batches or truncations could not be written. A leader resigns, because
// followers may already have fetched those batches, and an offset must never be reused for a different batch
// within the same epoch. Failed must be called before the journal starts its next commit.
func (p *Partition) Failed(now time.Duration) Effects {
	p.truncating = false
	p.settleTruncation(p.log.UnsyncedOffset())
	p.producers.Rollback(p.log.UnsyncedOffset())
	if p.opt.Standalone {
		return p.computeEffects(now, Effects{})
	}
	return p.Resign(now)
}

// NotAppended is called when the journal has rejected fetched batches or a truncation without applying them,
// because they were stale or invalid. Earlier batches remain in the log, and a truncation that another
// leader has asked for may still be in progress.
func (p *Partition) NotAppended(now time.Duration) Effects { return p.computeEffects(now, Effects{}) }

// Tick must be called a few times per MaxReplicaLag. It shrinks the ISR, requests a new leader if this
// gateway is unable to lead, and retries requests that got no response.
func (p *Partition) Tick(now time.Duration) Effects {
	p.refreshCaughtUp(now)
	fx := p.computeEffects(now, Effects{})
	if p.isUnableToLead(now) {
		fx.Elect = p.requestElection(now, metadata.NoNode)
	}
	return fx
}

// isQuiescent reports whether Tick has nothing to do except call refreshCaughtUp. If so, that remains true until
// some other method is called.
func (p *Partition) isQuiescent(now time.Duration) bool {
	if p.role != RoleLeader {
		return p.state.Leader != p.opt.Self
	}
	for n, f := range p.followers {
		behind := f.end < p.log.UnsyncedOffset()
		mayJoin := now-f.lastFetch <= p.opt.MaxReplicaLag
		inSync := p.state.InISR(n)
		if mayLeave := inSync && behind; mayLeave {
			return false
		}
		if !inSync && mayJoin {
			return false
		}
	}
	return p.alter.request == nil && !p.recovering
}

// computeEffects is the last step of most event handlers. It advances the high watermark as far as possible and, on a
// leader, requests an ISR change if one is needed.
func (p *Partition) computeEffects(now time.Duration, fx Effects) Effects {
	fx = p.updateHighWatermark(fx)
	if p.role == RoleLeader {
		p.countLagging(now)
		fx.Alter = p.nextAlter(now)
	}
	return fx
}

// markBroken stops the partition until the process restarts. Continuing after an invariant has been violated
// could lose records.
func (p *Partition) markBroken(format string, args ...any) {
	if p.broken == "" {
		p.broken = fmt.Sprintf("%s: %s", p.id, fmt.Sprintf(format, args...))
	}
}

// ---- Leader: appending ----
//
// The journal serializes appends, so all checks that depend on their order run in its callback.

// Admit is called by the journal just before it appends a produced batch at offset base. It returns the
// leader epoch to stamp into the batch, or one of the following errors to reject it:
//   - [ErrNotLeader] if this gateway is not the leader.
//   - [ErrNoLeader] if the leader cannot accept the batch yet, for example because it is recovering.
//   - [ErrNotEnoughReplicas] if acks is AcksAll and fewer than min_insync replicas are in sync.
//   - [*DuplicateError] if the log already contains the batch.
//   - [ErrOutOfOrderSequence], [ErrUnknownProducer] or [ErrProducerFenced] if the batch fails the idempotent
//     producer checks (KIP-98).
//   - [ErrOffsetOutOfRange] if a conditional batch expects an offset other than base.
func (p *Partition) Admit(h *batch.Header, base int64, acks metadata.Acks) (epoch int32, err error) {
	if p.role != RoleLeader {
		return 0, fmt.Errorf("%s: %w", p.id, ErrNotLeader)
	}
	if p.isAwaitingFollowers() {
		return 0, p.errRecovering()
	}
	p.settleTruncation(base)
	p.rollback(base)
	err = cmp.Or(checkBase(h, base), p.producers.checkSequence(h))
	if gap := errors.Is(err, ErrOutOfOrderSequence) || errors.Is(err, ErrUnknownProducer); gap && p.followerMayDiffer() {
		err = fmt.Errorf("an in-sync replica may have more batches from producer %d: %w", h.Producer.ID, ErrNoLeader)
	}
	// Once a batch has been rejected for lack of replicas, the batches after it must get the same error.
	// Reporting the resulting sequence gap instead would be fatal for some clients.
	if acks == metadata.AcksAll && p.isUnderMinISR() && !isDuplicate(err) {
		err = fmt.Errorf("%d of %d in sync: %w", len(p.state.ISR)-p.lagging, p.minInsync, ErrNotEnoughReplicas)
	}
	if err != nil {
		return 0, fmt.Errorf("%s: %w", p.id, err)
	}
	p.producers.Observe(h, base)
	return p.epoch, nil
}

// isUnderMinISR reports whether this is a leader with too few in-sync replicas to acknowledge records.
// Lagging followers do not count, even if they are kept in the ISR; see shouldKeepSuccessors.
func (p *Partition) isUnderMinISR() bool {
	return p.role == RoleLeader && len(p.state.ISR)-p.lagging < p.minInsync
}

// countLagging recounts the ISR members that are lagging.
func (p *Partition) countLagging(now time.Duration) {
	p.lagging = 0
	for _, n := range p.state.ISR {
		if f := p.followers[n]; f != nil && p.isLagging(now, f) {
			p.lagging++
		}
	}
}

// ---- Leader: serving fetch requests ----
//
// A fetch request acknowledges all records below its offset, provided that the follower's log is a prefix of
// the leader's.

// Fetch handles a follower's fetch request. If read is true, the caller must add the records starting at the
// requested offset to the response.
//
// The response's Err is [ErrNotLeader] if this gateway is not the leader or should not be, [ErrNoLeader] if
// it is recovering or truncating, [ErrFencedLeaderEpoch] or [ErrUnknownLeaderEpoch] if the request's epoch is older
// or newer than the leader's (KIP-320), [ErrUnknownPartition] if node is not a replica, [ErrStaleIncarnation]
// if incarnation is not the node's current one, and [ErrOffsetOutOfRange] if the follower must reset its log.
func (p *Partition) Fetch(now time.Duration, node metadata.NodeID, incarnation uint64, req *FetchPartition) (resp FetchedPartition, read bool, fx Effects) {
	resp = FetchedPartition{Partition: p.id, LeaderEpoch: p.epoch, HighWatermark: p.hw, LogStart: p.log.StartOffset()}
	if resp.Err = p.validateFetch(node, incarnation, req); resp.Err != nil {
		return resp, false, p.computeEffects(now, fx)
	}
	f := p.followers[node]
	if f.incarnation != incarnation {
		*f = followerProgress{incarnation: incarnation, end: -1, lastCaughtUp: f.lastCaughtUp}
	}
	if p.followerIsAhead(node, req) {
		resp.Err = fmt.Errorf("%w anymore: the follower has records that this log lacks", ErrNotLeader)
		// A follower that cannot lead would be elected only to lose leadership again. Instead, let it drop out
		// of the ISR as if it had stopped fetching.
		if !p.cannotLead(node) {
			f.lastCaughtUp = now
			fx.Elect = p.requestElection(now, node)
		}
		return resp, false, p.computeEffects(now, fx)
	}
	if p.isAwaitingFollowers() && !p.state.InISR(node) {
		resp.Err = p.errRecovering()
		return resp, false, p.computeEffects(now, fx)
	}
	if resp.Diverging, resp.Err = p.checkDivergence(node, req); resp.Diverging != nil || resp.Err != nil {
		// Logs that have matched in this epoch can't diverge, so such a request is late, and f.end stays valid.
		if resp.Err != nil {
			f.end = -1
			resp.Producers = p.producers.below(resp.LogStart).Encode()
		}
		return resp, false, p.computeEffects(now, fx)
	}
	p.recordFetch(now, f, req.Offset)
	f.sentHW = req.HighWatermark // an earlier response may have been lost
	fx = p.computeEffects(now, fx)
	resp.HighWatermark = p.hw
	return resp, req.Offset < p.log.UnsyncedOffset(), fx
}

// validateFetch returns an error if a fetch request cannot be served in the current role and epoch.
func (p *Partition) validateFetch(node metadata.NodeID, incarnation uint64, req *FetchPartition) error {
	_, known := p.followers[node]
	switch {
	case p.role != RoleLeader:
		return ErrNotLeader
	case req.LeaderEpoch < p.epoch:
		return ErrFencedLeaderEpoch
	case req.LeaderEpoch > p.epoch:
		return ErrUnknownLeaderEpoch
	case !known:
		return ErrUnknownPartition
	case incarnation != p.incarnations[node]:
		return ErrStaleIncarnation
	case p.unsettled != nil: // the follower would acknowledge offsets that are about to get other records
		return fmt.Errorf("%s: the leader is still truncating its log: %w", p.id, ErrNoLeader)
	}
	return nil
}

// checkDivergence checks whether the follower's log is a prefix of this one, and returns the point of divergence if
// it is not. It returns ErrOffsetOutOfRange if the follower must reset its log to this log's start offset.
func (p *Partition) checkDivergence(node metadata.NodeID, req *FetchPartition) (*Divergence, error) {
	if req.Offset < p.log.StartOffset() {
		return nil, ErrOffsetOutOfRange
	}
	if req.LastEpoch < 0 { // the follower's log is empty
		if req.Offset > p.maxEmptyOffset(node) {
			return nil, ErrOffsetOutOfRange
		}
		return nil, nil
	}
	epoch, end := p.log.EndOffsetForEpoch(req.LastEpoch)
	switch {
	case epoch < 0: // the follower's last epoch predates every record in this log
		return nil, ErrOffsetOutOfRange
	case epoch != req.LastEpoch || end < req.Offset:
		return &Divergence{Epoch: epoch, EndOffset: end}, nil
	}
	return nil, nil
}

// maxEmptyOffset returns the highest offset at which a follower may continue a log that has no epoch to compare,
// as after a reset. The records below that offset must be committed ones that it does not need. If the reset may predate
// an unclean election, this log can have other records there, which the follower has to fetch.
func (p *Partition) maxEmptyOffset(node metadata.NodeID) int64 {
	hasMatched := p.hasFetched(node) || slices.Contains(p.maximalISR(), node) || slices.Contains(p.state.ELR, node)
	if p.state.UncleanEpoch > 0 && !hasMatched {
		return p.log.StartOffset()
	}
	return max(p.hw, p.epochStart)
}

// recordFetch records that a follower has synced all records below end, and updates the time at which it was
// last known to be caught up.
func (p *Partition) recordFetch(now time.Duration, f *followerProgress, end int64) {
	leaderEnd := p.log.UnsyncedOffset()
	switch {
	case end >= leaderEnd:
		f.lastCaughtUp = now
	case end >= f.lastFetchEnd:
		f.lastCaughtUp = max(f.lastCaughtUp, f.lastFetch)
	}
	if end > f.end && f.readState == ReadFailed {
		f.readState = ReadDone
	}
	// Requests can be delayed or duplicated, but within one incarnation and epoch a follower's end offset
	// never decreases.
	f.end = max(f.end, end)
	f.lastFetch = now
	f.lastFetchEnd = leaderEnd
}

// refreshCaughtUp marks every follower that has nothing left to fetch as caught up at the given time.
func (p *Partition) refreshCaughtUp(now time.Duration) {
	for _, f := range p.followers {
		if f.end >= p.log.UnsyncedOffset() {
			f.lastCaughtUp = now
		}
	}
}

// HasNewHighWatermark reports whether the high watermark has advanced since it was last sent to the given
// follower.
func (p *Partition) HasNewHighWatermark(node metadata.NodeID) bool {
	f := p.followers[node]
	return f != nil && f.sentHW < p.hw
}

// SentHighWatermark records that hw has been sent to the given follower.
func (p *Partition) SentHighWatermark(node metadata.NodeID, hw int64) {
	if f := p.followers[node]; f != nil {
		f.sentHW = max(f.sentHW, hw)
	}
}

// ---- High watermark ----
//
// The leader computes the high watermark from the ISR. A follower uses the leader's value, capped at its own
// synced end.

// updateHighWatermark advances the high watermark and reports it in fx. It also stops the partition if an
// invariant has been violated.
func (p *Partition) updateHighWatermark(fx Effects) Effects {
	before := p.hw
	p.advanceHighWatermark()
	p.maybeEndRecovery()
	resetting := p.unsettled != nil && p.unsettled.Reset // an empty log may be reset to a lower offset
	if p.hw > p.log.EndOffset() && !resetting {
		p.markBroken("the high watermark %d is above the synced end %d", p.hw, p.log.EndOffset())
	}
	if p.broken != "" {
		fx.Resigned = fx.Resigned || p.role == RoleLeader
		p.role = RoleIdle
	}
	fx.HighWatermark = p.hw
	fx.Broken = p.broken
	fx.HighWatermarkMoved = fx.HighWatermarkMoved || p.hw != before
	return fx
}

// advanceHighWatermark raises the high watermark as far as the current role allows.
func (p *Partition) advanceHighWatermark() {
	switch p.role {
	case RoleLeader:
		ends := append(make([]int64, 0, metadata.MaxReplicas), p.syncedEnd())
		for _, n := range p.maximalISR() {
			if f := p.followers[n]; f != nil {
				ends = append(ends, f.end)
			}
		}
		if hw := nextHighWatermark(p.hw, ends, len(p.state.ISR), p.minInsync); hw != p.hw {
			p.hw = hw
			p.assertReplicated()
		}
	case RoleFollower:
		p.hw = max(p.hw, min(p.leaderHW, p.syncedEnd()))
	}
}

// nextHighWatermark implements the commit rule. Given the current high watermark, it returns the new one.
//
// ends holds the synced end of every replica that may be in sync, including the leader, with -1 for an
// unknown end. isr is the size of the ISR that the controller has committed. The new high watermark is the
// lowest of the ends. It does not advance while fewer than minInsync replicas are in sync, because a single
// power failure could then lose records that readers have already seen (KIP-966).
func nextHighWatermark(current int64, ends []int64, isr, minInsync int) int64 {
	if isr < minInsync || len(ends) == 0 {
		return current
	}
	return max(current, slices.Min(ends))
}

// maximalISR returns every replica that may be in sync, which is the union of the committed ISR and the
// requested one (KIP-497).
func (p *Partition) maximalISR() []metadata.NodeID {
	isr := p.state.ISR
	if p.alter.request == nil {
		return isr
	}
	for _, n := range p.alter.request.ISR {
		if !slices.Contains(isr, n) {
			isr = append(slices.Clip(isr), n)
		}
	}
	return isr
}

// assertReplicated asserts that at least minInsync replicas have reported the records below the high
// watermark as synced. It does not consult the ISR, which makes it an independent check of the commit rule.
func (p *Partition) assertReplicated() {
	synced := 0
	if p.log.EndOffset() >= p.hw {
		synced++
	}
	for _, f := range p.followers {
		if f.end >= p.hw {
			synced++
		}
	}
	if synced < p.minInsync {
		invariant.Replicated.Violated("%s: records below offset %d were committed on %d replicas, but min_insync is %d", p.id, p.hw, synced, p.minInsync)
	}
}

// ResetHighWatermark moves the high watermark back to the log's start offset. It is called when an unclean
// election has replaced the records that the stored high watermark referred to, so that it is unknown which
// of the new records are committed. Normal replication then raises it again.
func (p *Partition) ResetHighWatermark() {
	p.hw = p.log.StartOffset()
	p.knownEnds = nil
}

// ---- Leader: ISR changes ----
//
// The leader proposes changes and the controller decides on them. At most one request is pending at a time.

// Backoff limits and timeout for ISR change requests that are rejected or get no response.
const (
	minAlterRetry        = 100 * time.Millisecond
	maxAlterRetry        = 5 * time.Second
	alterResponseTimeout = 10 * time.Second // after this, the response is presumed lost
)

// alterState tracks a leader's ISR change request until its outcome is known.
//
// The controller may have accepted a request even though its response was lost. The replicas named in the
// request therefore count as in sync until the partition epoch advances or the request is rejected (KIP-497).
// A rejection also settles all earlier attempts with the same content, because epochs and incarnations only
// increase.
type alterState struct {
	request  *metadata.AlterPartition // nil if no request is pending
	inFlight bool                     // the request was sent and a response is expected
	sent     time.Duration
	backoff  retry.Backoff
	retryAt  time.Duration // earliest time to send the next request
}

// nextAlter returns the ISR change request to send now, or nil if there is none.
func (p *Partition) nextAlter(now time.Duration) *metadata.AlterPartition {
	a := &p.alter
	if a.inFlight && now-a.sent > alterResponseTimeout {
		a.inFlight = false
	}
	if a.inFlight || now < a.retryAt {
		return nil
	}
	if a.request == nil {
		isr := p.desiredISR(now)
		if slices.Equal(isr, p.state.ISR) {
			return nil
		}
		a.request = p.newAlter(isr)
		for _, n := range isr {
			if !p.state.InISR(n) {
				p.followers[n].lastCaughtUp = now // or the next request could remove it again
				p.followers[n].rejoinAt = now + tableRejoinInterval
			}
		}
	}
	a.inFlight = true
	a.sent = now
	return a.request
}

// desiredISR returns the replicas that should be in the ISR. Members are removed if they have lagged for too
// long or have lost committed records, and replicas that have caught up are added.
func (p *Partition) desiredISR(now time.Duration) []metadata.NodeID {
	var joining []metadata.NodeID
	for _, n := range p.state.Replicas {
		if f := p.followers[n]; f != nil && !p.state.InISR(n) && p.mayJoin(now, n, f) {
			joining = append(joining, n)
		}
	}
	isr := p.stayingInSync(now)
	if len(isr)+len(joining) < p.minInsync && p.shouldKeepSuccessors() {
		isr = slices.DeleteFunc(slices.Clone(p.state.ISR), func(n metadata.NodeID) bool { return n != p.opt.Self && p.hasLostRecords(p.followers[n]) })
	}
	return append(isr, joining...)
}

// stayingInSync returns the members of the ISR that may remain in it.
func (p *Partition) stayingInSync(now time.Duration) (isr []metadata.NodeID) {
	for _, n := range p.state.ISR {
		f := p.followers[n]
		if f == nil || p.staysInSync(now, f) {
			isr = append(isr, n)
		}
	}
	return isr
}

// staysInSync reports whether a member of the ISR may remain in it. Lag caused by the leader is not held
// against the follower.
func (p *Partition) staysInSync(now time.Duration, f *followerProgress) bool {
	if p.hasLostRecords(f) {
		return false
	}
	return !p.isLagging(now, f) || p.isBlockedOnRead(now, f)
}

// hasLostRecords reports whether a follower is missing records that it had previously acknowledged.
func (p *Partition) hasLostRecords(f *followerProgress) bool { return f.end >= 0 && f.end < p.hw }

// isLagging reports whether a follower has been behind the leader for longer than allowed.
func (p *Partition) isLagging(now time.Duration, f *followerProgress) bool {
	maxLag := p.opt.MaxReplicaLag
	if p.recovering && p.hasNoFetches() {
		maxLag *= recoveryLagFactor
	}
	lag := now - f.lastCaughtUp
	if f.end >= p.log.UnsyncedOffset() || lag <= maxLag {
		return false
	}
	// If the leader's disk is slow too, the follower gets the time to finish one such flush and make another.
	return lag > maxLag+2*min(p.slowFlush(p.opt.Self), maxCommitFlush)
}

func (p *Partition) slowFlush(n metadata.NodeID) time.Duration {
	if p.opt.SlowFlush == nil {
		return 0
	}
	return p.opt.SlowFlush(n)
}

// mayJoin reports whether a follower may join the ISR. It must have reached both the high watermark and the
// start of the epoch. The high watermark alone is not enough, because on a new leader it may trail the last
// committed record, whereas the leader's log contained all committed records when the epoch started.
//
// On slow disks, a follower can have reached the high watermark and still be lagging. It would soon be removed
// again, so it joins only if nothing can be committed without it. One that cannot write would only keep the controller
// from replacing it.
func (p *Partition) mayJoin(now time.Duration, n metadata.NodeID, f *followerProgress) bool {
	wouldHelp := func() bool { return p.isUnderMinISR() && !p.cannotLead(n) }
	if p.isLagging(now, f) && !wouldHelp() {
		return false
	}
	from := max(p.hw, p.epochStart)
	caughtUp := f.end >= from && now-f.lastFetch <= p.opt.MaxReplicaLag
	return caughtUp && f.incarnation == p.incarnations[n] && !p.isExcludedFromISR(now, n)
}

func (p *Partition) cannotLead(n metadata.NodeID) bool {
	return p.opt.CannotLead != nil && p.opt.CannotLead(n)
}

// isExcludedFromISR reports whether a follower should be kept out of the ISR even if it has caught up.
//
// A fenced follower may still be fetching, but including it would make the controller reject the whole
// request, which would keep other followers out as well. A follower with a slow disk is kept out as long as
// enough others with much faster disks keep up. On a low-traffic partition it would otherwise catch up after
// every record, rejoin, and delay the next one. But a gateway knows that its copy of a table is current only while
// it is in the ISR, so it may rejoin that of a table once per tableRejoinInterval.
func (p *Partition) isExcludedFromISR(now time.Duration, n metadata.NodeID) bool {
	if p.opt.Fenced != nil && p.opt.Fenced(n) {
		return true
	}
	flush := p.slowFlush(n)
	mayRejoinTable := metadata.IsTable(p.id.Stream) && now >= p.followers[n].rejoinAt
	isNewReplica := slices.Contains(p.state.Adding, n) // its reassignment ends only when it has joined, and holds up others
	if flush == 0 || mayRejoinTable || isNewReplica {
		return false
	}
	faster := slices.DeleteFunc(p.stayingInSync(now), func(o metadata.NodeID) bool { return 2*p.slowFlush(o) >= flush })
	return len(faster) >= max(p.minInsync, 2)
}

const tableRejoinInterval = time.Minute

// shouldKeepSuccessors reports whether lagging followers should be kept in the ISR when removing them would shrink
// it below min_insync. No records can be committed either way, but the fault may lie with this leader's own
// network, and only an in-sync replica can take over from it. This helps only if there are at least
// min_insync replicas besides the leader.
//
// The exception is a recovering leader, which lets no replica catch up while it waits for the ISR. It drops
// the unresponsive members as soon as a replica outside the ISR tries to fetch.
func (p *Partition) shouldKeepSuccessors() bool {
	for n, f := range p.followers {
		if f.incarnation != 0 && !p.state.InISR(n) && p.isAwaitingFollowers() {
			return false
		}
	}
	return len(p.state.Replicas) > p.minInsync
}

// newAlter builds a request to change the ISR to isr.
func (p *Partition) newAlter(isr []metadata.NodeID) *metadata.AlterPartition {
	r := &metadata.AlterPartition{Partition: p.id, Leader: p.opt.Self, LeaderEpoch: p.epoch,
		PartitionEpoch: p.state.PartitionEpoch, ISR: isr, Incarnations: make([]uint64, len(isr))}
	for i, n := range isr {
		r.Incarnations[i] = p.incarnations[n]
		if f := p.followers[n]; f != nil && f.incarnation != 0 {
			r.Incarnations[i] = f.incarnation // the incarnation that caught up
		}
	}
	for _, n := range p.state.ISR {
		if f := p.followers[n]; f != nil && p.hasLostRecords(f) {
			r.Incomplete = append(r.Incomplete, n)
		}
	}
	return r
}

// Altered handles the controller's response to the request in [Effects.Alter]. A non-nil err means that it is
// unknown whether the request was accepted.
func (p *Partition) Altered(now time.Duration, req *metadata.AlterPartition, response metadata.Result, err error) Effects {
	a := &p.alter
	current := p.role == RoleLeader && req.LeaderEpoch == p.epoch && req == a.request
	if s := response.Partition; err == nil && s != nil && p.hasState {
		if s.LeaderEpoch > p.state.LeaderEpoch {
			// The response carries no incarnations, so it does not say whether this process is the leader in
			// the new epoch. Wait for the next metadata image, which does.
			p.resignedEpoch = max(p.resignedEpoch, p.state.LeaderEpoch)
			p.electAfter = now + electRetry
		} else {
			// min_insync may have been raised since the last image. The controller relies on the leader
			// enforcing it when it tracks eligible leader replicas (KIP-966).
			if s.PartitionEpoch > p.state.PartitionEpoch {
				p.minInsync = max(p.minInsync, response.MinInsync)
			}
			p.updateState(s)
		}
	}
	if !current || a.request == nil {
		return p.updateRole(now)
	}
	a.inFlight = false
	a.backoff.Min, a.backoff.Max = minAlterRetry, maxAlterRetry // set here so that the zero value is usable
	a.retryAt = now + a.backoff.NextExact()
	if err == nil && response.Err() != nil {
		a.request = nil
	}
	return p.updateRole(now)
}

// clearAlter forgets the pending request. It is called when the partition epoch has advanced, at which point
// the request either has been accepted or never will be.
func (p *Partition) clearAlter() { p.alter = alterState{} }

// ---- Follower: fetching ----
//
// NextFetch builds a request, and Fetched turns the response into a step for the journal to apply. The log
// can change while either of them is pending, so the step is validated again when the journal applies it.

// NextFetch returns the next request to send to the leader. ok is false if there is no leader to follow, or
// if the log has changes that are not synced yet.
func (p *Partition) NextFetch() (leader metadata.NodeID, req FetchPartition, ok bool) {
	end := p.log.EndOffset()
	if p.role != RoleFollower || p.truncating || end != p.log.UnsyncedOffset() {
		return metadata.NoNode, req, false
	}
	req = FetchPartition{Partition: p.id, LeaderEpoch: p.epoch, Offset: end, LastEpoch: p.log.LastEpoch(), HighWatermark: p.hw}
	return p.state.Leader, req, true
}

// FollowerStep tells a follower what to do with a fetch response. At most one of Truncate, Reset and Records
// is set. All three are applied by the journal, which calls AdmitTruncation or AdmitFetched just before it
// changes the log.
type FollowerStep struct {
	LeaderEpoch int32
	Truncate    bool   // truncate the log to Offset, then call TruncationSynced
	Reset       bool   // empty the log and continue at Offset, then call ResetSynced
	Offset      int64  // target of Truncate or Reset
	Records     []byte // whole batches to append verbatim, then call Synced or Failed
	LogsMatch   bool   // the log is a prefix of the leader's
	Released    int64  // the leader's released offset; valid if LogsMatch is set
	Err         error  // ErrDiverged, or else the fetch was rejected or the response is invalid: retry later
	Effects

	request   FetchPartition
	producers []byte // used with Reset; see FetchedPartition.Producers
}

// Fetched handles the leader's response to a request from NextFetch. The response is ignored unless both the
// leader epoch and the end of the log are unchanged since the request was built.
func (p *Partition) Fetched(now time.Duration, request FetchPartition, resp *FetchedPartition) FollowerStep {
	s := FollowerStep{LeaderEpoch: request.LeaderEpoch, request: request}
	outOfRange := errors.Is(resp.Err, ErrOffsetOutOfRange)
	switch {
	case p.role != RoleFollower || !p.isCurrent(request):
	case resp.Err != nil && !outOfRange:
		s.Err = resp.Err
	case resp.LeaderEpoch != p.epoch:
		s.Err = fmt.Errorf("%s: the response is from epoch %d, but the current epoch is %d: %w", p.id, resp.LeaderEpoch, p.epoch, ErrFencedLeaderEpoch)
	case outOfRange:
		s.producers = resp.Producers
		p.setReset(&s, resp.LogStart)
	case resp.Diverging != nil:
		p.truncateDiverging(&s, resp)
	default:
		s.LogsMatch = true
		s.Released = resp.Released
		p.leaderHW = max(p.leaderHW, resp.HighWatermark)
		p.caughtUp = p.caughtUp || len(resp.Records) == 0
		p.acceptRecords(&s, resp)
	}
	s.Effects = p.computeEffects(now, s.Effects)
	return s
}

// isCurrent reports whether the leader epoch and the end of the log are still the same as in request.
func (p *Partition) isCurrent(request FetchPartition) bool {
	if request.LeaderEpoch != p.epoch {
		return false
	}
	sameEnd := request.Offset == p.log.UnsyncedOffset() && request.LastEpoch == p.log.LastEpoch()
	return sameEnd && !p.truncating
}

// acceptRecords makes s append the fetched records if they start at the end of the log. If they start elsewhere and
// the log is empty, it makes s reset the log to the leader's start offset.
func (p *Partition) acceptRecords(s *FollowerStep, resp *FetchedPartition) {
	if len(resp.Records) == 0 {
		return
	}
	h, err := batch.ParseHeader(resp.Records)
	switch {
	case err != nil:
		s.Err = fmt.Errorf("%s: records at %d: %w", p.id, s.request.Offset, err)
	case h.BaseOffset == s.request.Offset:
		s.Records = resp.Records
	case p.log.StartOffset() == p.log.UnsyncedOffset():
		p.setReset(s, resp.LogStart)
	default:
		s.Err = fmt.Errorf("%s: requested offset %d, but the response starts at %d: %w", p.id, s.request.Offset, h.BaseOffset, ErrOffsetOutOfRange)
	}
}

// AdmitFetched is called by the journal just before it appends a fetched batch at offset base. It returns the
// epoch that the batch already carries.
//
// It returns [ErrFencedLeaderEpoch] if this gateway is no longer a follower in leaderEpoch,
// [ErrOffsetOutOfRange] if the batch does not start at base, and [ErrCorrupt] if the batch's epoch is newer
// than the leader's or older than that of the last batch in the log.
func (p *Partition) AdmitFetched(h *batch.Header, base int64, leaderEpoch int32) (epoch int32, err error) {
	switch {
	case p.role != RoleFollower || leaderEpoch != p.epoch:
		return 0, fmt.Errorf("%s: the batch was fetched in epoch %d, but the current epoch is %d: %w", p.id, leaderEpoch, p.epoch, ErrFencedLeaderEpoch)
	case h.BaseOffset != base:
		return 0, fmt.Errorf("%s: the fetched batch starts at %d, but the log ends at %d: %w", p.id, h.BaseOffset, base, ErrOffsetOutOfRange)
	case h.LeaderEpoch > leaderEpoch || h.LeaderEpoch < p.log.LastEpoch():
		return 0, fmt.Errorf("%s: the fetched batch has epoch %d, but the log's last epoch is %d and the leader's is %d: %w", p.id, h.LeaderEpoch, p.log.LastEpoch(), leaderEpoch, ErrCorrupt)
	}
	p.settleTruncation(base)
	p.rollback(base)
	p.producers.Observe(h, base)
	return h.LeaderEpoch, nil
}

// ---- Follower: truncation ----
//
// A follower truncates its log at the point where it diverges from the leader's. If the two logs have no
// records in common, the follower instead resets its log to the leader's start offset.

// truncateDiverging makes s truncate the log to the highest offset up to which it can still match the leader's.
// That is where the latest epoch common to both logs ends, in whichever log it ends first. If the logs still
// differ, the next fetch compares an earlier epoch, and so on until they match (KIP-279).
func (p *Partition) truncateDiverging(s *FollowerStep, resp *FetchedPartition) {
	epoch, end := p.log.EndOffsetForEpoch(resp.Diverging.Epoch)
	if epoch == resp.Diverging.Epoch {
		end = min(end, resp.Diverging.EndOffset)
	}
	switch start := p.log.StartOffset(); {
	case epoch < 0 && start < s.request.Offset:
		p.setTruncation(s, start)
	case end < start || end >= s.request.Offset:
		p.setReset(s, resp.LogStart)
	default:
		p.setTruncation(s, end)
	}
}

// setTruncation makes s a truncation, unless that could remove acknowledged records.
func (p *Partition) setTruncation(s *FollowerStep, to int64) {
	if s.Err = p.checkTruncation(to); s.Err == nil {
		s.Truncate = true
		s.Offset = to
	}
}

// setReset makes s a reset to the leader's start offset, unless that could remove acknowledged records that
// the leader never had. The start offset and the high watermark move there together (KAFKA-9491).
func (p *Partition) setReset(s *FollowerStep, at int64) {
	if s.Err = p.checkTruncation(at); s.Err == nil {
		s.Reset = true
		s.Offset = at
	}
}

// ErrDiverged means that a follower holds records that may have been acknowledged but are missing from its
// leader's log. Such records are never truncated. Unless a later leader turns out to have them, the log is
// orphaned instead.
var ErrDiverged = errors.New("this replica has records that its leader lacks")

// checkTruncation returns ErrDiverged if it is unsafe to truncate or reset the log to the given offset.
//
// Records below the high watermark have been acknowledged. Records above it may have been too, because a
// follower learns the high watermark late and persists it lazily. This is harmless as long as every leader
// has all acknowledged records, but an unclean election breaks that guarantee. A log that predates an unclean
// election is therefore never truncated or reset. That applies even if the leader's start offset is beyond
// the end of this log, since the records that the leader has deleted may have been different ones.
//
// The exception is a member of the ISR. It has joined since that election, so its records are known to be the
// ones that the leader has deleted.
func (p *Partition) checkTruncation(to int64) error {
	switch {
	case p.log.StartOffset() == p.log.UnsyncedOffset(): // the log is empty
	case to < p.hw:
		return fmt.Errorf("%w: all records below %d were acknowledged, but the leader's log in epoch %d matches only up to %d", ErrDiverged, p.hw, p.epoch, to)
	case p.state.InISR(p.opt.Self) && to >= p.log.UnsyncedOffset():
	case PredatesUncleanElection(p.log, &p.state):
		return fmt.Errorf("%w: its log ends in epoch %d, before the unclean election in epoch %d", ErrDiverged, p.log.LastEpoch(), p.state.UncleanEpoch)
	}
	return nil
}

// PredatesUncleanElection reports whether a log is non-empty and all of its records were written before the
// partition's last unclean election. Such a log may hold acknowledged records that the rest of the site no
// longer has.
func PredatesUncleanElection(log Log, state *metadata.PartitionState) bool {
	return log.StartOffset() < log.UnsyncedOffset() && log.LastEpoch() < state.UncleanEpoch
}

// AdmitTruncation is called by the journal just before it applies a truncation or reset. It returns
// [ErrFencedLeaderEpoch] if the role, the epoch or the log has changed since the fetch request, because a
// stale truncation would remove records that have been acknowledged in the meantime.
func (p *Partition) AdmitTruncation(s *FollowerStep) error {
	if p.role != RoleFollower || !p.isCurrent(s.request) {
		return fmt.Errorf("%s: the truncation to %d from epoch %d is stale: %w", p.id, s.Offset, s.LeaderEpoch, ErrFencedLeaderEpoch)
	}
	p.beginTruncation(s)
	return nil
}

func (p *Partition) beginTruncation(s *FollowerStep) {
	p.truncating = true
	p.truncateTo = s.Offset
	p.unsettled = s
}

// settleTruncation updates the state that depends on the log, once the journal has either applied a truncation
// or reset or failed to write it. end is the offset at which the log then ends. Only the first call has an
// effect, since a later one would discard what has been admitted in the meantime.
func (p *Partition) settleTruncation(end int64) {
	s := p.unsettled
	if s == nil {
		return
	}
	p.unsettled = nil
	if wasReset := s.Reset && end == s.Offset && p.log.StartOffset() == end; wasReset {
		p.producers = NewProducers()
		if t, err := DecodeProducers(s.producers); err == nil && t.End() <= end {
			p.producers = t
		}
		p.hw = end
	}
	p.rollback(end)
	if p.role == RoleLeader { // becomeLeader may have seen the log before the truncation
		p.epochStart = end
		p.prevEpoch = p.log.LastEpoch()
		p.admittedBefore = end
	}
}

// TruncationSynced is called once a truncation is on disk. end is the log's synced end.
func (p *Partition) TruncationSynced(end int64) Effects {
	before := p.hw
	p.truncating = false
	p.settleTruncation(end)
	return p.updateHighWatermark(Effects{HighWatermarkMoved: p.hw != before})
}

// ResetSynced is called once a reset is on disk.
func (p *Partition) ResetSynced(at int64) Effects { return p.TruncationSynced(at) }

// ---- Recovery after startup ----
//
// Until a replica has compared its log with the others, it must assume that the disk has lost the tail of
// that log.

// isAwaitingFollowers reports whether a recovering leader is still waiting for the first fetch from an in-sync
// follower, which may have more records than it does. While it waits, the leader appends nothing, because a
// record in the new epoch would be taken as proof that its log is complete. Nor does it tell any follower to
// truncate.
func (p *Partition) isAwaitingFollowers() bool {
	return p.recovering && p.followerMayDiffer()
}

// followerIsAhead reports whether an in-sync follower has a more complete log than this recovering leader had at the
// start of its epoch. The leader can be missing the tail of its log if its disk did not honor fsync before a
// power failure, or if the disk was restored from an older image. The follower's extra records may never have
// been committed, but keeping them does no harm.
func (p *Partition) followerIsAhead(node metadata.NodeID, req *FetchPartition) bool {
	mayBeAhead := p.recovering && p.state.InISR(node) && req.LastEpoch < p.epoch
	if !mayBeAhead {
		return false
	}
	if hasLaterEpoch := req.LastEpoch > p.prevEpoch && p.prevEpoch >= 0; hasLaterEpoch {
		return true
	}
	return req.LastEpoch >= p.prevEpoch && req.Offset > p.epochStart
}

// followerMayDiffer reports whether an in-sync follower may still hold batches that this leader lacks. Those
// batches would be committed if that follower became the next leader. Until this is ruled out, a gap in a
// producer's sequence does not prove that a Kafka client can safely give the batch a new sequence number.
func (p *Partition) followerMayDiffer() bool {
	return slices.ContainsFunc(p.state.ISR, func(n metadata.NodeID) bool { return n != p.opt.Self && !p.hasFetched(n) })
}

// hasNoFetches reports whether none of the in-sync followers has fetched in this epoch.
func (p *Partition) hasNoFetches() bool { return !slices.ContainsFunc(p.state.ISR, p.hasFetched) }

// hasFetched reports whether a follower's end offset is known from a fetch in this epoch.
func (p *Partition) hasFetched(n metadata.NodeID) bool {
	f := p.followers[n]
	return f != nil && f.end >= 0
}

func (p *Partition) errRecovering() error {
	return fmt.Errorf("%s: the leader has just started and is waiting for the in-sync replicas: %w", p.id, ErrNoLeader)
}

// maybeEndRecovery ends recovery once the log is known to contain all committed records. A leader knows this when
// every in-sync follower has fetched from it. A follower knows it when its high watermark has passed a record
// from the current epoch, because all records committed earlier precede that one.
func (p *Partition) maybeEndRecovery() {
	switch {
	case !p.recovering:
	case p.role == RoleLeader:
		p.recovering = p.isAwaitingFollowers()
	case p.role == RoleFollower && p.leaderHW > 0 && p.hw >= p.leaderHW:
		p.recovering = epochBefore(p.log, p.hw) != p.epoch
	}
}

// epochBefore returns the epoch of the record just before offset, or -1 if the log does not contain that
// record.
func epochBefore(log Log, offset int64) int32 {
	if offset <= log.StartOffset() {
		return -1
	}
	epoch := log.LastEpoch()
	for {
		older, end := log.EndOffsetForEpoch(epoch - 1)
		if end < offset {
			return epoch
		}
		epoch = older
	}
}

// ---- Leader: handing over ----
//
// A leader that cannot write or read its log asks the controller to elect another in-sync replica.

const (
	// electRetry is how long to wait for a new leader before requesting an election again.
	electRetry = 2 * time.Second
	// recoveryLagFactor multiplies MaxReplicaLag until a recovering leader has heard from at least one in-sync
	// follower. The followers may have more records than the leader, and may still be starting up.
	recoveryLagFactor = 5
)

// Resign gives up leadership until the next epoch. A gateway resigns when its journal stops accepting
// batches.
func (p *Partition) Resign(now time.Duration) Effects {
	fx := Effects{HighWatermark: p.hw, Broken: p.broken}
	if p.role == RoleLeader {
		p.resignedEpoch = p.epoch
		p.role = RoleIdle
		p.leaderState = leaderState{}
		fx.Resigned = true
		fx.Elect = p.requestElection(now, metadata.NoNode)
	}
	return fx
}

// isUnableToLead reports whether this gateway is the assigned leader but is unable to act as one, because it has
// resigned or is broken, or because it cannot read the records that an in-sync follower needs.
func (p *Partition) isUnableToLead(now time.Duration) bool {
	if !p.hasState || p.state.Leader != p.opt.Self {
		return false
	}
	if p.role != RoleLeader {
		return p.broken != "" || p.state.LeaderEpoch <= p.resignedEpoch
	}
	for _, n := range p.state.ISR {
		if f := p.followers[n]; f != nil && p.isBlockedOnRead(now, f) && p.isLagging(now, f) {
			return true
		}
	}
	return false
}

// requestElection returns a request to elect node, or any in-sync replica if node is NoNode. It returns nil if no
// other replica is in sync, or if an election was requested within the last electRetry.
func (p *Partition) requestElection(now time.Duration, node metadata.NodeID) *metadata.Elect {
	if now < p.electAfter || len(p.state.ISR) < 2 {
		return nil
	}
	p.electAfter = now + electRetry
	return &metadata.Elect{Partition: p.id, Node: node, PartitionEpoch: p.state.PartitionEpoch}
}

// ReadState is the state of the leader's log read on behalf of a follower.
type ReadState uint8

const (
	ReadDone       ReadState = iota // the records were read, or there were none to read
	ReadInProgress                  // the read has not returned yet
	ReadFailed                      // the records could not be read
)

// SetReadState records the state of the log read for the given follower.
func (p *Partition) SetReadState(node metadata.NodeID, s ReadState) {
	if f := p.followers[node]; f != nil {
		f.readState = s
	}
}

// isBlockedOnRead reports whether a follower is waiting for records that this leader cannot read, or cannot read
// fast enough. In that case the follower's lag is the leader's fault.
func (p *Partition) isBlockedOnRead(now time.Duration, f *followerProgress) bool {
	fetching := now-f.lastFetch <= max(p.opt.MaxReplicaLag, 2*maxFetchRetry)
	return f.readState == ReadInProgress || (f.readState == ReadFailed && fetching)
}

// ---- Producer state ----
//
// The producer table (see producers.go) must describe exactly the batches that are in the log, so it is
// rolled back after every failed write and every truncation.

// rollback removes the batches at or after offset base from the producer table, because they were never
// written or have been truncated.
func (p *Partition) rollback(base int64) {
	if p.producers.End() > base {
		p.producers.Rollback(base)
	}
}

// SetProducers installs a producer table, which must cover the log up to its end.
func (p *Partition) SetProducers(t *Producers) { p.producers = t }

// AddRepairedBatch adds a batch that was unreadable when the producer table was built. If a truncation is being
// written, batches beyond the truncation point are ignored.
func (p *Partition) AddRepairedBatch(h *batch.Header) {
	if !p.truncating || h.NextOffset() <= p.truncateTo {
		p.producers.Insert(h, h.BaseOffset)
	}
}

// HasIncompleteProducers reports whether this is a leader that rejects some producer's batches until
// RestoreProducers is called. See [Producers.IsIncomplete]. It returns false while the log may still have
// batches that are being truncated, since those must not be restored.
func (p *Partition) HasIncompleteProducers() bool {
	return p.role == RoleLeader && p.unsettled == nil && p.producers.IsIncomplete()
}

// RestoreProducers completes the producer table from one that was built from the whole log. It does nothing
// unless this gateway is still the leader in the given epoch.
func (p *Partition) RestoreProducers(whole *Producers, epoch int32) {
	if p.role == RoleLeader && p.epoch == epoch {
		p.producers.Restore(whole)
	}
}

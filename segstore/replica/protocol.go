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

// This file is the replication protocol of one partition on one gateway. It follows Kafka's protocol, but a replica
// acknowledges only what it has synced to disk. [Partition] is a pure state machine. The caller passes in the time and
// each event, and carries out the returned [Effects].
//
// Offsets. On every replica,
//
//	log start ≤ high watermark ≤ synced end ≤ placed end
//
// Records between the synced and the placed end have their offsets, but may not survive a power failure yet. Records
// below the high watermark are committed: producers get their acknowledgments, and readers can see them.
//
// Roles. The controller assigns the leader and the in-sync replicas (ISR). Each change of leader increments the leader
// epoch, and each change of the ISR increments the partition epoch. Fetch requests and responses carry the leader epoch,
// and are rejected in any other (KIP-320). A restarted gateway is a new incarnation, and the leader discards what the
// previous one reported (KIP-380, KIP-903). Epochs and incarnations do all the fencing; safety never depends on a clock.
//
// Replication. A record is committed in four steps:
//
//  1. The leader checks the producer's sequence number (KIP-98), stamps the batch with its epoch and appends it: Admit.
//  2. A follower requests the records after its synced end: NextFetch. The leader serves them while it is still syncing
//     them itself: Fetch.
//  3. The follower appends the same bytes and syncs them: Fetched, AdmitFetched. Its next request acknowledges them.
//  4. The leader raises the high watermark to the lowest synced end in the ISR: advance. The high watermark stays put while
//     the ISR is smaller than min_insync (KIP-966). Followers learn it from the fetch responses.
//
// ISR changes. The leader asks the controller to remove followers that lag, and to add those that have caught up:
// wantedISR. Until it knows the outcome, the high watermark waits for both the current and the requested ISR (KIP-497).
//
// Truncation. After an election, a follower may have uncommitted records that the new leader lacks. It finds them by
// leader epoch, never by its own high watermark (KIP-101). Each fetch request carries the follower's end offset and last
// epoch. If the leader's log differs, the response says where that epoch ends there (KIP-595): compare. The follower
// truncates and asks again until the logs agree (KIP-279): cutDiverging. It never truncates records that may have been
// acknowledged, and reports ErrDiverged instead: checkCut.
//
// Recovery. A disk may lose writes that it has reported as synced. So a leader that has just started appends nothing until
// each in-sync follower has fetched or left the ISR, and hands over to one with a more complete log: mustWait, hasMore.
// A leader whose journal fails resigns.
//
// The sections below follow this order. A condition p.without(...) is false in production: the simulator uses it to switch
// a rule off, and to show which failure the rule prevents. See [Rules].

// ---- State ----
//
// The caller holds one lock around every call of a Partition.

// Partition is the protocol of one partition on one gateway. It decides which batches are appended,
// fetched, confirmed and cut off. It has no goroutine, clock, socket or file. The caller holds a
// lock around each call, and carries out the Effects.
type Partition struct {
	id          metadata.PartitionID
	log         Log
	opt         Options
	incarnation uint64 // of this process, 0 before Registered

	role         Role
	known        bool                    // state is set
	state        metadata.PartitionState // the last one from the site
	incarnations map[metadata.NodeID]uint64
	minInsync    int
	epoch        int32 // the epoch in which role began, -1: none
	resigned     int32 // this gateway does not lead in epochs up to this one
	electAfter   time.Duration
	unsure       bool // the log may lack confirmed records since the process began: see hasMore
	hw           int64
	broken       string
	producers    *Producers

	truncating bool  // a truncation or restart is placed and not yet synced
	truncateTo int64 // the synced end is at most this until then

	untruncated      *untruncated // nil once the last truncation is known to be on flash
	restartProducers []byte       // the encoded table of producers after the restart that is placed

	leadState   // while role is RoleLeader
	followState // while role is RoleFollower
}

// Role is the role of a gateway for a partition.
type Role uint8

const (
	RoleIdle     Role = iota // has no replica, or no leader to follow
	RoleFollower             // fetches the leader's log
	RoleLeader
)

// String returns the name that logs and the command line show.
func (r Role) String() string {
	switch r {
	case RoleFollower:
		return "follower"
	case RoleLeader:
		return "leader"
	}
	return "idle"
}

// leadState is the state of a leader. Each epoch starts with an empty one.
type leadState struct {
	epochStart int64 // the log's end when the epoch began
	prevEpoch  int32 // the epoch of the log's last record then, -1: it was empty
	followers  map[metadata.NodeID]*follower
	alter      alter
	lagging    int // members of the ISR that are late: see lacksReplicas

	admittedBefore int64 // offset behind the last batch that was admitted before the epoch began
}

// follower is a replica as its leader sees it, in this epoch.
type follower struct {
	incarnation  uint64        // of its last request, 0 if there was none
	end          int64         // end of its synced log, which equals the leader's up to there; -1: not known
	lastFetch    time.Duration // when its last request came
	lastFetchEnd int64         // the end of the leader's log then
	caughtUp     time.Duration // when it was last known to be at the leader's end
	sentHW       int64         // the last high watermark that it was sent
	serving      Serving       // of its last request
}

// followState is the state of a follower. Each epoch starts with an empty one.
type followState struct {
	bound       int64 // the leader's high watermark, from an answer that proved that both logs agree
	truncations int   // truncations and restarts in this epoch
	caughtUp    bool  // an answer has shown that the log had all records of the leader
}

// Log is the part of a log that a Partition reads. *segstore.Log implements it.
type Log interface {
	StartOffset() int64
	EndOffset() int64      // synced: all below survives a power cut
	UnsyncedOffset() int64 // the end with batches that are not synced yet
	LastEpoch() int32      // of the last placed batch; -1: no batch
	// EndOffsetForEpoch returns the largest epoch in the log that is not above the given one, and
	// the offset after its last record; -1, -1 if there is none. Placed batches count.
	EndOffsetForEpoch(epoch int32) (int32, int64)
}

// Options of a Partition.
type Options struct {
	Self          metadata.NodeID
	MaxReplicaLag time.Duration // how long a follower may be behind; 0: ReplicaLagMaxDefault
	// Slow reports whether a gateway's card takes seconds for each flush; nil: none does.
	Slow func(metadata.NodeID) bool
	// Fenced reports whether the site has fenced a gateway; nil: none is.
	Fenced func(metadata.NodeID) bool
	// Unreached reports whether this gateway can't connect to another one that is alive; nil: it can.
	Unreached func(metadata.NodeID) bool
	// Alone: see Config.
	Alone bool
	// Without switches rules off, so that the simulator can show that each is needed.
	// It is 0 in production.
	Without Rules
}

// Effects are the actions that the caller has to take after a call.
type Effects struct {
	HighWatermark int64                    // the present one
	Moved         bool                     // the high watermark has moved: set it in the log, and answer the appends below
	Alter         *metadata.AlterPartition // send it to the controller once, and pass the answer to Altered
	Elect         *metadata.Elect          // send it to the controller once; the answer is not needed. Another replica should lead.
	Resigned      bool                     // this gateway has stopped leading: fail the waiting appends with ErrNotLeader
	Broken        string                   // an invariant does not hold: the partition has stopped for good
}

// NewPartition returns the protocol for a log and its stored high watermark.
func NewPartition(id metadata.PartitionID, log Log, hw int64, o Options) *Partition {
	o.MaxReplicaLag = cmp.Or(o.MaxReplicaLag, ReplicaLagMaxDefault)
	p := &Partition{id: id, log: log, opt: o, epoch: -1, resigned: -1, unsure: true, producers: NewProducers(),
		incarnations: map[metadata.NodeID]uint64{}}
	p.hw = min(max(hw, log.StartOffset()), log.EndOffset())
	return p
}

// syncedEnd returns the end of the part of the log that survives a power cut. While a cut is being
// written, that is at most the cut: a sync that began before it does not cover batches placed after
// it.
func (p *Partition) syncedEnd() int64 {
	switch {
	case p.without(WithoutSyncedEnd):
		return p.log.UnsyncedOffset()
	case p.truncating && !p.without(WithoutTruncationCheck):
		return min(p.truncateTo, p.log.EndOffset())
	}
	return p.log.EndOffset()
}

// ---- Role changes ----
//
// The partition's state arrives in a metadata image, or in the response to an ISR change. takeRole derives the role from it.

// Registered sets the incarnation that the controller gave to this process. The partition does not
// lead before.
func (p *Partition) Registered(incarnation uint64) { p.incarnation = incarnation }

// ApplyImage applies the site's state of this partition. If state is nil, the site has no replica here.
// A state older than the known one is ignored.
func (p *Partition) ApplyImage(now time.Duration, state *metadata.PartitionState, incarnation func(metadata.NodeID) uint64, minInsync int) Effects {
	if state == nil {
		p.known, p.state = false, metadata.PartitionState{}
		return p.takeRole(now)
	}
	if !p.known || state.PartitionEpoch >= p.state.PartitionEpoch {
		p.minInsync = minInsync
	}
	p.noteIncarnation(p.opt.Self, incarnation(p.opt.Self))
	for _, n := range state.Replicas {
		p.noteIncarnation(n, incarnation(n))
	}
	for _, n := range state.ISR {
		p.noteIncarnation(n, incarnation(n))
	}
	p.adopt(state)
	return p.takeRole(now)
}

// noteIncarnation notes a gateway's incarnation, which never goes back. A new incarnation may have
// lost records that the one before had on flash.
func (p *Partition) noteIncarnation(n metadata.NodeID, incarnation uint64) {
	if incarnation > p.incarnations[n] {
		p.incarnations[n] = incarnation
	}
}

// adopt replaces the partition's state, unless the new one is older.
func (p *Partition) adopt(state *metadata.PartitionState) {
	switch {
	case p.known && state.PartitionEpoch < p.state.PartitionEpoch:
		return
	case p.known && state.LeaderEpoch < p.state.LeaderEpoch:
		p.markBroken("the leader epoch went back from %d to %d", p.state.LeaderEpoch, state.LeaderEpoch)
		return
	case p.known && state.PartitionEpoch == p.state.PartitionEpoch:
		return
	}
	p.known, p.state, p.electAfter = true, state.Clone(), 0
	p.clearAlter()
}

// takeRole takes the role that the partition's state gives to this gateway.
func (p *Partition) takeRole(now time.Duration) Effects {
	var fx Effects
	role, epoch := p.nextRole(), p.state.LeaderEpoch
	was, before := p.role, p.epoch
	fx.Resigned = was == RoleLeader && role != RoleLeader
	p.role, p.epoch = role, epoch
	switch {
	case role == RoleLeader && (was != RoleLeader || epoch != before):
		p.lead(now)
	case role == RoleLeader:
		p.updateFollowers(now)
	case role == RoleFollower && (was != RoleFollower || epoch != before):
		p.follow()
	}
	if role != RoleLeader {
		p.leadState = leadState{}
	}
	return p.act(now, fx)
}

func (p *Partition) nextRole() Role {
	s := &p.state
	switch {
	case !p.known || p.broken != "" || s.Leader == metadata.NoNode:
		return RoleIdle
	case s.Leader != p.opt.Self:
		if s.IsReplica(p.opt.Self) || s.InISR(p.opt.Self) {
			return RoleFollower
		}
		return RoleIdle
	case s.LeaderEpoch <= p.resigned || p.incarnation == 0:
		return RoleIdle
	case p.incarnations[p.opt.Self] != p.incarnation && !p.without(WithoutIncarnation):
		return RoleIdle // the state names another incarnation of this gateway as leader
	}
	return RoleLeader
}

// lead starts an epoch as leader.
func (p *Partition) lead(now time.Duration) {
	if last := p.log.LastEpoch(); last >= p.epoch {
		p.markBroken("it should lead in epoch %d, but the log has records of epoch %d", p.epoch, last)
	}
	p.unsure = p.unsure && p.epoch > 0 // nothing was confirmed before the first epoch
	p.leadState = leadState{epochStart: p.log.UnsyncedOffset(), prevEpoch: p.log.LastEpoch(), followers: map[metadata.NodeID]*follower{}}
	p.admittedBefore = p.producers.End()
	p.updateFollowers(now)
}

// updateFollowers brings the followers in line with the partition's state. New ones get
// MaxReplicaLag to catch up. The log end of a follower with a new incarnation is unknown until its
// next request.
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
				p.followers[n] = &follower{end: -1, caughtUp: now}
			case f.incarnation != 0 && f.incarnation != p.incarnations[n] && !p.without(WithoutIncarnation):
				*f = follower{end: -1, caughtUp: f.caughtUp}
			}
		}
	}
}

// follow begins an epoch.
func (p *Partition) follow() { p.followState = followState{} }

// hasEarlierEpochs reports whether the log is known to have all records of the epochs before this one. A follower may
// still have to fetch some, and an unsure leader may lack some. A new leader's journal may also have admitted a batch or
// a truncation that the log does not show yet.
func (p *Partition) hasEarlierEpochs() bool {
	if p.role == RoleLeader {
		return !p.mustWait() && !p.truncating && p.log.UnsyncedOffset() >= min(p.admittedBefore, p.producers.End())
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

// HasReplica reports whether the site has a replica on this gateway.
func (p *Partition) HasReplica() bool { return p.known }

// AdmitLeave is called right before the log is truncated to its high watermark because the site has
// no replica here any more.
func (p *Partition) AdmitLeave() error {
	if p.known {
		return fmt.Errorf("%s: the site has a replica here again: %w", p.id, ErrFencedLeaderEpoch)
	}
	p.rollbackForTruncation(p.hw)
	return nil
}

// ---- Events for every role ----
//
// Most events end in act, which turns the new state into Effects.

// Synced is called when the log's synced end has moved.
func (p *Partition) Synced(now time.Duration) Effects { return p.act(now, Effects{}) }

// Failed is called when placed batches or truncations could not be written. A leader resigns: followers
// may have the batches already, and the same offsets must not get other batches in the same epoch.
func (p *Partition) Failed(now time.Duration) Effects {
	p.truncating = false
	p.undoFailedTruncation()
	p.producers.Rollback(p.log.UnsyncedOffset())
	if p.opt.Alone {
		return p.act(now, Effects{})
	}
	return p.Resign(now)
}

// NotAppended is called when the journal refused batches or a truncation from a leader before it placed
// them: they came late, or are invalid. Batches placed before them stay in the log.
func (p *Partition) NotAppended(now time.Duration) Effects {
	p.truncating = false
	return p.act(now, Effects{})
}

// Tick is called a few times per MaxReplicaLag: it shrinks the ISR, requests another leader if
// this gateway can't lead, and repeats requests that got no answer.
func (p *Partition) Tick(now time.Duration) Effects {
	p.noteCaughtUp(now)
	fx := p.act(now, Effects{})
	if p.cantLead(now) {
		fx.Elect = p.electOther(now, metadata.NoNode)
	}
	return fx
}

// isQuiet reports whether Tick would only call noteCaughtUp, until another method is called.
func (p *Partition) isQuiet(now time.Duration) bool {
	if p.role != RoleLeader {
		return p.state.Leader != p.opt.Self
	}
	for n, f := range p.followers {
		isBehind, mayJoin := f.end < p.log.UnsyncedOffset(), now-f.lastFetch <= p.opt.MaxReplicaLag
		inSync := p.state.InISR(n)
		if mayLeave := inSync && isBehind; mayLeave {
			return false
		}
		if !inSync && mayJoin {
			return false
		}
	}
	return p.alter.request == nil && !p.unsure
}

// act is called at the end of most calls. It moves the high watermark as far as possible. A leader
// also requests another ISR if that is due.
func (p *Partition) act(now time.Duration, fx Effects) Effects {
	fx = p.updateWatermark(fx)
	if p.role == RoleLeader {
		p.countLagging(now)
		fx.Alter = p.nextAlter(now)
	}
	return fx
}

// markBroken stops the partition until the process is restarted: after a broken invariant it could
// lose records.
func (p *Partition) markBroken(format string, args ...any) {
	if p.broken == "" && !p.without(WithoutAssertions) {
		p.broken = fmt.Sprintf("%s: %s", p.id, fmt.Sprintf(format, args...))
	}
}

// ---- Leader: appending ----
//
// The journal serializes appends, so the checks that depend on their order run in its callback.

// Admit is called by the journal right before it places a leader's batch at base. It returns the
// epoch to stamp into the batch, or an error if the batch is refused. A [DuplicateError] means that
// the log has the batch already.
func (p *Partition) Admit(h *batch.Header, base int64, acks metadata.Acks) (epoch int32, err error) {
	if p.role != RoleLeader {
		return 0, fmt.Errorf("%s: %w", p.id, ErrNotLeader)
	}
	if p.mustWait() {
		return 0, p.errStarting()
	}
	p.rollback(base)
	if !p.without(WithoutProducerCheck) {
		err = cmp.Or(checkBase(h, base), p.producers.checkSequence(h))
	}
	if isGap := errors.Is(err, ErrOutOfOrderSequence) || errors.Is(err, ErrUnknownProducer); isGap && p.followerMayDiffer() {
		err = fmt.Errorf("an in-sync replica may have more batches of producer %d: %w", h.Producer.ID, ErrNoLeader)
	}
	// The batches that follow a refused one get the same error. A gap in the sequence would be a fatal error for some clients.
	if acks == metadata.AcksAll && p.lacksReplicas() && !isDuplicate(err) {
		err = fmt.Errorf("%d of %d in sync: %w", len(p.state.ISR)-p.lagging, p.minInsync, ErrNotEnoughReplicas)
	}
	if err != nil {
		return 0, fmt.Errorf("%s: %w", p.id, err)
	}
	p.producers.Observe(h, base)
	return p.epoch, nil
}

// lacksReplicas reports whether this leader can't acknowledge records until replicas come back. Late followers do not count,
// although they may stay in the ISR: see keepsSuccessors.
func (p *Partition) lacksReplicas() bool {
	return p.role == RoleLeader && len(p.state.ISR)-p.lagging < p.minInsync
}

// countLagging updates leadState.lagging.
func (p *Partition) countLagging(now time.Duration) {
	p.lagging = 0
	for _, n := range p.state.ISR {
		if f := p.followers[n]; f != nil && p.late(now, f) {
			p.lagging++
		}
	}
}

// ---- Leader: serving fetch requests ----
//
// A request acknowledges the follower's log up to its offset, but only if that log is a prefix of the leader's.

// Fetch answers a follower's request for the next records. If read is true, the caller adds records
// from r.Offset on to the answer.
func (p *Partition) Fetch(now time.Duration, node metadata.NodeID, incarnation uint64, r *FetchPartition) (a FetchedPartition, read bool, fx Effects) {
	a = FetchedPartition{Partition: p.id, LeaderEpoch: p.epoch, HighWatermark: p.hw, LogStart: p.log.StartOffset()}
	if a.Err = p.reject(node, incarnation, r); a.Err != nil {
		return a, false, p.act(now, fx)
	}
	f := p.followers[node]
	if f.incarnation != incarnation {
		*f = follower{incarnation: incarnation, end: -1, caughtUp: f.caughtUp}
	}
	if p.hasMore(node, r) {
		a.Err = fmt.Errorf("%w any more: this log lacks records that yours has", ErrNotLeader)
		// A follower that can't be reached would get the leadership and lose it again. It leaves the ISR like a silent one.
		if p.opt.Unreached == nil || !p.opt.Unreached(node) {
			f.caughtUp, fx.Elect = now, p.electOther(now, node)
		}
		return a, false, p.act(now, fx)
	}
	if p.mustWait() && !p.state.InISR(node) {
		a.Err = p.errStarting()
		return a, false, p.act(now, fx)
	}
	if a.Diverging, a.Err = p.compare(r); a.Diverging != nil || a.Err != nil {
		f.end = -1
		if a.Err != nil {
			a.Producers = p.producers.below(a.LogStart).Encode()
		}
		return a, false, p.act(now, fx)
	}
	p.noteFetch(now, f, r.Offset)
	f.sentHW = r.HighWatermark // an answer may have been lost
	fx = p.act(now, fx)
	a.HighWatermark = p.hw
	return a, r.Offset < p.log.UnsyncedOffset(), fx
}

// reject returns an error if a request can't be answered in this role and epoch.
func (p *Partition) reject(node metadata.NodeID, incarnation uint64, r *FetchPartition) error {
	_, known := p.followers[node]
	switch {
	case p.role != RoleLeader:
		return ErrNotLeader
	case r.LeaderEpoch < p.epoch && !p.without(WithoutEpochCheck):
		return ErrFencedLeaderEpoch
	case r.LeaderEpoch > p.epoch && !p.without(WithoutEpochCheck):
		return ErrUnknownLeaderEpoch
	case !known:
		return ErrUnknownPartition
	case incarnation != p.incarnations[node] && !p.without(WithoutIncarnation):
		return ErrStaleIncarnation
	}
	return nil
}

// compare checks whether the follower's log is the beginning of this one. ErrOffsetOutOfRange makes
// the follower restart at this log's start.
func (p *Partition) compare(r *FetchPartition) (*Divergence, error) {
	start, end := p.log.StartOffset(), p.log.UnsyncedOffset()
	if r.Offset < start {
		return nil, ErrOffsetOutOfRange
	}
	if r.LastEpoch < 0 { // the follower's log is empty
		if r.Offset > end {
			return nil, ErrOffsetOutOfRange
		}
		return nil, nil
	}
	epoch, end := p.log.EndOffsetForEpoch(r.LastEpoch)
	switch {
	case epoch < 0: // older than all records here
		return nil, ErrOffsetOutOfRange
	case epoch != r.LastEpoch || end < r.Offset:
		return &Divergence{Epoch: epoch, EndOffset: end}, nil
	}
	return nil, nil
}

// noteFetch notes that a follower has all records below end on flash, and when it was last known to
// be caught up.
func (p *Partition) noteFetch(now time.Duration, f *follower, end int64) {
	placed := p.log.UnsyncedOffset()
	switch {
	case end >= placed:
		f.caughtUp = now
	case end >= f.lastFetchEnd:
		f.caughtUp = max(f.caughtUp, f.lastFetch)
	}
	if end > f.end && f.serving == Unreadable {
		f.serving = Served
	}
	// Requests may come late or twice. Within one incarnation and epoch a follower's end never
	// goes back.
	f.end, f.lastFetch, f.lastFetchEnd = max(f.end, end), now, placed
}

// noteCaughtUp notes that followers with nothing to fetch do not lag.
func (p *Partition) noteCaughtUp(now time.Duration) {
	for _, f := range p.followers {
		if f.end >= p.log.UnsyncedOffset() {
			f.caughtUp = now
		}
	}
}

// HasNewHighWatermark reports whether the high watermark has moved since it was last sent to the
// follower.
func (p *Partition) HasNewHighWatermark(node metadata.NodeID) bool {
	f := p.followers[node]
	return f != nil && f.sentHW < p.hw
}

// SentHighWatermark notes that hw is sent to the follower.
func (p *Partition) SentHighWatermark(node metadata.NodeID, hw int64) {
	if f := p.followers[node]; f != nil {
		f.sentHW = max(f.sentHW, hw)
	}
}

// ---- High watermark ----
//
// The leader computes it from the ISR. A follower takes the leader's, up to its own synced end.

// updateWatermark moves the high watermark, and stops a partition that is broken.
func (p *Partition) updateWatermark(fx Effects) Effects {
	before := p.hw
	p.advance()
	p.clearUnsure()
	if p.hw > p.log.EndOffset() {
		p.markBroken("the high watermark %d is above the synced end %d", p.hw, p.log.EndOffset())
	}
	if p.broken != "" {
		fx.Resigned = fx.Resigned || p.role == RoleLeader
		p.role = RoleIdle
	}
	fx.HighWatermark, fx.Broken = p.hw, p.broken
	fx.Moved = fx.Moved || p.hw != before
	return fx
}

// advance moves the high watermark as far as the role's rule allows.
func (p *Partition) advance() {
	switch p.role {
	case RoleLeader:
		minInsync := p.minInsync
		if p.without(WithoutMinISRWatermark) {
			minInsync = 0
		}
		ends := append(make([]int64, 0, metadata.MaxReplicas), p.syncedEnd())
		for _, n := range p.maximalISR() {
			if f := p.followers[n]; f != nil {
				ends = append(ends, f.end)
			}
		}
		if hw := watermark(p.hw, ends, len(p.state.ISR), minInsync); hw != p.hw {
			p.hw = hw
			p.assertReplicated()
		}
	case RoleFollower:
		p.hw = max(p.hw, min(p.bound, p.syncedEnd()))
	}
}

// watermark is the commit rule: it returns the new high watermark; now is the present one.
//
// ends are the synced log ends of all replicas that may be in sync, the leader's included; -1 is an
// unknown end. isr is the size of the ISR that the controller has confirmed. The new high watermark
// is the lowest end. It does not move with fewer than minInsync replicas in sync: one power cut
// could take away records that readers have seen (KIP-966).
func watermark(now int64, ends []int64, isr, minInsync int) int64 {
	if isr < minInsync || len(ends) == 0 {
		return now
	}
	return max(now, slices.Min(ends))
}

// maximalISR returns all replicas that may be in sync: the confirmed ISR and the requested one.
func (p *Partition) maximalISR() []metadata.NodeID {
	isr := p.state.ISR
	if p.alter.request == nil || p.without(WithoutUnion) {
		return isr
	}
	for _, n := range p.alter.request.ISR {
		if !slices.Contains(isr, n) {
			isr = append(slices.Clip(isr), n)
		}
	}
	return isr
}

// assertReplicated counts the replicas that have reported the records below the high watermark as synced. It does not
// use the ISR, so it checks the commit rule.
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
	if synced < p.minInsync && !p.without(WithoutAssertions) {
		invariant.Replicated.Violated("%s: records below offset %d are confirmed on %d replicas, min_insync is %d", p.id, p.hw, synced, p.minInsync)
	}
}

// ResetHighWatermark sets the high watermark to the log's start. It is called if an unclean election
// has replaced the records for which the high watermark was stored. Then it is not known which of the
// new records are confirmed. The in-sync replicas raise the high watermark again.
func (p *Partition) ResetHighWatermark() { p.hw = p.log.StartOffset() }

// ---- Leader: ISR changes ----
//
// The leader proposes and the controller decides. At most one request is pending.

// Back-off of ISR changes that were refused or got no answer.
const (
	minAlterRetry        = 100 * time.Millisecond
	maxAlterRetry        = 5 * time.Second
	alterResponseTimeout = 10 * time.Second // after which a request counts as unanswered
)

// alter is a leader's request for another ISR, until the controller's answer is known. The
// controller may grant a request whose answer got lost. So the replicas that it names count as in
// sync (KIP-497) until the partition epoch has moved, or the request was refused. A refusal is also
// final for earlier requests with the same content, since epochs and incarnations only rise.
type alter struct {
	request  *metadata.AlterPartition // nil: no request
	inFlight bool                     // sent, and an answer is expected
	sent     time.Duration
	backoff  retry.Backoff
	retryAt  time.Duration // the next request is not sent before
}

// nextAlter returns the request to send now, or nil.
func (p *Partition) nextAlter(now time.Duration) *metadata.AlterPartition {
	a := &p.alter
	if a.inFlight && now-a.sent > alterResponseTimeout {
		a.inFlight = false
	}
	if a.inFlight || now < a.retryAt {
		return nil
	}
	if a.request == nil {
		isr := p.wantedISR(now)
		if slices.Equal(isr, p.state.ISR) {
			return nil
		}
		a.request = p.newAlter(isr)
	}
	a.inFlight, a.sent = true, now
	return a.request
}

// wantedISR returns the replicas that should be in sync. Members leave if they have lagged for too
// long or have lost confirmed records. Replicas that have caught up join.
func (p *Partition) wantedISR(now time.Duration) []metadata.NodeID {
	var isr, joining []metadata.NodeID
	for _, n := range p.state.Replicas {
		if f := p.followers[n]; f != nil && !p.state.InISR(n) && p.mayJoin(now, n, f) {
			joining = append(joining, n)
		}
	}
	for _, n := range p.state.ISR {
		f := p.followers[n]
		if f == nil || p.staysInSync(now, f) {
			isr = append(isr, n)
		}
	}
	if len(isr)+len(joining) < p.minInsync && p.keepsSuccessors() {
		isr = slices.DeleteFunc(slices.Clone(p.state.ISR), func(n metadata.NodeID) bool { return n != p.opt.Self && p.lost(p.followers[n]) })
	}
	return append(isr, joining...)
}

// staysInSync reports whether a follower in the ISR may remain there. Lag that the leader has caused does not count.
func (p *Partition) staysInSync(now time.Duration, f *follower) bool {
	if p.lost(f) {
		return false
	}
	return !p.late(now, f) || p.waitsForRead(now, f)
}

// lost reports whether a follower lacks records that it had confirmed.
func (p *Partition) lost(f *follower) bool { return f.end >= 0 && f.end < p.hw }

// late reports whether a follower has been behind for too long.
func (p *Partition) late(now time.Duration, f *follower) bool {
	maxLag := p.opt.MaxReplicaLag
	if p.unsure && p.hasNoFetches() && !p.without(WithoutSuccession) {
		maxLag *= unsureLagFactor
	}
	return f.end < p.log.UnsyncedOffset() && now-f.caughtUp > maxLag
}

// mayJoin reports whether a follower may join the ISR. Its end must have reached the high watermark
// and the start of the epoch: a new leader's high watermark may be older than the last confirmed
// record, but its log had all confirmed records when the epoch began.
func (p *Partition) mayJoin(now time.Duration, n metadata.NodeID, f *follower) bool {
	from := max(p.hw, p.epochStart)
	if p.without(WithoutEpochStart) {
		from = p.hw
	}
	caughtUp := f.end >= from && now-f.lastFetch <= p.opt.MaxReplicaLag
	return caughtUp && f.incarnation == p.incarnations[n] && !p.staysOut(n)
}

// staysOut reports whether a follower is better left out of sync. A fenced one may still fetch, but the controller would reject
// the whole request, and so the other followers too. One with a slow card stays out if there are enough others: on a quiet
// partition it would catch up after each record, join, and delay the next one.
func (p *Partition) staysOut(n metadata.NodeID) bool {
	if p.opt.Fenced != nil && p.opt.Fenced(n) {
		return true
	}
	return len(p.state.ISR) >= max(p.minInsync, 2) && p.opt.Slow != nil && p.opt.Slow(n)
}

// keepsSuccessors reports whether late followers stay in the ISR if it would fall below min_insync without them. No record
// is confirmed either way. But the fault may be in this leader's network, and only an in-sync replica can replace it.
// That needs min_insync replicas besides this one.
//
// An unsure leader lets no replica catch up while it waits. So it gives up the silent followers if another one asks.
func (p *Partition) keepsSuccessors() bool {
	for n, f := range p.followers {
		if f.incarnation != 0 && !p.state.InISR(n) && p.mustWait() {
			return false
		}
	}
	return len(p.state.Replicas) > p.minInsync && !p.without(WithoutSuccessors)
}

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
		if f := p.followers[n]; f != nil && p.lost(f) {
			r.Incomplete = append(r.Incomplete, n)
		}
	}
	return r
}

// Altered handles the controller's answer to a request from Effects. With an err it is unknown
// whether the request was granted.
func (p *Partition) Altered(now time.Duration, r *metadata.AlterPartition, response metadata.Result, err error) Effects {
	a := &p.alter
	current := p.role == RoleLeader && r.LeaderEpoch == p.epoch && r == a.request
	if s := response.Partition; err == nil && s != nil && p.known {
		if s.LeaderEpoch > p.state.LeaderEpoch {
			// The answer has no incarnations, so it is unknown whether this process leads in the new
			// epoch. The next image has them.
			p.resigned, p.electAfter = max(p.resigned, p.state.LeaderEpoch), now+electRetry
		} else {
			// min_insync may have risen since the last image. The controller relies on it for the eligible replicas.
			if s.PartitionEpoch > p.state.PartitionEpoch {
				p.minInsync = max(p.minInsync, response.MinInsync)
			}
			p.adopt(s)
		}
	}
	if !current || a.request == nil {
		return p.takeRole(now)
	}
	a.inFlight = false
	a.backoff.Min, a.backoff.Max = minAlterRetry, maxAlterRetry // set here, so that the zero alter is valid
	a.retryAt = now + a.backoff.NextExact()
	if err == nil && response.Err() != nil {
		a.request = nil
	}
	return p.takeRole(now)
}

// clearAlter clears the request. The partition epoch has moved, so the request was granted, or never
// will be.
func (p *Partition) clearAlter() { p.alter = alter{} }

// ---- Follower: fetching ----
//
// NextFetch makes a request, and Fetched turns the response into a step for the journal. The log may change while either is
// pending, so the step is checked again when the journal applies it.

// NextFetch returns the next request to the leader. ok is false while there is no leader to follow,
// or while placed batches are not synced yet.
func (p *Partition) NextFetch() (leader metadata.NodeID, r FetchPartition, ok bool) {
	end := p.log.EndOffset()
	if p.without(WithoutSyncedEnd) {
		end = p.log.UnsyncedOffset()
	}
	if p.role != RoleFollower || p.truncating || end != p.log.UnsyncedOffset() {
		return metadata.NoNode, r, false
	}
	r = FetchPartition{Partition: p.id, LeaderEpoch: p.epoch, Offset: end, LastEpoch: p.log.LastEpoch(), HighWatermark: p.hw}
	if p.without(WithoutEpochTruncation) || p.without(WithoutEpochWalk) && p.truncations > 0 {
		r.LastEpoch = -1
	}
	return p.state.Leader, r, true
}

// FollowerStep is the follower's next step after an answer: at most one of Truncate, Restart and
// Records. Each goes through the journal, which calls AdmitTruncation or AdmitFetched right before it places
// the entry.
type FollowerStep struct {
	LeaderEpoch int32
	Truncate    bool   // cut the log back to Offset; then call Truncated
	Restart     bool   // empty the log, and continue at Offset; then call Restarted
	Offset      int64  // of Truncate or Restart
	Records     []byte // whole batches to append verbatim; then call Synced or Failed
	Agrees      bool   // the log is the beginning of the leader's
	Released    int64  // if Agrees: the leader's released offset
	Err         error  // the leader refused, or its answer is invalid: fetch again later; or ErrDiverged
	Effects

	request   FetchPartition
	producers []byte // for Restart: see FetchedPartition.Producers
}

// Fetched handles the leader's answer to a request from NextFetch. The answer counts only in the
// epoch of the request, and only while the log still has the end that the request named.
func (p *Partition) Fetched(now time.Duration, request FetchPartition, a *FetchedPartition) FollowerStep {
	s := FollowerStep{LeaderEpoch: request.LeaderEpoch, request: request}
	outOfRange := errors.Is(a.Err, ErrOffsetOutOfRange)
	switch {
	case p.role != RoleFollower || !p.isCurrent(request):
	case a.Err != nil && !outOfRange:
		s.Err = a.Err
	case a.LeaderEpoch != p.epoch && !p.without(WithoutEpochCheck):
		s.Err = fmt.Errorf("%s: the answer has epoch %d, this is epoch %d: %w", p.id, a.LeaderEpoch, p.epoch, ErrFencedLeaderEpoch)
	case p.without(WithoutEpochTruncation) && p.truncations == 0 && p.hw < request.Offset:
		p.setTruncation(&s, p.hw)
	case outOfRange:
		s.producers = a.Producers
		p.restart(&s, a.LogStart)
	case a.Diverging != nil:
		p.cutDiverging(&s, a)
		if p.without(WithoutTruncateFirst) {
			p.hw = max(p.hw, min(a.HighWatermark, p.syncedEnd()))
		}
	default:
		s.Agrees, s.Released = true, a.Released
		p.bound, p.caughtUp = max(p.bound, a.HighWatermark), p.caughtUp || len(a.Records) == 0
		p.append(&s, a)
	}
	s.Effects = p.act(now, s.Effects)
	return s
}

// isCurrent reports whether the log still has the end and the epoch of this request.
func (p *Partition) isCurrent(request FetchPartition) bool {
	if p.without(WithoutEpochTruncation | WithoutEpochWalk) {
		request.LastEpoch = p.log.LastEpoch()
	}
	if request.LeaderEpoch != p.epoch && !p.without(WithoutEpochCheck) {
		return false
	}
	sameEnd := request.Offset == p.log.UnsyncedOffset() && request.LastEpoch == p.log.LastEpoch()
	return sameEnd && !p.truncating || p.without(WithoutPositionCheck)
}

// append accepts records that follow the log's end. An empty log restarts at the leader's log start
// if the records begin elsewhere.
func (p *Partition) append(s *FollowerStep, a *FetchedPartition) {
	if len(a.Records) == 0 {
		return
	}
	h, err := batch.ParseHeader(a.Records)
	switch {
	case err != nil:
		s.Err = fmt.Errorf("%s: records at %d: %w", p.id, s.request.Offset, err)
	case h.BaseOffset == s.request.Offset:
		s.Records = a.Records
	case p.log.StartOffset() == p.log.UnsyncedOffset():
		p.restart(s, a.LogStart)
	default:
		s.Err = fmt.Errorf("%s: requested offset %d, the answer begins at %d: %w", p.id, s.request.Offset, h.BaseOffset, ErrOffsetOutOfRange)
	}
}

// AdmitFetched is called by the journal right before it places a follower's batch at base. It returns
// the batch's own epoch.
func (p *Partition) AdmitFetched(h *batch.Header, base int64, leaderEpoch int32) (epoch int32, err error) {
	switch {
	case p.role != RoleFollower || leaderEpoch != p.epoch && !p.without(WithoutEpochCheck):
		return 0, fmt.Errorf("%s: a batch fetched in epoch %d, this is epoch %d: %w", p.id, leaderEpoch, p.epoch, ErrFencedLeaderEpoch)
	case h.BaseOffset != base:
		return 0, fmt.Errorf("%s: the fetched batch begins at %d, the log ends at %d: %w", p.id, h.BaseOffset, base, ErrOffsetOutOfRange)
	case h.LeaderEpoch > leaderEpoch && !p.without(WithoutEpochCheck) || h.LeaderEpoch < p.log.LastEpoch():
		return 0, fmt.Errorf("%s: the fetched batch has epoch %d, the log's last epoch is %d, the leader's epoch %d: %w", p.id, h.LeaderEpoch, p.log.LastEpoch(), leaderEpoch, ErrCorrupt)
	}
	p.rollback(base)
	p.producers.Observe(h, base)
	return h.LeaderEpoch, nil
}

// ---- Follower: truncation ----
//
// A follower truncates its log where it diverges from the leader's. If the two have no records in common, it resets its log to
// the leader's log start.

// cutDiverging truncates the log to the largest offset up to which it may agree with the leader's.
// That is the lower of both ends of the largest epoch that both logs have. The next request
// compares the epoch before, until both agree (KIP-279).
func (p *Partition) cutDiverging(s *FollowerStep, a *FetchedPartition) {
	if p.without(WithoutEpochWalk) {
		p.setTruncation(s, min(a.Diverging.EndOffset, s.request.Offset))
		return
	}
	epoch, end := p.log.EndOffsetForEpoch(a.Diverging.Epoch)
	if epoch == a.Diverging.Epoch {
		end = min(end, a.Diverging.EndOffset)
	}
	switch start := p.log.StartOffset(); {
	case epoch < 0 && start < s.request.Offset:
		p.setTruncation(s, start)
	case end < start || end >= s.request.Offset:
		p.restart(s, a.LogStart)
	default:
		p.setTruncation(s, end)
	}
}

// setTruncation makes the step a truncation, unless that may remove acknowledged records.
func (p *Partition) setTruncation(s *FollowerStep, to int64) {
	if s.Err = p.checkCut(to); s.Err == nil {
		p.truncations++
		s.Truncate, s.Offset = true, to
	}
}

// restart makes the step a restart at the leader's log start, unless that may remove acknowledged records that the leader
// never had. Log start and high watermark move there together (KAFKA-9491).
func (p *Partition) restart(s *FollowerStep, at int64) {
	if s.Err = p.checkCut(at); s.Err == nil {
		p.truncations++
		s.Restart, s.Offset = true, at
	}
}

// ErrDiverged means that a follower may have acknowledged records that its leader lacks. They are never truncated: the log is
// orphaned instead, unless another leader has them.
var ErrDiverged = errors.New("this replica has records that its leader lacks")

// checkCut returns ErrDiverged unless the log may be truncated to an offset, or restarted there.
//
// Records below the high watermark were acknowledged. Those above it may be too, since a follower learns it late and stores it
// lazily. That is harmless as long as every leader has all acknowledged records, which an unclean election ends. So a log from
// before such an election is never cut, not even at a log start beyond its end: the leader may have freed other records there.
func (p *Partition) checkCut(to int64) error {
	switch {
	case p.without(WithoutAssertions):
		p.hw = min(p.hw, max(to, p.log.StartOffset()))
	case p.log.StartOffset() == p.log.UnsyncedOffset(): // it has no records
	case to < p.hw:
		return fmt.Errorf("%w: all below %d was acknowledged, and the leader of epoch %d agrees up to %d only", ErrDiverged, p.hw, p.epoch, to)
	case PredatesUncleanElection(p.log, &p.state):
		return fmt.Errorf("%w: its log ends in epoch %d, before the unclean election of epoch %d", ErrDiverged, p.log.LastEpoch(), p.state.UncleanEpoch)
	}
	return nil
}

// PredatesUncleanElection reports whether a log has records, and none from the partition's last unclean election on. It may
// then have acknowledged records that the site has continued without.
func PredatesUncleanElection(log Log, state *metadata.PartitionState) bool {
	return log.StartOffset() < log.UnsyncedOffset() && log.LastEpoch() < state.UncleanEpoch
}

// AdmitTruncation is called right before the journal places a Truncate or Restart. It refuses the truncation if
// the log has changed since the request: a late truncation would remove records that were confirmed since.
func (p *Partition) AdmitTruncation(s *FollowerStep) error {
	if !p.without(WithoutTruncationCheck) && (p.role != RoleFollower || !p.isCurrent(s.request)) {
		return fmt.Errorf("%s: the cut to %d, from epoch %d, comes too late: %w", p.id, s.Offset, s.LeaderEpoch, ErrFencedLeaderEpoch)
	}
	p.truncating, p.truncateTo, p.restartProducers = true, s.Offset, s.producers
	p.rollbackForTruncation(s.Offset)
	return nil
}

// Truncated is called when a Truncate is on flash.
func (p *Partition) Truncated(to int64) Effects {
	p.truncating, p.untruncated = false, nil
	p.rollback(to)
	return p.updateWatermark(Effects{})
}

// Restarted is called when a Restart is on flash.
func (p *Partition) Restarted(at int64) Effects {
	p.truncating, p.untruncated = false, nil
	p.producers = NewProducers()
	if t, err := DecodeProducers(p.restartProducers); err == nil && t.End() <= at {
		p.producers = t
	}
	fx := Effects{}
	if !p.without(WithoutRestartTogether) {
		fx.Moved = p.hw != at
		p.hw = at
	}
	return p.updateWatermark(fx)
}

// ---- Recovery after a start ----
//
// Until a replica has compared its log with the others, it must assume that the disk has lost the end of it.

// mustWait reports whether an unsure leader still waits for the first request of an in-sync follower,
// which may have more records. Until then the leader appends no batch, since a record of its epoch would
// count as proof that its log is complete. It also makes no follower truncate its log.
func (p *Partition) mustWait() bool {
	return p.unsure && !p.without(WithoutSuccession) && p.followerMayDiffer()
}

// hasMore reports whether an in-sync follower has a more complete log than this unsure leader had when
// its epoch began. The leader's log has lost its end if the card reported a flush too early before a
// power cut, or if the card was restored from an older image. The longer log may have records that were
// never confirmed. They do no harm.
func (p *Partition) hasMore(node metadata.NodeID, r *FetchPartition) bool {
	mayHaveMore := p.unsure && p.state.InISR(node) && r.LastEpoch < p.epoch
	if !mayHaveMore || p.without(WithoutSuccession) {
		return false
	}
	if hasLaterEpoch := r.LastEpoch > p.prevEpoch && p.prevEpoch >= 0; hasLaterEpoch {
		return true
	}
	return r.LastEpoch >= p.prevEpoch && r.Offset > p.epochStart
}

// followerMayDiffer reports whether an in-sync follower may still have batches that this leader lacks. They would be
// confirmed if that follower led next. So until then, a gap in a producer's sequence does not prove that its batch can
// get a new number.
func (p *Partition) followerMayDiffer() bool {
	return slices.ContainsFunc(p.state.ISR, func(n metadata.NodeID) bool { return n != p.opt.Self && !p.hasFetched(n) })
}

// hasNoFetches reports whether no in-sync follower has sent a request in this epoch.
func (p *Partition) hasNoFetches() bool { return !slices.ContainsFunc(p.state.ISR, p.hasFetched) }

func (p *Partition) hasFetched(n metadata.NodeID) bool {
	f := p.followers[n]
	return f != nil && f.end >= 0
}

func (p *Partition) errStarting() error {
	return fmt.Errorf("%s: the leader has just started and waits for the in-sync replicas: %w", p.id, ErrNoLeader)
}

// clearUnsure clears unsure once the log is known to have all confirmed records. For a leader, that is
// when every in-sync follower has sent a request. For a follower, it is when a record of the present
// epoch is confirmed here, since all records confirmed earlier are before it.
func (p *Partition) clearUnsure() {
	switch {
	case !p.unsure:
	case p.role == RoleLeader:
		p.unsure = p.mustWait()
	case p.role == RoleFollower && p.bound > 0 && p.hw >= p.bound:
		p.unsure = epochBefore(p.log, p.hw) != p.epoch
	}
}

// epochBefore returns the epoch of the record before offset, -1 if the log does not have it.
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
// A leader that can't write or read its log asks the controller to elect another in-sync replica.

const (
	// electRetry is how long to wait for another leader before the request is repeated.
	electRetry = 2 * time.Second
	// unsureLagFactor multiplies MaxReplicaLag while no in-sync follower of an unsure leader has sent
	// a request. They may have more records, and may still be starting.
	unsureLagFactor = 5
)

// Resign ends leadership until the next epoch. A gateway resigns if its journal takes no batches.
func (p *Partition) Resign(now time.Duration) Effects {
	fx := Effects{HighWatermark: p.hw, Broken: p.broken}
	if p.role == RoleLeader {
		p.resigned = p.epoch
		p.role, p.leadState = RoleIdle, leadState{}
		fx.Resigned, fx.Elect = true, p.electOther(now, metadata.NoNode)
	}
	return fx
}

// cantLead reports whether the site's leader is this gateway, but it can't lead: it has resigned,
// or it can't read the records that an in-sync follower needs.
func (p *Partition) cantLead(now time.Duration) bool {
	if !p.known || p.state.Leader != p.opt.Self {
		return false
	}
	if p.role != RoleLeader {
		return p.broken != "" || p.state.LeaderEpoch <= p.resigned
	}
	for _, n := range p.state.ISR {
		if f := p.followers[n]; f != nil && p.waitsForRead(now, f) && p.late(now, f) {
			return true
		}
	}
	return false
}

// electOther returns a request for another leader: node, or with NoNode any in-sync replica.
// It returns nil if no other is in sync, or if one was requested just now.
func (p *Partition) electOther(now time.Duration, node metadata.NodeID) *metadata.Elect {
	if now < p.electAfter || len(p.state.ISR) < 2 {
		return nil
	}
	p.electAfter = now + electRetry
	return &metadata.Elect{Partition: p.id, Node: node, PartitionEpoch: p.state.PartitionEpoch}
}

// Serving is the state of reading the records that a follower requested.
type Serving uint8

const (
	Served     Serving = iota // read, or none were requested
	Reading                   // being read now
	Unreadable                // not readable
)

// Serve sets the state of reading records for a follower.
func (p *Partition) Serve(node metadata.NodeID, s Serving) {
	if f := p.followers[node]; f != nil {
		f.serving = s
	}
}

// waitsForRead reports whether a follower waits for records that this leader can't read, or not in
// time. The follower's lag is then the leader's fault.
func (p *Partition) waitsForRead(now time.Duration, f *follower) bool {
	fetching := now-f.lastFetch <= max(p.opt.MaxReplicaLag, 2*maxFetchRetry)
	waiting := f.serving == Reading || f.serving == Unreadable && fetching
	return waiting && !p.without(WithoutSuccession)
}

// ---- Producer state ----
//
// The producer table (producers.go) must describe exactly the batches in the log, so it is rolled back with every failed
// write and every truncation.

// rollback removes batches from offset base on from the table of producers: they were not written,
// or were cut off.
func (p *Partition) rollback(base int64) {
	p.undoFailedTruncation()
	if !p.without(WithoutProducerRollback) && p.producers.End() > base {
		p.producers.Rollback(base)
	}
}

// untruncated is the table of producers of a log that is about to be truncated, and the end of that log.
type untruncated struct {
	producers *Producers
	end       int64
	epoch     int32
}

// rollbackForTruncation is rollback for batches that are on flash. They stay there if the truncation can't be written.
func (p *Partition) rollbackForTruncation(to int64) {
	p.undoFailedTruncation()
	end := p.log.UnsyncedOffset()
	before := &untruncated{p.producers.upTo(end), end, p.log.LastEpoch()}
	p.rollback(to)
	p.untruncated = before
}

// undoFailedTruncation restores the table of producers if the log still ends as it did before its last truncation. Otherwise a
// retry of one of its last batches would be appended again.
func (p *Partition) undoFailedTruncation() {
	if u := p.untruncated; u != nil && u.end == p.log.UnsyncedOffset() && u.epoch == p.log.LastEpoch() {
		p.producers, p.untruncated = u.producers, nil
	}
}

// SetProducers sets the table of producers, which covers the log up to its end.
func (p *Partition) SetProducers(t *Producers) { p.producers = t }

// Recovered adds a batch to the table of producers that could not be read when the table was made.
// While a cut is being written, batches behind it do not count any more.
func (p *Partition) Recovered(h *batch.Header) {
	if !p.truncating || h.NextOffset() <= p.truncateTo {
		p.producers.Insert(h, h.BaseOffset)
	}
}

// HasIncompleteProducers reports whether this leader refuses the batches of some producer until RestoreProducers:
// see [Producers.IsIncomplete].
func (p *Partition) HasIncompleteProducers() bool {
	return p.role == RoleLeader && p.producers.IsIncomplete()
}

// RestoreProducers adds producers from a table made from the whole log, if this gateway has led since epoch.
func (p *Partition) RestoreProducers(whole *Producers, epoch int32) {
	if p.role == RoleLeader && p.epoch == epoch {
		p.producers.Restore(whole)
	}
}

package replica

import (
	"cmp"
	"fmt"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Log is the part of a log that a Partition reads. *segstore.Log implements it.
type Log interface {
	StartOffset() int64
	EndOffset() int64    // synced: all below survives a power cut
	PlacedOffset() int64 // the end with batches that are not synced yet
	LastEpoch() int32    // of the last placed batch; -1: no batch
	// EndOffsetForEpoch returns the largest epoch in the log that is not above the given one, and
	// the offset after its last record; -1, -1 if there is none. Placed batches count.
	EndOffsetForEpoch(epoch int32) (int32, int64)
}

// Options of a Partition.
type Options struct {
	Self          metadata.NodeID
	ReplicaLagMax time.Duration // how long a follower may be behind; 0: ReplicaLagMaxDefault
	// Slow reports whether a gateway's card takes seconds for each flush; nil: none does.
	Slow func(metadata.NodeID) bool
	// IsFenced reports whether the site has fenced a gateway; nil: none is.
	IsFenced func(metadata.NodeID) bool
	// Unreached reports whether this gateway can't connect to another one that is alive; nil: it can.
	Unreached func(metadata.NodeID) bool
	// IsAlone: see Config.
	IsAlone bool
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

// NewPartition returns the protocol for a log and its stored high watermark.
func NewPartition(id metadata.PartitionID, log Log, hw int64, o Options) *Partition {
	o.ReplicaLagMax = cmp.Or(o.ReplicaLagMax, ReplicaLagMaxDefault)
	p := &Partition{id: id, log: log, opt: o, epoch: -1, resigned: -1, unsure: true, producers: NewProducers(),
		incarnations: map[metadata.NodeID]uint64{}}
	p.hw = min(max(hw, log.StartOffset()), log.EndOffset())
	return p
}

// ResetHighWatermark sets the high watermark to the log's start. It is called if an unclean election
// has replaced the records for which the high watermark was stored. Then it is not known which of the
// new records are confirmed. The in-sync replicas raise the high watermark again.
func (p *Partition) ResetHighWatermark() { p.hw = p.log.StartOffset() }

// Registered sets the incarnation that the controller gave to this process. The partition does not
// lead before.
func (p *Partition) Registered(incarnation uint64) { p.incarnation = incarnation }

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

// Synced is called when the log's synced end has moved.
func (p *Partition) Synced(now time.Duration) Effects { return p.act(now, Effects{}) }

// Failed is called when placed batches or truncations could not be written. A leader resigns: followers
// may have the batches already, and the same offsets must not get other batches in the same epoch.
func (p *Partition) Failed(now time.Duration) Effects {
	p.truncating = false
	p.undoFailedTruncation()
	p.producers.Rollback(p.log.PlacedOffset())
	if p.opt.IsAlone {
		return p.act(now, Effects{})
	}
	return p.Resign(now)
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

// NotAppended is called when the journal refused batches or a truncation from a leader before it placed
// them: they came late, or are invalid. Batches placed before them stay in the log.
func (p *Partition) NotAppended(now time.Duration) Effects {
	p.truncating = false
	return p.act(now, Effects{})
}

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

// syncedEnd returns the end of the part of the log that survives a power cut. While a cut is being
// written, that is at most the cut: a sync that began before it does not cover batches placed after
// it.
func (p *Partition) syncedEnd() int64 {
	switch {
	case p.without(WithoutSyncedEnd):
		return p.log.PlacedOffset()
	case p.truncating && !p.without(WithoutTruncationCheck):
		return min(p.truncateTo, p.log.EndOffset())
	}
	return p.log.EndOffset()
}

// markBroken stops the partition until the process is restarted: after a broken invariant it could
// lose records.
func (p *Partition) markBroken(format string, args ...any) {
	if p.broken == "" && !p.without(WithoutAssertions) {
		p.broken = fmt.Sprintf("%s: %s", p.id, fmt.Sprintf(format, args...))
	}
}

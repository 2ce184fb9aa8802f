package replica

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/gossip/base/invariant"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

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

// lead starts an epoch as leader.
func (p *Partition) lead(now time.Duration) {
	if last := p.log.LastEpoch(); last >= p.epoch {
		p.markBroken("it should lead in epoch %d, but the log has records of epoch %d", p.epoch, last)
	}
	p.unsure = p.unsure && p.epoch > 0 // nothing was confirmed before the first epoch
	p.leadState = leadState{epochStart: p.log.PlacedOffset(), prevEpoch: p.log.LastEpoch(), followers: map[metadata.NodeID]*follower{}}
	p.admittedBefore = p.producers.End()
	p.updateFollowers(now)
}

// updateFollowers brings the followers in line with the partition's state. New ones get
// ReplicaLagMax to catch up. The log end of a follower with a new incarnation is unknown until its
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

// advance moves the high watermark as far as the role's rule allows.
func (p *Partition) advance() {
	switch p.role {
	case RoleLeader:
		minInsync := p.minInsync
		if p.without(WithoutMinISRWatermark) {
			minInsync = 0
		}
		ends := append(make([]int64, 0, metadata.ReplicasMax), p.syncedEnd())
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
	end := p.log.PlacedOffset()
	before := &untruncated{p.producers.upTo(end), end, p.log.LastEpoch()}
	p.rollback(to)
	p.untruncated = before
}

// undoFailedTruncation restores the table of producers if the log still ends as it did before its last truncation. Otherwise a
// retry of one of its last batches would be appended again.
func (p *Partition) undoFailedTruncation() {
	if u := p.untruncated; u != nil && u.end == p.log.PlacedOffset() && u.epoch == p.log.LastEpoch() {
		p.producers, p.untruncated = u.producers, nil
	}
}

// Fetch answers a follower's request for the next records. If read is true, the caller adds records
// from r.Offset on to the answer.
func (p *Partition) Fetch(now time.Duration, node metadata.NodeID, incarnation uint64, r *FetchPartition) (a FetchedPartition, read bool, fx Effects) {
	a = FetchedPartition{Partition: p.id, LeaderEpoch: p.epoch, HighWatermark: p.hw, LogStart: p.log.StartOffset()}
	if a.Err = p.refuse(node, incarnation, r); a.Err != nil {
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
	return a, r.Offset < p.log.PlacedOffset(), fx
}

// refuse returns an error if a request can't be answered in this role and epoch.
func (p *Partition) refuse(node metadata.NodeID, incarnation uint64, r *FetchPartition) error {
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
	start, end := p.log.StartOffset(), p.log.PlacedOffset()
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

// noteFetch notes that a follower has all records below end on flash, and when it was last known to
// be caught up.
func (p *Partition) noteFetch(now time.Duration, f *follower, end int64) {
	placed := p.log.PlacedOffset()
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

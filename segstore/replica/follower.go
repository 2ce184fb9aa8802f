package replica

import (
	"errors"
	"fmt"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// followState is the state of a follower. Each epoch starts with an empty one.
type followState struct {
	bound       int64 // the leader's high watermark, from an answer that proved that both logs agree
	truncations int   // truncations and restarts in this epoch
	caughtUp    bool  // an answer has shown that the log had all records of the leader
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

// follow begins an epoch.
func (p *Partition) follow() { p.followState = followState{} }

// hasEarlierEpochs reports whether the log is known to have all records of the epochs before this one. A follower may
// still have to fetch some, and an unsure leader may lack some. A new leader's journal may also have admitted a batch or
// a truncation that the log does not show yet.
func (p *Partition) hasEarlierEpochs() bool {
	if p.role == RoleLeader {
		return !p.mustWait() && !p.truncating && p.log.PlacedOffset() >= min(p.admittedBefore, p.producers.End())
	}
	return p.role == RoleFollower && (p.caughtUp || p.log.LastEpoch() == p.epoch && p.log.EndOffset() == p.log.PlacedOffset())
}

// NextFetch returns the next request to the leader. ok is false while there is no leader to follow,
// or while placed batches are not synced yet.
func (p *Partition) NextFetch() (leader metadata.NodeID, r FetchPartition, ok bool) {
	end := p.log.EndOffset()
	if p.without(WithoutSyncedEnd) {
		end = p.log.PlacedOffset()
	}
	if p.role != RoleFollower || p.truncating || end != p.log.PlacedOffset() {
		return metadata.NoNode, r, false
	}
	r = FetchPartition{Partition: p.id, LeaderEpoch: p.epoch, Offset: end, LastEpoch: p.log.LastEpoch(), HighWatermark: p.hw}
	if p.without(WithoutEpochTruncation) || p.without(WithoutEpochWalk) && p.truncations > 0 {
		r.LastEpoch = -1
	}
	return p.state.Leader, r, true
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
	return (request.LeaderEpoch == p.epoch || p.without(WithoutEpochCheck)) &&
		(request.Offset == p.log.PlacedOffset() && request.LastEpoch == p.log.LastEpoch() && !p.truncating || p.without(WithoutPositionCheck))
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
	case p.log.StartOffset() == p.log.PlacedOffset():
		p.restart(s, a.LogStart)
	default:
		s.Err = fmt.Errorf("%s: requested offset %d, the answer begins at %d: %w", p.id, s.request.Offset, h.BaseOffset, ErrOffsetOutOfRange)
	}
}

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
	case p.log.StartOffset() == p.log.PlacedOffset(): // it has no records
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
	return log.StartOffset() < log.PlacedOffset() && log.LastEpoch() < state.UncleanEpoch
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

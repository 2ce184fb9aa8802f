package fullstack

import (
	"fmt"
	"slices"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/cross/internal/guarantees"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// excuse is a rule under which a check accepts a deviation from the guarantees. It is one case of a documented
// exception, and covers only the records that its cause affected. The zero value excuses nothing.
type excuse string

// excuses lists all rules. TestFullStack prints how often each applied, so that those that never do can be deleted.
var excuses []excuse

func newExcuse(e guarantees.Exception, when string) excuse {
	x := excuse(fmt.Sprintf("excused as %s: %s", e, when))
	excuses = append(excuses, x)
	return x
}

// summaryLimitation stands for the list under "The health summary" in docs/guides/monitor.md.
const summaryLimitation = "a limitation of the summary"

// The excuse for what a gateway reports.
var lossUnnoticed = newExcuse(summaryLimitation, "a disk that lost writes counts as a copy")

// Excuses for records.
var (
	freedBeforeUpstreamLoss = newExcuse(guarantees.UpstreamLostRecords, "retention freed a record before the drain found out")
	recordOnLyingDisk       = newExcuse(guarantees.OnlyDiskLied, "a record is lost")
	valueOnLyingDisk        = newExcuse(guarantees.OnlyDiskLied, "a value of the table is lost")
	stateOnLyingDisk        = newExcuse(guarantees.OnlyDiskLied, "a machine's message or session is lost")
	qos0Crossed             = newExcuse(guarantees.QoS0, "a machine moved while several gateways failed, and its older value is retained")
	orphanRepeated          = newExcuse(guarantees.OrphanedDuplicates, "a reported duplicate")
	resentLate              = newExcuse(guarantees.ResentOrder, "a reported record is late")
	backlogResentLate       = newExcuse(guarantees.ResentOrder, "a record from before the site is late")
	probeTruncated          = newExcuse(guarantees.WeakAcks, "a leader change truncated a probe")
	completeReplicasDead    = newExcuse(guarantees.AllCompleteReplicasDown, "a partition is not probed")
	drainAwaitsRepair       = newExcuse(guarantees.RepairWaits, "the drain needs records that only a dead gateway has")
	followerAwaitsRepair    = newExcuse(guarantees.RepairWaits, "a follower that min_insync needs can't catch up")
)

// Excuses for commands and local messages.
var (
	commandOnLyingDisk      = newExcuse(guarantees.OnlyDiskLied, "a message or its state was in flight")
	positionOnLyingDisk     = newExcuse(guarantees.OnlyDiskLied, "a command is held back")
	expiredInPause          = newExcuse(guarantees.CommandLate, "it expired in transit while its gateway was paused")
	timeHeldUp              = newExcuse(guarantees.CommandLate, "a pause held up the upstream's time")
	repeatedAfterLocal      = newExcuse(guarantees.CommandRepeated, "a delivered command follows a repeated local message")
	subscriptionStartsEarly = newExcuse(guarantees.CommandUnordered, "a gateway that lags starts a subscription too early in the log")
	barrierOnLyingDisk      = newExcuse(guarantees.CommandUnordered, "the barrier is from a disk that lost writes")
	barrierCutOff           = newExcuse(guarantees.CommandUnordered, "the barrier is from a gateway that was cut off")
	barrierOffline          = newExcuse(guarantees.CommandUnordered, "the barrier is from an offline partition")
	messageOffline          = newExcuse(guarantees.CommandUnordered, "a command has waited 30 s for an offline partition")
	copySkipped             = newExcuse(guarantees.CommandUnordered, "an observer's copy was skipped on another connection")
)

// accept reports whether e is an excuse, and counts it if so.
func (s *site) accept(e excuse) bool {
	if e != "" {
		s.count(string(e))
	}
	return e != ""
}

// lossExcuse returns the excuse under which an acknowledged record may be missing upstream.
func (s *site) lossExcuse(n int, isOnAllReplicas bool) excuse {
	switch r := &s.ledger.records[n]; {
	case r.lostUpstream && !isOnAllReplicas:
		return freedBeforeUpstreamLoss
	case s.onlyDiskLostWrites(r.partition, r.span):
		return recordOnLyingDisk
	}
	return ""
}

// lostValueExcuse returns the excuse under which an acknowledged value may be missing from the table.
func (s *site) lostValueExcuse(p put) excuse {
	if s.onlyDiskLostWrites(metadata.PartitionID{Stream: metadata.TablePrefix + tableName}, p.span) {
		return valueOnLyingDisk
	}
	return ""
}

// duplicateExcuse returns the excuse under which a record may appear upstream twice.
func (s *site) duplicateExcuse(n int) excuse {
	if slices.Contains(s.ledger.records[n].doubts, drain.DoubtOrphaned) {
		return orphanRepeated
	}
	return ""
}

// reorderExcuse returns the excuse under which a record may arrive upstream after a later one from the same
// origin.
func (s *site) reorderExcuse(n int) excuse {
	doubts := s.ledger.records[n].doubts
	if slices.Contains(doubts, drain.DoubtResent) || slices.Contains(doubts, drain.DoubtRecreated) {
		return resentLate
	}
	return ""
}

// span is the period during which a record was in flight. to is zero if it was not acknowledged.
type span struct{ from, to time.Time }

// fsyncLoss is a power cut in which the first gateway's disk lost writes that it had reported as flushed.
type fsyncLoss struct {
	flushed, cut time.Time // the lost writes fall between these times; cut is zero until the power is cut
	partitions   map[metadata.PartitionID]*lossPartition
}

type lossPartition struct {
	epoch      int32 // the leader epoch at the power cut
	resolved   bool  // a record from a later epoch was acknowledged, so the replicas agree on what survived
	onlyInSync bool  // before that, the gateway was the leader and the only in-sync replica
}

// beginFsyncLoss records that the first gateway's disk has stopped honoring fsync. The returned function must be
// called when the power is cut.
func (s *site) beginFsyncLoss() (cut func()) {
	l := &fsyncLoss{flushed: time.Now()}
	return func() {
		l.cut, l.partitions = time.Now(), map[metadata.PartitionID]*lossPartition{}
		for name, stream := range s.image().Streams {
			for n, p := range stream.Partitions {
				l.partitions[metadata.PartitionID{Stream: name, Partition: int32(n)}] = &lossPartition{epoch: p.LeaderEpoch}
			}
		}
		s.fsyncLosses = append(s.fsyncLosses, l)
		s.updateFsyncLosses(s.image())
	}
}

// updateFsyncLosses updates the partition states of every fsync failure so far. It is called on each metadata change.
func (s *site) updateFsyncLosses(image *metadata.Image) {
	for _, l := range s.fsyncLosses {
		faulty, _ := image.Member(s.gateways[0].name)
		for id, x := range l.partitions {
			if p := image.Partition(id); p != nil && !x.resolved {
				x.onlyInSync = x.onlyInSync || (p.Leader == faulty.ID && len(p.ISR) == 1)
			}
		}
	}
}

// watchFsyncLosses calls resolveFsyncLosses for as long as the process lives.
func (p *process) watchFsyncLosses() {
	for range time.Tick(faultStep) {
		if p.isRegistered() {
			p.resolveFsyncLosses()
		}
	}
}

// resolveFsyncLosses marks the partitions of which the process has an acknowledged record from after the power cut.
func (p *process) resolveFsyncLosses() {
	for _, l := range p.s.fsyncLosses {
		for _, v := range p.site.Replicas.Views() { // until a replica has been opened, the store reports its log's end as the high watermark
			x, log := l.partitions[v.Partition], p.store.Log(v.Partition)
			if x == nil || log == nil || log.LastEpoch() <= x.epoch {
				continue
			}
			_, end := log.EndOffsetForEpoch(x.epoch)
			x.resolved = x.resolved || log.HighWatermark() > end
		}
	}
}

// onlyDiskLostWrites reports whether a record was in flight while a disk that was the only one in sync was losing
// its writes.
func (s *site) onlyDiskLostWrites(id metadata.PartitionID, during span) bool {
	return slices.ContainsFunc(s.fsyncLosses, func(l *fsyncLoss) bool {
		x := l.partitions[id]
		return x != nil && x.onlyInSync && l.mayHaveLost(during)
	})
}

// anyDiskLostWrites reports whether a record was in flight while any disk was losing its writes.
func (s *site) anyDiskLostWrites(during span) bool {
	return slices.ContainsFunc(s.fsyncLosses, func(l *fsyncLoss) bool { return l.mayHaveLost(during) })
}

func (l *fsyncLoss) mayHaveLost(during span) bool {
	wasAcked := !during.to.IsZero() && during.to.Before(l.flushed)
	return !wasAcked && !during.from.After(l.cut)
}

// markPossibleDuplicates implements drain.Config.OnPossibleDuplicates. It marks the records that the gateway
// reports as possible duplicates.
func (p *process) markPossibleDuplicates(u status.InDoubtRange) {
	p.log.Info("drain: unproven", "range", u)
	p.Go(func() {
		mark := func(r *publishedRecord) { r.doubts = append(r.doubts, u.Doubt) }
		for !p.markRecords(metadata.PartitionID{Stream: u.Stream, Partition: u.Partition}, u.First, u.Last+1, mark) {
			time.Sleep(faultStep)
		}
	})
}

// markRecords calls mark for each record of the run's main stream in the given range of a log. It returns
// false if the disk is currently failing.
func (p *process) markRecords(id metadata.PartitionID, from, to int64, mark func(*publishedRecord)) bool {
	log := p.store.Log(id)
	if log == nil || metadata.Origin(id.Stream) != p.s.stream.Name {
		return true
	}
	for at := max(from, log.StartOffset()); at < min(to, log.UnsyncedOffset()); {
		raw, err := log.ReadUnsynced(at, nil, 1)
		if _, unreadable := err.(*segstore.UnreadableError); unreadable {
			return false
		}
		if err != nil || len(raw) == 0 {
			at++
			continue
		}
		for r, err := range batch.Records(raw, 1<<20) {
			if err == nil && from <= r.Offset && r.Offset < to {
				mark(&p.s.ledger.records[indexOf(r.Value)])
			}
		}
		at = batch.EndOffset(raw)
	}
	return true
}

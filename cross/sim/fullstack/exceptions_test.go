package fullstack

import (
	"slices"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/cross/internal/guarantees"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// This file has all that the checks accept besides "once and in order". Each exception covers only the records that its cause
// has touched, and is a row of docs/guarantees.md. The test's output counts them.

// accept counts an exception, and reports whether there is one.
func (s *site) accept(e guarantees.Exception) bool {
	if e != "" {
		s.count("exception: " + string(e))
	}
	return e != ""
}

// lostReason returns the exception under which an acknowledged record may be missing upstream. The ledger is locked.
func (s *site) lostReason(n int, isOnAllReplicas bool) guarantees.Exception {
	switch r := &s.ledger.records[n]; {
	case r.lostUpstream && !isOnAllReplicas: // retention has freed it before the drain knew
		return guarantees.UpstreamLostRecords
	case s.onlyDiskLied(r.partition, r.span):
		return guarantees.OnlyDiskLied
	}
	return ""
}

// twiceReason returns the exception under which a record may be upstream twice. The ledger is locked.
func (s *site) twiceReason(n int) guarantees.Exception {
	switch r := &s.ledger.records[n]; {
	case slices.Contains(r.doubts, drain.DoubtOrphaned):
		return guarantees.OrphanedDuplicates
	case slices.Contains(r.doubts, drain.DoubtRecreated):
		return guarantees.TopicRecreated
	case s.onlyDiskLied(r.partition, r.span): // it was drained, and the leader has lost it together with its sequence number
		return guarantees.LeaderForgotProducer
	case r.wasParkedAtLie:
		return guarantees.DiskRolledBack
	}
	return ""
}

// lateReason returns the exception under which a record may be upstream behind a later one of its origin. The ledger is locked.
func (s *site) lateReason(n int) guarantees.Exception {
	switch r := &s.ledger.records[n]; {
	case slices.Contains(r.doubts, drain.DoubtResent), slices.Contains(r.doubts, drain.DoubtRecreated):
		return guarantees.ResentOrder
	case r.orphaned:
		return guarantees.OrphanedOrder
	}
	return ""
}

// isTornRoll reports whether a loss names no record, and may stand for a new segment whose headers a power cut has torn. A
// standalone gateway can't tell that from a segment that its disk has lost: see "The health summary" in docs/guarantees.md.
func (s *site) isTornRoll(l segstore.Loss) bool {
	isOneSegment := l.Records == 0 && l.Unknown == segstore.MinSegmentBytes
	if !s.isStandalone || !isOneSegment || !s.hasCounted(tornFlush) {
		return false
	}
	s.count("false alarms for a torn segment")
	return true
}

// span is the time in which a record was under way. to is zero if it was not acknowledged.
type span struct{ from, to time.Time }

// lie is a power cut in which the first gateway's disk has lost what it had reported as flushed.
type lie struct {
	flushed, cut time.Time // the lost writes are between them; cut is zero until the power is cut
	partitions   map[metadata.PartitionID]*liedPartition
}

type liedPartition struct {
	epoch  int32 // the leader epoch at the power cut
	isOver bool  // a record of a later epoch is acknowledged, so the replicas have agreed on what is left
	alone  bool  // before that, the gateway has led as the only in-sync replica
}

// beginLie notes that the first gateway's writes are not flushed any more. The result has to be called when the power is cut.
func (s *site) beginLie() (cut func()) {
	l := &lie{flushed: time.Now()}
	return func() {
		l.cut, l.partitions = time.Now(), map[metadata.PartitionID]*liedPartition{}
		for name, stream := range s.image().Streams {
			for n, p := range stream.Partitions {
				l.partitions[metadata.PartitionID{Stream: name, Partition: int32(n)}] = &liedPartition{epoch: p.LeaderEpoch}
			}
		}
		s.mu.Lock()
		s.lies = append(s.lies, l)
		s.mu.Unlock()
		s.watchLies(s.image())
	}
}

// watchLies updates the partitions of all lies. It is called for each change of the metadata.
func (s *site) watchLies(image *metadata.Image) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.lies {
		liar, _ := image.Member(s.gateways[0].name)
		for id, x := range l.partitions {
			p := image.Partition(id)
			if x.isOver = x.isOver || p == nil || s.hasAckedAfter(id, x.epoch); !x.isOver {
				x.alone = x.alone || p.Leader == liar.ID && len(p.ISR) == 1
			}
		}
	}
}

// hasAckedAfter reports whether a running gateway has an acknowledged record of a later epoch. s.mu is held.
func (s *site) hasAckedAfter(id metadata.PartitionID, epoch int32) bool {
	return slices.ContainsFunc(s.gateways, func(g *gateway) bool {
		if g.process == nil {
			return false
		}
		log := g.process.store.Log(id)
		if log == nil || log.LastEpoch() <= epoch {
			return false
		}
		_, end := log.EndOffsetForEpoch(epoch)
		return log.HighWatermark() > end
	})
}

// onlyDiskLied reports whether a record was under way during the lost writes of a disk that was then the only one in sync.
func (s *site) onlyDiskLied(id metadata.PartitionID, during span) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.lies, func(l *lie) bool {
		x := l.partitions[id]
		return x != nil && x.alone && l.mayHaveLost(during)
	})
}

// anyDiskLied reports whether a record was under way during the lost writes of a disk.
func (s *site) anyDiskLied(during span) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.lies, func(l *lie) bool { return l.mayHaveLost(during) })
}

func (l *lie) mayHaveLost(during span) bool {
	wasAcked := !during.to.IsZero() && during.to.Before(l.flushed)
	return !wasAcked && !during.from.After(l.cut)
}

// noteUnproven implements drain.Config.OnPossibleDuplicates. It marks the records that the gateway reports.
func (p *process) noteUnproven(u status.InDoubtRange) {
	p.log.Info("drain: unproven", "range", u)
	p.s.running.Go(func() {
		mark := func(r *published) { r.doubts = append(r.doubts, u.Doubt) }
		for !p.markRecords(metadata.PartitionID{Stream: u.Stream, Partition: u.Partition}, u.First, u.Last+1, mark) {
			time.Sleep(faultStep)
		}
	})
}

// markParked marks the records that this gateway has parked, and not handed over yet.
func (p *process) markParked() {
	for _, id := range p.s.partitions() {
		id.Stream = metadata.ParkedPrefix + id.Stream
		if log := p.store.Log(id); log != nil {
			p.markRecords(id, log.Released(), log.EndOffset(), func(r *published) { r.wasParkedAtLie = true })
		}
	}
}

// markOrphans marks the records of this gateway's orphaned logs.
func (p *process) markOrphans() {
	for _, log := range p.store.Logs() {
		if id := log.Partition(); metadata.IsOrphan(id.Stream) && !p.markedOrphans[id] {
			p.s.count("orphaned logs")
			p.markedOrphans[id] = p.markRecords(id, 0, log.EndOffset(), func(r *published) { r.orphaned = true })
		}
	}
}

// markRecords calls mark for the records of the run's stream in a range of a log. It returns false if the disk fails now.
func (p *process) markRecords(id metadata.PartitionID, from, to int64, mark func(*published)) bool {
	log := p.store.Log(id)
	if log == nil || metadata.Origin(id.Stream) != p.s.stream.Name {
		return true
	}
	p.s.ledger.mu.Lock()
	defer p.s.ledger.mu.Unlock()
	for at := max(from, log.StartOffset()); at < min(to, log.UnsyncedOffset()); {
		raw, err := log.ReadUnsynced(at, nil, 1)
		if _, unreadable := err.(*segstore.UnreadableError); unreadable {
			return p.ctx.Err() != nil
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

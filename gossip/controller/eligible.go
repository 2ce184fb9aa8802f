package controller

import (
	"slices"

	"cistern/gossip/metadata"
)

// This file implements eligible leader replicas (ELR), from KIP-966.
//
// The high watermark does not advance while the ISR is smaller than min_insync. A replica that leaves such an
// ISR, or whose departure makes it that small, therefore has every acknowledged record until the ISR is large
// enough again.
//
// Apply maintains the ELR, and Decide elects leaders from it. See DESIGN.md.

// hasFrozenWatermark reports whether a partition is unable to acknowledge records with its current ISR. That
// never holds for a stream with weaker acks, where the leader acknowledges on its own and a replica outside
// the ISR may lack any number of records. It always holds for an adopted stream, which accepts no records.
func hasFrozenWatermark(c metadata.StreamConfig, p *metadata.PartitionState) bool {
	return metadata.IsAdopted(c.Name) || (c.Acks == metadata.AcksAll && len(p.ISR) < MinInsync(c, p.Settled()))
}

// nextELR returns the ELR of next, the state that follows old.
func nextELR(c metadata.StreamConfig, old, next *metadata.PartitionState) []metadata.NodeID {
	if !hasFrozenWatermark(c, next) {
		return nil
	}
	return without(intersect(next.Replicas, slices.Concat(old.ISR, old.ELR)), next.ISR...)
}

// disqualify removes replicas that may lack acknowledged records from the ELR. Call it after put, which adds
// every replica that leaves the ISR.
func (d *draft) disqualify(id metadata.PartitionID, nodes ...metadata.NodeID) {
	if elr := d.img.Partition(id).ELR; len(intersect(elr, nodes)) > 0 {
		d.stream(id.Stream).Partitions[id.Partition].ELR = without(elr, nodes...)
	}
}

// ElectEligible returns the change that makes an eligible replica the leader of a leaderless partition,
// without losing any acknowledged record. ok is false if the partition has a leader or all eligible replicas
// are fenced.
func ElectEligible(img *metadata.Image, id metadata.PartitionID) (c metadata.Change, ok bool) {
	p := img.Partition(id)
	if p.Leader != metadata.NoNode {
		return c, false
	}
	n := successor(img, &metadata.PartitionState{Replicas: p.Replicas, ISR: p.ELR}, metadata.NoNode)
	if n == metadata.NoNode {
		return c, false
	}
	c.Resume = &metadata.Resume{Partition: id, PartitionEpoch: p.PartitionEpoch, Node: n, Incarnation: img.Incarnation(n)}
	return c, true
}

// isReturning reports whether a fenced gateway has just been seen alive, and so is about to register. The
// last in-sync replica is worth waiting for: it has the records even if an eligible replica's disk did not
// honor its last fsync.
func (d *decider) isReturning(n metadata.NodeID) bool {
	l := d.liveness(n)
	return l.Alive && l.For < d.policy.RegisterWithin
}

// readmit proposes adding an eligible replica to the ISR if the leader has a penalty, so that the replica can
// then be elected. It can't rejoin the ISR the usual way, because it can't fetch from a leader that is
// isolated or whose disk has failed.
func (d *decider) readmit(id metadata.PartitionID, p *metadata.PartitionState) {
	if p.Leader == metadata.NoNode {
		return
	}
	for _, n := range p.ELR {
		if m := d.img.Members[n]; !d.usable(&m) || d.penalty(id, p, n) >= d.penalty(id, p, p.Leader) {
			continue
		}
		a := &metadata.AlterPartition{Partition: id, Leader: p.Leader, LeaderEpoch: p.LeaderEpoch, PartitionEpoch: p.PartitionEpoch,
			ISR: append(slices.Clone(p.ISR), n)}
		for _, member := range a.ISR {
			a.Incarnations = append(a.Incarnations, d.img.Incarnation(member))
		}
		d.propose(metadata.Change{AlterPartition: a})
		return
	}
}

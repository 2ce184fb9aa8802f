package controller

import (
	"slices"

	"cistern/gossip/metadata"
)

// This file has the eligible leader replicas (ELR) of KIP-966.
//
// The high watermark does not move while the ISR is smaller than min_insync. So a replica that leaves such an ISR, or makes
// it that small, keeps every acknowledged record until the ISR is large enough again.
//
// Apply maintains the ELR, but no other field and no refusal depends on it. Only Decide acts on it. So a raft log from
// before the ELR still replays to the same leaders and epochs: see DESIGN.md.

// hasFrozenWatermark reports whether a partition can't acknowledge records with its ISR. A stream with weaker acks
// acknowledges them on the leader alone, so a replica outside of its ISR may lack any number. An adopted stream takes no records at all.
func hasFrozenWatermark(c metadata.StreamConfig, p *metadata.PartitionState) bool {
	return metadata.IsAdopted(c.Name) || c.Acks == metadata.AcksAll && len(p.ISR) < MinInsync(c, p.Settled())
}

// nextELR returns the ELR of next, the state that follows old.
func nextELR(c metadata.StreamConfig, old, next *metadata.PartitionState) []metadata.NodeID {
	if !hasFrozenWatermark(c, next) {
		return nil
	}
	return without(within(next.Replicas, slices.Concat(old.ISR, old.ELR)), next.ISR...)
}

// disqualify removes replicas that may lack acknowledged records from the ELR. Call it after put, which adds all that
// leave the ISR.
func (d *draft) disqualify(id metadata.PartitionID, nodes ...metadata.NodeID) {
	if elr := d.img.Partition(id).ELR; len(within(elr, nodes)) > 0 {
		d.stream(id.Stream).Partitions[id.Partition].ELR = without(elr, nodes...)
	}
}

// ElectEligible returns the change that makes an eligible replica the leader of a partition that has none. It loses no
// acknowledged record. ok is false if the partition has a leader, or if all eligible replicas are fenced.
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

// isReturning reports whether a fenced gateway has just been seen alive, so that it is about to register. The last in-sync
// replica is worth that wait: it has the records even if the disk of an eligible one has lied about its last flush.
func (d *decider) isReturning(n metadata.NodeID) bool {
	l := d.liveOf(n)
	return l.Alive && l.For < d.policy.RegisterWithin
}

// readmit proposes to add an eligible replica to the ISR, if the leader has a handicap. Then leaders can elect it. It could
// not join by itself, since it can't fetch from a leader that is cut off or whose disk has failed.
func (d *decider) readmit(id metadata.PartitionID, p *metadata.PartitionState) {
	if p.Leader == metadata.NoNode {
		return
	}
	for _, n := range p.ELR {
		if m := d.img.Members[n]; !d.usable(&m) || d.handicap(id, p, n) >= d.handicap(id, p, p.Leader) {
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

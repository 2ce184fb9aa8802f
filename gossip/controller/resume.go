package controller

import (
	"slices"

	"cistern/gossip/metadata"
)

// resume makes a replica the leader of a leaderless partition. Decide proposes this only if no acknowledged
// record would be lost, and resume does not check that again.
func (d *draft) resume(r *metadata.Resume) metadata.Result {
	p := d.img.Partition(r.Partition)
	switch {
	case p == nil:
		return unknownPartition(r.Partition)
	case r.PartitionEpoch != p.PartitionEpoch:
		return d.withPartition(r.Partition, reject(metadata.ErrInvalidUpdateVersion, "%s is in partition epoch %d, not %d", r.Partition, p.PartitionEpoch, r.PartitionEpoch))
	case p.Leader != metadata.NoNode:
		return d.withPartition(r.Partition, reject(metadata.ErrNotAllowed, "%s is led by %s", r.Partition, d.img.NameOf(p.Leader)))
	}
	if m, ok := d.img.Members[r.Node]; !ok || m.Fenced || !p.IsReplica(r.Node) {
		return d.withPartition(r.Partition, reject(metadata.ErrIneligibleReplica, "%s: %s is fenced or has no replica", r.Partition, d.img.NameOf(r.Node)))
	}
	isEligible := r.Incarnation != 0
	if isEligible && r.Incarnation != d.img.Incarnation(r.Node) {
		return d.withPartition(r.Partition, reject(metadata.ErrStaleIncarnation, "%s: %s has registered again", r.Partition, d.img.NameOf(r.Node)))
	}
	next := *p
	next.ISR = []metadata.NodeID{r.Node}
	d.put(r.Partition, next, true)
	if !isEligible { // the other logs may differ from the new leader's
		d.disqualify(r.Partition, p.Replicas...)
	}
	return d.withPartition(r.Partition, metadata.Result{})
}

// resumes proposes a leader for each leaderless partition that can get one without losing acknowledged
// records.
func (d *decider) resumes() {
	forEachPartition(d.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if c, ok := ElectEligible(d.img, id); ok {
			if !slices.ContainsFunc(p.ISR, d.isReturning) {
				d.propose(c)
			}
			return
		}
		if n := d.resumeCandidate(p); n != metadata.NoNode {
			d.propose(metadata.Change{Resume: &metadata.Resume{Partition: id, PartitionEpoch: p.PartitionEpoch, Node: n}})
		}
	})
}

// resumeCandidate returns the last in-sync replica of a leaderless partition if its gateway temporarily ran with a
// different disk and now has its complete logs back. Otherwise it returns NoNode. Logs that were orphaned,
// for example by swapping disks, never lead again, so an operator has to elect another replica.
func (d *decider) resumeCandidate(p *metadata.PartitionState) metadata.NodeID {
	if p.Leader != metadata.NoNode || len(p.ISR) > 0 {
		return metadata.NoNode
	}
	last := d.img.Members[p.LastISR[0]]
	if last.Fenced || last.HasLost || !last.Logs().IsSuccessorOf(p.LastLogs) {
		return metadata.NoNode
	}
	return last.ID
}

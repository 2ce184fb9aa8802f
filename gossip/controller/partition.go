package controller

import (
	"slices"

	"cistern/gossip/metadata"
)

// withPartition adds the current state of a partition to a result. After a rejection, the proposer needs it
// in order to retry.
func (d *draft) withPartition(id metadata.PartitionID, r metadata.Result) metadata.Result {
	if p := d.img.Partition(id); p != nil {
		c := p.Clone()
		r.Partition = &c
		r.MinInsync = MinInsync(d.img.Streams[id.Stream].Config, p.Settled())
	}
	return r
}

// alterPartition sets the ISR that a leader proposes.
func (d *draft) alterPartition(a *metadata.AlterPartition) metadata.Result {
	p := d.img.Partition(a.Partition)
	if p == nil {
		return unknownPartition(a.Partition)
	}
	r := d.checkAlter(a, p)
	if r.Error == "" && (len(a.ISR) != len(p.ISR) || len(without(a.ISR, p.ISR...)) > 0) {
		next := *p
		next.ISR = intersect(p.Replicas, a.ISR)
		d.put(a.Partition, next, false)
		d.disqualify(a.Partition, a.Incomplete...)
	}
	return d.withPartition(a.Partition, r)
}

// checkAlter checks that the proposer is the leader, that it knows the current state
// (KIP-497), and that no member of the new ISR has restarted (KIP-903).
func (d *draft) checkAlter(a *metadata.AlterPartition, p *metadata.PartitionState) metadata.Result {
	switch {
	case a.Leader == metadata.NoNode || a.Leader != p.Leader || a.LeaderEpoch != p.LeaderEpoch:
		return reject(metadata.ErrFencedLeaderEpoch, "%s is led by %s in epoch %d, not by %s in %d",
			a.Partition, d.img.NameOf(p.Leader), p.LeaderEpoch, d.img.NameOf(a.Leader), a.LeaderEpoch)
	case a.PartitionEpoch != p.PartitionEpoch:
		return reject(metadata.ErrInvalidUpdateVersion, "%s is in partition epoch %d, not %d", a.Partition, p.PartitionEpoch, a.PartitionEpoch)
	case len(a.ISR) > len(p.Replicas) || len(a.Incarnations) != len(a.ISR) || hasDuplicates(a.ISR):
		return reject(metadata.ErrInvalid, "%s: the ISR must list each replica once, with its incarnation", a.Partition)
	case !slices.Contains(a.ISR, a.Leader):
		return reject(metadata.ErrInvalid, "%s: the leader is missing from the ISR", a.Partition)
	}
	for i, n := range a.ISR {
		m, ok := d.img.Members[n]
		switch {
		case !ok || !p.IsReplica(n):
			return reject(metadata.ErrIneligibleReplica, "%s: %s has no replica", a.Partition, d.img.NameOf(n))
		case m.Fenced:
			return reject(metadata.ErrIneligibleReplica, "%s: %s is fenced", a.Partition, m.Name)
		case m.Incarnation != a.Incarnations[i]:
			return reject(metadata.ErrStaleIncarnation, "%s: %s is in incarnation %d, not %d", a.Partition, m.Name, m.Incarnation, a.Incarnations[i])
		}
	}
	return metadata.Result{}
}

// reassign sets the replicas of a partition. The old replicas are removed only once the new ones are in sync,
// so records are never on fewer gateways than before.
func (d *draft) reassign(r *metadata.Reassign) metadata.Result {
	p := d.img.Partition(r.Partition)
	if p == nil {
		return unknownPartition(r.Partition)
	}
	if res := d.checkReassign(r, p); res.Error != "" {
		return d.withPartition(r.Partition, res)
	}
	next := *p
	// A replica that an earlier reassignment was still adding is dropped immediately if it is no longer
	// wanted. If it has all acknowledged records it stays for now, because it may be the last such replica.
	origin := without(p.Replicas, p.Adding...)
	next.Removing = nil
	for _, n := range without(p.Replicas, r.Replicas...) {
		mayHaveAllRecords := p.InISR(n) || slices.Contains(p.LastISR, n) || slices.Contains(p.ELR, n)
		if slices.Contains(origin, n) || mayHaveAllRecords {
			next.Removing = append(next.Removing, n)
		}
	}
	next.Replicas = slices.Concat(r.Replicas, next.Removing)
	next.Adding = without(r.Replicas, origin...)
	d.put(r.Partition, next, false)
	return d.withPartition(r.Partition, metadata.Result{})
}

func (d *draft) checkReassign(r *metadata.Reassign, p *metadata.PartitionState) metadata.Result {
	switch {
	case r.PartitionEpoch != AnyEpoch && r.PartitionEpoch != p.PartitionEpoch:
		return reject(metadata.ErrInvalidUpdateVersion, "%s is in partition epoch %d, not %d", r.Partition, p.PartitionEpoch, r.PartitionEpoch)
	case len(r.Replicas) == 0 || len(r.Replicas) > maxReplicas(r.Partition.Stream) || hasDuplicates(r.Replicas):
		return reject(metadata.ErrInvalid, "%s: a partition must have 1 to %d replicas, each on a different gateway", r.Partition, maxReplicas(r.Partition.Stream))
	}
	for _, n := range r.Replicas {
		m, ok := d.img.Members[n]
		switch {
		case !ok:
			return unknownMember(n)
		case m.Fenced && !p.IsReplica(n):
			return reject(metadata.ErrIneligibleReplica, "%s: %s is fenced and can't be assigned a replica", r.Partition, m.Name)
		}
	}
	return metadata.Result{}
}

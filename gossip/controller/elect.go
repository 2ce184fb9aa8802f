package controller

import (
	"slices"
	"strings"

	"cistern/gossip/metadata"
)

// AnyEpoch, used as the PartitionEpoch of a change, disables the epoch check.
const AnyEpoch int32 = -1

// elect changes the leader. An unclean election, which only an operator requests, may select a replica that
// is not in sync. It is rejected if an in-sync replica can lead.
func (d *draft) elect(e *metadata.Elect) metadata.Result {
	p := d.img.Partition(e.Partition)
	switch {
	case p == nil:
		return unknownPartition(e.Partition)
	case e.PartitionEpoch != AnyEpoch && e.PartitionEpoch != p.PartitionEpoch:
		return d.withPartition(e.Partition, reject(metadata.ErrInvalidUpdateVersion, "%s is in partition epoch %d, not %d", e.Partition, p.PartitionEpoch, e.PartitionEpoch))
	}
	var r metadata.Result
	if e.Unclean {
		r = d.electUnclean(e, p)
	} else {
		r = d.electClean(e, p)
	}
	return d.withPartition(e.Partition, r)
}

// electClean elects an in-sync replica, even an evacuated one. A restarted leader asks for the replica with
// the most records to be elected, since it could otherwise never lead again. Decide later moves the
// leadership back.
func (d *draft) electClean(e *metadata.Elect, p *metadata.PartitionState) metadata.Result {
	n := e.Node
	if n == metadata.NoNode { // prefer a different replica, since the leader itself may have proposed this
		if n = successor(d.img, p, p.Leader); n == metadata.NoNode {
			n = successor(d.img, p, metadata.NoNode)
		}
	}
	switch {
	case n == metadata.NoNode:
		return reject(metadata.ErrIneligibleReplica, "%s: no in-sync replica is alive (%s)", e.Partition, d.noLeaderReason(p))
	case !mayLead(d.img, p, n):
		return reject(metadata.ErrIneligibleReplica, "%s: %s is fenced or not in sync", e.Partition, d.img.NameOf(n))
	}
	next := *p
	next.Leader = n
	d.put(e.Partition, next, false)
	return metadata.Result{}
}

func (d *draft) electUnclean(e *metadata.Elect, p *metadata.PartitionState) metadata.Result {
	if n := successor(d.img, p, metadata.NoNode); n != metadata.NoNode {
		return reject(metadata.ErrNotAllowed, "%s: %s is in sync and alive, so no unclean election is needed", e.Partition, d.img.NameOf(n))
	}
	n := e.Node
	m, ok := d.img.Members[n]
	available := ok && !m.Fenced
	if !available || !p.IsReplica(n) {
		return reject(metadata.ErrIneligibleReplica, "%s: %s is fenced or has no replica", e.Partition, d.img.NameOf(n))
	}
	next := *p
	next.ISR = []metadata.NodeID{n}
	next.Leader = n
	next.Unclean++
	d.put(e.Partition, next, true)
	d.disqualify(e.Partition, p.Replicas...) // the new leader's log now defines what is acknowledged
	return metadata.Result{}
}

// MostComplete returns the best leader for an unclean election: the replica in ends with the most complete
// log (KIP-966). Ties go to the first in p.Replicas. It returns NoNode if ends contains no replica.
func MostComplete(p *metadata.PartitionState, ends map[metadata.NodeID]metadata.LogEnd) metadata.NodeID {
	best := metadata.NoNode
	for _, n := range p.Replicas {
		if end, ok := ends[n]; ok && (best == metadata.NoNode || end.IsAhead(ends[best])) {
			best = n
		}
	}
	return best
}

// noLeaderReason explains why a partition has no leader.
func (d *draft) noLeaderReason(p *metadata.PartitionState) string {
	if complete := slices.Concat(p.ISR, p.ELR); len(complete) > 0 {
		return "waiting for " + strings.Join(d.img.NamesOf(complete), " or ")
	}
	if len(p.LastISR) > 0 {
		return d.img.NameOf(p.LastISR[0]) + " was the last one and has lost its records"
	}
	return "there never was one"
}

package controller

import "cistern/gossip/metadata"

// preferred balances leaderships. For each partition it first changes the preferred leader, and on a later
// call moves the leadership there.
//
// No records are copied, but devices see a brief delay. Only a few leaderships are therefore moved at a time,
// and only to gateways that have been alive for a while.
func (d *decider) preferred() {
	remaining := d.policy.MaxLeaders
	leads := newPlacement(d.img, nil, 0).leads
	forEachPartition(d.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if remaining <= 0 || p.Leader == metadata.NoNode || len(p.Adding)+len(p.Removing) > 0 {
			return
		}
		first := p.Replicas[0]
		if n := d.leastLoadedLeader(id, p, leads); n != first && (leads[first]-leads[n] >= 2 || d.needsReplacement(first)) {
			if d.reassign(id, p, append([]metadata.NodeID{n}, without(p.Replicas, n)...)) {
				leads[first], leads[n], remaining = leads[first]-1, leads[n]+1, remaining-1
			}
			return
		}
		if p.Leader != first && d.mayTakeOver(id, p, first) && d.elect(id, p, first) {
			remaining--
		}
	})
}

// leastLoadedLeader returns the replica, among those that may take over, that is the preferred leader of the fewest
// partitions. It returns the current preferred leader if no other is better.
func (d *decider) leastLoadedLeader(id metadata.PartitionID, p *metadata.PartitionState, leads map[metadata.NodeID]int) metadata.NodeID {
	best := p.Replicas[0]
	for _, n := range p.Replicas[1:] {
		if !d.mayTakeOver(id, p, n) {
			continue
		}
		preferredIsDead := best == p.Replicas[0] && d.needsReplacement(best)
		if leads[n] < leads[best] || preferredIsDead {
			best = n
		}
	}
	return best
}

// mayTakeOver reports whether n may lead a partition and has been alive long enough to be given it.
func (d *decider) mayTakeOver(id metadata.PartitionID, p *metadata.PartitionState, n metadata.NodeID) bool {
	m := d.img.Members[n]
	return mayLead(d.img, p, n) && d.steady(&m) && d.penalty(id, p, n) == 0
}

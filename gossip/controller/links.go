package controller

import (
	"slices"

	"cistern/gossip/metadata"
)

// isIsolated reports whether a live gateway is unable to serve as a partition's leader because others can't
// connect to it. That is the case if it has too few followers for min_insync, if most gateways can't send it
// records, or if it can't connect to the raft leader and so would wait forever to remove the missing follower
// from the ISR.
func (d *decider) isIsolated(id metadata.PartitionID, p *metadata.PartitionState, n metadata.NodeID) bool {
	name := d.img.Members[n].Name
	var up, failing, replicas int
	for _, m := range d.img.Members {
		switch {
		case !d.isUp(&m):
			continue
		case slices.Contains(d.live[m.Name].Unreachable, name):
			failing++
		case p.IsReplica(m.ID):
			replicas++
		}
		up++
	}
	canPropose := !slices.ContainsFunc(d.live[name].Unreachable, func(other string) bool { return d.live[other].LeadsQuorum })
	if failing == 0 {
		return false
	}
	belowMinInsync := replicas < MinInsync(d.img.Streams[id.Stream].Config, p.Settled())
	majorityFailing := 2*failing > up
	return !canPropose || belowMinInsync || majorityFailing
}

// penalty ranks a gateway as the leader of a partition; 0 is best. A stalling disk only delays records,
// whereas an isolated gateway acknowledges none. Leadership moves only to a lower penalty, so it can't cycle.
func (d *decider) penalty(id metadata.PartitionID, p *metadata.PartitionState, n metadata.NodeID) int {
	if d.isIsolated(id, p, n) {
		return int(DiskFailing) + 1
	}
	return int(d.live[d.img.Members[n].Name].Disk)
}

// betterLeader returns the in-sync replica with the lowest penalty, or NoNode if none is better than the
// leader.
func (d *decider) betterLeader(id metadata.PartitionID, p *metadata.PartitionState) metadata.NodeID {
	if p.Leader == metadata.NoNode {
		return metadata.NoNode
	}
	best := metadata.NoNode
	least := d.penalty(id, p, p.Leader)
	for _, n := range p.Replicas {
		if least == 0 {
			break
		}
		if m := d.img.Members[n]; mayLead(d.img, p, n) && d.usable(&m) && d.penalty(id, p, n) < least {
			best = n
			least = d.penalty(id, p, n)
		}
	}
	return best
}

package controller

import (
	"slices"

	"cistern/gossip/metadata"
)

// isCutOff reports whether a gateway can't work as the leader of a partition although it is alive, because others can't
// connect to it. Then it lacks followers for min_insync, or most gateways can't send it records. Or it can't connect to the raft
// leader, and so waits for ever to remove the missing follower from the ISR.
func (d *decider) isCutOff(id metadata.PartitionID, p *metadata.PartitionState, n metadata.NodeID) bool {
	name := d.img.Members[n].Name
	var up, failing, replicas int
	for _, m := range d.img.Members {
		switch {
		case !d.isUp(&m):
			continue
		case slices.Contains(d.live[m.Name].Unreached, name):
			failing++
		case p.IsReplica(m.ID):
			replicas++
		}
		up++
	}
	canPropose := !slices.ContainsFunc(d.live[name].Unreached, func(other string) bool { return d.live[other].LeadsQuorum })
	return failing > 0 && (!canPropose || replicas < MinInsync(d.img.Streams[id.Stream].Config, p.Settled()) || 2*failing > up)
}

// handicap ranks a gateway as the leader of a partition; 0 is best. A card that stalls delays records, a gateway that is cut off
// confirms none. Leaders only move to a lower handicap, so they don't move in circles.
func (d *decider) handicap(id metadata.PartitionID, p *metadata.PartitionState, n metadata.NodeID) int {
	if d.isCutOff(id, p, n) {
		return int(DiskFails) + 1
	}
	return int(d.live[d.img.Members[n].Name].Disk)
}

// betterLeader returns the in-sync replica with the lowest handicap, or NoNode if none is better than the leader.
func (d *decider) betterLeader(id metadata.PartitionID, p *metadata.PartitionState) metadata.NodeID {
	if p.Leader == metadata.NoNode {
		return metadata.NoNode
	}
	best, least := metadata.NoNode, d.handicap(id, p, p.Leader)
	for _, n := range p.Replicas {
		if m := d.img.Members[n]; least > 0 && mayLead(d.img, p, n) && d.usable(&m) && d.handicap(id, p, n) < least {
			best, least = n, d.handicap(id, p, n)
		}
	}
	return best
}

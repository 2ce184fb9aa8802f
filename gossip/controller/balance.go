package controller

import (
	"cmp"
	"slices"

	"cistern/gossip/metadata"
)

// rebalance moves replicas to gateways that have less than their fair share, and into zones where a partition
// has no replica yet.
//
// Every move either evens out the load or spreads a partition over more zones, so rebalancing terminates. A
// gateway within 1/16 of its fair share receives no more replicas, because the gain would not be worth the
// flash wear.
func (d *decider) rebalance(budget int) {
	pl := newPlacement(d.img, membersByID(d.img, d.steady), 0)
	moving := map[metadata.PartitionID]bool{}
	for range budget {
		m, ok := d.spreadZones(pl, moving)
		if !ok {
			m, ok = d.evenLoad(pl, moving)
		}
		if !ok {
			return
		}
		p := d.img.Partition(m.id)
		to := slices.Clone(p.Replicas)
		to[slices.Index(to, m.from)] = m.to
		if !d.reassign(m.id, p, to) {
			return
		}
		moving[m.id] = true
		pl.replicas[m.from]--
		pl.replicas[m.to]++
	}
}

// move describes moving a replica from one gateway to another.
type move struct {
	id       metadata.PartitionID
	from, to metadata.NodeID
}

// isStable reports whether a partition has a leader, all replicas in sync, and no reassignment in progress.
func isStable(p *metadata.PartitionState) bool {
	return p.Leader != metadata.NoNode && len(p.Adding)+len(p.Removing) == 0 && len(p.ISR) == len(p.Replicas)
}

// spreadZones returns a move for a partition that has two replicas in one zone and none in another.
func (d *decider) spreadZones(pl *placement, moving map[metadata.PartitionID]bool) (found move, ok bool) {
	zoneCount := pl.zones(nodeIDs(pl.members))
	forEachPartition(d.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		have := pl.zones(p.Replicas)
		movable := !moving[id] && isStable(p)
		fullySpread := have >= min(len(p.Replicas), zoneCount)
		if ok || !movable || fullySpread {
			return
		}
		otherZones := slices.DeleteFunc(slices.Clone(pl.members), func(m metadata.Member) bool {
			return slices.ContainsFunc(p.Replicas, func(n metadata.NodeID) bool { return pl.zone[n] == m.Zone })
		})
		if by := Place(otherZones, id, 1); len(by) > 0 {
			found = move{id, pl.inSharedZone(p), by[0]}
			ok = true
		}
	})
	return found, ok
}

func nodeIDs(members []metadata.Member) []metadata.NodeID {
	out := make([]metadata.NodeID, len(members))
	for i := range members {
		out[i] = members[i].ID
	}
	return out
}

// inSharedZone returns a gateway that shares its zone with another replica of the partition. It prefers a
// follower to the leader, and then the gateway with the most replicas.
func (pl *placement) inSharedZone(p *metadata.PartitionState) metadata.NodeID {
	best := metadata.NoNode
	for _, n := range p.Replicas {
		if pl.zones(without(p.Replicas, n)) < pl.zones(p.Replicas) {
			continue
		}
		fullerFollower := n != p.Leader && pl.replicas[n] > pl.replicas[best]
		if best == metadata.NoNode || best == p.Leader || fullerFollower {
			best = n
		}
	}
	return best
}

// evenLoad returns a move from a gateway with many replicas to one with few.
func (d *decider) evenLoad(pl *placement, moving map[metadata.PartitionID]bool) (found move, ok bool) {
	total := pl.total()
	for _, to := range pl.byLoad(false) {
		if (pl.replicas[to.ID]+1)*len(pl.members)*16 > total*15 {
			continue // it already has its fair share
		}
		for _, from := range pl.byLoad(true) {
			if pl.replicas[from.ID] <= pl.replicas[to.ID]+1 {
				break // the remaining ones have even fewer
			}
			if found, ok = d.transfer(pl, moving, from.ID, &to); ok {
				return found, true
			}
		}
	}
	return found, false
}

// transfer returns a move of one replica between the two gateways. Among the partitions that would still span
// as many zones, it picks the one for which the destination has the best score.
func (d *decider) transfer(pl *placement, moving map[metadata.PartitionID]bool, from metadata.NodeID, to *metadata.Member) (found move, ok bool) {
	var best score
	forEachPartition(d.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if moving[id] || !isStable(p) {
			return
		}
		if !p.IsReplica(from) || p.IsReplica(to.ID) {
			return
		}
		if pl.zones(append(without(p.Replicas, from), to.ID)) < pl.zones(p.Replicas) {
			return
		}
		if l := scoreFor(id, to); !ok || l.beats(best) {
			best = l
			found = move{id, from, to.ID}
			ok = true
		}
	})
	return found, ok
}

// byLoad returns the candidates sorted by replica count.
func (pl *placement) byLoad(fullestFirst bool) []metadata.Member {
	out := slices.Clone(pl.members)
	slices.SortStableFunc(out, func(a, b metadata.Member) int {
		if fullestFirst {
			a, b = b, a
		}
		return cmp.Compare(pl.replicas[a.ID], pl.replicas[b.ID])
	})
	return out
}

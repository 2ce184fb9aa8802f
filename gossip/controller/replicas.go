package controller

import (
	"slices"

	"cistern/gossip/metadata"
)

// replicas proposes reassignments that give every partition its configured number of replicas on live
// gateways. If none is needed, it rebalances. New replicas cost flash wear and bandwidth, so only a few catch
// up at a time.
func (d *decider) replicas() {
	budget := d.policy.MaxMoves - d.catchingUp()
	candidates := membersByID(d.img, d.usable)
	streams := newPlacement(d.img, candidates, d.missing(candidates))
	tables := streams
	if up := membersByID(d.img, d.isUp); len(up) > len(candidates) {
		tables = newPlacement(d.img, up, 0) // devices still connect to evacuated gateways, which need the user table
	}
	repaired := 0
	forEachPartition(d.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if p.Leader == metadata.NoNode {
			return // new replicas would have nobody to fetch from
		}
		pl := streams
		moves := budget - repaired
		if metadata.IsTable(id.Stream) { // a new gateway admits no clients without them, so they don't wait for a backlog
			pl = tables
			moves = metadata.MaxMembers
		}
		current := finalReplicas(p)
		next := d.wantedReplicas(pl, id, p, current, moves)
		if !slices.Equal(next, current) && d.reassign(id, p, next) {
			repaired += len(without(next, p.Replicas...))
		}
	})
	if repaired == 0 && budget > 0 {
		d.rebalance(budget)
	}
}

// rescue replaces replicas that are dead or on a failing disk in partitions that can't reach min_insync
// without them. Such partitions acknowledge nothing, so they wait neither for ReplaceAfter nor for other
// partitions' moves. It reports whether it proposed a change.
func (d *decider) rescue() (proposed bool) {
	var short []metadata.PartitionID
	budget := d.policy.MaxMoves
	forEachPartition(d.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if p.Leader != metadata.NoNode && len(p.ISR) < MinInsync(d.img.Streams[id.Stream].Config, p.Settled()) {
			short = append(short, id)
			budget -= d.catchingUpIn(p)
		}
	})
	if len(short) == 0 {
		return false
	}
	usable := newPlacement(d.img, slices.DeleteFunc(membersByID(d.img, d.usable), d.hasBadDisk), 0)
	up := newPlacement(d.img, slices.DeleteFunc(membersByID(d.img, d.isUp), d.hasFailingDisk), 0)
	for _, id := range short {
		p := d.img.Partition(id)
		isDead := func(n metadata.NodeID) bool {
			return d.isDeadFor(n, d.policy.RescueAfter) || (d.hasFailingDisk(d.img.Members[n]) && !p.InISR(n))
		}
		alive := slices.DeleteFunc(slices.Clone(p.Replicas), isDead)
		dead := slices.DeleteFunc(finalReplicas(p), func(n metadata.NodeID) bool { return !isDead(n) })
		needed := min(MinInsync(d.img.Streams[id.Stream].Config, p.Settled())-len(alive), len(dead))
		if needed <= 0 || budget <= 0 {
			continue
		}
		by := usable.pick(id, p.Replicas, needed)
		by = append(by, up.pick(id, slices.Concat(p.Replicas, by), needed-len(by))...) // an evacuated gateway or a slow disk is better than none
		next := slices.Concat(without(finalReplicas(p), dead[:len(by)]...), by)
		if len(by) > 0 && d.reassign(id, p, next) {
			proposed = true
			budget -= len(by)
		}
	}
	return proposed
}

// catchingUp returns the number of new replicas that are catching up.
func (d *decider) catchingUp() (n int) {
	forEachPartition(d.img, func(_ metadata.PartitionID, p *metadata.PartitionState) { n += d.catchingUpIn(p) })
	return n
}

// catchingUpIn returns the number of new replicas of p that are catching up. It excludes those that can't make
// progress because their gateway is fenced or the partition has no leader.
func (d *decider) catchingUpIn(p *metadata.PartitionState) (n int) {
	for _, a := range without(p.Adding, p.ISR...) {
		if !d.img.Members[a].Fenced && p.Leader != metadata.NoNode {
			n++
		}
	}
	return n
}

// wantedReplicas returns the replicas that a partition should have. It replaces gateways that have been dead
// for ReplaceAfter, and adds or removes replicas to reach the configured number. At most budget of the
// returned replicas are new.
func (d *decider) wantedReplicas(pl *placement, id metadata.PartitionID, p *metadata.PartitionState, current []metadata.NodeID, budget int) []metadata.NodeID {
	c := d.img.Streams[id.Stream].Config
	next := slices.Clone(current)
	for i, n := range next {
		if budget > 0 && d.needsReplacement(n) {
			if by := pl.pick(id, next, 1); len(by) > 0 {
				next[i] = by[0]
				budget--
			}
		}
	}
	if more := min(d.wantedCount(c, next, pl.members)-len(next), budget); more > 0 {
		next = append(next, pl.pick(id, next, more)...)
	}
	for len(next) > Replicas(c, len(d.img.Members)) {
		next = without(next, leastNeeded(p, next))
	}
	return next
}

// wantedCount returns the number of replicas that a partition should have. have lists the current replicas,
// and candidates the gateways that could take a new one.
func (d *decider) wantedCount(c metadata.StreamConfig, have []metadata.NodeID, candidates []metadata.Member) int {
	available := len(have)
	for i := range candidates {
		if !slices.Contains(have, candidates[i].ID) {
			available++
		}
	}
	return max(1, min(Replicas(c, len(d.img.Members)), available))
}

// missing returns the number of replicas that still have to be placed, which affects each gateway's fair
// share.
func (d *decider) missing(candidates []metadata.Member) (n int) {
	forEachPartition(d.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		have := finalReplicas(p)
		n += max(0, d.wantedCount(d.img.Streams[id.Stream].Config, have, candidates)-len(have))
		for _, r := range have {
			if d.needsReplacement(r) {
				n++
			}
		}
	})
	return n
}

// leastNeeded returns the replica to remove: one that is not in sync, or else the last one that is not the
// leader.
func leastNeeded(p *metadata.PartitionState, replicas []metadata.NodeID) metadata.NodeID {
	out := replicas[len(replicas)-1]
	for _, n := range replicas {
		outIsNeeded := p.InISR(out) || out == p.Leader
		if n != p.Leader && (outIsNeeded || !p.InISR(n)) {
			out = n
		}
	}
	return out
}

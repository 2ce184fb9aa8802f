package controller

import "cistern/gossip/metadata"

// mayLead reports whether n is in sync and not fenced. Then it has all confirmed records.
func mayLead(img *metadata.Image, p *metadata.PartitionState, n metadata.NodeID) bool {
	m, ok := img.Members[n]
	return ok && !m.Fenced && p.InISR(n)
}

// successor returns the first replica that may lead, beginning with the preferred
// leader. It skips the node except, and takes an evacuated gateway only if there is no
// other. NoNode: no replica may lead.
func successor(img *metadata.Image, p *metadata.PartitionState, except metadata.NodeID) metadata.NodeID {
	second := metadata.NoNode
	for _, n := range p.Replicas {
		if n == except || !mayLead(img, p, n) {
			continue
		}
		if !img.Members[n].Evacuated {
			return n
		}
		if second == metadata.NoNode {
			second = n
		}
	}
	return second
}

// withLeader returns p with a leader that may lead. It keeps the current one if possible.
func (d *draft) withLeader(p metadata.PartitionState) metadata.PartitionState {
	if p.Leader == metadata.NoNode || !mayLead(d.img, &p, p.Leader) {
		p.Leader = successor(d.img, &p, metadata.NoNode)
	}
	return p
}

// completeReassignment completes the reassignment of p, if all new replicas are in sync. Enough of
// the remaining replicas have to be in sync as well: MinInsync, or as many as before.
func completeReassignment(c metadata.StreamConfig, p metadata.PartitionState) metadata.PartitionState {
	if len(p.Adding)+len(p.Removing) == 0 || len(without(p.Adding, p.ISR...)) > 0 {
		return p
	}
	final, stay := finalReplicas(&p), without(p.ISR, p.Removing...)
	if need := min(len(p.ISR), MinInsync(c, max(len(final), p.Settled())), len(final)); len(stay) == 0 || len(stay) < need {
		return p
	}
	p.Replicas, p.ISR, p.Adding, p.Removing = final, stay, nil, nil
	return p
}

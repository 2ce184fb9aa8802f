package controller

import "cistern/gossip/metadata"

// mayLead reports whether n is in sync and not fenced, in which case it has all acknowledged records.
func mayLead(img *metadata.Image, p *metadata.PartitionState, n metadata.NodeID) bool {
	m, ok := img.Members[n]
	return ok && !m.Fenced && p.InISR(n)
}

// successor returns the first replica that may lead, starting with the preferred leader and skipping except.
// It picks an evacuated gateway only as a last resort, and returns NoNode if no replica may lead.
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

// withLeader returns p with a valid leader, keeping the current one if possible.
func (d *draft) withLeader(p metadata.PartitionState) metadata.PartitionState {
	if p.Leader == metadata.NoNode || !mayLead(d.img, &p, p.Leader) {
		p.Leader = successor(d.img, &p, metadata.NoNode)
	}
	return p
}

// completeReassignment completes p's reassignment once all new replicas are in sync, and MinInsync of the
// remaining replicas are. Until then a departing replica may be one of only MinInsync that have all
// acknowledged records, even after it has left the ISR.
func completeReassignment(c metadata.StreamConfig, p metadata.PartitionState) metadata.PartitionState {
	if len(p.Adding)+len(p.Removing) == 0 || len(without(p.Adding, p.ISR...)) > 0 {
		return p
	}
	final := finalReplicas(&p)
	stay := without(p.ISR, p.Removing...)
	need := min(MinInsync(c, max(len(final), p.Settled())), len(final))
	if len(p.Removing) == 0 {
		need = min(need, len(p.ISR))
	}
	if len(stay) == 0 || len(stay) < need {
		return p
	}
	p.Replicas = final
	p.ISR = stay
	p.Adding = nil
	p.Removing = nil
	return p
}

package controller

import (
	"slices"
	"strings"

	"cistern/gossip/metadata"
)

// fence removes a dead gateway from every leadership and every ISR. If it is the last member of an ISR it
// stays there, and the partition has no leader until it returns or Decide elects an eligible replica.
func (d *draft) fence(f *metadata.Fence) metadata.Result {
	m, ok := d.img.Members[f.Node]
	switch {
	case !ok:
		return unknownMember(f.Node)
	case m.Incarnation != f.Incarnation:
		return reject(metadata.ErrStaleIncarnation, "%s is in incarnation %d, not %d", m.Name, m.Incarnation, f.Incarnation)
	case m.Fenced:
		return metadata.Result{}
	}
	m.Fenced = true
	m.FencedAt = d.at
	d.members()[m.ID] = m
	forEachPartition(d.old, func(id metadata.PartitionID, p *metadata.PartitionState) {
		next := *p
		if p.InISR(m.ID) && len(p.ISR) > 1 {
			next.ISR = without(p.ISR, m.ID)
		}
		d.put(id, next, false)
	})
	return metadata.Result{}
}

// evacuate moves a gateway's leaderships to other gateways, in preparation for shutting it down. The gateway
// keeps its replicas and remains a follower.
func (d *draft) evacuate(n *metadata.Evacuate) metadata.Result {
	m, ok := d.img.Members[n.Node]
	if !ok {
		return unknownMember(n.Node)
	}
	if m.Evacuated == n.On {
		return metadata.Result{}
	}
	m.Evacuated = n.On
	d.members()[m.ID] = m
	forEachPartition(d.old, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if n.On && p.Leader == m.ID {
			next := *p
			next.Leader = nextLeader(d.img, p)
			d.put(id, next, false)
		}
	})
	return metadata.Result{}
}

// removeMember removes a gateway from the site. Its replicas are immediately reassigned to other gateways,
// which fetch the records from the leaders.
func (d *draft) removeMember(r *metadata.RemoveMember) metadata.Result {
	m, ok := d.img.Members[r.Node]
	switch {
	case !ok:
		return unknownMember(r.Node)
	case !m.Fenced && !m.Evacuated:
		return reject(metadata.ErrNotAllowed, "%s is alive; shut it down or evacuate it first: `cistern site evacuate %s`. If it is down already, try again in 15 s", m.Name, m.Name)
	}
	if needed := neededBy(d.img, &m); len(needed) > 0 {
		return reject(metadata.ErrNotAllowed, "%s is needed: without it, too few replicas of %s are in sync; wait until others have caught up, "+
			"or discard its records (cistern partitions elect --unclean)", m.Name, listSome(needed))
	}
	d.recordDiskLoss(&m)
	delete(d.members(), m.ID)
	for name, n := range d.old.Bridges {
		if n == m.ID {
			delete(d.bridges(), name)
		}
	}
	pl := newPlacement(d.img, replicaCandidates(d.img), 0)
	forEachPartition(d.old, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if p.IsReplica(m.ID) {
			d.put(id, replaced(pl, id, *p, m.ID), false)
		}
	})
	return metadata.Result{}
}

// Promote returns the image with which the named member, a standby, continues without its primary. It is the
// only member, and has the only replica of every partition. Each of these elections is unclean, because the
// primary may have removed it from an ISR without its knowledge. The caller records that possible loss, once
// for the whole site. img is not modified.
func Promote(img *metadata.Image, name string) *metadata.Image {
	m, _ := img.Member(name)
	m.Evacuated = false
	d := newDraft(img, img.Index, 0)
	d.img.Members = map[metadata.NodeID]metadata.Member{m.ID: m}
	clear(d.bridges()) // Decide assigns them again
	only := []metadata.NodeID{m.ID}
	forEachPartition(img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		d.put(id, metadata.PartitionState{Leader: m.ID, Replicas: only, ISR: only, Unclean: p.Unclean + 1}, true)
	})
	d.img.Losses = img.Losses
	return d.img
}

// neededBy returns the partitions that, without m, would have no in-sync replica or fewer than MinInsync.
func neededBy(img *metadata.Image, m *metadata.Member) []metadata.PartitionID {
	var out []metadata.PartitionID
	forEachPartition(img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		others := len(without(p.ISR, m.ID))
		short := others < min(len(p.ISR), MinInsync(img.Streams[id.Stream].Config, p.Settled()))
		neededInISR := p.InISR(m.ID) && (others == 0 || short)
		if neededInISR || slices.Contains(p.LastISR, m.ID) {
			out = append(out, id)
		}
	})
	return out
}

// replaced returns p with another gateway in place of gone. If there is no other gateway, p ends up with one
// replica fewer.
func replaced(pl *placement, id metadata.PartitionID, p metadata.PartitionState, removed metadata.NodeID) metadata.PartitionState {
	swap := func(list []metadata.NodeID, by ...metadata.NodeID) []metadata.NodeID {
		if i := slices.Index(list, removed); i >= 0 {
			return slices.Replace(slices.Clone(list), i, i+1, by...)
		}
		return list
	}
	var by []metadata.NodeID
	if !slices.Contains(p.Removing, removed) {
		by = pl.pick(id, without(p.Replicas, removed), 1)
	}
	p.ISR = without(p.ISR, removed)
	p.Removing = without(p.Removing, removed)
	// A new replica that is already in sync no longer counts as being added.
	p.Adding = without(swap(p.Adding, by...), p.ISR...)
	p.Replicas = swap(p.Replicas, by...)
	return p
}

// listSome lists the first few partitions, for an error message.
func listSome(ids []metadata.PartitionID) string {
	const shown = 5
	var names []string
	for _, id := range ids[:min(len(ids), shown)] {
		names = append(names, id.String())
	}
	if len(ids) > shown {
		return strings.Join(names, ", ") + " and others"
	}
	return strings.Join(names, ", ")
}

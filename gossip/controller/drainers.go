package controller

import (
	"slices"

	"cistern/gossip/metadata"
)

// Uplink is the state of a gateway's connection to the centre.
type Uplink uint8

const (
	UplinkUnknown Uplink = iota // not announced; no decision depends on it
	UplinkUp                    // the centre has recently answered a request
	UplinkDown                  // no uplink is configured, or it does not work, or was not tried yet
	UplinkStandby               // a bridge that connects only when this gateway becomes a drainer
)

// drainers assigns a drainer with a working uplink to each partition.
//
// This is the leader, as long as its uplink works. Otherwise it is another in-sync
// replica, which has all confirmed records too. That one drains until its own uplink
// fails, or until the leader's has worked again for a while. Changes are kept rare,
// because the new drainer has to search the centre for the last records.
func (d *decider) drainers() {
	load := map[metadata.NodeID]int{}
	each(d.img, func(id metadata.PartitionID, _ *metadata.PartitionState) {
		n, _, _ := d.img.Drainer(id)
		load[n]++
	})
	left := d.policy.DrainersMax
	each(d.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if left <= 0 || p.Leader == metadata.NoNode || !d.img.Streams[id.Stream].Config.Drains() {
			return
		}
		now, _, epoch := d.img.Drainer(id)
		next := d.drainer(p, now, load)
		if next == now || !d.propose(metadata.Change{AssignDrain: &metadata.AssignDrain{Partition: id, Node: next, Epoch: epoch}}) {
			return
		}
		load[now]--
		load[next]++
		left--
	})
}

// drainer returns the gateway that should drain a partition. now is the current
// drainer, which stays if no other one has a working uplink.
func (d *decider) drainer(p *metadata.PartitionState, now metadata.NodeID, load map[metadata.NodeID]int) metadata.NodeID {
	leader := d.liveOf(p.Leader)
	away := now != p.Leader
	if away && d.connected(p.Leader) && leader.UplinkFor >= d.policy.DrainBackAfter {
		return p.Leader
	}
	if !d.cutOff(now, away) {
		return now
	}
	if d.connected(p.Leader) {
		return p.Leader
	}
	best := now
	for _, n := range slices.Sorted(slices.Values(p.ISR)) {
		if n != now && mayLead(d.img, p, n) && d.connected(n) && (best == now || load[n] < load[best]) {
			best = n
		}
	}
	if best == now {
		return d.standby(p, now)
	}
	return best
}

// standby returns the gateway that has waited longest to try its uplink, or now. Nothing is known about that uplink, and the upstream itself
// may be down. So each gateway gets at most one turn in DrainBackAfter.
func (d *decider) standby(p *metadata.PartitionState, now metadata.NodeID) metadata.NodeID {
	best, longest := now, d.policy.DrainBackAfter
	for _, n := range slices.Sorted(slices.Values(p.ISR)) {
		l := d.liveOf(n)
		isEligible := l.Alive && mayLead(d.img, p, n) && !d.img.Members[n].Evacuated
		if isEligible && l.Uplink == UplinkStandby && l.UplinkFor > longest {
			best, longest = n, l.UplinkFor
		}
	}
	return best
}

func (d *decider) liveOf(n metadata.NodeID) Liveness { return d.live[d.img.Members[n].Name] }

// connected reports whether a gateway may become a drainer: its uplink has worked for DrainAfter, and it is not
// evacuated. After an outage of the centre all gateways reach it again within that time. So no partition moves to
// the first of them.
func (d *decider) connected(n metadata.NodeID) bool {
	l := d.liveOf(n)
	return l.Alive && !d.img.Members[n].Evacuated && l.Uplink == UplinkUp && l.UplinkFor >= d.policy.DrainAfter
}

// cutOff reports whether a drainer has to be replaced, because its uplink has failed for
// DrainAfter. An evacuated gateway also stops draining partitions of other leaders (away).
func (d *decider) cutOff(n metadata.NodeID, away bool) bool {
	l := d.liveOf(n)
	return l.Alive && (l.Uplink == UplinkDown && l.UplinkFor >= d.policy.DrainAfter || away && d.img.Members[n].Evacuated)
}

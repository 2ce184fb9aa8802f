package controller

import (
	"slices"

	"cistern/gossip/metadata"
)

// Uplink is the state of a gateway's connection to the upstream.
type Uplink uint8

const (
	UplinkUnknown Uplink = iota // not announced; no decision depends on it
	UplinkUp                    // the upstream has recently responded to a request
	UplinkDown                  // the uplink is not configured, not working, or not tried yet
)

// drainers assigns each partition a drainer with a working uplink.
//
// The leader drains as long as its uplink works. Otherwise another in-sync replica, which also has all
// acknowledged records, takes over. That replica keeps draining until its own uplink fails or the leader's
// has been working again for a while. Handovers are kept rare, because a new drainer has to search the
// upstream for the last records sent.
func (d *decider) drainers() {
	load := map[metadata.NodeID]int{}
	forEachPartition(d.img, func(id metadata.PartitionID, _ *metadata.PartitionState) {
		n, _, _ := d.img.Drainer(id)
		load[n]++
	})
	remaining := d.policy.MaxDrainers
	forEachPartition(d.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if remaining <= 0 || p.Leader == metadata.NoNode || !d.img.Streams[id.Stream].Config.Drains() {
			return
		}
		current, _, epoch := d.img.Drainer(id)
		next := d.drainer(p, current, load)
		if next == current || !d.propose(metadata.Change{AssignDrain: &metadata.AssignDrain{Partition: id, Node: next, Epoch: epoch}}) {
			return
		}
		load[current]--
		load[next]++
		remaining--
	})
}

// drainer returns the gateway that should drain a partition. The current drainer is kept if no other gateway
// has a working uplink.
func (d *decider) drainer(p *metadata.PartitionState, current metadata.NodeID, load map[metadata.NodeID]int) metadata.NodeID {
	leader := d.liveness(p.Leader)
	delegated := current != p.Leader
	if delegated && d.connected(p.Leader) && leader.UplinkFor >= d.policy.DrainBackAfter {
		return p.Leader
	}
	if !d.shouldReplaceDrainer(current, delegated) {
		return current
	}
	if d.connected(p.Leader) {
		return p.Leader
	}
	best := current
	for _, n := range slices.Sorted(slices.Values(p.ISR)) {
		eligible := n != current && mayLead(d.img, p, n) && d.connected(n)
		if eligible && (best == current || load[n] < load[best]) {
			best = n
		}
	}
	return best
}

func (d *decider) liveness(n metadata.NodeID) Liveness { return d.live[d.img.Members[n].Name] }

// connected reports whether a gateway may become a drainer: its uplink has worked for DrainAfter and it is
// not evacuated. After an upstream outage, all gateways reconnect within that time, so partitions do not move
// to whichever reconnects first.
func (d *decider) connected(n metadata.NodeID) bool {
	l := d.liveness(n)
	uplinkWorks := l.Uplink == UplinkUp && l.UplinkFor >= d.policy.DrainAfter
	return l.Alive && !d.img.Members[n].Evacuated && uplinkWorks
}

// shouldReplaceDrainer reports whether a drainer must be replaced because its uplink has been down for DrainAfter. An
// evacuated gateway is also replaced if it is draining on behalf of another leader.
func (d *decider) shouldReplaceDrainer(n metadata.NodeID, delegated bool) bool {
	l := d.liveness(n)
	uplinkFailed := l.Uplink == UplinkDown && l.UplinkFor >= d.policy.DrainAfter
	evacuatedDelegate := delegated && d.img.Members[n].Evacuated
	return l.Alive && (uplinkFailed || evacuatedDelegate)
}

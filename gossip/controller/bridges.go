package controller

import (
	"maps"
	"slices"

	"cistern/gossip/metadata"
)

// bridges assigns each bridge to one gateway. The assignment is kept as long as that gateway is
// available and its disk works, since a change would only interrupt it. If that gateway can't reach
// the broker, one that can proposes the change itself.
func (d *decider) bridges() {
	named := map[string]bool{}
	for s := range d.img.Bridges {
		named[s] = true
	}
	for _, m := range d.img.Members {
		for _, s := range m.Bridges {
			named[s] = true
		}
	}
	for _, s := range slices.Sorted(maps.Keys(named)) {
		d.bridge(s)
	}
}

func (d *decider) bridge(name string) {
	current, assigned := d.img.Bridges[name]
	runner, known := d.img.Members[current]
	declares := known && slices.Contains(runner.Bridges, name)
	available := declares && !runner.Fenced && !runner.Evacuated
	// A disk that only stalls now and then is no reason to move.
	rank := func(m metadata.Member) Disk { return max(d.live[m.Name].Disk, DiskStalling) }
	candidates := membersByID(d.img, func(m *metadata.Member) bool { return d.usable(m) && slices.Contains(m.Bridges, name) })
	best := DiskFailing
	for _, m := range candidates {
		best = min(best, rank(m))
	}
	if available && (!d.hasBadDisk(runner) || rank(runner) <= best) {
		return
	}
	candidates = slices.DeleteFunc(candidates, func(m metadata.Member) bool { return rank(m) > best })
	switch next := Place(candidates, metadata.PartitionID{Stream: name}, 1); {
	case len(next) > 0 && (assigned || len(d.img.Bridges) < MaxBridges):
		d.propose(metadata.Change{AssignBridge: &metadata.AssignBridge{Bridge: name, Node: next[0]}})
	case assigned && !declares:
		d.propose(metadata.Change{AssignBridge: &metadata.AssignBridge{Bridge: name, Node: metadata.NoNode}})
	}
}

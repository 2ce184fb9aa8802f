package controller

import (
	"maps"
	"slices"

	"cistern/gossip/metadata"
)

// sources assigns each external broker to one gateway. The assignment is kept as long as that gateway is
// available and its disk works, since a change would only interrupt reading.
func (d *decider) sources() {
	named := map[string]bool{}
	for s := range d.img.Sources {
		named[s] = true
	}
	for _, m := range d.img.Members {
		for _, s := range m.Sources {
			named[s] = true
		}
	}
	for _, s := range slices.Sorted(maps.Keys(named)) {
		d.source(s)
	}
}

func (d *decider) source(name string) {
	current, assigned := d.img.Sources[name]
	reader, known := d.img.Members[current]
	reads := known && slices.Contains(reader.Sources, name)
	available := reads && !reader.Fenced && !reader.Evacuated
	// A disk that only stalls now and then is no reason to move.
	rank := func(m metadata.Member) Disk { return max(d.live[m.Name].Disk, DiskStalling) }
	candidates := membersByID(d.img, func(m *metadata.Member) bool { return d.usable(m) && slices.Contains(m.Sources, name) })
	best := DiskFailing
	for _, m := range candidates {
		best = min(best, rank(m))
	}
	if available && (!d.hasBadDisk(reader) || rank(reader) <= best) {
		return
	}
	candidates = slices.DeleteFunc(candidates, func(m metadata.Member) bool { return rank(m) > best })
	switch next := Place(candidates, metadata.PartitionID{Stream: name}, 1); {
	case len(next) > 0 && (assigned || len(d.img.Sources) < MaxSources):
		d.propose(metadata.Change{AssignSource: &metadata.AssignSource{Source: name, Node: next[0]}})
	case assigned && !reads:
		d.propose(metadata.Change{AssignSource: &metadata.AssignSource{Source: name, Node: metadata.NoNode}})
	}
}

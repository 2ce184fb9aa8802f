package site

import (
	"slices"

	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// fullDisks maps each gateway that has no space for more backlog to its full lanes; see
// segstore.Store.FullLanes.
type fullDisks map[string]uint8

// updateFullDisks caches the full disks that gossip reports, so that isFull needs no lock.
func (s *ReplicatedSite) updateFullDisks() {
	var all fullDisks
	isLow := false
	for _, m := range s.presentMembers() {
		isLow = isLow || m.Meta.DiskLow
		if m.Meta.FullLanes == 0 {
			continue
		}
		if all == nil {
			all = fullDisks{}
		}
		all[m.Name] = m.Meta.FullLanes
	}
	s.fullDisks.Store(&all)
	s.isAnyDiskLow.Store(isLow)
}

// IsAnyDiskLow reports whether gossip knows of a gateway that may soon run out of space for its backlog.
func (s *ReplicatedSite) IsAnyDiskLow() bool { return s.isAnyDiskLow.Load() }

// isFull implements forward.Config.Full.
func (s *ReplicatedSite) isFull(id metadata.PartitionID) bool {
	all := s.fullDisks.Load()
	if all == nil || len(*all) == 0 {
		return false
	}
	image := s.Image()
	p := image.Partition(id)
	if p == nil || !image.Streams[id.Stream].Config.Drains() {
		return false
	}
	c := image.Streams[id.Stream].Config
	lane := uint8(1) << max(0, slices.Index(metadata.Lanes, c.Lane))
	isFull := func(n metadata.NodeID) bool { return (*all)[image.NameOf(n)]&lane != 0 }
	if isFull(p.Leader) {
		return true
	}
	full := 0
	usable := 0
	for _, n := range p.Replicas {
		switch {
		case isFull(n):
			full++
		case !image.Members[n].Fenced:
			usable++
		}
	}
	return c.Acks == metadata.AcksAll && full > 0 && usable < controller.MinInsync(c, p.Settled())
}

package fullstack

import (
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// quorum has the metadata that Raft has committed.
type quorum struct {
	image   *metadata.Image
	history []datedImage // oldest first
}

type datedImage struct {
	*metadata.Image
	since time.Time
}

// imageAt returns the metadata as it was at the given time.
func (q *quorum) imageAt(at time.Time) *metadata.Image {
	for _, image := range slices.Backward(q.history) {
		if !image.since.After(at) {
			return image.Image
		}
	}
	return q.image // a standalone gateway has no history
}

// offlineFor returns how long a partition had been without a leader at the given time.
func (q *quorum) offlineFor(id metadata.PartitionID, at time.Time) (d time.Duration) {
	for _, image := range slices.Backward(q.history) {
		if image.since.After(at) {
			continue
		}
		if p := image.Partition(id); p == nil || p.Leader != metadata.NoNode {
			break
		}
		d = at.Sub(image.since)
	}
	return d
}

// image returns the newest metadata that any gateway has.
func (s *site) image() *metadata.Image {
	if p := s.gateways[0].running(); s.standalone && p != nil {
		s.quorum.image = p.site.Image()
	}
	return s.quorum.image
}

// observe is called with each image that a gateway applies.
func (s *site) observe(after *metadata.Image) {
	before := s.quorum.image
	if after.Index == before.Index && !reflect.DeepEqual(before.Streams, after.Streams) { // Diff is slow
		if diff := cmp.Diff(before.Streams, after.Streams, cmpopts.EquateEmpty()); diff != "" {
			s.t.Errorf("two gateways have different streams after change %d:\n%s", after.Index, diff)
		}
	}
	if after.Index <= before.Index {
		return
	}
	s.quorum.image = after
	s.quorum.history = append(s.quorum.history, datedImage{after, time.Now()})
	if err := errors.Join(controller.ValidateImage(after), controller.ValidateStep(before, after)); err != nil {
		s.t.Errorf("change %d: %v", after.Index, err)
	}
	s.tracePartitions(before, after)
	if s.isFormed {
		s.checkCauses(before, after)
	}
	s.updateFsyncLosses(after)
}

// tracePartitions logs the changes to the partitions of the main stream. The gateways' own logs lack the ISR.
func (s *site) tracePartitions(before, after *metadata.Image) {
	for _, id := range s.partitions() {
		if was, p := before.Partition(id), after.Partition(id); was != nil && p.PartitionEpoch != was.PartitionEpoch {
			s.log.Info("committed", "partition", id, "leader", after.NameOf(p.Leader), "epoch", p.LeaderEpoch, "isr", after.NamesOf(p.ISR), "elr", after.NamesOf(p.ELR))
		}
	}
}

func (s *site) gatewayOf(m metadata.Member) *gateway { return s.gatewayNamed(m.Name) }

func (s *site) gatewayNamed(name string) *gateway {
	return s.gateways[slices.IndexFunc(s.gateways, func(g *gateway) bool { return g.name == name })]
}

// hasQuorum reports whether the process knows a Raft leader, and can reach it.
func (p *process) hasQuorum() bool {
	leader, _ := p.site.Quorum.Leader()
	return leader != "" && p.reach(p.s.gatewayNamed(leader)) != nil
}

// isRegistered reports whether the site has this process as a member.
func (p *process) isRegistered() bool {
	node, incarnation := p.site.Registration()
	return incarnation > 0 && p.s.image().Members[node].Incarnation == incarnation
}

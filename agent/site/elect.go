package site

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// Elect handles an api.Elect request.
func (s *ReplicatedSite) Elect(ctx context.Context, req api.ElectRequest) (api.ElectResponse, error) {
	id := metadata.PartitionID{Stream: req.Stream, Partition: req.Partition}
	image := s.Quorum.Image()
	p := image.Partition(id)
	if p == nil {
		return api.ElectResponse{}, fmt.Errorf("%s: %w", id, metadata.ErrUnknownPartition)
	}
	to := metadata.NoNode
	if req.To != "" {
		m, err := s.member(req.To)
		if err != nil {
			return api.ElectResponse{}, err
		}
		if m.Evacuated && !req.Unclean {
			return api.ElectResponse{}, fault.Conflict.Errorf("%s is evacuated; `cistern site evacuate %s --undo` lets it lead again", m.Name, m.Name)
		}
		to = m.ID
	}
	change, hasEligible := controller.ElectEligible(image, id) // the controller may not have proposed it yet
	switch {
	case hasEligible && to != metadata.NoNode && to != change.Resume.Node:
		return api.ElectResponse{}, fault.Conflict.Errorf("%s has every acknowledged record of %s, and is about to lead it", image.NameOf(change.Resume.Node), id)
	case hasEligible:
	case req.Unclean && len(unfenced(p.ISR, image)) == 0:
		return s.electUnclean(ctx, id, image, to, req.DryRun)
	default:
		change.Elect = &metadata.Elect{Partition: id, Node: to, PartitionEpoch: p.PartitionEpoch, Unclean: req.Unclean}
	}
	response := api.ElectResponse{Leader: req.To}
	if req.DryRun {
		if after, r := controller.Apply(image, image.Index+1, change); r.Err() == nil { // Apply does not modify image
			response.Leader = after.NameOf(after.Partition(id).Leader)
		}
		return response, nil
	}
	r, err := s.Submit(ctx, change)
	if err == nil && r.Partition != nil {
		response.Leader = image.NameOf(r.Partition.Leader)
	}
	return response, err
}

// electUnclean elects a leader that may lack acknowledged records. If to is NoNode, it picks the most
// complete replica, or this gateway if no replica is left. If dryRun is set, it only reports what would
// happen.
func (s *ReplicatedSite) electUnclean(ctx context.Context, id metadata.PartitionID, image *metadata.Image, to metadata.NodeID, dryRun bool) (response api.ElectResponse, err error) {
	p := image.Partition(id)
	candidates := unfenced(p.Replicas, image)
	ends := map[metadata.NodeID]metadata.LogEnd{}
	for _, n := range candidates {
		end, err := s.Replicas.LogEnd(ctx, n, id)
		if err == nil {
			ends[n] = end
		} else if to == metadata.NoNode {
			return response, fault.Unavailable.Errorf("%s may have the most complete log of %s, but does not respond; try again, or choose with --leader: %w", image.NameOf(n), id, err)
		}
	}
	best := controller.MostComplete(p, ends)
	if len(candidates) == 0 {
		best, _ = s.Replicas.Self()
	}
	if to == metadata.NoNode {
		to = best
	}
	response.Leader = image.NameOf(to)
	response.Reason = describeEnds(p, image, ends, best)
	if self, _ := s.Replicas.Self(); to == self && s.store.Log(id) != nil && len(candidates) == 0 {
		ends[self] = metadata.LogEnd{Offset: s.store.Log(id).EndOffset()} // from an earlier replica
	}
	response.Discarded = "every record that only " + lastComplete(p, image) + " had"
	if end, ok := ends[to]; ok {
		response.Discarded = fmt.Sprintf("every record from offset %d on that only %s had", end.Offset, lastComplete(p, image))
	}
	if image.IsOrphaned(image.CompleteLogs(p)) && image.Streams[id.Stream].Config.Drains() {
		response.Discarded += ", but only on site: upstream still gets them from an orphaned log"
	}
	if dryRun {
		return response, nil
	}
	if len(candidates) == 0 {
		if p, err = s.addReplica(ctx, id, p, to); err != nil {
			return response, err
		}
	}
	_, err = s.Submit(ctx, metadata.Change{Elect: &metadata.Elect{Partition: id, Node: to, PartitionEpoch: p.PartitionEpoch, Unclean: true}})
	if len(candidates) == 0 {
		err = fault.OutcomeUnknown.Wrap(err) // the new replica stays
	}
	return response, err
}

// lastComplete names the gateways that had every acknowledged record of a partition without a leader.
func lastComplete(p *metadata.PartitionState, image *metadata.Image) string {
	return strings.Join(image.NamesOf(slices.Concat(p.ISR, p.LastISR, p.ELR)), " and ")
}

// describeEnds returns the text for api.ElectResponse.Reason.
func describeEnds(p *metadata.PartitionState, image *metadata.Image, ends map[metadata.NodeID]metadata.LogEnd, best metadata.NodeID) string {
	var texts []string
	for _, n := range p.Replicas {
		switch end, ok := ends[n]; {
		case !ok:
		case end.Epoch < 0:
			texts = append(texts, fmt.Sprintf("%s is empty at offset %d", image.NameOf(n), end.Offset))
		default:
			texts = append(texts, fmt.Sprintf("%s ends at offset %d in leader epoch %d", image.NameOf(n), end.Offset, end.Epoch))
		}
	}
	if len(texts) == 0 {
		return "No gateway with a replica responds"
	}
	return image.NameOf(best) + " has the most complete log: " + strings.Join(texts, ", ")
}

// addReplica assigns a replica to another gateway, so that it can lead a partition whose replicas are all
// lost. That gateway may still have records from an earlier replica.
func (s *ReplicatedSite) addReplica(ctx context.Context, id metadata.PartitionID, p *metadata.PartitionState, to metadata.NodeID) (*metadata.PartitionState, error) {
	replicas := append(slices.Clone(p.Replicas[:min(len(p.Replicas), metadata.MaxReplicas-1)]), to)
	r, err := s.Submit(ctx, metadata.Change{Reassign: &metadata.Reassign{
		Partition: id, PartitionEpoch: p.PartitionEpoch, Replicas: replicas,
	}})
	return r.Partition, err
}

// unfenced returns those of the given gateways that the site has not fenced.
func unfenced(gateways []metadata.NodeID, image *metadata.Image) []metadata.NodeID {
	return slices.DeleteFunc(slices.Clone(gateways), func(n metadata.NodeID) bool {
		m, ok := image.Members[n]
		return !ok || m.Fenced
	})
}

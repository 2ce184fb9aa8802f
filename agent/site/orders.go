package site

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/agent/operator"
	"cistern/agent/status"
	"cistern/gossip/controller"
	"cistern/gossip/human"
	"cistern/gossip/metadata"
)

// HandleOrders lets a server carry out the orders to the site, and serve the site port.
func (s *Site) HandleOrders(server *status.Server) {
	operators := &operator.Authenticator{Keys: s.config.Site.OperatorKeys(), File: filepath.Join(s.config.Gateway.Data, "operator")}
	server.Remote, server.AdmitOperator = s.Port.Listener(status.Protocol), operators.Admit
	status.PutUser.Handle(server, func(ctx context.Context, o status.UserOrder) error { return s.Users.PutUser(ctx, o.Name, o.Hash) })
	status.GetUsers.Handle(server, s.Users.list)
	status.Evacuate.Handle(server, s.Evacuate)
	status.RemoveMember.Handle(server, s.RemoveMember)
	status.Elect.Handle(server, s.Elect)
	status.Invite.Handle(server, s.invite)
	status.GetOverrides.Handle(server, s.overrides)
	status.ApplyStreams.Handle(server, func(ctx context.Context, _ struct{}) (status.ApplyAnswer, error) {
		changed, err := s.ApplyStreams(ctx, nil)
		return status.ApplyAnswer{Streams: changed}, err
	})
}

func (s *Site) member(name string) (metadata.Member, error) {
	m, ok := s.Quorum.Image().Member(name)
	if !ok {
		return m, fmt.Errorf("%q: %w; `cistern site` lists them", name, metadata.ErrUnknownMember)
	}
	return m, nil
}

// Evacuate carries out status.Evacuate.
func (s *Site) Evacuate(ctx context.Context, o status.MemberOrder) error {
	m, err := s.member(o.Name)
	if err != nil {
		return err
	}
	_, err = s.Order(ctx, metadata.Change{Evacuate: &metadata.Evacuate{Node: m.ID, On: o.On}})
	return err
}

// RemoveMember carries out status.RemoveMember.
func (s *Site) RemoveMember(ctx context.Context, o status.MemberOrder) error {
	m, err := s.member(o.Name)
	if err != nil {
		return err
	}
	_, err = s.Order(ctx, metadata.Change{RemoveMember: &metadata.RemoveMember{Node: m.ID}})
	return err
}

// Elect carries out status.Elect.
func (s *Site) Elect(ctx context.Context, o status.ElectOrder) (status.ElectAnswer, error) {
	id := metadata.PartitionID{Stream: o.Stream, Partition: o.Partition}
	image := s.Quorum.Image()
	p := image.Partition(id)
	if p == nil {
		return status.ElectAnswer{}, fmt.Errorf("%s: %w", id, metadata.ErrUnknownPartition)
	}
	to := metadata.NoNode
	if o.To != "" {
		m, err := s.member(o.To)
		if err != nil {
			return status.ElectAnswer{}, err
		}
		if m.Evacuated && !o.Unclean {
			return status.ElectAnswer{}, fmt.Errorf("%s is evacuated; `cistern site evacuate %s --undo` lets it lead again", m.Name, m.Name)
		}
		to = m.ID
	}
	answer := status.ElectAnswer{Leader: o.To}
	if o.Unclean && !electable(p, image) {
		answer.GivenUp = s.givenUp(id, p, image)
	}
	if o.Unclean && !isAnyAlive(p.Replicas, image) {
		if to == metadata.NoNode {
			to, _ = s.Replicas.Self()
		}
		answer.Leader = image.NameOf(to)
		if o.Try {
			return answer, nil
		}
		var err error
		if p, err = s.addReplica(ctx, id, p, to); err != nil {
			return answer, err
		}
	}
	elect := metadata.Elect{Partition: id, Node: to, PartitionEpoch: p.PartitionEpoch, Unclean: o.Unclean}
	if o.Try {
		// Apply works on a clone of the image, so nothing changes.
		if after, r := controller.Apply(image, image.Index+1, metadata.Change{Elect: &elect}); r.Err() == nil {
			answer.Leader = after.NameOf(after.Partition(id).Leader)
		}
		return answer, nil
	}
	r, err := s.Order(ctx, metadata.Change{Elect: &elect})
	if err != nil {
		return answer, err
	}
	if r.Partition != nil {
		answer.Leader = image.NameOf(r.Partition.Leader)
	}
	return answer, nil
}

// addReplica gives another gateway a replica of a partition whose replicas are all lost, so that it can lead. It may still
// have records from an earlier replica.
func (s *Site) addReplica(ctx context.Context, id metadata.PartitionID, p *metadata.PartitionState, to metadata.NodeID) (*metadata.PartitionState, error) {
	replicas := append(slices.Clone(p.Replicas[:min(len(p.Replicas), metadata.ReplicasMax-1)]), to)
	r, err := s.Order(ctx, metadata.Change{Reassign: &metadata.Reassign{Partition: id, PartitionEpoch: p.PartitionEpoch, Replicas: replicas}})
	return r.Partition, err
}

// electable reports whether an in-sync replica is alive, so that no records are lost by an election.
func electable(p *metadata.PartitionState, image *metadata.Image) bool {
	return isAnyAlive(p.ISR, image)
}

func isAnyAlive(gateways []metadata.NodeID, image *metadata.Image) bool {
	return slices.ContainsFunc(gateways, func(n metadata.NodeID) bool {
		m, ok := image.Members[n]
		return ok && !m.Fenced
	})
}

// givenUp describes the records that an unclean election may lose, since only missing replicas have them.
func (s *Site) givenUp(id metadata.PartitionID, p *metadata.PartitionState, image *metadata.Image) string {
	last := p.LastISR
	if len(last) == 0 {
		last = p.ISR
	}
	names := strings.Join(image.NamesOf(last), ", ")
	log := s.store.Log(id)
	if log == nil {
		return fmt.Sprintf("every record that only %s had", names)
	}
	return fmt.Sprintf("every record from offset %d on that only %s had (this gateway's replica has the records below offset %d; those below %d were confirmed)",
		log.EndOffset(), names, log.EndOffset(), log.HighWatermark())
}

// alterStream returns the change that gives a stream of the site other settings.
func alterStream(c metadata.StreamConfig) metadata.Change {
	return metadata.Change{PutStream: &metadata.PutStream{Config: c, Alter: true}}
}

// ApplyStreams carries out status.ApplyStreams for the named streams, or for all if there are no names.
func (s *Site) ApplyStreams(ctx context.Context, names []string) (changed []string, err error) {
	for _, name := range s.configDiffs() {
		if len(names) > 0 && !slices.Contains(names, name) {
			continue
		}
		was, _ := s.Stream(name)
		c, isOwn := s.config.Stream(name)
		if !isOwn {
			continue
		}
		if len(names) > 0 {
			c.Partitions = was.Partitions
		}
		if c.Partitions != was.Partitions {
			return changed, fmt.Errorf("stream %q has %s, the file says %d: %w", name, human.Plural(was.Partitions, "partition"), c.Partitions, config.ErrPartitionsFixed)
		}
		if _, err := s.Order(ctx, alterStream(c)); err != nil {
			return changed, fmt.Errorf("stream %q: %w", name, err)
		}
		changed = append(changed, name)
	}
	return changed, nil
}

// CheckStream returns an error if the site would refuse new settings of a stream.
func (s *Site) CheckStream(c metadata.StreamConfig) error {
	image := s.Image()
	_, result := controller.Apply(image, image.Index+1, alterStream(c)) // it works on a clone, so nothing changes
	return result.Err()
}

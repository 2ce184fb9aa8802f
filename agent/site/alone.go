package site

import (
	"context"
	"fmt"
	"slices"

	"cistern/gossip/base/retry"
	"cistern/gossip/controller/standalone"
	"cistern/gossip/metadata"
	"cistern/segstore/forward"
	"cistern/segstore/replica"
)

// IsAlone reports whether this is a site of one: the gateway has no [site] in its configuration.
func (s *Site) IsAlone() bool { return s.raft == nil }

// openAlone opens a site of one, which leads its partitions at once.
func (s *Site) openAlone() error {
	if err := s.cfg.PrepareAlone(); err != nil {
		return err
	}
	s.Quorum = standalone.New(standalone.Config{
		Site: fmt.Sprintf("%x", s.store.ID()), Name: s.name,
		Streams:   slices.DeleteFunc(s.store.Streams(), func(c metadata.StreamConfig) bool { return metadata.IsGatewayLocal(c.Name) }),
		Epoch:     func(p metadata.PartitionID) int32 { return s.store.Log(p).Epoch() },
		PutStream: s.store.PutStream,
		Apply:     s.applyToReplicas,
	})
	s.lastStop, s.removal = s.Quorum.Image(), &removal{}
	s.openReplicas(replica.Config{Standalone: true}, forward.Config{Standalone: true})
	_ = s.Replicas.Registered(standalone.Node, standalone.Incarnation) // can't fail: it has no metadata yet
	s.applyToReplicas(s.Quorum.Image())
	return nil
}

// runAlone tries again to open the replicas that could not be read at the start, and waits until ctx ends.
func (s *Site) runAlone(ctx context.Context) error {
	for s.replicaError.Load() != "" && retry.Sleep(ctx, checkInterval) == nil {
		s.applyToReplicas(s.Quorum.Image())
	}
	<-ctx.Done()
	return nil
}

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

// IsStandalone reports whether this is a standalone gateway, that is, one without a [site] section in its config.
func (s *Site) IsStandalone() bool { return s.raft == nil }

// openStandalone opens a standalone gateway, which leads its partitions immediately.
func (s *Site) openStandalone() error {
	if err := s.cfg.PrepareStandalone(); err != nil {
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
	s.openReplicas(replica.Config{Standalone: true})
	s.Forward = forward.NewDirect(s.store, s.Replicas, s.Image)
	_ = s.Replicas.Registered(standalone.Node, standalone.Incarnation) // can't fail: it has no metadata yet
	s.applyToReplicas(s.Quorum.Image())
	return nil
}

// runStandalone retries opening any replicas that could not be read at startup, and then waits until ctx is
// canceled.
func (s *Site) runStandalone(ctx context.Context) error {
	for s.replicaError.Load() != "" && retry.Sleep(ctx, checkInterval) == nil {
		s.applyToReplicas(s.Quorum.Image())
	}
	<-ctx.Done()
	return nil
}

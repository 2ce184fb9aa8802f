package site

import (
	"context"
	"fmt"
	"slices"
	"time"

	"cistern/gossip/metadata"
	"cistern/gossip/solo"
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
	s.Quorum = solo.New(solo.Config{
		Site: fmt.Sprintf("%x", s.store.ID()), Name: s.name,
		Streams:   slices.DeleteFunc(s.store.Streams(), func(c metadata.StreamConfig) bool { return metadata.IsOfGateway(c.Name) }),
		Epoch:     func(p metadata.PartitionID) int32 { return s.store.Log(p).Epoch() },
		PutStream: s.store.PutStream,
	})
	s.lastStop, s.removal = s.Quorum.Image(), &removal{}
	s.openReplicas(replica.Config{IsAlone: true}, forward.Config{IsAlone: true})
	_ = s.Replicas.Registered(solo.Node, solo.Incarnation) // can't fail: it has no metadata yet
	_ = s.applyToReplicas(s.Quorum.Image())                // runAlone tries again
	return nil
}

// runAlone applies each change of the metadata to the replicas, until ctx ends.
func (s *Site) runAlone(ctx context.Context) error {
	changed, cancel := s.Quorum.Watch()
	defer cancel()
	for {
		var again <-chan time.Time
		if s.applyToReplicas(s.Quorum.Image()) != nil {
			again = time.After(checkInterval)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-again:
		}
	}
}

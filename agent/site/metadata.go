package site

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
)

// ID returns the site's random ID. It is "" until this gateway has joined a site.
func (s *ReplicatedSite) ID() string { return s.raft.Site() }

// IsOutside reports whether this gateway has not joined its site yet.
func (s *ReplicatedSite) IsOutside() bool { return s.ID() == "" }

// Registration returns the node ID and the incarnation that the site has given this process, or zeros.
func (s *ReplicatedSite) Registration() (node metadata.NodeID, incarnation uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.registered.node, s.registered.incarnation
}

// Propose proposes a change to the site's metadata, and waits until it is applied. If there is no majority,
// the error includes a hint.
func (s *ReplicatedSite) Propose(ctx context.Context, c metadata.Change) (metadata.Result, error) {
	r, err := s.propose(ctx, c)
	if errors.Is(err, quorum.ErrNoLeader) {
		err = cmp.Or(s.CheckMajority(), err)
	}
	return r, err
}

// submitAttempts is the number of attempts to submit a change while a majority is electing a Raft leader.
const submitAttempts = 2

// Submit proposes a change on behalf of an operator. It fails immediately if there is no majority.
func (s *ReplicatedSite) Submit(ctx context.Context, c metadata.Change) (r metadata.Result, err error) {
	for range submitAttempts {
		if err := s.CheckMajority(); err != nil {
			return r, err
		}
		if r, err = s.Propose(ctx, c); !errors.Is(err, quorum.ErrNoLeader) {
			return r, err
		}
	}
	return r, cmp.Or(s.CheckMajority(), fmt.Errorf("%w; `cistern status` may show the reason", err))
}

// CheckMajority returns quorum.ErrNoLeader, wrapped with a hint, if the site has no majority.
func (s *ReplicatedSite) CheckMajority() error {
	if leader, _ := s.Quorum.Leader(); leader != "" {
		return nil
	}
	if reason := s.status(s.Image()).NoMajority(); reason != "" {
		return fmt.Errorf("%w, since it has no majority (%s). Bring the others back. If they are permanently gone, run `cistern site remove NAME...` with their names", quorum.ErrNoLeader, reason)
	}
	return nil
}

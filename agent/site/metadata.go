package site

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
)

// ID returns the site's random ID. It is "" until this gateway has joined a site, and on a standalone
// gateway.
func (s *Site) ID() string {
	if s.IsStandalone() {
		return ""
	}
	return s.raft.Site()
}

// IsOutside reports whether this gateway is configured for a site, but has not joined one yet.
func (s *Site) IsOutside() bool { return !s.IsStandalone() && s.ID() == "" }

// Registration returns the node ID and the incarnation that the site has given this process, or zeros.
func (s *Site) Registration() (node metadata.NodeID, incarnation uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.registered.node, s.registered.incarnation
}

// Agreed returns the metadata that the quorum has agreed on since this process started. Unlike Image, it
// never falls back to the metadata from the last shutdown.
func (s *Site) Agreed() *metadata.Image { return s.Quorum.Image() }

// Image returns the site's latest known metadata. After a start without a majority, that is the metadata from
// the last shutdown.
func (s *Site) Image() *metadata.Image {
	if i := s.Quorum.Image(); i.Index >= s.lastStop.Index {
		return i
	}
	return s.lastStop
}

// Stream returns the site's configuration of a stream, with this gateway's retention.
func (s *Site) Stream(name string) (metadata.StreamConfig, bool) {
	if st := s.Image().Streams[name]; st != nil {
		return s.EffectiveConfig(st.Config), true
	}
	return metadata.StreamConfig{}, false
}

// Streams returns the site's streams, sorted by name.
func (s *Site) Streams() (all []metadata.StreamConfig) {
	for _, st := range s.Image().Streams {
		all = append(all, st.Config)
	}
	slices.SortFunc(all, func(a, b metadata.StreamConfig) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

// EffectiveConfig returns the config with which this gateway stores one of the site's streams. Records are
// deleted only if both the site's options and the local config allow it. Otherwise someone who steals a disk
// could delete records that are not upstream yet, because any gateway can change the site's options. If the
// local config does not have the stream, the options from before the change are used instead.
func (s *Site) EffectiveConfig(c metadata.StreamConfig) metadata.StreamConfig {
	own, ok := s.config.Stream(c.Name)
	isOnlyBridged := ok && !s.needsBacklog()
	if !ok {
		own, ok = s.store.Stream(c.Name)
	}
	if !ok || metadata.IsReserved(c.Name) {
		return c
	}
	c.Topic = own.Topic // the site gets a new topic only after the health check, which has to try it
	c = c.Safest(own)
	if isOnlyBridged {
		c.SiteOnly = true
	}
	return c
}

// IsAvailable implements mqtt.Config.Available.
func (s *Site) IsAvailable(p metadata.PartitionID) bool {
	c, ok := s.Stream(p.Stream)
	return !ok || s.Forward.CheckAvailable(p, c.Acks) == nil
}

// Propose proposes a change to the site's metadata, and waits until it is applied. If there is no majority,
// the error includes a hint.
func (s *Site) Propose(ctx context.Context, c metadata.Change) (metadata.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.ProposeTimeout)
	defer cancel()
	c.At = time.Now().UnixMilli()
	r, err := s.Quorum.Propose(ctx, c)
	switch {
	case err == nil:
		err = r.Err()
	case errors.Is(err, quorum.ErrNoLeader):
		err = cmp.Or(s.CheckMajority(), err)
	}
	return r, err
}

// submitAttempts is the number of attempts to submit a change while a majority is electing a Raft leader.
const submitAttempts = 2

// Submit proposes a change on behalf of an operator. It fails immediately if there is no majority.
func (s *Site) Submit(ctx context.Context, c metadata.Change) (r metadata.Result, err error) {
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
func (s *Site) CheckMajority() error {
	if leader, _ := s.Quorum.Leader(); leader != "" {
		return nil
	}
	if reason := s.status(s.Image()).NoMajority(); reason != "" {
		return fmt.Errorf("%w, since it has no majority (%s). Bring the others back. If they are permanently gone, run `cistern site remove NAME...` with their names", quorum.ErrNoLeader, reason)
	}
	return nil
}

// CreateTable creates the stream that backs a table, unless the site already has it.
func (s *Site) CreateTable(ctx context.Context, c metadata.StreamConfig) error {
	if _, ok := s.Stream(c.Name); ok {
		return nil
	}
	changed, cancel := s.Quorum.Watch()
	defer cancel()
	if _, err := s.Submit(ctx, metadata.Change{PutStream: &metadata.PutStream{Config: c}}); err != nil {
		return err
	}
	for {
		if _, ok := s.Stream(c.Name); ok {
			return nil
		}
		if err := retry.Await(ctx, changed); err != nil {
			return err
		}
	}
}

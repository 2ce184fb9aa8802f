package site

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"cistern/agent/api"
	"cistern/gossip"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// Client returns a client for the site port of a reachable member.
func (s *ReplicatedSite) Client(name string) (*api.Client, error) {
	m, err := s.member(name)
	if err != nil {
		return nil, err
	}
	address := m.Address
	for _, g := range s.Gossip.Members() {
		if g.Name != name {
			continue
		}
		if !g.State.Present() {
			return nil, fault.Unavailable.Errorf("%s is unreachable (%s for %s): check its power and its network", name, g.State, human.Age(time.Since(g.Since)))
		}
		address = cmp.Or(g.Meta.Address, address)
	}
	return api.NewRemoteClient(address, s.Port.Dial), nil
}

// probeTimeout is the timeout for a probe of another gateway.
const probeTimeout = time.Second

// checkPeer is called when another gateway has closed or refused a connection. If that gateway's process has
// exited, checkPeer fences it immediately, which is faster than waiting for gossip to notice.
func (s *ReplicatedSite) checkPeer(to metadata.Member, _ error) {
	s.mu.Lock()
	_, busy := s.probing[to.ID]
	s.probing[to.ID] = struct{}{}
	s.mu.Unlock()
	if busy {
		return
	}
	go func() {
		defer func() {
			s.mu.Lock()
			delete(s.probing, to.ID)
			s.mu.Unlock()
		}()
		ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
		defer cancel()
		if err := s.Gossip.Probe(ctx, to.Name); !errors.Is(err, gossip.ErrConnRefused) {
			return
		}
		level := s.exitLogLevel(to)
		s.log.Log(ctx, level, "a gateway's process has exited", "gateway", to.Name, "incarnation", to.Incarnation)
		s.raft.Suspect(to.Name)
		if m := s.Quorum.Image().Members[to.ID]; m.Fenced || m.Incarnation != to.Incarnation {
			return
		}
		if _, err := s.Propose(context.Background(), metadata.Change{Fence: &metadata.Fence{Node: to.ID, Incarnation: to.Incarnation}}); err != nil && !errors.Is(err, metadata.ErrStaleIncarnation) {
			s.log.Log(ctx, level, "a gateway whose process has exited can't be fenced yet", "gateway", to.Name, "error", err)
		}
	}()
}

// exitLogLevel returns the level at which to log that a gateway's process has exited. Without a majority the
// gateway can't be fenced and is probed again every few seconds, so only the first message is a warning.
func (s *ReplicatedSite) exitLogLevel(to metadata.Member) slog.Level {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.exited[to.ID] == to.Incarnation {
		return slog.LevelDebug
	}
	s.exited[to.ID] = to.Incarnation
	return slog.LevelWarn
}

// peerClosed checks whether a gateway that has closed its connection is still alive.
func (s *ReplicatedSite) peerClosed(name string) {
	if m, ok := s.Quorum.Image().Member(name); ok && !m.Fenced {
		s.checkPeer(m, nil)
	}
}

// Peers returns the other gateways that gossip considers alive.
func (s *ReplicatedSite) Peers() (all []metadata.Member) {
	image := s.Image()
	for _, name := range s.Alive() {
		if m, ok := image.Member(name); ok && name != s.name {
			all = append(all, m)
		}
	}
	return all
}

package site

import (
	"context"
	"time"

	"cistern/agent/api"
	"cistern/gossip/metadata"
)

// How long a gateway waits for its site's tables after a restart, before it uses what it has.
const (
	CatchUpTimeout     = 5 * time.Second
	slowCatchUpTimeout = 25 * time.Second // in addition, for those in Await, if the quorum is reachable
)

// Table is replicated state that decides which clients a gateway admits.
type Table interface {
	// AwaitCaughtUp waits until the gateway has what the site has committed. It returns a context error.
	AwaitCaughtUp(context.Context) error
}

// Await waits until the site has the streams for this gateway's devices, and the gateway has the site's tables. It
// returns a context error.
func (s *ReplicatedSite) Await(ctx context.Context, tables ...Table) error {
	if err := s.awaitStreams(ctx); err != nil {
		return err
	}
	if s.hasCaughtUp() {
		s.catchUpAfterRestart(ctx, tables)
	} else {
		s.catchUpFirstTime(ctx, tables)
	}
	return ctx.Err()
}

// IsCatchingUp reports whether a new gateway has waited for the tables for longer than an election takes.
func (s *ReplicatedSite) IsCatchingUp() bool { return s.isCatchingUp.Load() }

// RefuseClients tells the site that this process opens no listeners, so that the other gateways take over its work.
func (s *ReplicatedSite) RefuseClients() { s.refusesClients.Store(true) }

// awaitStreams waits until the site has all streams that this gateway's routes lead to. A gateway that was removed also waits
// until it is a member again.
func (s *ReplicatedSite) awaitStreams(ctx context.Context) error {
	changed, cancel := s.Quorum.Watch()
	defer cancel()
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	logged := false
	for {
		missing := s.missingStream()
		removed := s.removal.isRemoved()
		if missing == "" && !removed {
			return nil
		}
		if !logged && !removed {
			s.log.Info("waiting for the site before devices can connect", "stream", missing, "bootstrap_expect", s.expect())
			logged = true
		}
		select {
		case <-changed:
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// missingStream returns the first stream for devices that the site does not have, or "" if it has all.
func (s *ReplicatedSite) missingStream() string {
	for _, r := range s.cfg.Live().MQTT.Routes {
		if _, ok := s.Stream(r.Stream); !ok {
			return r.Stream
		}
	}
	if _, ok := s.Stream(metadata.CommandsStream); !ok && s.config.Downlink.Topic != "" { // the routes name it too
		return metadata.CommandsStream
	}
	return ""
}

// catchUpAfterRestart waits for the changes that the gateway has missed. If the site does not supply them, the
// gateway goes on with what it last knew to be committed.
func (s *ReplicatedSite) catchUpAfterRestart(ctx context.Context, tables []Table) {
	if catchUp(ctx, tables, CatchUpTimeout) == nil {
		return
	}
	if s.RaftLeader() != "" {
		_ = catchUp(ctx, tables, slowCatchUpTimeout)
	}
}

// catchUpFirstTime waits until the gateway has caught up or ctx is canceled. Its tables may be empty or
// incomplete, so it has nothing to fall back on.
func (s *ReplicatedSite) catchUpFirstTime(ctx context.Context, tables []Table) {
	for catchUp(ctx, tables, api.ElectionGrace) != nil {
		if ctx.Err() != nil {
			return
		}
		s.isCatchingUp.Store(true)
	}
	s.isCatchingUp.Store(false)
	if err := s.setCaughtUp(); err != nil {
		s.log.Warn("this gateway will need its site again at the next start", "error", err)
	}
}

func catchUp(ctx context.Context, tables []Table, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for _, t := range tables {
		if err := t.AwaitCaughtUp(ctx); err != nil {
			return err
		}
	}
	return nil
}

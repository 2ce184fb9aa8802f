package site

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/agent/part"
	"cistern/gossip/base/retry"
	"cistern/gossip/controller/standalone"
	"cistern/gossip/metadata"
	"cistern/segstore/forward"
	"cistern/segstore/replica"
)

// standaloneSite is the [Membership] of a gateway without a [site] section.
type standaloneSite struct{ *Core }

// openStandalone opens a standalone gateway, which leads its partitions immediately.
func openStandalone(core *Core) (Membership, error) {
	s := standaloneSite{core}
	if err := s.cfg.PrepareStandalone(s.mayRollBack()); err != nil {
		return nil, err
	}
	s.Quorum = standalone.New(standalone.Config{
		Site: diskID(s.store), Name: s.name,
		Streams:   slices.DeleteFunc(s.store.Streams(), func(c metadata.StreamConfig) bool { return metadata.IsGatewayLocal(c.Name) }),
		Epoch:     func(p metadata.PartitionID) int32 { return s.store.Log(p).Epoch() },
		PutStream: s.store.PutStream,
		Apply:     s.applyToReplicas,
	})
	s.lastStop = s.Quorum.Image()
	s.openReplicas(replica.Config{Standalone: true})
	s.Forward = forward.NewDirect(s.store, s.Replicas, s.Image)
	_ = s.Replicas.Registered(standalone.Node, standalone.Incarnation) // can't fail: it has no metadata yet
	s.applyToReplicas(s.Quorum.Image())
	return s, nil
}

func (s standaloneSite) Start(start part.StartFunc, _ Uplink) {
	start(part.Replicas, s.Replicas.Run)
	start(part.Forwarder, s.Forward.Run)
	start(part.Site, s.run)
}

// run retries opening any replicas that could not be read at startup, and then waits until ctx is
// canceled.
func (s standaloneSite) run(ctx context.Context) error {
	for s.lastReplicaError() != "" && retry.Sleep(ctx, checkInterval) == nil {
		s.applyToReplicas(s.Quorum.Image())
	}
	<-ctx.Done()
	return nil
}

func (s standaloneSite) UpdateBacklogPolicy(admitsClients bool) {
	before := s.backlogPolicy()
	s.updateBacklogPolicy(admitsClients)
	if s.backlogPolicy() != before {
		_ = s.Replicas.Reapply() // after an error, the backlog stays
	}
}

func (s standaloneSite) Describe(d *api.Document, addStreams func(*api.Document)) {
	addStreams(d)
	// All that the status says about a table is the state of its replicas.
	d.Streams = slices.DeleteFunc(d.Streams, func(stream api.Stream) bool { return metadata.IsTable(stream.Name) })
	d.OpenError = s.lastReplicaError()
}

// There is no site to join, to wait for, or to leave.

func (standaloneSite) ID() string                                   { return "" }
func (standaloneSite) IsOutside() bool                              { return false }
func (standaloneSite) NeedsSiteConfig() bool                        { return false }
func (standaloneSite) KeyFingerprint() string                       { return "" }
func (standaloneSite) SaltKey() []byte                              { return nil }
func (standaloneSite) OnChange(func(before, image *metadata.Image)) {}
func (standaloneSite) Await(ctx context.Context, _ ...Table) error  { return ctx.Err() }
func (standaloneSite) IsCatchingUp() bool                           { return false }
func (standaloneSite) RefuseClients()                               {}
func (standaloneSite) HandleRequests(*admin.Server)                 {}
func (standaloneSite) Leave(time.Duration)                          {}
func (standaloneSite) Close() error                                 { return nil }

func (standaloneSite) WhileMember(run func(context.Context) error) func(context.Context) error {
	return run
}

func (standaloneSite) Registration() (metadata.NodeID, uint64) {
	return standalone.Node, standalone.Incarnation
}

// There are no other gateways.

func (s standaloneSite) Alive() []string                                { return []string{s.name} }
func (s standaloneSite) Members() []api.Member                          { return []api.Member{{Name: s.name, Self: true}} }
func (standaloneSite) PeerSends(metadata.NodeID, string) bool           { return false }
func (standaloneSite) PeersWithUplink(string) int                       { return 0 }
func (standaloneSite) IsAnyDiskLow() bool                               { return false }
func (standaloneSite) GatewayOf(string) string                          { return "" }
func (standaloneSite) TakeBridge(context.Context, string, string) error { return api.ErrNoSite }

func (standaloneSite) Client(name string) (*api.Client, error) {
	return nil, fmt.Errorf("%q: %w", name, api.ErrNoSite)
}

func (s standaloneSite) SmallestStore() int64 { return s.storeBytes }

func (s standaloneSite) CheckLarge(batchBytes int) error {
	return checkSegment(s.name, s.config.Internal.SegmentBytes, batchBytes)
}

func (s standaloneSite) WhileAssigned(ctx context.Context, bridge string, run func(context.Context) error) error {
	s.log.Info("this gateway runs a bridge now", "bridge", bridge)
	return run(ctx)
}

// The gateway is its own majority. It takes the options of its streams from its config, as soon as that is final.

func (s standaloneSite) ReloadStreams(ctx context.Context) error {
	for _, c := range s.missingStreams(s.Image()) {
		if _, err := s.propose(ctx, createStream(c)); err != nil {
			return fmt.Errorf("create stream %q: %w", c.Name, err)
		}
	}
	if s.mayRollBack() {
		return s.Replicas.Reapply()
	}
	_, err := s.ApplyStreams(ctx, nil)
	return errors.Join(err, s.Replicas.Reapply()) // ApplyStreams has nothing to do after a rollback
}

func (s standaloneSite) ApplyStreams(ctx context.Context, _ map[string][]string) ([]string, error) {
	return s.applyStreams(ctx, func(own, _ metadata.StreamConfig) metadata.StreamConfig { return own }, s.propose)
}

func (standaloneSite) CheckMajority() error                    { return nil }
func (standaloneSite) CheckStream(metadata.StreamConfig) error { return nil }
func (standaloneSite) DismissLosses(context.Context) error     { return nil }

func (s standaloneSite) Propose(ctx context.Context, c metadata.Change) (metadata.Result, error) {
	return s.propose(ctx, c)
}

func (s standaloneSite) Submit(ctx context.Context, c metadata.Change) (metadata.Result, error) {
	return s.propose(ctx, c)
}

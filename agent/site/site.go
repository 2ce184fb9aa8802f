package site

import (
	"context"
	"time"

	"cistern/agent/admin"
	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/health/warn"
	"cistern/agent/part"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// Config configures a Site.
type Config struct {
	Dir
	Version string
	Started time.Time // when the process started

	Live       func() *config.Config // Dir.Config with the current values of the live options
	SiteConfig StoredConfig
	DiskQuota  DiskQuota
	Health     *warn.Health // the gateway's active warnings
	Audit      *audit.Log
}

// StoredConfig is the site config in the data directory. It is implemented by siteconfig.Dir.
type StoredConfig interface {
	State() configdata.State
}

// DiskQuota is implemented by quota.Disk. Its methods must not block on the disk.
type DiskQuota interface {
	IsLow() bool
	IsFull() bool
}

// Uplink is implemented by uplink.Upstream, where the methods are documented.
type Uplink interface {
	UplinkState() string
	SendingOrphans() []string
	Unreplicated() (letters, messages int64)
}

// Site is a gateway's view of its site.
type Site struct {
	*Core
	Membership

	// Replicated is the same as Membership, or nil on a standalone gateway. It is for the components that have their
	// own traffic between gateways.
	Replicated *ReplicatedSite
}

// Membership is what the site does differently for a standalone gateway and for one with a [site] section. [ReplicatedSite]
// documents the methods, and standalone.go has the other implementation.
type Membership interface {
	// From start to stop.
	OnChange(func(before, image *metadata.Image))
	Start(part.StartFunc, Uplink)
	Await(context.Context, ...Table) error
	IsCatchingUp() bool
	RefuseClients()
	WhileMember(run func(context.Context) error) func(context.Context) error
	UpdateBacklogPolicy(admitsClients bool)
	Leave(limit time.Duration)
	Close() error

	// This gateway.
	ID() string
	IsOutside() bool
	Registration() (node metadata.NodeID, incarnation uint64)
	NeedsSiteConfig() bool
	SaltKey() []byte
	KeyFingerprint() string

	// The other gateways.
	api.Gateways
	Alive() []string
	Members() []api.Member
	PeerSends(n metadata.NodeID, orphaned string) bool
	PeersWithUplink(state string) int
	IsAnyDiskLow() bool
	CheckLarge(batchBytes int) error
	SmallestStore() (bytes int64)

	// Changes to the metadata.
	CheckMajority() error
	Propose(context.Context, metadata.Change) (metadata.Result, error)
	CheckStream(metadata.StreamConfig) error
	ReloadStreams(context.Context) error
	ApplyStreams(ctx context.Context, options map[string][]string) (changed []string, err error)
	Submit(context.Context, metadata.Change) (metadata.Result, error)
	DismissLosses(context.Context) error

	// Which gateway runs a bridge.
	WhileAssigned(ctx context.Context, bridge string, run func(context.Context) error) error
	GatewayOf(bridge string) string
	TakeBridge(ctx context.Context, bridge, from string) error

	// For operators.
	Describe(d *api.Document, addStreams func(*api.Document))
	HandleRequests(*admin.Server)
}

// Open decides whether the gateway is standalone. It opens the ports and the quorum's file, if any, and orphans the logs
// of another site. It does not start any component.
func Open(c Config) (*Site, error) {
	s := &Site{Core: newCore(c)}
	var err error
	if c.Config.IsSite() {
		s.Replicated, err = openReplicated(s.Core)
		s.Membership = s.Replicated
	} else {
		s.Membership, err = openStandalone(s.Core)
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// IsStandalone reports whether no other gateway can ever have this gateway's records. Prefer a method of [Membership].
func (s *Site) IsStandalone() bool { return s.Replicated == nil }

// SharedImage returns the metadata that this gateway shares with others. It is empty unless the gateway has joined a site.
func (s *Site) SharedImage() *metadata.Image {
	if s.ID() == "" {
		return metadata.NewImage()
	}
	return s.Image()
}

// Origin implements record.Origin. Cloned disks have the same store ID but different gateway names.
func (s *Site) Origin() string {
	if id := s.ID(); id != "" {
		return id
	}
	return diskID(s.store) + "/" + s.name
}

// PeersWithDeadLetters returns the names of the other gateways that have dead letters to themselves.
func (s *Site) PeersWithDeadLetters() []string {
	site := api.Site{Members: s.Members()}
	return site.OthersAlive(func(m *api.Member) bool { return m.HasDeadLetters })
}

// CreateTable creates the stream that backs a table, unless the site already has it.
func (s *Site) CreateTable(ctx context.Context, c metadata.StreamConfig) error {
	// After a restart, Image may include a change that is never committed. Writes would wait for that stream forever.
	exists := func() bool { return s.Agreed().Streams[c.Name] != nil }
	if exists() {
		return nil
	}
	changed, cancel := s.Quorum.Watch()
	defer cancel()
	if _, err := s.Submit(ctx, createStream(c)); err != nil {
		return err
	}
	for !exists() {
		if err := chans.Await(ctx, changed); err != nil {
			return err
		}
	}
	return nil
}

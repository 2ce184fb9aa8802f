package site

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"cistern/agent/config"
	"cistern/bridge/mqtt/fanout"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/forward"
	"cistern/segstore/replica"
	"cistern/segstore/replica/sitelog"
)

// Core is what every gateway has, standalone or not: the metadata, and the components that each record passes through.
type Core struct {
	// These don't change after Open.
	Quorum   metadata.Quorum
	Replicas *replica.Manager
	Logs     *sitelog.Logs
	Forward  forward.Journal

	cfg      Config
	config   *config.Config
	name     string // of this gateway
	store    *segstore.Store
	log      *slog.Logger
	lastStop *metadata.Image // the metadata at the last shutdown

	storeBytes int64 // what the store could use at the start

	backlog      atomic.Value // the metadata.BacklogPolicy in effect
	replicaError atomic.Value // string: the reason that a replica can't be stored locally, or ""
}

func newCore(c Config) *Core {
	core := &Core{cfg: c, config: c.Config, name: c.Config.Gateway.Name, store: c.Store, log: c.Logger}
	core.storeBytes = c.Store.UsableBytes()
	core.replicaError.Store("")
	core.openBacklogPolicy()
	return core
}

// openReplicas creates the replica manager and the logs that readers use. The caller sets the fields of r
// that concern other gateways.
func (c *Core) openReplicas(r replica.Config) {
	r.Store = c.store
	r.Controller = c.Quorum
	r.EffectiveConfig = c.EffectiveConfig
	r.Logger = c.log
	c.Replicas = replica.NewManager(r)
	c.Logs = sitelog.New(sitelog.Config{Replicas: c.Replicas, Peers: r.Peers, Logger: c.log})
}

// Agreed returns the metadata that the quorum has agreed on since this process started. Unlike Image, it
// never falls back to the metadata from the last shutdown.
func (c *Core) Agreed() *metadata.Image { return c.Quorum.Image() }

// Image returns the site's latest known metadata. After a start without a majority, that is the metadata from
// the last shutdown.
func (c *Core) Image() *metadata.Image {
	if i := c.Quorum.Image(); i.Index >= c.lastStop.Index {
		return i
	}
	return c.lastStop
}

// Stream returns the site's configuration of a stream, with this gateway's retention.
func (c *Core) Stream(name string) (metadata.StreamConfig, bool) {
	if st := c.Image().Streams[name]; st != nil {
		return c.EffectiveConfig(st.Config), true
	}
	return metadata.StreamConfig{}, false
}

// Streams returns the site's streams, sorted by name.
func (c *Core) Streams() (all []metadata.StreamConfig) {
	for _, st := range c.Image().Streams {
		all = append(all, st.Config)
	}
	slices.SortFunc(all, func(a, b metadata.StreamConfig) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

// EffectiveConfig returns the config with which this gateway stores one of the site's streams. Records are
// deleted only if both the site's options and the local config allow it. Otherwise someone who steals a disk
// could delete records that are not upstream yet, because any gateway can change the site's options. If the
// local config does not have the stream, the options from before the change are used instead.
func (c *Core) EffectiveConfig(stream metadata.StreamConfig) metadata.StreamConfig {
	own, ok := c.cfg.Live().Stream(stream.Name)
	isOnlyBridged := ok && !c.needsBacklog()
	if !ok {
		own, ok = c.store.Stream(stream.Name)
	}
	if !ok || metadata.IsReserved(stream.Name) {
		return stream
	}
	stream.Topic = own.Topic // the site gets a new topic only after the health check, which has to try it
	stream = stream.Safest(own)
	if isOnlyBridged {
		stream.SiteOnly = true
	}
	return stream
}

// declaredStreams returns the names of the streams in this gateway's config, sorted. The audit log always counts as
// declared, so it is left out.
func (c *Core) declaredStreams() (names []string) {
	for _, stream := range c.cfg.Live().Streams {
		if stream.Name != metadata.AuditStream {
			names = append(names, stream.Name)
		}
	}
	slices.Sort(names)
	return names
}

// missingStreams returns the declared streams that image lacks, ready to be created.
func (c *Core) missingStreams(image *metadata.Image) (missing []metadata.StreamConfig) {
	live := c.cfg.Live()
	for _, stream := range live.Streams {
		// A reload always lists the audit log, which is otherwise created on first use.
		isImplied := stream.Name == metadata.AuditStream && !slices.Contains(c.config.Streams, stream)
		if image.Streams[stream.Name] == nil && !isImplied {
			stream.FirstTarget = live.FirstTarget(&stream)
			missing = append(missing, stream)
		}
	}
	return missing
}

// configDiffs returns the names of the streams whose options in the site's metadata differ from this
// gateway's.
func (c *Core) configDiffs() []string {
	names := []string{}
	for name, st := range c.Image().Streams {
		own, isDeclared := c.cfg.Live().Stream(name)
		if metadata.IsAdopted(name) || (!isDeclared && c.Image().IsUndeclared(name)) {
			continue // no gateway's config has the stream, so there is nothing to disagree with
		}
		own = own.Replacing(st.Config)
		if !isDeclared { // it differs only if this gateway refuses to follow the site's options
			own = c.EffectiveConfig(st.Config)
		}
		if own != st.Config {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// applyStreams implements [ReplicatedSite.ApplyStreams], with the given way to change the metadata. choose returns a
// stream's new options, given this gateway's and the site's.
func (c *Core) applyStreams(ctx context.Context, choose func(own, was metadata.StreamConfig) metadata.StreamConfig,
	submit func(context.Context, metadata.Change) (metadata.Result, error)) (changed []string, err error) {
	for _, name := range c.configDiffs() {
		own, isOwn := c.cfg.Live().Stream(name)
		stream := c.Image().Streams[name]
		if !isOwn || stream == nil {
			continue
		}
		own.Partitions = stream.Config.Partitions // the partition count never changes
		next := choose(own.Replacing(stream.Config), stream.Config)
		if next == stream.Config {
			continue
		}
		if _, err := submit(ctx, alterStream(next)); err != nil {
			return changed, fmt.Errorf("stream %q: %w", name, err)
		}
		changed = append(changed, name)
	}
	return changed, nil
}

// mayRollBack reports whether this gateway runs a site config that is not committed.
func (c *Core) mayRollBack() bool { return c.cfg.SiteConfig.State().Candidate != nil }

// applyToReplicas applies the metadata to the replicas. If a replica can't be stored locally, it records the
// error and logs it once.
func (c *Core) applyToReplicas(image *metadata.Image) {
	err := c.Replicas.Apply(image)
	reason := ""
	if err != nil {
		reason = err.Error()
	}
	if c.replicaError.Swap(reason) != reason && err != nil {
		c.log.Error("a replica can't be stored here", "error", err)
	}
}

// lastReplicaError returns the reason that a replica can't be stored or opened locally, or "" if there is no such
// replica.
func (c *Core) lastReplicaError() string { return c.replicaError.Load().(string) }

// OpenLog returns a partition's log for subscribers, which reads from another gateway if there is no local
// replica. segstore.ErrUnknownStream is permanent: a subscription never looks for that partition again.
func (c *Core) OpenLog(p metadata.PartitionID) (fanout.Log, error) {
	log, err := c.Logs.Open(p)
	// Routes learn about a new stream before the replicas do.
	if errors.Is(err, segstore.ErrUnknownStream) && c.Image().Partition(p) != nil {
		err = fmt.Errorf("%s is not open yet: %w", p, replica.ErrUnreachable)
	}
	return log, err
}

// propose proposes a change to the metadata, and waits until it is applied.
func (c *Core) propose(ctx context.Context, change metadata.Change) (metadata.Result, error) {
	change.At = time.Now().UnixMilli()
	r, err := c.Quorum.Propose(ctx, change)
	if err != nil {
		return r, err
	}
	return r, r.Err()
}

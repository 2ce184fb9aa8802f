package site

import (
	"slices"

	"cistern/agent/config"
	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// In a site that has only bridges, nothing would ever release a backlog, so it keeps none. This file decides whether
// that is safe. "Without an upstream" in docs/guides/bridges.md has the rules.

// backlogKey is the state key of the gateway's last decided [metadata.BacklogPolicy].
const backlogKey = "site/backlog"

func savedPolicy(store *segstore.Store) metadata.BacklogPolicy {
	return metadata.BacklogPolicy(store.State().Get(backlogKey))
}

// IsBridgesOnly reports whether a gateway with the given store waives its backlog once c is committed.
func IsBridgesOnly(c *config.Config, store *segstore.Store) bool {
	keepsBacklog := c.Uplink.Upstream() != config.UpstreamNone || savedPolicy(store) == metadata.BacklogKept
	return !keepsBacklog && slices.ContainsFunc(c.Bridges, config.Bridge.Sends)
}

// openBacklogPolicy sets the policy with which the gateway starts.
func (c *Core) openBacklogPolicy() {
	policy := savedPolicy(c.store)
	wasBuffering := slices.ContainsFunc(c.config.Streams, func(stream metadata.StreamConfig) bool {
		stored, ok := c.store.Stream(stream.Name)
		return ok && stored.Drains()
	})
	// A bridge that returns after a pause has to be committed again.
	if policy == metadata.BacklogWaived && (wasBuffering || !IsBridgesOnly(c.config, c.store)) {
		policy = metadata.BacklogUndecided
	}
	c.backlog.Store(policy)
	if !c.mayRollBack() {
		c.decideBacklog(false)
	}
}

func (c *Core) backlogPolicy() metadata.BacklogPolicy {
	return c.backlog.Load().(metadata.BacklogPolicy)
}

// UpdateBacklogPolicy must be called every few seconds, except while the config may be rolled back. Until it admits
// clients, a new gateway may have the site's old records but not yet its bridges.
func (s *ReplicatedSite) UpdateBacklogPolicy(admitsClients bool) {
	s.updateBacklogPolicy(admitsClients)
}

func (c *Core) updateBacklogPolicy(admitsClients bool) {
	hasHadNoBridge := savedPolicy(c.store) == metadata.BacklogUndecided && !IsBridgesOnly(c.config, c.store)
	protectsOwn := hasHadNoBridge && admitsClients && c.hasExcessBacklog()
	inherits := membersWith(c.Image(), metadata.BacklogKept) > 0 // the policy has to outlive the disks that have it
	c.decideBacklog(protectsOwn || inherits)
}

// decideBacklog sets and saves the policy for a committed config.
func (c *Core) decideBacklog(mustKeep bool) {
	var policy metadata.BacklogPolicy
	switch {
	case mustKeep || c.config.Uplink.Upstream() != config.UpstreamNone:
		policy = metadata.BacklogKept
	case IsBridgesOnly(c.config, c.store):
		policy = metadata.BacklogWaived
	default:
		return
	}
	c.backlog.Store(policy)
	if policy == savedPolicy(c.store) {
		return
	}
	if policy == metadata.BacklogWaived {
		c.log.Info("with a bridge and no upstream, this gateway needs no backlog")
	}
	c.store.State().Put(backlogKey, []byte(policy))
	if err := c.store.State().Sync(backlogKey); err != nil { // an idle gateway has no next commit to carry it
		c.log.Warn("the backlog policy can't be saved yet", incident.TaskFailed.Attr(), "error", err)
	}
}

// hasExcessBacklog reports whether waiving the backlog would delete records at once, or soon for lack of space.
func (c *Core) hasExcessBacklog() bool {
	if c.cfg.DiskQuota.IsLow() {
		return true
	}
	return slices.ContainsFunc(c.store.Logs(), func(log *segstore.Log) bool {
		_, isDeclared := c.cfg.Live().Stream(log.Partition().Stream)
		return isDeclared && log.BacklogExceedsRetention()
	})
}

func membersWith(image *metadata.Image, policy metadata.BacklogPolicy) (n int) {
	for _, m := range image.Members {
		if m.Backlog == policy {
			n++
		}
	}
	return n
}

// needsBacklog reports whether records have to be kept for an upstream.
func (c *Core) needsBacklog() bool {
	if c.backlogPolicy() != metadata.BacklogWaived {
		return true
	}
	image := c.Image()
	return membersWith(image, metadata.BacklogWaived) < len(image.Members)
}

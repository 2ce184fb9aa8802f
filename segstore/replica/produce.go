package replica

import (
	"errors"
	"fmt"
	"slices"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Deliver sends batches to the leaders of their partitions, which may be this gateway or others. It does not
// block, and it preserves the order of batches within a partition. A batch fails with [ErrNoLeader] if its
// partition has no known leader. See [Manager.Produce] and [Peers] for the other errors.
func (m *Manager) Deliver(batches []*Append) {
	ledHere := make([]*Append, 0, 8)
	var remote map[metadata.NodeID][]*Append
	m.mu.RLock()
	image := m.image
	self := m.self
	m.mu.RUnlock()
	for _, a := range batches {
		switch p := image.Partition(a.Partition); {
		case p == nil || p.Leader == metadata.NoNode: // p is nil if the local metadata is out of date
			a.fail(ErrNoLeader)
		case p.Leader == self:
			a.Generation = 0 // it may have been forwarded before
			ledHere = append(ledHere, a)
		default:
			if remote == nil {
				remote = map[metadata.NodeID][]*Append{}
			}
			a.Generation = generationOf(image)
			remote[p.Leader] = append(remote[p.Leader], a)
		}
	}
	m.Produce(ledHere)
	for node, list := range remote {
		m.cfg.Peers.Produce(image.Members[node], list)
	}
}

// generationOf returns an Append.Generation. It uses the salt, because copies of a disk reach the same generation number.
func generationOf(image *metadata.Image) int64 { return int64(image.Salt | 1) }

// isFromOtherGeneration reports whether a batch was forwarded by a gateway in another cluster generation. This gateway may
// have been restored from an image since, and would not recognize a batch that it had stored before. The sender can
// retry once it has the site's metadata, unless that shows it that its own logs have diverged.
func (m *Manager) isFromOtherGeneration(a *Append) bool {
	if a.Generation == 0 {
		return false
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	return a.Generation != generationOf(m.image)
}

// Produce appends batches to partitions that this gateway leads. Other gateways call it through [Service].
//
// A batch can fail with any of the errors from [Partition.Admit], with [ErrNotEnoughReplicasAfterAppend], or
// with [ErrFull], [ErrTooLarge], [ErrCorrupt] or [ErrJournal] if the journal rejects it.
func (m *Manager) Produce(batches []*Append) {
	groups := make([]*leaderGroup, 0, 4) // one per lane
	for _, a := range batches {
		l := m.local(a.Partition)
		if l == nil || m.isFromOtherGeneration(a) {
			a.fail(ErrNotLeader)
			continue
		}
		i := slices.IndexFunc(groups, func(g *leaderGroup) bool { return g.committer == l.committer })
		if i < 0 {
			i = len(groups)
			groups = append(groups, newLeaderGroup(l.committer))
		}
		groups[i].add(l, a)
	}
	for _, g := range groups {
		g.committer.submit(g)
	}
}

// leaderGroup is a group of batches that the journal writes together, for partitions that this gateway leads.
type leaderGroup struct {
	committer laneCommitter
	group     segstore.Group
	locals    []*localReplica
	appends   []*Append

	// Initial backing arrays for the three slices. Most groups have only one batch.
	entry  [1]segstore.Entry
	local  [1]*localReplica
	append [1]*Append
}

func newLeaderGroup(committer laneCommitter) *leaderGroup {
	g := &leaderGroup{committer: committer}
	g.group.Entries = g.entry[:0]
	g.locals = g.local[:0]
	g.appends = g.append[:0]
	return g
}

func (g *leaderGroup) add(l *localReplica, a *Append) {
	if len(g.appends) == 0 || a.Delay < g.group.Delay {
		g.group.Delay = a.Delay
	}
	g.locals = append(g.locals, l)
	g.appends = append(g.appends, a)
	g.group.Entries = append(g.group.Entries, segstore.Entry{Log: l.log, Batch: a.Batch, Admit: func(h *batch.Header, base int64) (int32, error) {
		epoch, err := l.admit(h, base, a.Acks)
		if err == nil && a.Admit != nil {
			err = a.Admit(epoch, base)
		}
		return epoch, err
	}})
}

func (g *leaderGroup) merge(more *leaderGroup) {
	g.group.Delay = min(g.group.Delay, more.group.Delay)
	g.group.Entries = append(g.group.Entries, more.group.Entries...)
	g.locals = append(g.locals, more.locals...)
	g.appends = append(g.appends, more.appends...)
}

// done is called when the group is on the local disk. It advances the high watermark first, so that a batch
// that needs no followers completes immediately.
func (g *leaderGroup) done(*segstore.Group) {
	for i, l := range g.locals {
		if i == 0 || g.locals[i-1] != l {
			l.synced()
		}
	}
	for i := range g.group.Entries {
		g.locals[i].appended(g.appends[i], &g.group.Entries[i])
	}
}

// respond sets the result of an append and calls Done.
func (a *Append) respond(base int64, err error) {
	committer := a.committer
	a.BaseOffset = base
	a.Err = err
	a.committer = nil
	a.Done(a)
	if committer != nil {
		committer.batchDone()
	}
}

func (a *Append) fail(err error) { a.respond(-1, fmt.Errorf("%s: %w", a.Partition, err)) }

// toPeerError translates an error from the journal into one that can be sent to another gateway.
func toPeerError(err error) error {
	switch {
	case errors.Is(err, segstore.ErrFull):
		return fmt.Errorf("%w: %w", ErrFull, err)
	case errors.Is(err, segstore.ErrTooLarge):
		return fmt.Errorf("%w: %w", ErrTooLarge, err)
	case errors.Is(err, batch.ErrMalformed), errors.Is(err, batch.ErrTruncated):
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	case errors.Is(err, segstore.ErrFailed), errors.Is(err, segstore.ErrClosed), errors.Is(err, segstore.ErrEpochSpent):
		return fmt.Errorf("%w: %w", ErrJournal, err)
	}
	return err
}

package sim

import (
	"errors"
	"slices"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// entry is an operation on the log: an append as leader, an append as follower, or a
// truncation.
type entry struct {
	bytes      []byte
	leads      bool
	acks       metadata.Acks
	epoch      int32                 // on a follower, the leader epoch of the fetch
	truncation *replica.FollowerStep // nil for an append
	deleted    []storedBatch         // for a reset, the leader's journal.deleted
	done       func(base, end int64, err error)

	// The results of the operation.
	base, end int64
	err       error
}

var errSync = errors.New("the sync failed")

// submit queues entries. As in the real journal, a commit writes either the queued batches or one
// truncation, and the next commit starts once it has been synced.
func (g *gateway) submit(entries ...entry) {
	g.queued = append(g.queued, entries...)
	if !g.committing {
		g.committing = true
		g.later(g.s.randomTime(g.s.Sync/2), g.commit) // other partitions share the journal
	}
}

func (g *gateway) commit() {
	n := len(g.queued)
	if i := slices.IndexFunc(g.queued, func(e entry) bool { return e.truncation != nil }); i >= 0 {
		n = max(i, 1)
	}
	entries := g.queued[:n:n]
	g.queued = g.queued[n:]
	g.disk.log.begin()
	for i := range entries {
		e := &entries[i]
		e.base, e.end, e.err = g.applyEntry(e)
	}
	g.later(g.s.randomTime(g.s.Sync)+time.Millisecond, func() { g.sync(entries) })
}

func (g *gateway) applyEntry(e *entry) (base, end int64, err error) {
	log := &g.disk.log
	if e.truncation != nil {
		if err := g.part.AdmitTruncation(e.truncation); err != nil {
			return 0, 0, err
		}
		g.s.check.checkTruncation(g, e.truncation)
		if e.truncation.Reset {
			g.s.count("log resets")
			g.resetting = true
			log.reset(e.truncation.Offset, e.deleted)
		} else {
			g.s.count("truncations")
			log.truncate(e.truncation.Offset)
		}
		g.s.truncationStarted(g)
		return 0, 0, nil
	}
	h, err := batch.ParseHeader(e.bytes)
	if err != nil {
		return 0, 0, err
	}
	if g.s.isDisabled(WithoutSequencesAfterUnclean) && g.s.check.uncleanEpoch > 0 {
		h.Producer = batch.NoProducer
	}
	var epoch int32
	if e.leads {
		epoch, err = g.part.Admit(&h, log.UnsyncedOffset(), e.acks)
	} else {
		epoch, err = g.part.AdmitFetched(&h, log.UnsyncedOffset(), e.epoch)
	}
	if err != nil {
		if g.s.tracing() {
			g.s.trace("%s rejects batch %d (producer %x sequence %d): %v", g.name, h.BaseTimestamp, h.Producer.ID, h.Producer.Sequence, err)
		}
		return 0, 0, err
	}
	b := log.appendUnsynced(e.bytes, epoch)
	g.s.check.batchWritten(g, b, e.leads)
	if g.s.tracing() {
		g.s.trace("%s writes batch %d (producer %x sequence %d) at offset %d in epoch %d", g.name, b.uid, h.Producer.ID, h.Producer.Sequence, b.base, b.epoch)
	}
	return b.base, b.next, nil
}

// sync completes a commit. After a failed sync, the process restarts and reads its log back from disk.
func (g *gateway) sync(entries []entry) {
	if g.failNextSync {
		g.failNextSync = false
		g.s.count("failed syncs")
		g.applyEffects(g.part.Failed(g.s.now))
		for i := range entries {
			if entries[i].done != nil {
				entries[i].done(0, 0, errSync)
			}
		}
		g.s.restart(g, true, g.s.randomBetween(10*time.Millisecond, time.Second))
		return
	}
	g.disk.log.synced()
	if slices.ContainsFunc(entries, func(e entry) bool { return e.leads }) {
		g.applyEffects(g.part.Synced(g.s.now))
	}
	if g.s.chance(0.2) { // a commit may also store the high watermark and the producer table
		table := g.part.Producers()
		g.disk.highWatermark, g.disk.producers, g.disk.producersEnd = g.part.HighWatermark(), table.Encode(), table.End()
	}
	if g.ignoresFsync() {
		g.disk.saveState()
	}
	for i := range entries {
		switch e := &entries[i]; {
		case e.leads:
			e.done(e.base, e.end, e.err)
		case e.done != nil:
			g.later(g.s.randomTime(g.s.CompletionDelay), func() { g.completeFetch(e) })
		}
	}
	g.committing = false
	if len(g.queued) > 0 {
		g.submit()
	}
}

// repeatLastBatch delivers the leader's newest batch to it again, as the network may do at any time.
func (g *gateway) repeatLastBatch() {
	if log := &g.disk.log; len(log.batches) > 0 && log.LastEpoch() == g.part.LeaderEpoch() {
		g.produce(log.batches[len(log.batches)-1].bytes, metadata.AcksAll, func(int64, error) {})
	}
}

// completeFetch tells the replica that the journal is done with a fetch response, whose last entry is e. By
// now the role may have changed, and later commits may have been written.
func (g *gateway) completeFetch(e *entry) {
	if g.part.Role() == replica.RoleLeader {
		g.s.count("fetches completed after an election")
		g.repeatLastBatch()
	}
	switch {
	case e.err != nil:
		g.applyEffects(g.part.NotAppended(g.s.now))
	case e.truncation == nil:
		g.applyEffects(g.part.Synced(g.s.now))
	case e.truncation.Reset:
		g.resetting = false
		g.applyEffects(g.part.ResetSynced(e.truncation.Offset))
	default:
		g.applyEffects(g.part.TruncationSynced(g.disk.log.EndOffset()))
	}
	e.done(e.base, e.end, e.err)
}

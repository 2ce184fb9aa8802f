package site

import (
	"context"
	"slices"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// A site that continues without a disk warns of a possible loss. This file ends that warning when the disk is back and
// its records are drained. Only the disk's own gateway can tell.

// runsKey is the state key for the registrations whose records this disk has, oldest first. Their incarnations have a
// random part, so an older image of the disk lacks the later ones however often it is started.
const runsKey = "site/runs"

// maxRuns allows for restarts that the site has missed, such as those of a primary without its standby.
const maxRuns = 32

func loadRuns(state *segstore.State) (runs []metadata.Logs) {
	_ = msgpack.Unmarshal(state.Get(runsKey), &runs) // without the entry, the disk proves nothing
	return runs
}

// putRun adds a registration to runsKey, and reports whether it is new. The caller makes it durable.
func putRun(state *segstore.State, r *metadata.Register) bool {
	run := metadata.Logs{Store: r.StoreID, Incarnation: r.StoreIncarnation}
	runs := loadRuns(state)
	if slices.Contains(runs, run) {
		return false
	}
	if r.Unclean {
		runs = nil
	}
	runs = append(runs, run)
	value, _ := msgpack.Marshal(runs[max(0, len(runs)-maxRuns):]) // plain fields
	state.Put(runsKey, value)
	return true
}

// sumOffsets returns the figure that is compared with metadata.MissingDisk.MinOffsets.
func sumOffsets(store *segstore.Store) (sum int64) {
	for _, log := range store.Logs() {
		if !metadata.IsReserved(log.Partition().Stream) {
			sum += log.EndOffset()
		}
	}
	return sum
}

// withdrawReturned removes the possible losses that this gateway's disk has disproved.
func (s *ReplicatedSite) withdrawReturned(ctx context.Context) {
	node, incarnation := s.Registration()
	image := s.Quorum.Image()
	if len(image.Losses) == 0 || incarnation == 0 || image.Incarnation(node) != incarnation {
		return
	}
	disproved := slices.DeleteFunc(slices.Clone(image.Losses), func(l metadata.Loss) bool { return !s.cfg.isDisk(l.Missing) })
	if len(disproved) == 0 || !hasDrainedOldRecords(s.store, image, node) || s.unreplicatedKept() > 0 {
		return
	}
	if _, err := s.Propose(ctx, metadata.Change{DismissLosses: &metadata.DismissLosses{Losses: disproved}}); err == nil { // the next check retries
		s.log.Info("the site had continued without this disk: its records are drained, and no longer count as possibly lost")
	}
}

// isDisk reports whether this is the missing disk, with all that the site knows it to have had.
func (d *Dir) isDisk(missing metadata.MissingDisk) bool {
	o, err := loadOwner(d.Store.State())
	if err != nil || !slices.Contains(loadRuns(d.Store.State()), missing.Logs) {
		return false
	}
	switch i := slices.IndexFunc(o.Orphans, func(l metadata.Logs) bool { return l.Store == missing.Logs.Store }); {
	case i < 0: // the logs are still in use, or were incomplete when they were orphaned
		return missing.Logs.Store == d.storeName(&o) && missing.MinOffsets == 0
	case i == len(o.Orphans)-1:
		return o.OrphanedOffsets >= missing.MinOffsets
	default:
		return missing.MinOffsets == 0
	}
}

// hasDrainedOldRecords reports whether the drain has sent all that only this disk had. The order of the checks is the one
// in which records move, so that none slips through.
func hasDrainedOldRecords(store *segstore.Store, image *metadata.Image, self metadata.NodeID) bool {
	return !mayHaveDiverged(store, image, self) && unadoptedBacklog(store, image) == 0 && !hasOrphanedRecords(store, image)
}

// mayHaveDiverged reports whether a log has undrained records from before an unclean election, and is neither
// orphaned nor in sync yet.
func mayHaveDiverged(store *segstore.Store, image *metadata.Image, self metadata.NodeID) bool {
	return slices.ContainsFunc(store.Logs(), func(log *segstore.Log) bool {
		p := image.Partition(log.Partition())
		isUnsettled := p != nil && !p.InISR(self) && replica.PredatesUncleanElection(log, p)
		return isUnsettled && log.Released() < log.EndOffset()
	})
}

// hasOrphanedRecords reports whether an orphaned log on this disk has records that the site has adopted and not drained
// yet, or that are never drained. Nobody can read the latter anymore.
func hasOrphanedRecords(store *segstore.Store, image *metadata.Image) bool {
	return slices.ContainsFunc(store.Logs(), func(log *segstore.Log) bool {
		id := log.Partition()
		c, _ := store.Stream(id.Stream)
		isSiteOnly := metadata.IsOrphan(id.Stream) && !c.Drains() && !metadata.IsReserved(metadata.Origin(id.Stream))
		return image.Drains[id].Backlog > 0 || (isSiteOnly && log.StartOffset() < log.EndOffset())
	})
}

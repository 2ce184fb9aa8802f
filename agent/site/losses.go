package site

import (
	"context"
	"fmt"
	"slices"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

const (
	lossCheckInterval = 2 * time.Second
	// lossUpdateInterval limits how often a count is updated. The count grows continuously while a full disk
	// drops records, and each update writes to every gateway's disk.
	lossUpdateInterval = 5 * time.Minute
)

// diskID returns the value for metadata.Loss.Store. Unlike the ID that the gateway registers, it does not
// change when logs are orphaned.
func diskID(store *segstore.Store) string { return fmt.Sprintf("%x", store.ID()) }

// ownLosses returns the losses on this gateway's disk that are not dismissed, at most one for each cause.
func (s *ReplicatedSite) ownLosses() (all []metadata.Loss) {
	damaged := metadata.Loss{Cause: metadata.LossDamaged, Gateway: s.name, Store: diskID(s.store)}
	dropped := metadata.Loss{Cause: metadata.LossDropped, Gateway: s.name, Store: diskID(s.store)}
	isDamaged := false
	for _, l := range s.store.Losses() {
		if !l.Dismissed && !l.Suspected {
			isDamaged = true
			damaged.Records += l.Records
		}
	}
	for _, log := range s.store.Logs() {
		if !metadata.IsReserved(metadata.Origin(log.Partition().Stream)) { // orphaned records count
			dropped.Records += log.NewlyDropped()
		}
	}
	if isDamaged {
		all = append(all, damaged)
	}
	if dropped.Records > 0 {
		all = append(all, dropped)
	}
	return all
}

// rollbackKey is set from the time this gateway detects that its site was rolled back until the site's
// metadata records that.
const rollbackKey = "site/rolled-back"

// recordRollback is called when the site has lost changes that this gateway already applied. That means that
// other gateways were restored from older images, and have lost any records that only they had.
func (s *ReplicatedSite) recordRollback() error {
	return s.store.State().PutSync(rollbackKey, []byte{1})
}

// pendingRollback returns the loss that recordRollback recorded. ok is false if there is none to report.
func (s *ReplicatedSite) pendingRollback() (l metadata.Loss, ok bool) {
	return metadata.Loss{Cause: metadata.LossRolledBack, Gateway: s.name, Store: diskID(s.store)}, len(s.store.State().Get(rollbackKey)) > 0
}

// reportRollback reports the loss that recordRollback recorded to the site. If that fails, the next call
// retries.
func (s *ReplicatedSite) reportRollback(ctx context.Context) {
	l, ok := s.pendingRollback()
	if !ok {
		return
	}
	if _, err := s.Propose(ctx, metadata.Change{PutLoss: &l}); err == nil && slices.Contains(s.Image().Losses, l) {
		s.store.State().Put(rollbackKey, nil)
	}
}

// reportLosses copies this gateway's losses, and the number of records that only it has, to the site's
// metadata. The usual response to a damaged disk is to replace it, and the warning has to survive that.
func (s *ReplicatedSite) reportLosses(ctx context.Context) error {
	reportedAt := map[metadata.LossCause]time.Time{}
	var countedAt time.Time
	for retry.Sleep(ctx, retry.UntilNext(lossCheckInterval)) == nil {
		if leader, _ := s.Quorum.Leader(); leader == "" {
			continue
		}
		if s.reportUnreplicated(ctx, time.Since(countedAt) < lossUpdateInterval) {
			countedAt = time.Now()
		}
		s.reportRollback(ctx)
		s.withdrawLoss(ctx)
		s.withdrawReturned(ctx)
		known := s.Quorum.Image().Losses
		for _, own := range s.ownLosses() {
			i := slices.IndexFunc(known, func(l metadata.Loss) bool { return l.Cause == own.Cause && l.Store == own.Store })
			due := i < 0 || (known[i].Records < own.Records && time.Since(reportedAt[own.Cause]) >= lossUpdateInterval)
			if !due {
				continue
			}
			if _, err := s.Propose(ctx, metadata.Change{PutLoss: &own}); err == nil { // otherwise the next check tries again
				reportedAt[own.Cause] = time.Now()
			}
		}
	}
	return nil
}

// withdrawLoss removes this disk's loss from the site's metadata if records have turned out not to be lost.
// reportLosses then reports any that remain. A lower count alone is no evidence: the disk may have lost its list.
func (s *ReplicatedSite) withdrawLoss(ctx context.Context) {
	isOwn := func(l metadata.Loss) bool { return l.Cause == metadata.LossDamaged && l.Store == diskID(s.store) }
	known := s.Image().Losses
	own := s.ownLosses()
	i := slices.IndexFunc(known, isOwn)
	k := slices.IndexFunc(own, isOwn)
	if i < 0 || !s.store.HasWithdrawnLoss() {
		return
	}
	if k < 0 || own[k].Records < known[i].Records {
		_, _ = s.Propose(ctx, metadata.Change{DismissLosses: &metadata.DismissLosses{Losses: known[i : i+1]}}) // the next check retries
	}
}

// unreplicated returns the current value for metadata.Member.Unreplicated.
func (s *ReplicatedSite) unreplicated() int64 {
	return s.unreplicatedKept() + unadoptedBacklog(s.store, s.Quorum.Image())
}

// unreplicatedKept returns the number of records that wait for an operator, and that only this gateway has.
func (s *ReplicatedSite) unreplicatedKept() int64 {
	letters, messages := s.uplink.Unreplicated()
	return letters + messages
}

// unadoptedBacklog returns the number of undrained records in a store's orphaned logs that the site has not adopted.
func unadoptedBacklog(store *segstore.Store, image *metadata.Image) (records int64) {
	for _, log := range store.Logs() {
		name := log.Partition().Stream
		if !metadata.IsOrphan(name) || image.Streams[name] != nil {
			continue
		}
		if c, _ := store.Stream(name); c.Drains() {
			records += max(0, log.EndOffset()-max(log.StartOffset(), log.Released()))
		}
	}
	return records
}

// reportUnreplicated updates metadata.Member.Unreplicated, and reports whether it did. If the last update was
// recent (within lossUpdateInterval), a growing count is doubled, so that it remains an upper bound with few
// updates.
func (s *ReplicatedSite) reportUnreplicated(ctx context.Context, isRecent bool) bool {
	node, incarnation := s.Registration()
	records := s.unreplicated()
	known := s.Quorum.Image().Members[node].Unreplicated
	switch {
	case incarnation == 0 || records == known:
		return false
	case isRecent && records > known:
		records *= 2
	case isRecent && records > 0:
		return false
	}
	_, err := s.Propose(ctx, metadata.Change{PutUnreplicated: &metadata.PutUnreplicated{Node: node, Incarnation: incarnation, Records: records}})
	return err == nil
}

// lossesForOperator returns the site's losses, with one entry for all the disks that a recovery has left behind.
func lossesForOperator(image *metadata.Image) (all []metadata.Loss) {
	for _, l := range image.Losses {
		all = append(all, l.WithoutDisk())
	}
	return slices.Compact(all)
}

// DismissLosses removes all losses from the site's metadata. It fails without a majority, unless there are none.
func (s *ReplicatedSite) DismissLosses(ctx context.Context) error {
	s.reportRollback(ctx) // otherwise it would reappear
	losses := lossesForOperator(s.Image())
	if len(losses) == 0 {
		return nil
	}
	_, err := s.Submit(ctx, metadata.Change{DismissLosses: &metadata.DismissLosses{Losses: losses}})
	return err
}

package site

import (
	"context"
	"fmt"
	"slices"
	"time"

	"cistern/gossip/metadata"
	"cistern/gossip/retry"
	"cistern/segstore"
)

const (
	lossCheckInterval = 2 * time.Second
	// lossUpdateInterval limits updates of a count, which grows all the time while a full disk drops records. Each one writes
	// to the flash of every gateway.
	lossUpdateInterval = 5 * time.Minute
)

// diskID returns metadata.Loss.Store. Unlike the ID that the gateway registers, it stays the same when logs are orphaned.
func diskID(store *segstore.Store) string { return fmt.Sprintf("%x", store.ID()) }

// ownLosses returns the losses on this gateway's disk that are not dismissed, at most one for each cause.
func (s *Site) ownLosses() (all []metadata.Loss) {
	damaged := metadata.Loss{Cause: metadata.LossDamaged, Gateway: s.name, Store: diskID(s.store)}
	dropped := metadata.Loss{Cause: metadata.LossDropped, Gateway: s.name, Store: diskID(s.store)}
	isDamaged := false
	for _, l := range s.store.Losses() {
		if !l.Dismissed {
			isDamaged, damaged.Records = true, damaged.Records+l.Records
		}
	}
	for _, log := range s.store.Logs() {
		if !metadata.IsReserved(metadata.Origin(log.Partition().Stream)) { // parked and orphaned records count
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

// reportLosses copies this gateway's losses to the site's metadata. The usual response to a damaged disk is to replace it, and the
// warning has to survive that.
func (s *Site) reportLosses(ctx context.Context) error {
	reportedAt := map[metadata.LossCause]time.Time{}
	for retry.Sleep(ctx, retry.UntilNext(lossCheckInterval)) == nil {
		if leader, _ := s.Quorum.Leader(); leader == "" {
			continue
		}
		known := s.Quorum.Image().Losses
		for _, own := range s.ownLosses() {
			i := slices.IndexFunc(known, func(l metadata.Loss) bool { return l.Cause == own.Cause && l.Store == own.Store })
			isDue := i < 0 || known[i].Records < own.Records && time.Since(reportedAt[own.Cause]) >= lossUpdateInterval
			if !isDue {
				continue
			}
			if _, err := s.Propose(ctx, metadata.Change{PutLoss: &own}); err == nil { // otherwise the next check tries again
				reportedAt[own.Cause] = time.Now()
			}
		}
	}
	return nil
}

// DismissLosses removes all losses from the site's metadata. It fails without a majority, unless there are none.
func (s *Site) DismissLosses(ctx context.Context) error {
	losses := s.Image().Losses
	if len(losses) == 0 {
		return nil
	}
	_, err := s.Order(ctx, metadata.Change{DismissLosses: &metadata.DismissLosses{Losses: losses}})
	return err
}

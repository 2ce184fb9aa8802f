package fanout

import (
	"context"
	"slices"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// This file keeps connected subscribers receiving when routes change; see "Route changes" in the package comment.

// Extend makes all subscriptions read the partitions that Config.Routable has gained. It does not wait for their logs.
// Call it before Subscribe too, which would otherwise give a session a position at the end of such a partition.
//
// A subscription reads them from the start, unless mayBeOld is set: a gateway that was out of touch may only now learn of a
// stream that is older than its subscriptions. Those then start at the time when they were made.
func (f *Fanout) Extend(mayBeOld bool) {
	if f.c.Routable == nil {
		return
	}
	f.extendMu.Lock()
	defer f.extendMu.Unlock()
	routable := f.c.Routable()
	if slices.Equal(routable, f.routable) {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.routable = routable
	f.tree.root.walk(func(sub *subscription) {
		sub.extend(mayBeOld)
		f.startPolling(sub)
	})
	if timer := f.poller.timer; timer != nil && timer.Stop() {
		timer.Reset(0)
	}
	for _, s := range f.shares {
		s.extend()
	}
	f.wakeShares()
}

// extend makes the subscription wait for the routable partitions that it lacks. Fanout.mu must be held.
func (s *subscription) extend(mayBeOld bool) {
	f := s.reader.f
	_, servesShare := s.reader.s.(*Share) // it has a reader for each partition
	if servesShare || s.Filter[0] == '$' {
		return
	}
	for _, id := range f.routable {
		if s.in(f.partitions[id]) != nil || s.waitsFor(id) {
			continue
		}
		added := unavailablePartition{id: id, from: fromStart, isNewer: true}
		if mayBeOld {
			added = unavailablePartition{id: id, from: s.since}
		}
		s.unavailable = append(s.unavailable, added)
	}
}

// extend gives the shared subscription a position at the start of the routable partitions that it lacks. Fanout.mu must be held.
func (s *Share) extend() {
	if s.filter[0] == '$' {
		return
	}
	s.positionsMu.Lock()
	defer s.positionsMu.Unlock()
	for _, id := range s.f.routable {
		if s.positions[id] == nil {
			s.positions[id] = &sharePosition{unacked: map[int64]deliveryState{}}
		}
	}
}

// deliveryPollInterval is how often AwaitDelivered checks. Polling keeps the tails free of work for it.
const deliveryPollInterval = 5 * time.Millisecond

// AwaitDelivered waits until this gateway's subscribers have been offered the records that a partition has acknowledged,
// or ctx is canceled. It waits at most patience for those that are behind the live tail.
func (f *Fanout) AwaitDelivered(ctx context.Context, id metadata.PartitionID, patience time.Duration) {
	f.mu.RLock()
	p := f.partitions[id]
	f.mu.RUnlock()
	if p == nil {
		return
	}
	if log, mayLag := p.log.(Refresher); mayLag {
		if done := log.Refresh(); done != nil && chans.Await(ctx, done) != nil {
			return
		}
	}
	end := p.log.HighWatermark()
	deadline := time.Now().Add(patience)
	isPending := func() bool {
		return p.live.next.Load() < end || (time.Now().Before(deadline) && f.hasReaderBelow(p, end))
	}
	for !p.isClosed() && isPending() {
		if retry.Sleep(ctx, deliveryPollInterval) != nil {
			return
		}
	}
}

// hasReaderBelow reports whether a subscription has yet to pass the records of p below end.
func (f *Fanout) hasReaderBelow(p *partition, end int64) (found bool) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	f.tree.root.walk(func(sub *subscription) {
		if s := sub.in(p); s != nil {
			found = found || s.progress().Next < end
		}
		found = found || sub.waitsFor(p.id)
	})
	return found
}

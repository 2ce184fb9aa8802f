package quorum

import (
	"context"
	"slices"
	"sync"
	"time"

	"cistern/gossip"
)

// removedInterval is the interval at which a gateway without a raft leader checks whether
// it was removed from the site.
const removedInterval = keeperTick

// Removed reports whether this gateway was removed from its site, according to the
// raft leader.
//
// Raft does not notify a gateway that was absent when it was removed: the leader sends
// messages only to its servers, and the voters ignore candidates that are not servers. The
// gateway can't distinguish this from a site without a majority. So it sends requests to the others.
func (q *Quorum) Removed() bool { return q.removal.Load() != nil }

// RemovedCleanly is Removed for a site that has all confirmed records without this gateway.
func (q *Quorum) RemovedCleanly() bool {
	a := q.removal.Load()
	return a != nil && a.Complete
}

// checkRemoved checks whether this gateway was removed from its site, if it knows no raft
// leader. It sends a request to the other gateways of the site.
func (k *Keeper) checkRemoved(ctx context.Context, members []gossip.Member, leader string) {
	q := k.Quorum
	if leader != "" {
		q.removal.Store(nil)
		return
	}
	site := q.Site()
	if site == "" || time.Since(k.removedChecked) < removedInterval {
		return
	}
	k.removedChecked = time.Now()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, m := range members {
		if m.Name == q.c.Name || !present(m) || m.Meta.Formed != site {
			continue
		}
		wg.Go(func() {
			a, err := q.client.call(ctx, m.Name, request{Kind: kindStatus})
			if err == nil && a.Status == statusOK && a.Site == site && a.Removed {
				q.removal.Store(&a)
				q.watch.wake()
			}
		})
	}
	wg.Wait()
}

// hasRemoved reports whether a gateway was removed from this site. Only the raft
// leader knows it, because images of followers may be old. A gateway in raft's
// configuration may not have registered yet, and does not count as removed.
func (q *Quorum) hasRemoved(name string) bool {
	if _, self := q.Leader(); !self || q.machine.behind.Load() != nil {
		return false
	}
	img := q.Image()
	if _, is := img.Member(name); is || img.Site == "" {
		return false
	}
	return !slices.ContainsFunc(q.Servers(), func(s Server) bool { return s.Name == name })
}

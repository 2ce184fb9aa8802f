package quorum

import (
	"context"
	"fmt"
	"slices"
	"sort"
	"sync"
	"time"

	"cistern/gossip"
)

// removedInterval is how often a gateway that has no raft leader checks whether it was removed from the site.
const removedInterval = keeperTick

// Removed reports whether this gateway was removed from its site, according to the
// raft leader.
//
// Raft does not notify a gateway that was offline when it was removed: the leader sends messages only to the
// servers in its configuration, and voters ignore candidates that are not in it. To the removed gateway this
// looks just like a site without a majority, so it has to ask the other gateways.
func (q *Quorum) Removed() bool { return q.removal.Load() != nil }

// RemovedCleanly reports whether this gateway was removed and the site has all acknowledged records without
// it.
func (q *Quorum) RemovedCleanly() bool {
	resp := q.removal.Load()
	return resp != nil && resp.Complete
}

// checkRemoved asks the other gateways of the site whether this gateway was removed. It does so only while no
// raft leader is known.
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
	known := q.lastCommitted()
	var wg sync.WaitGroup
	for _, m := range members {
		if m.Name == q.c.Name || !present(m) || m.Meta.SiteID != site {
			continue
		}
		wg.Go(func() {
			resp, err := q.client.call(ctx, m.Name, request{Kind: kindStatus, Index: known.index, Term: known.term})
			switch {
			case err != nil || resp.Status != statusOK || resp.Site != site:
			case resp.Diverged: // the site was restored to a point before this gateway joined
				q.diverge(fmt.Errorf("%w: its leader knows neither this gateway nor entry %d of term %d", ErrDiverged, known.index, known.term))
			case resp.Removed:
				q.removal.Store(&resp)
				q.watch.Wake()
			}
		})
	}
	wg.Wait()
}

// hasRemoved reports whether the named gateway was removed from this site. Only the raft leader can tell,
// because a follower's image may be stale. A gateway that is in the raft configuration may just not have
// registered yet, so it is not considered removed.
func (q *Quorum) hasRemoved(name string) bool {
	if _, self := q.Leader(); !self || q.fsm.behind.Load() != nil {
		return false
	}
	img := q.Image()
	if _, member := img.Member(name); member || img.Site == "" {
		return false
	}
	return !slices.ContainsFunc(q.Servers(), func(s Server) bool { return s.Name == name })
}

// lastCommitted returns the last entry that this gateway regards as committed. Right after a restart raft
// does not know the commit index, so lastCommitted falls back to the first entry of the last term, which
// every leader commits immediately.
func (q *Quorum) lastCommitted() entryID {
	applied := q.raft.AppliedIndex()
	last := q.raft.LastIndex()
	termOf := func(index uint64) uint64 {
		term, _ := q.store.termOf(index) // 0 if unreadable
		return term
	}
	index := applied + uint64(sort.Search(int(last-applied), func(i int) bool { return termOf(applied+uint64(i)) == termOf(last) }))
	return entryID{index, termOf(index)}
}

// lacks reports whether e is definitely missing from this raft leader's log. Entries that were compacted into
// a snapshot cannot be compared.
func (q *Quorum) lacks(e entryID) bool {
	term, _ := q.store.termOf(e.index) // 0 if unreadable
	if e.term == 0 {
		return false
	}
	pastEnd := e.index > q.raft.LastIndex()
	termDiffers := term > 0 && term != e.term
	return pastEnd || termDiffers
}

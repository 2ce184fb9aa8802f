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
	known := q.lastCommitted()
	var wg sync.WaitGroup
	for _, m := range members {
		if m.Name == q.c.Name || !present(m) || m.Meta.Formed != site {
			continue
		}
		wg.Go(func() {
			a, err := q.client.call(ctx, m.Name, request{Kind: kindStatus, Index: known.index, Term: known.term})
			switch {
			case err != nil || a.Status != statusOK || a.Site != site:
			case a.Diverged: // the site was restored from a time before this gateway joined
				q.diverge(fmt.Errorf("%w: its leader knows neither this gateway nor entry %d of term %d", ErrDiverged, known.index, known.term))
			case a.Removed:
				q.removal.Store(&a)
				q.watch.Wake()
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

// lastCommitted returns the last entry that counts as committed here. After a start, raft does not know which are. Then it
// is the first entry of the last term, which each leader commits at once.
func (q *Quorum) lastCommitted() entryID {
	applied, last := q.raft.AppliedIndex(), q.raft.LastIndex()
	termOf := func(index uint64) uint64 {
		term, _ := q.store.termOf(index) // 0 if it can't be read
		return term
	}
	index := applied + uint64(sort.Search(int(last-applied), func(i int) bool { return termOf(applied+uint64(i)) == termOf(last) }))
	return entryID{index, termOf(index)}
}

// lacks reports whether this raft leader's log certainly lacks an entry. Entries in a snapshot can't be compared.
func (q *Quorum) lacks(e entryID) bool {
	term, _ := q.store.termOf(e.index) // 0 if it can't be read
	return e.term > 0 && (e.index > q.raft.LastIndex() || term > 0 && term != e.term)
}

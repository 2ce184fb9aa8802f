package fanout

import (
	"slices"

	"cistern/gossip/metadata"
)

// Positions returns the position of each partition's live tail. Readers that are caught up have received all
// records below it.
func (f *Fanout) Positions() map[metadata.PartitionID]int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	all := make(map[metadata.PartitionID]int64, len(f.partitions))
	for id, p := range f.partitions {
		all[id] = p.live.next.Load()
	}
	return all
}

// IsLive reports whether the reader is caught up with the live tail of every partition that its subscriptions
// may match.
func (r *Reader) IsLive() bool {
	r.f.mu.RLock()
	defer r.f.mu.RUnlock()
	hasUnavailable := slices.ContainsFunc(r.subscriptions, func(s *subscription) bool { return len(s.unavailable) > 0 })
	isBehind := slices.ContainsFunc(r.partitions, func(pr *partitionReader) bool { return pr.tail.Load() != pr.partition.live })
	return !r.isSuspended() && !hasUnavailable && !isBehind
}

// isSuspended reports whether delivery from the log is suspended, because the reader is on hold or is still
// receiving retained messages. Fanout.mu must be held.
func (r *Reader) isSuspended() bool { return r.holds > 0 || len(r.retained) > 0 }

package fanout

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/logreader"
)

const (
	pollInterval = time.Second // between attempts to open unavailable partitions
)

// unavailablePartition is a partition that a subscription may match but that cannot currently be read. The
// subscription receives its records as soon as it becomes readable.
type unavailablePartition struct {
	id metadata.PartitionID
	// from is the subscription's first offset. If the offset is not known yet, from is the negated Unix time
	// of the first record. Of two subscriptions, the one with the larger value starts earlier. An offset also
	// counts as earlier than any time, since only sessions that were offline have offsets here.
	from int64
	// reconnectedAt is the value for partitionReader.reconnectedAt. It is either 0 or a time, encoded as in from.
	reconnectedAt int64
	// isNewer is set if the partition was created after the subscription, and so has no retained messages for it.
	isNewer bool
}

// fromStart is the unavailablePartition.from value that selects all records.
const fromStart = -1

// sinceNow returns the unavailablePartition.from value that selects records published from now on.
func sinceNow() int64 { return min(-1, -time.Now().Unix()) }

// poller polls unavailable partitions until they can be read. It is guarded by Fanout.mu.
type poller struct {
	subscriptions map[*subscription]struct{} // subscriptions with unavailable partitions
	timer         *time.Timer                // nil if no partition is unavailable
}

// findLogs returns the partitions that exist, along with their logs. The log is nil for a partition that is
// currently unavailable.
func (f *Fanout) findLogs(ids []metadata.PartitionID) (exist []metadata.PartitionID, logs []Log) {
	all := make([]Log, len(ids))
	errs := make([]error, len(ids))
	var found sync.WaitGroup
	f.mu.RLock()
	for i, id := range ids {
		if p := f.partitions[id]; p != nil {
			all[i] = p.log
		} else { // open them in parallel, since each can take seconds
			found.Go(func() { all[i], errs[i] = f.c.Logs(id) })
		}
	}
	f.mu.RUnlock()
	found.Wait()
	for i, id := range ids {
		if errors.Is(errs[i], segstore.ErrUnknownStream) {
			continue
		}
		if errs[i] != nil {
			all[i] = nil
			f.warnUnavailable(id, errs[i])
		}
		exist = append(exist, id)
		logs = append(logs, all[i])
	}
	return exist, logs
}

// warnUnavailable logs that a partition is unavailable. The log is rate-limited per partition.
func (f *Fanout) warnUnavailable(id metadata.PartitionID, err error) {
	f.limiter.Log(id.String(), slog.LevelWarn, "mqtt: subscribers are waiting for an unavailable partition", "partition", id.String(), "error", err)
}

// firstOffsets returns where a new subscription starts in each partition, encoded as in unavailablePartition.from.
// If the reader already has a subscription with the same filter that is waiting for the partition, both start
// at the same place. A session has a position in every partition that existed when it subscribed, so it receives
// all records of any other partition; see "Route changes" in the package comment.
func (r *Reader) firstOffsets(filter string, ids []metadata.PartitionID, logs []Log) []int64 {
	r.f.mu.RLock()
	saved := r.saved
	old := map[metadata.PartitionID]int64{}
	if sub := r.find(filter); sub != nil {
		for _, a := range sub.unavailable {
			old[a.id] = a.from
		}
	}
	r.f.mu.RUnlock()
	all := make([]int64, len(ids))
	for i, id := range ids {
		from, isSaved := saved[id]
		if !isSaved {
			from, isSaved = old[id]
		}
		switch {
		case isSaved:
		case len(saved) > 0:
			from = fromStart
		case logs[i] == nil:
			from = sinceNow()
		default:
			from = logs[i].HighWatermark()
		}
		if logs[i] != nil {
			at, err := firstOffset(logs[i], from)
			if err != nil {
				logs[i] = nil // treat the partition as unavailable
			} else {
				from = at
			}
		}
		all[i] = from
	}
	return all
}

// firstOffset resolves an unavailablePartition.from value to an offset.
func firstOffset(log Log, from int64) (int64, error) {
	switch {
	case from >= 0:
		return from, nil
	case from == fromStart:
		return log.StartOffset(), nil
	}
	// Without the index, which would find the one old record whose clock was ahead, and deliver everything since.
	search := logreader.Search{Log: log, IsLate: func(b *logreader.Batch) bool { return b.MaxTimestamp/1000 >= -from }}
	return search.First(context.Background(), log.StartOffset(), log.HighWatermark())
}

// withSaved adds the partitions in which a resumed session has a saved position. It may have missed messages
// there, even if the caller no longer lists them.
func (r *Reader) withSaved(partitions []metadata.PartitionID) []metadata.PartitionID {
	r.f.mu.RLock()
	defer r.f.mu.RUnlock()
	all := slices.Clip(partitions)
	for id := range r.saved {
		if !slices.Contains(partitions, id) {
			all = append(all, id)
		}
	}
	return all
}

// join adds a partition to the subscription. Fanout.mu must be held.
func (s *subscription) join(id metadata.PartitionID, log Log, from int64) *scope {
	pr := s.reader.partitionReader(id, log, from)
	pr.refs++
	s.scopes = append(s.scopes, scope{partitionReader: pr, from: from})
	return &s.scopes[len(s.scopes)-1]
}

// waitsFor reports whether the subscription is waiting for a partition to become available. s may be nil.
// Fanout.mu must be held.
func (s *subscription) waitsFor(id metadata.PartitionID) bool {
	return s != nil && slices.ContainsFunc(s.unavailable, func(a unavailablePartition) bool { return a.id == id })
}

// rewind moves the reader back to the first offset of a subscription that had to wait for the partition. The
// reader's other subscriptions do not receive these records again. Fanout.mu must be held.
func (s *scope) rewind() {
	for _, sub := range s.reader.subscriptions {
		if other := sub.in(s.partition); other != nil && other != s {
			other.from = max(other.from, s.next)
		}
	}
	s.next = s.from
}

// startPolling starts polling a subscription's unavailable partitions. f.mu must be held.
func (f *Fanout) startPolling(sub *subscription) {
	if len(sub.unavailable) == 0 {
		return
	}
	if f.poller.subscriptions == nil {
		f.poller.subscriptions = map[*subscription]struct{}{}
	}
	f.poller.subscriptions[sub] = struct{}{}
	if f.poller.timer == nil {
		f.poller.timer = time.AfterFunc(pollInterval, f.pollUnavailable)
	}
}

// stopPolling stops polling a subscription's unavailable partitions. f.mu must be held.
func (f *Fanout) stopPolling(sub *subscription) {
	delete(f.poller.subscriptions, sub)
	if f.poller.timer != nil && len(f.poller.subscriptions) == 0 && f.poller.timer.Stop() { // if Stop fails, pollUnavailable is already running
		f.poller.timer = nil
	}
}

// pollUnavailable retries the unavailable partitions, and adds those that can now be read to their subscriptions.
func (f *Fanout) pollUnavailable() {
	logs := map[metadata.PartitionID]Log{}
	starts := map[unavailablePartition]unavailablePartition{} // the partitions that are readable again, with times resolved to offsets
	f.mu.RLock()
	for sub := range f.poller.subscriptions {
		for _, a := range sub.unavailable {
			starts[a] = a
		}
	}
	f.mu.RUnlock()
	for a := range starts {
		log := logs[a.id]
		if log == nil {
			var err error
			if log, err = f.c.Logs(a.id); err != nil {
				delete(starts, a)
				continue
			}
			logs[a.id] = log
		}
		from, fromErr := firstOffset(log, a.from)
		reconnectedAt, reconnectErr := firstOffset(log, a.reconnectedAt)
		if fromErr != nil || reconnectErr != nil {
			delete(starts, a)
			continue
		}
		starts[a] = unavailablePartition{id: a.id, from: from, reconnectedAt: reconnectedAt}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for sub := range f.poller.subscriptions {
		sub.unavailable = slices.DeleteFunc(sub.unavailable, func(a unavailablePartition) bool {
			start, isFound := starts[a]
			if isFound {
				s := sub.join(a.id, logs[a.id], start.from)
				s.reconnectedAt = max(s.reconnectedAt, start.reconnectedAt)
				sub.begin(s, nil, false)
				if sub.wantsRetained && !a.isNewer {
					sub.deliverWhenVerified(s.partition)
				}
			}
			return isFound
		})
		if len(sub.unavailable) == 0 {
			delete(f.poller.subscriptions, sub)
		}
	}
	f.poller.timer = nil
	for sub := range f.poller.subscriptions {
		f.startPolling(sub)
	}
}

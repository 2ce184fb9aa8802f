package fanout

import (
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

const (
	seekInterval = time.Second // between attempts to open absent partitions
)

// absentPartition is a partition that a subscription may match, and that can't be read now. The
// subscription gets its records as soon as it can be read.
type absentPartition struct {
	id metadata.PartitionID
	// from is the first offset for the subscription. If the offset is not known yet, from is the Unix
	// time of the first record, multiplied by -1. Of two subscriptions, the one with the larger value
	// begins earlier. An offset is also earlier than any time, since only sessions that were away have
	// offsets here.
	from int64
	// backAt becomes partitionReader.backAt. It is 0, or a time in the form of from.
	backAt int64
}

// sinceNow returns absentPartition.from for the records that are published from now on.
func sinceNow() int64 { return min(-1, -time.Now().Unix()) }

// seeker is the search for absent partitions. Fanout.mu guards it.
type seeker struct {
	subscriptions map[*subscription]struct{} // with absent partitions
	timer         *time.Timer                // nil: no absent partitions
}

// findLogs returns the partitions that exist, and their logs. The log of a partition that can't be
// read now is nil.
func (f *Fanout) findLogs(ids []metadata.PartitionID) (exist []metadata.PartitionID, logs []Log) {
	all, errs := make([]Log, len(ids)), make([]error, len(ids))
	var found sync.WaitGroup
	f.mu.RLock()
	for i, id := range ids {
		if p := f.partitions[id]; p != nil {
			all[i] = p.log
		} else { // in parallel: each may take seconds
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
			f.warnWaiting(id, errs[i])
		}
		exist, logs = append(exist, id), append(logs, all[i])
	}
	return exist, logs
}

// warnWaiting logs that a partition can't be read. Each partition has its own limit.
func (f *Fanout) warnWaiting(id metadata.PartitionID, err error) {
	f.limiter.Log(id.String(), slog.LevelWarn, "mqtt: subscribers wait for a partition that can't be read now", "partition", id.String(), "error", err)
}

// firstOffsets returns where a new subscription begins in each partition, as in
// absentPartition.from. If the reader has a subscription with the same filter that waits for the
// partition, both begin at the same place. A session that was away gets all records of partitions
// that were added meanwhile.
func (r *Reader) firstOffsets(filter string, ids []metadata.PartitionID, logs []Log) []int64 {
	r.f.mu.RLock()
	saved, old := r.saved, map[metadata.PartitionID]int64{}
	if sub := r.find(filter); sub != nil {
		for _, a := range sub.absent {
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
			from = -1
		case logs[i] == nil:
			from = sinceNow()
		default:
			from = logs[i].HighWatermark()
		}
		if logs[i] != nil {
			at, err := firstOffset(logs[i], from)
			if err != nil {
				logs[i] = nil // it can't be read now
			} else {
				from = at
			}
		}
		all[i] = from
	}
	return all
}

// firstOffset returns the offset for absentPartition.from.
func firstOffset(log Log, from int64) (int64, error) {
	if from >= 0 {
		return from, nil
	}
	low, high := log.StartOffset(), log.HighWatermark()
	for low < high && from < -1 {
		middle := low + (high-low)/2
		raw, err := log.Read(middle, nil, 1)
		if lost := (*segstore.CorruptError)(nil); errors.As(err, &lost) {
			low = lost.LastOffset + 1
			continue
		}
		if err != nil {
			return 0, err
		}
		h, err := batch.ParseHeader(raw)
		switch {
		case err != nil:
			return 0, err
		case h.MaxTimestamp/1000 >= -from:
			high = max(low, h.BaseOffset)
		default:
			low = h.NextOffset()
		}
	}
	return low, nil
}

// withSaved adds the partitions in which a session that was away has a position. If the routes have
// changed meanwhile, it may have missed messages there.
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

// join adds a partition to a subscription. mu is held.
func (s *subscription) join(id metadata.PartitionID, log Log, from int64) *scope {
	pr := s.reader.partitionReader(id, log, from)
	pr.users++
	s.scopes = append(s.scopes, scope{pr, from})
	return &s.scopes[len(s.scopes)-1]
}

// waitsFor reports whether a partition is absent for the subscription, which may be nil. mu is
// held.
func (s *subscription) waitsFor(id metadata.PartitionID) bool {
	return s != nil && slices.ContainsFunc(s.absent, func(a absentPartition) bool { return a.id == id })
}

// rewind moves the reader back to the first offset of a subscription that has waited for the
// partition. The reader's other subscriptions don't get these records again. mu is held.
func (s *scope) rewind() {
	for _, sub := range s.reader.subscriptions {
		if other := sub.in(s.partition); other != nil && other != s {
			other.from = max(other.from, s.next)
		}
	}
	s.next = s.from
}

// seek starts the search for the absent partitions of a subscription. mu is held.
func (f *Fanout) seek(sub *subscription) {
	if len(sub.absent) == 0 {
		return
	}
	if f.seeker.subscriptions == nil {
		f.seeker.subscriptions = map[*subscription]struct{}{}
	}
	f.seeker.subscriptions[sub] = struct{}{}
	if f.seeker.timer == nil {
		f.seeker.timer = time.AfterFunc(seekInterval, f.findAbsent)
	}
}

// stopSeeking ends the search for a subscription's absent partitions. mu is held.
func (f *Fanout) stopSeeking(sub *subscription) {
	delete(f.seeker.subscriptions, sub)
	if f.seeker.timer != nil && len(f.seeker.subscriptions) == 0 && f.seeker.timer.Stop() { // otherwise findAbsent runs
		f.seeker.timer = nil
	}
}

// renewRetained delivers the retained messages of a partition that was absent. The subscription has got those that the index
// had without its log, and they may be outdated. mu is held.
func (s *subscription) renewRetained(p *partition) {
	if s.wantsRetained {
		s.reader.f.running.Go(func() { s.deliverLate(p) })
	}
}

// findAbsent adds the absent partitions that can be read now to their subscriptions.
func (f *Fanout) findAbsent() {
	logs := map[metadata.PartitionID]Log{}
	starts := map[absentPartition]absentPartition{} // with offsets instead of times, for the partitions that can be read now
	f.mu.RLock()
	for sub := range f.seeker.subscriptions {
		for _, a := range sub.absent {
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
		backAt, backErr := firstOffset(log, a.backAt)
		if fromErr != nil || backErr != nil {
			delete(starts, a)
			continue
		}
		starts[a] = absentPartition{a.id, from, backAt}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for sub := range f.seeker.subscriptions {
		sub.absent = slices.DeleteFunc(sub.absent, func(a absentPartition) bool {
			start, isFound := starts[a]
			if isFound {
				s := sub.join(a.id, logs[a.id], start.from)
				s.backAt = max(s.backAt, start.backAt)
				sub.reader.begin(s, nil, false)
				sub.renewRetained(s.partition)
			}
			return isFound
		})
		if len(sub.absent) == 0 {
			delete(f.seeker.subscriptions, sub)
		}
	}
	f.seeker.timer = nil
	for sub := range f.seeker.subscriptions {
		f.seek(sub)
	}
}

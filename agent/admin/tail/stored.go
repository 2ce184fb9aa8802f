package tail

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"cistern/bridge/mqtt/fanout"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// This file finds the logs of a stream.

// Stored returns the ranges of all stored records of a stream, or of all streams except internal ones if
// stream is "". They are sorted by partition, and include every record that was acknowledged before the call.
// If some partitions are unavailable, it also returns an error that names them. Their ranges are missing or
// may end too early.
func (s *Source) Stored(ctx context.Context, stream string) (all []*Range, err error) {
	logs, err := s.tailedLogs(stream)
	var refreshes []<-chan struct{}
	for _, log := range logs {
		if r, ok := log.(fanout.Refresher); ok {
			refreshes = append(refreshes, r.Refresh())
		}
	}
	for _, done := range refreshes {
		if done != nil {
			_ = chans.Await(ctx, done) // the first read reports a canceled ctx
		}
	}
	for id, log := range logs {
		l := s.rangeOf(id, log)
		err = errors.Join(err, s.checkEnd(l))
		c, _ := s.Store.Stream(id.Stream)
		drainedOrphan := metadata.IsOrphan(id.Stream) && c.Drains()
		if own, ok := log.(*segstore.Log); ok && drainedOrphan { // earlier records are upstream, and may also be in the site's log
			l.Next = own.Released()
		}
		if holdsRejected(id.Stream) {
			l.Next = max(l.Next, s.KeptFrom(id))
		}
		all = append(all, l)
	}
	slices.SortFunc(all, func(a, b *Range) int { return a.Partition.Compare(b.Partition) })
	return all, err
}

// rangeOf returns the range of all committed records of a log.
func (s *Source) rangeOf(id metadata.PartitionID, log fanout.Log) *Range {
	return &Range{Log: s.corrected(log), Partition: id, End: log.HighWatermark(), Next: log.StartOffset()}
}

// checkEnd returns an error if acknowledged records may lie beyond the end of a range that was just refreshed. A
// site's log falls back to a stale high watermark, which suits subscribers, and only a leader advances it.
func (s *Source) checkEnd(r *Range) error {
	log, ok := r.stored().(interface{ AckedBelow() (int64, bool) })
	if !ok {
		return nil
	}
	acked, isKnown := log.AckedBelow()
	state := s.Image().Partition(r.Partition)
	hasLeader := state != nil && state.Leader != metadata.NoNode
	if isKnown && (hasLeader || acked <= r.End) {
		return nil
	}
	return fmt.Errorf("partition %s is unavailable, so records may be missing; see `cistern status`", r.Partition)
}

// tailedLogs returns the logs for Stored, and an error for those that can't be opened. It opens the site's logs
// concurrently, because another gateway's first response can be slow.
func (s *Source) tailedLogs(stream string) (map[metadata.PartitionID]fanout.Log, error) {
	logs := map[metadata.PartitionID]fanout.Log{}
	for _, log := range s.Store.Logs() {
		if isTailed(log.Partition().Stream, stream) {
			logs[log.Partition()] = log
		}
	}
	var (
		mu      sync.Mutex
		failed  error
		opening sync.WaitGroup
	)
	for name, state := range s.Image().Streams {
		for n := range state.Config.Partitions {
			if !isTailed(name, stream) || metadata.IsAdopted(name) { // orphaned records are only read from a local copy
				continue
			}
			opening.Go(func() {
				id := metadata.PartitionID{Stream: name, Partition: n}
				log, err := s.Log(id)
				mu.Lock()
				defer mu.Unlock()
				delete(logs, id) // the store has an empty log for a partition without a local replica
				if err == nil {
					logs[id] = log
				}
				failed = errors.Join(failed, err)
			})
		}
	}
	opening.Wait()
	return logs, failed
}

// isTailed reports whether a tail of the wanted stream includes the named one. Orphaned streams match by
// their original names.
func isTailed(name, wanted string) bool {
	switch {
	case wanted == metadata.RejectedStream:
		return holdsRejected(name)
	case metadata.IsTable(name):
		return false
	case wanted != "":
		return name == wanted || (metadata.IsOrphan(name) && metadata.Origin(name) == wanted)
	}
	return !metadata.IsReserved(name) || (metadata.IsOrphan(name) && metadata.Origin(name) != metadata.AuditStream)
}

// holdsRejected reports whether a stream holds rejected messages: the site's, or those that only this gateway has so far.
func holdsRejected(name string) bool {
	return metadata.Origin(name) == metadata.KeptMessagesStream || name == metadata.RejectedStream
}

// shownName returns the name by which operators know a stream.
func shownName(stream string) string {
	origin := metadata.Origin(stream)
	if holdsRejected(origin) {
		return metadata.RejectedStream
	}
	return origin
}

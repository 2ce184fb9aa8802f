package site

import (
	"context"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore/logreader"
	"cistern/segstore/replica"
)

const (
	// catchUpWait limits each wait of findLatest for other gateways. Reading the log takes as long as it needs.
	catchUpWait = 2 * time.Second
	latestBytes = 256 << 10 // per read
)

// findLatest implements forward.Config.FindLatest.
func (s *ReplicatedSite) findLatest(ctx context.Context, id metadata.PartitionID, from, ownProducer int64, latest map[string]int64) error {
	reader := logreader.Reader{Next: from, MaxBytes: latestBytes, Select: func(b *logreader.Batch) bool { return b.Producer.ID != ownProducer }}
	for {
		var end int64
		var err error
		if reader.Log, end, err = s.catchUp(ctx, id); err != nil {
			return err
		}
		began := time.Now()
		for r, gap := range reader.Until(ctx, end) {
			if gap != nil { // it may have had any topic
				for topic := range latest {
					latest[topic] = gap.To - 1
				}
				continue
			}
			topic := record.TopicBytes(r)
			if _, isWanted := latest[string(topic)]; isWanted {
				latest[string(topic)] = r.Offset
			}
		}
		// After a long read, the site has gone on again.
		if reader.Err != nil || time.Since(began) < replica.MaxGap {
			return reader.Err
		}
	}
}

// catchUp returns a log in which all acknowledged records of a partition can be read below end. It fails unless the leader
// responds, since the result would be outdated by the time that anything can be stored.
func (s *ReplicatedSite) catchUp(ctx context.Context, id metadata.PartitionID) (_ logreader.Log, end int64, _ error) {
	ctx, cancel := context.WithTimeout(ctx, catchUpWait+s.Replicas.SlowCommit())
	defer cancel()
	state := s.Replicas.Image().Partition(id)
	if state == nil || state.Leader == metadata.NoNode {
		return nil, 0, replica.ErrNoLeader
	}
	if _, err := s.Replicas.LogEnd(ctx, state.Leader, id); err != nil {
		return nil, 0, err
	}
	index, err := s.Replicas.ReadIndex(ctx, id, nil)
	if err != nil {
		return nil, 0, err
	}
	if local, _ := s.Replicas.Readable(id); index.IsLocal && local != nil && local.HighWatermark() < index.End.Offset {
		return logreader.Unsynced{Log: local}, index.End.Offset, nil
	}
	log, err := s.Logs.Open(id)
	if err != nil {
		return nil, 0, err
	}
	moved, unwatch := log.Watch()
	defer unwatch()
	for log.HighWatermark() < index.End.Offset {
		if chans.Await(ctx, moved) != nil {
			return nil, 0, replica.ErrUnreachable
		}
	}
	return log, log.HighWatermark(), nil
}

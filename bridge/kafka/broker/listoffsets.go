package broker

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Special timestamps in a ListOffsets request, which select either end of the log.
const (
	timeLatest   = -1
	timeEarliest = -2
)

// listOffsets responds with each partition's first or last offset, or with the first record at or after a
// timestamp.
func (s *Server) listOffsets(ctx context.Context, c *client, req *kmsg.ListOffsetsRequest, respond func(kmsg.Response)) {
	c.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, maxSearchTime)
		defer cancel()
		image := s.cfg.Image()
		resp := req.ResponseKind().(*kmsg.ListOffsetsResponse)
		opens := newOpenGroup()
		if hasTime(req) { // a search may wait a long time, and each goroutine uses memory
			opens.SetLimit(maxSearches)
		}
		for i := range req.Topics {
			t := kmsg.ListOffsetsResponseTopic{Topic: req.Topics[i].Topic}
			t.Partitions = make([]kmsg.ListOffsetsResponseTopicPartition, len(req.Topics[i].Partitions))
			resp.Topics = append(resp.Topics, t)
			for j := range t.Partitions {
				opens.Go(func() error {
					t.Partitions[j] = s.listOffset(ctx, c, image, t.Topic, &req.Topics[i].Partitions[j])
					return nil
				})
			}
		}
		_ = opens.Wait()
		respond(resp)
	})
}

// hasTime reports whether req includes a lookup by timestamp.
func hasTime(req *kmsg.ListOffsetsRequest) bool {
	return slices.ContainsFunc(req.Topics, func(t kmsg.ListOffsetsRequestTopic) bool {
		return slices.ContainsFunc(t.Partitions, func(p kmsg.ListOffsetsRequestTopicPartition) bool {
			return p.Timestamp != timeLatest && p.Timestamp != timeEarliest
		})
	})
}

func (s *Server) listOffset(ctx context.Context, c *client, image *metadata.Image, stream string, q *kmsg.ListOffsetsRequestTopicPartition) kmsg.ListOffsetsResponseTopicPartition {
	p := kmsg.NewListOffsetsResponseTopicPartition()
	p.Partition = q.Partition
	id := metadata.PartitionID{Stream: stream, Partition: q.Partition}
	if p.ErrorCode = checkEpoch(image, id, q.CurrentLeaderEpoch); p.ErrorCode != 0 {
		return p
	}
	log, code := s.openLog(c, id)
	switch {
	case code != 0:
		p.ErrorCode = code
	case q.Timestamp == timeLatest:
		p.Offset = log.HighWatermark()
	case q.Timestamp == timeEarliest:
		p.Offset = log.StartOffset()
	default:
		return s.findTime(ctx, c, image, id, log, q)
	}
	return p
}

// Limits on timestamp searches.
const (
	maxSearches   = 4        // concurrent searches
	searchBytes   = 64 << 10 // per read
	maxSearchTime = time.Minute
)

// findTime looks up the first record at or after the requested timestamp. It asks the leader if this gateway
// has no in-sync replica.
func (s *Server) findTime(ctx context.Context, c *client, image *metadata.Image, id metadata.PartitionID, log Log, q *kmsg.ListOffsetsRequestTopicPartition) kmsg.ListOffsetsResponseTopicPartition {
	p := kmsg.NewListOffsetsResponseTopicPartition()
	p.Partition = q.Partition
	var err error
	if p.Offset, p.Timestamp, err = s.searchTime(ctx, s.principalFor(c), log, max(0, q.Timestamp)); err == nil {
		return p
	}
	s.cfg.Logger.Debug("kafka: local timestamp lookup failed", "partition", id, "error", err)
	req := kmsg.NewPtrListOffsetsRequest()
	req.Version = 6
	req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: id.Stream, Partitions: []kmsg.ListOffsetsRequestTopicPartition{*q}})
	resp, _ := s.forwardToLeader(ctx, c, image, id, req).(*kmsg.ListOffsetsResponse)
	if resp != nil && len(resp.Topics) == 1 && len(resp.Topics[0].Partitions) == 1 {
		return resp.Topics[0].Partitions[0]
	}
	p.ErrorCode = kerr.NotLeaderForPartition.Code
	return p
}

var errNotInSync = errors.New("this gateway has no in-sync replica")

// searchTime returns the offset and timestamp of the first record at or after time, or -1, -1 if all records
// are older.
func (s *Server) searchTime(ctx context.Context, h quota.Principal, log Log, time int64) (offset, found int64, err error) {
	slot, err := s.searches.Acquire(ctx, h, 1, nil)
	if err != nil {
		return -1, -1, err
	}
	defer slot.Release()
	var buf []byte
	for at, end := log.StartOffset(), log.HighWatermark(); ctx.Err() == nil; {
		next, ok := log.OffsetForTime(at, time)
		switch {
		case !ok:
			return -1, -1, errNotInSync
		case next >= end:
			return -1, -1, nil
		}
		at = next
		buf, err = log.Read(at, buf[:0], searchBytes)
		lost, corrupt := errors.AsType[*segstore.CorruptError](err)
		switch start := log.StartOffset(); {
		case corrupt:
			at = max(at, lost.LastOffset) + 1
			continue
		case errors.Is(err, segstore.ErrOffsetOutOfRange) && at < start:
			at = start
			continue
		case err != nil:
			return -1, -1, err
		case len(buf) == 0: // an unclean election truncated the last records
			return -1, -1, nil
		}
		next = s.fixTimestamps(buf, at)
		if offset, found, err = firstSince(buf, at, time); offset >= 0 || err != nil {
			return offset, found, err
		}
		at = next
	}
	return -1, -1, ctx.Err()
}

// firstSince returns the offset and timestamp of the first record in batches that is at or after both the
// offset from and the timestamp time. It returns -1, -1 if there is none.
func firstSince(batches []byte, from, time int64) (offset, found int64, err error) {
	for len(batches) > 0 {
		one, rest, err := batch.Next(batches)
		if err != nil {
			return -1, -1, err
		}
		batches = rest
		if h, _ := batch.ParseHeader(one); h.MaxTimestamp < time {
			continue
		}
		for r, err := range batch.Records(one, batch.MaxDecodedBytes) {
			if err != nil {
				return -1, -1, err
			}
			if r.Offset >= from && r.Timestamp >= time {
				return r.Offset, r.Timestamp, nil
			}
		}
	}
	return -1, -1, nil
}

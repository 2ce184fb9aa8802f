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
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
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
	maxSearches   = 4 // concurrent searches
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
	search := logreader.Search{
		Log: log,
		IsLate: func(b *logreader.Batch) bool {
			s.cfg.Shaper.Correct(b.Encoded) // as in a Fetch
			corrected, _ := batch.ParseHeader(b.Encoded)
			return corrected.MaxTimestamp >= time
		},
		// Kafka finds the first such record whatever the order of the timestamps, which takes the index.
		Index: func(from int64) (int64, error) {
			if offset, ok := log.OffsetForTime(from, time); ok {
				return offset, nil
			}
			return 0, errNotInSync
		},
	}
	end := log.HighWatermark()
	first, err := search.First(ctx, log.StartOffset(), end)
	if err != nil {
		return -1, -1, err
	}
	reader := logreader.Reader{Log: log, Next: first, MaxBytes: 1, Select: search.IsLate}
	for r, gap := range reader.Until(ctx, end) {
		if gap == nil && r.Timestamp >= time {
			return r.Offset, r.Timestamp, nil
		}
	}
	return -1, -1, reader.Err
}

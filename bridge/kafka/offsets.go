package kafka

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Timestamps of a ListOffsets request that stand for an end of the log.
const (
	Latest   int64 = -1 // the high watermark
	Earliest int64 = -2 // the log start offset
)

// Replica ids in ListOffsets requests of consumers.
const (
	consumerID          int32 = -1
	debuggingConsumerID int32 = -2 // gets the log end offset instead of the high watermark
)

// Offset returns the high watermark (Latest) or the log start offset (Earliest) of a partition.
func (c *Client) Offset(ctx context.Context, leader int32, topic string, partition int32, timestamp int64) (int64, error) {
	return c.listOffset(ctx, leader, topic, partition, timestamp, consumerID)
}

// LogEnd returns the log end offset of a partition's leader.
// Consumers can read records only up to the high watermark.
func (c *Client) LogEnd(ctx context.Context, leader int32, topic string, partition int32) (int64, error) {
	return c.listOffset(ctx, leader, topic, partition, Latest, debuggingConsumerID)
}

// OffsetForTime returns the first offset of a partition whose record has at least this timestamp, in ms since 1970. It returns
// math.MaxInt64 if no committed record has, and ErrTooOld if the broker has only version 0 of ListOffsets.
func (c *Client) OffsetForTime(ctx context.Context, leader int32, topic string, partition int32, timestamp int64) (int64, error) {
	return c.listOffset(ctx, leader, topic, partition, max(timestamp, 0), consumerID)
}

func (c *Client) listOffset(ctx context.Context, leader int32, topic string, partition int32, timestamp int64, replica int32) (int64, error) {
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = replica
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Partition, p.Timestamp = partition, timestamp
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}}}
	resp, err := request[*kmsg.ListOffsetsResponse](ctx, c, leader, req)
	if err != nil {
		return 0, fmt.Errorf("offsets of %s/%d: %w", topic, partition, err)
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if t.Topic != topic || p.Partition != partition {
				continue
			}
			if err := codeError(p.ErrorCode, "offsets of %s/%d", topic, partition); err != nil {
				return 0, err
			}
			switch {
			case resp.Version == 0 && timestamp >= 0:
				return 0, fmt.Errorf("%w: ListOffsets 0 does not find records by their time", ErrTooOld)
			case resp.Version == 0 && len(p.OldStyleOffsets) > 0:
				p.Offset = p.OldStyleOffsets[0]
			case p.Offset < 0 && timestamp >= 0:
				return math.MaxInt64, nil
			}
			if p.Offset < 0 {
				return 0, fmt.Errorf("%w: offset %d of %s/%d", ErrProtocol, p.Offset, topic, partition)
			}
			return p.Offset, nil
		}
	}
	return 0, missing("ListOffsets", topic, partition)
}

// Fetched is a part of a partition's log.
type Fetched struct {
	Batches       []byte // the last one may be incomplete
	HighWatermark int64

	// Only Poll sets these.
	Partition int32
	Aborted   []kmsg.FetchResponseTopicPartitionAbortedTransaction // the transactions in Batches that readers have to skip
}

// Fetch returns batches from offset up to the high watermark, at most maxBytes bytes. A first batch that is
// larger is returned whole. Fetch does not wait for new records.
func (c *Client) Fetch(ctx context.Context, leader int32, topic string, partition int32, offset int64, maxBytes int32) (Fetched, error) {
	req := kmsg.NewPtrFetchRequest()
	req.MaxWaitMillis, req.MinBytes, req.MaxBytes = 0, 0, min(maxBytes, MaxFetchBytes)
	req.SessionEpoch = -1 // no fetch session
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition, p.FetchOffset, p.PartitionMaxBytes = partition, offset, req.MaxBytes
	req.Topics = []kmsg.FetchRequestTopic{{Topic: topic, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	resp, err := request[*kmsg.FetchResponse](ctx, c, leader, req)
	if err != nil {
		return Fetched{}, fmt.Errorf("fetching %s/%d from offset %d: %w", topic, partition, offset, err)
	}
	if err := codeError(resp.ErrorCode, "fetching %s/%d", topic, partition); err != nil {
		return Fetched{}, err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if t.Topic != topic || p.Partition != partition {
				continue
			}
			if err := codeError(p.ErrorCode, "fetching %s/%d from offset %d", topic, partition, offset); err != nil {
				return Fetched{}, err
			}
			return Fetched{Batches: p.RecordBatches, HighWatermark: p.HighWatermark}, nil
		}
	}
	return Fetched{}, missing("Fetch", topic, partition)
}

// readCommitted is the isolation level at which a Fetch ends before the first open transaction.
const readCommitted = 1

// Poll returns batches from these offsets of a topic's partitions, as Fetch does, but none of open transactions. If there are
// none, the broker waits for them. Other requests on the connection wait as long. HighWatermark is the last stable offset.
func (c *Conn) Poll(ctx context.Context, topic string, offsets map[int32]int64, wait time.Duration, maxBytes int32) ([]Fetched, error) {
	req := kmsg.NewPtrFetchRequest()
	req.MaxWaitMillis, req.MinBytes, req.MaxBytes = int32(wait.Milliseconds()), 1, min(maxBytes, MaxFetchBytes)
	req.SessionEpoch, req.IsolationLevel = -1, readCommitted
	t := kmsg.FetchRequestTopic{Topic: topic}
	for partition, offset := range offsets { // in a random order, so that a busy partition does not starve the others
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition, p.FetchOffset, p.PartitionMaxBytes = partition, offset, req.MaxBytes
		t.Partitions = append(t.Partitions, p)
	}
	req.Topics = []kmsg.FetchRequestTopic{t}
	resp, err := do[*kmsg.FetchResponse](ctx, c, req)
	if err != nil {
		return nil, fmt.Errorf("fetching %s: %w", topic, err)
	}
	var all []Fetched
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			offset, asked := offsets[p.Partition]
			if !asked {
				continue
			}
			if err := codeError(p.ErrorCode, "fetching %s/%d from offset %d", topic, p.Partition, offset); err != nil {
				return nil, err
			}
			all = append(all, Fetched{Batches: p.RecordBatches, HighWatermark: p.LastStableOffset, Partition: p.Partition, Aborted: p.AbortedTransactions})
		}
	}
	return all, codeError(resp.ErrorCode, "fetching %s", topic)
}

package kafka

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Special timestamps in a ListOffsets request, which select either end of the log.
const (
	Latest   int64 = -1 // the high watermark
	Earliest int64 = -2 // the log start offset
)

// Replica IDs that consumers use in ListOffsets requests.
const (
	consumerID          int32 = -1
	debuggingConsumerID int32 = -2 // requests the log end offset instead of the high watermark
)

// Offset returns the high watermark ([Latest]) or the log start offset ([Earliest]) of a partition. It
// returns the usual request errors (see the package documentation), including [kerr.NotLeaderForPartition] if
// the leader has changed.
func (c *Client) Offset(ctx context.Context, leader int32, topic string, partition int32, timestamp int64) (int64, error) {
	return c.listOffset(ctx, leader, topic, partition, timestamp, consumerID)
}

// LogEnd returns the log end offset of a partition's leader. This can be beyond the high watermark, which is
// as far as consumers can read. It returns the same errors as [Client.Offset].
func (c *Client) LogEnd(ctx context.Context, leader int32, topic string, partition int32) (int64, error) {
	return c.listOffset(ctx, leader, topic, partition, Latest, debuggingConsumerID)
}

// OffsetForTime returns the offset of the first record whose timestamp is at least the given one, in Unix
// milliseconds, or math.MaxInt64 if there is no such committed record. It returns the same errors as
// [Client.Offset], and [ErrTooOld] if the broker supports only version 0 of ListOffsets.
func (c *Client) OffsetForTime(ctx context.Context, leader int32, topic string, partition int32, timestamp int64) (int64, error) {
	return c.listOffset(ctx, leader, topic, partition, max(timestamp, 0), consumerID)
}

func (c *Client) listOffset(ctx context.Context, leader int32, topic string, partition int32, timestamp int64, replica int32) (int64, error) {
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = replica
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Partition = partition
	p.Timestamp = timestamp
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
				return 0, fmt.Errorf("%w: ListOffsets 0 cannot look up records by timestamp", ErrTooOld)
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
	return 0, missingPartitionError("ListOffsets", topic, partition)
}

// FetchResult holds the batches fetched from one partition.
type FetchResult struct {
	Batches       []byte // the last one may be incomplete
	HighWatermark int64

	// Only Poll sets these.
	Partition int32
	Aborted   []kmsg.FetchResponseTopicPartitionAbortedTransaction // transactions in Batches that readers must skip
}

// Fetch returns up to maxBytes of batches, from offset to the high watermark. The first batch is returned
// whole even if it is larger. Fetch does not wait for new records.
//
// Besides the usual request errors (see the package documentation), it returns [kerr.OffsetOutOfRange] if
// offset is not in the log.
func (c *Client) Fetch(ctx context.Context, leader int32, topic string, partition int32, offset int64, maxBytes int32) (FetchResult, error) {
	req := kmsg.NewPtrFetchRequest()
	req.MaxWaitMillis = 0
	req.MinBytes = 0
	req.MaxBytes = min(maxBytes, MaxFetchBytes)
	req.SessionEpoch = -1 // no fetch session
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition = partition
	p.FetchOffset = offset
	p.PartitionMaxBytes = req.MaxBytes
	req.Topics = []kmsg.FetchRequestTopic{{Topic: topic, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	resp, err := request[*kmsg.FetchResponse](ctx, c, leader, req)
	if err != nil {
		return FetchResult{}, fmt.Errorf("fetching %s/%d from offset %d: %w", topic, partition, offset, err)
	}
	if err := codeError(resp.ErrorCode, "fetching %s/%d", topic, partition); err != nil {
		return FetchResult{}, err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if t.Topic != topic || p.Partition != partition {
				continue
			}
			if err := codeError(p.ErrorCode, "fetching %s/%d from offset %d", topic, partition, offset); err != nil {
				return FetchResult{}, err
			}
			return FetchResult{Batches: p.RecordBatches, HighWatermark: p.HighWatermark}, nil
		}
	}
	return FetchResult{}, missingPartitionError("Fetch", topic, partition)
}

// readCommitted is the isolation level at which a Fetch stops before the first open transaction.
const readCommitted = 1

// Poll fetches batches from several partitions of a topic, starting at the given offsets. Unlike
// [Client.Fetch], it stops before any open transaction, and HighWatermark in the results is the last stable
// offset. If no batches are available, the broker holds the request for up to wait, which also delays other
// requests on the connection.
//
// It returns the errors of [Conn.Do], or a [*kerr.Error] such as [kerr.OffsetOutOfRange] if any partition
// fails.
func (c *Conn) Poll(ctx context.Context, topic string, offsets map[int32]int64, wait time.Duration, maxBytes int32) ([]FetchResult, error) {
	req := kmsg.NewPtrFetchRequest()
	req.MaxWaitMillis = int32(wait.Milliseconds())
	req.MinBytes = 1
	req.MaxBytes = min(maxBytes, MaxFetchBytes)
	req.SessionEpoch = -1
	req.IsolationLevel = readCommitted
	t := kmsg.FetchRequestTopic{Topic: topic}
	for partition, offset := range offsets { // random map order keeps a busy partition from starving the others
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition = partition
		p.FetchOffset = offset
		p.PartitionMaxBytes = req.MaxBytes
		t.Partitions = append(t.Partitions, p)
	}
	req.Topics = []kmsg.FetchRequestTopic{t}
	resp, err := do[*kmsg.FetchResponse](ctx, c, req)
	if err != nil {
		return nil, fmt.Errorf("fetching %s: %w", topic, err)
	}
	var all []FetchResult
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			offset, asked := offsets[p.Partition]
			if !asked {
				continue
			}
			if err := codeError(p.ErrorCode, "fetching %s/%d from offset %d", topic, p.Partition, offset); err != nil {
				return nil, err
			}
			all = append(all, FetchResult{Batches: p.RecordBatches, HighWatermark: p.LastStableOffset, Partition: p.Partition, Aborted: p.AbortedTransactions})
		}
	}
	return all, codeError(resp.ErrorCode, "fetching %s", topic)
}

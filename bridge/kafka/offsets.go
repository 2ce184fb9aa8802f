package kafka

import (
	"context"
	"fmt"
	"math"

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

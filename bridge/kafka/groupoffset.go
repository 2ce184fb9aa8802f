package kafka

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// GroupOffset is the committed offset of a consumer group in one partition.
type GroupOffset struct {
	Group     string
	Node      int32 // the group's coordinator
	Topic     string
	Partition int32
	Offset    int64  // -1 if the group has not committed an offset
	Metadata  string // arbitrary text stored with the offset; Kafka allows up to 4096 bytes
}

// Coordinator returns the node ID of a consumer group's coordinator. Besides the usual request errors (see
// the package documentation), it can return [kerr.CoordinatorNotAvailable] or
// [kerr.GroupAuthorizationFailed].
func (c *Client) Coordinator(ctx context.Context, group string) (node int32, err error) {
	req := kmsg.NewPtrFindCoordinatorRequest()
	req.CoordinatorKey = group
	resp, err := requestAny[*kmsg.FindCoordinatorResponse](ctx, c, req)
	if err != nil {
		return 0, fmt.Errorf("coordinator of %q: %w", group, err)
	}
	return resp.NodeID, codeError(resp.ErrorCode, "coordinator of %q", group)
}

// Commit commits an offset for a group that has no members. Besides the usual request errors, it returns
// [kerr.NotCoordinator] if o.Node is not the group's coordinator.
func (c *Client) Commit(ctx context.Context, o GroupOffset) error {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = o.Group
	req.Generation = -1
	p := kmsg.NewOffsetCommitRequestTopicPartition()
	p.Partition = o.Partition
	p.Offset = o.Offset
	p.LeaderEpoch = -1
	p.Metadata = &o.Metadata
	req.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: o.Topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{p}}}
	resp, err := request[*kmsg.OffsetCommitResponse](ctx, c, o.Node, req)
	if err != nil {
		return fmt.Errorf("offset of group %q: %w", o.Group, err)
	}
	for _, rt := range resp.Topics {
		for _, p := range rt.Partitions {
			if rt.Topic == o.Topic && p.Partition == o.Partition {
				return codeError(p.ErrorCode, "offset of group %q for %s/%d", o.Group, o.Topic, o.Partition)
			}
		}
	}
	return missingPartitionError("OffsetCommit", o.Topic, o.Partition)
}

// Committed returns a group's committed offset. Besides the usual request errors, it may return
// [kerr.GroupIDNotFound] if the group has never committed.
func (c *Client) Committed(ctx context.Context, node int32, group, topic string, partition int32) (GroupOffset, error) {
	o := GroupOffset{Group: group, Node: node, Topic: topic, Partition: partition, Offset: -1}
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Group = group
	req.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: topic, Partitions: []int32{partition}}}
	resp, err := request[*kmsg.OffsetFetchResponse](ctx, c, node, req)
	if err != nil {
		return o, fmt.Errorf("offset of group %q: %w", group, err)
	}
	if err := codeError(resp.ErrorCode, "offset of group %q", group); err != nil {
		return o, err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if t.Topic != topic || p.Partition != partition {
				continue
			}
			o.Offset = max(-1, p.Offset)
			if p.Metadata != nil {
				o.Metadata = *p.Metadata
			}
			return o, codeError(p.ErrorCode, "offset of group %q for %s/%d", group, topic, partition)
		}
	}
	return o, missingPartitionError("OffsetFetch", topic, partition)
}

package kafka

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Probe connects to the broker at addr (host:port) and asks it for the list of brokers. It sends the request
// twice, and roundTrip is the latency of the faster one. It returns connection errors such as [ErrAuth],
// [ErrTLS] and [ErrNoTLS].
func (c *Client) Probe(ctx context.Context, addr string) (cluster *Cluster, roundTrip time.Duration, err error) {
	conn, err := c.connTo(ctx, -1, addr)
	if err != nil {
		return nil, 0, err
	}
	var resp *kmsg.MetadataResponse
	roundTrip = math.MaxInt64
	for range 2 {
		req := kmsg.NewPtrMetadataRequest()
		req.Topics = []kmsg.MetadataRequestTopic{} // nil would request all topics
		start := time.Now()
		if resp, err = do[*kmsg.MetadataResponse](ctx, conn, req); err != nil {
			return nil, 0, err
		}
		roundTrip = min(roundTrip, time.Since(start))
	}
	cluster, err = readMetadata(resp)
	return cluster, roundTrip, err
}

// Operations is a bit set of the kmsg.ACLOperation values that the client may perform on a resource
// (KIP-430).
type Operations int32

// Allows reports whether op is allowed. The result is meaningful only if [Operations.IsKnown] is true.
func (o Operations) Allows(op kmsg.ACLOperation) bool { return o&(1<<op) != 0 }

// IsKnown reports whether the broker listed the authorized operations, which Metadata supports from version
// 8. If a broker describes a topic and lists them, the list always includes DESCRIBE.
func (o Operations) IsKnown() bool { return o.Allows(kmsg.ACLOperationDescribe) }

// TopicDetails describes a topic, the client's permissions on it and the state of its replicas.
type TopicDetails struct {
	Topic
	Operations Operations
	// Replicas and InSync are the minimum counts across all partitions, or 0 if there are no partitions.
	Replicas, InSync int
}

// DescribeTopic returns the details of a topic without creating it. err is set only if the request fails (see
// the package documentation). An error about the topic itself, such as [kerr.UnknownTopicOrPartition], is
// reported in Topic.Err.
func (c *Client) DescribeTopic(ctx context.Context, name string) (d TopicDetails, err error) {
	req := kmsg.NewPtrMetadataRequest()
	req.IncludeTopicAuthorizedOperations = true
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: &name}}
	resp, err := requestAny[*kmsg.MetadataResponse](ctx, c, req)
	if err != nil {
		return d, err
	}
	for _, t := range resp.Topics {
		if t.Topic == nil || *t.Topic != name {
			continue
		}
		d.Operations = Operations(t.AuthorizedOperations)
		for i, p := range t.Partitions {
			if i == 0 {
				d.Replicas = len(p.Replicas)
				d.InSync = len(p.ISR)
			}
			d.Replicas = min(d.Replicas, len(p.Replicas))
			d.InSync = min(d.InSync, len(p.ISR))
		}
		d.Topic, err = readTopic(&t)
		return d, err
	}
	if resp.Version < minNoCreateVersion { // see avoidCreation
		d.Topic = unknownTopic(name)
		return d, nil
	}
	return d, missingPartitionError("Metadata", name, -1)
}

// CheckGroup checks whether the client may commit offsets for a consumer group. It returns nil if it may and
// [kerr.GroupAuthorizationFailed] if it may not. Any other error means that the check was inconclusive.
//
// The check has no side effects. It asks an arbitrary broker, because even FindCoordinator would create the
// cluster's offsets topic. This works because Kafka authorizes a request before it looks up the group. The
// probe is a heartbeat from a nonexistent member, which needs READ permission just as a commit does. Other
// broker implementations may authorize a heartbeat only if the group exists, so DescribeGroups is tried
// first.
func (c *Client) CheckGroup(ctx context.Context, group string) error {
	describe := kmsg.NewPtrDescribeGroupsRequest()
	describe.Groups = []string{group}
	described, err := requestAny[*kmsg.DescribeGroupsResponse](ctx, c, describe)
	if err != nil {
		return fmt.Errorf("group %q: %w", group, err)
	}
	for _, g := range described.Groups {
		if g.ErrorCode == kerr.GroupAuthorizationFailed.Code {
			return codeError(g.ErrorCode, "group %q", group)
		}
	}
	heartbeat := kmsg.NewPtrHeartbeatRequest()
	heartbeat.Group = group
	heartbeat.MemberID = "cistern-check"
	heartbeat.Generation = -1
	resp, err := requestAny[*kmsg.HeartbeatResponse](ctx, c, heartbeat)
	if err != nil {
		return fmt.Errorf("group %q: %w", group, err)
	}
	err = codeError(resp.ErrorCode, "group %q", group)
	for _, authorized := range []error{kerr.UnknownMemberID, kerr.GroupIDNotFound, kerr.NotCoordinator, kerr.CoordinatorNotAvailable, kerr.CoordinatorLoadInProgress} {
		if errors.Is(err, authorized) {
			return nil
		}
	}
	return err
}

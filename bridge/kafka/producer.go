package kafka

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// InitProducerID obtains a new producer ID from the cluster. It returns [ErrTooOld] if the broker does not
// support version 3 of InitProducerId (KIP-360), or another of the usual request errors.
func (c *Client) InitProducerID(ctx context.Context) (id int64, epoch int16, err error) {
	req := kmsg.NewPtrInitProducerIDRequest()
	req.ProducerID = -1
	req.ProducerEpoch = -1
	resp, err := requestAny[*kmsg.InitProducerIDResponse](ctx, c, req)
	if err != nil {
		return 0, 0, fmt.Errorf("requesting a producer id: %w", err)
	}
	if err := codeError(resp.ErrorCode, "requesting a producer id"); err != nil {
		return 0, 0, err
	}
	if resp.ProducerID < 0 || resp.ProducerEpoch < 0 {
		return 0, 0, fmt.Errorf("%w: producer id %d, epoch %d", ErrProtocol, resp.ProducerID, resp.ProducerEpoch)
	}
	return resp.ProducerID, resp.ProducerEpoch, nil
}

// ProducerState is a partition leader's view of a producer.
type ProducerState struct {
	ID            int64
	Epoch         int32
	LastSequence  int32 // -1 if the producer has not written any records
	LastTimestamp int64 // timestamp of its last batch in Unix ms, or -1 if unknown
}

// Producers returns the producers known to a partition's leader (KIP-664). Kafka and Redpanda list every
// producer that has not expired.
//
// Besides the usual request errors, it returns [kerr.TopicAuthorizationFailed] if the user lacks READ
// permission on the topic, and [ErrTooOld] if the broker does not support DescribeProducers.
func (c *Client) Producers(ctx context.Context, leader int32, topic string, partition int32) ([]ProducerState, error) {
	req := kmsg.NewPtrDescribeProducersRequest()
	req.Topics = []kmsg.DescribeProducersRequestTopic{{Topic: topic, Partitions: []int32{partition}}}
	resp, err := request[*kmsg.DescribeProducersResponse](ctx, c, leader, req)
	if err != nil {
		return nil, fmt.Errorf("producers of %s/%d: %w", topic, partition, err)
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if t.Topic != topic || p.Partition != partition {
				continue
			}
			if err := codeError(p.ErrorCode, "producers of %s/%d", topic, partition); err != nil {
				return nil, err
			}
			states := make([]ProducerState, len(p.ActiveProducers))
			for i, a := range p.ActiveProducers {
				states[i] = ProducerState{ID: a.ProducerID, Epoch: a.ProducerEpoch, LastSequence: a.LastSequence, LastTimestamp: a.LastTimestamp}
			}
			return states, nil
		}
	}
	return nil, missingPartitionError("DescribeProducers", topic, partition)
}

// ProducerExpiration returns how long a broker remembers a producer after its last record, or 0 if the broker
// does not report its configuration. It returns an error only if the request as a whole fails (see the
// package documentation).
func (c *Client) ProducerExpiration(ctx context.Context, node int32) (time.Duration, error) {
	const setting, older = "producer.id.expiration.ms", "transactional.id.expiration.ms" // the latter applies before Kafka 3.4
	req := kmsg.NewPtrDescribeConfigsRequest()
	r := kmsg.NewDescribeConfigsRequestResource()
	r.ResourceType = kmsg.ConfigResourceTypeBroker
	r.ResourceName = strconv.Itoa(int(node))
	r.ConfigNames = []string{setting, older}
	req.Resources = append(req.Resources, r)
	resp, err := request[*kmsg.DescribeConfigsResponse](ctx, c, node, req)
	if err != nil {
		return 0, fmt.Errorf("settings of broker %d: %w", node, err)
	}
	values := map[string]time.Duration{}
	for _, r := range resp.Resources {
		for _, e := range r.Configs {
			if e.Value != nil {
				values[e.Name] = parseMillis(*e.Value)
			}
		}
	}
	return cmp.Or(values[setting], values[older]), nil
}

// missingPartitionError returns the error for a response that omits the requested partition.
func missingPartitionError(request, topic string, partition int32) error {
	return fmt.Errorf("%w: the response to %s lacks %s/%d", ErrProtocol, request, topic, partition)
}

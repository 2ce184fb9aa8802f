package kafka

import (
	"context"
	"fmt"
	"strings"

	"cistern/gossip/transport/rpc"
	"cistern/segstore/batch"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// acksAll makes a broker respond only once all in-sync replicas have the records.
const acksAll = -1

// Batch is an encoded record batch for a partition.
type Batch struct {
	Topic     string
	Partition int32
	Bytes     []byte
}

// ProduceResult is the result of producing one batch.
type ProduceResult struct {
	BaseOffset    int64     // upstream offset, or -1 if unknown
	LogAppendTime int64     // arrival time that replaced the record timestamps, in Unix ms; 0 if they were preserved
	Err           error     // nil if the batch was stored
	Invalid       []int32   // indexes of the records that caused Err, or nil if unknown
	Accepted      TimeRange // for a timestamp error, the range that the broker accepts; zero if unknown
}

// TimeRange is a range of timestamps in Unix milliseconds, as reported by a broker. From and To may have
// overflowed.
type TimeRange struct{ From, To int64 }

// acceptedTimes parses the valid range from Kafka's error message for a rejected timestamp. It returns the
// zero range for any other message.
func acceptedTimes(message *string) (r TimeRange) {
	if message == nil {
		return r
	}
	_, text, _ := strings.Cut(*message, "timestamp should be within ")
	if _, err := fmt.Sscanf(text, "[%d, %d]", &r.From, &r.To); err != nil {
		return TimeRange{}
	}
	return r
}

// recordErrorBytes is the space allowed in a Produce response for the error message about one rejected
// record.
const recordErrorBytes = 256

// maxErrorBytes returns the response space needed if every record in req gets its own error message. Kafka
// does not limit how many it sends.
func maxErrorBytes(req *kmsg.ProduceRequest) int {
	var records int64
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			if h, err := batch.ParseHeader(p.Records); err == nil {
				records += int64(h.Count)
			}
		}
	}
	return int(min(records*recordErrorBytes, MaxFetchResponseBytes))
}

// Produce sends batches in a single request, at most one per partition, and returns once the request has been
// written. After that, the batches' Bytes may be reused. It returns the same errors as [Conn.Start].
//
// done is called exactly once, as described for [Conn.Start], with either one result per batch, in order, or
// an error. After an error, it is unknown which batches were stored.
func (c *Conn) Produce(batches []Batch, o SendOptions, done func([]ProduceResult, error)) error {
	return c.produce(context.Background(), batches, o, done)
}

func (c *Conn) produce(ctx context.Context, batches []Batch, o SendOptions, done func([]ProduceResult, error)) error {
	req := kmsg.NewPtrProduceRequest()
	req.Acks = acksAll
	req.TimeoutMillis = int32(c.timeout.Milliseconds())
	targets := make([]topicPartition, len(batches))
	for i, b := range batches {
		targets[i] = topicPartition{b.Topic, b.Partition}
		t := findOrAddTopic(req, b.Topic)
		t.Partitions = append(t.Partitions, kmsg.ProduceRequestTopicPartition{Partition: b.Partition, Records: b.Bytes})
	}
	return c.start(ctx, req, o, func(resp kmsg.Response, err error) {
		if err != nil {
			done(nil, err)
			return
		}
		done(c.readProduceResults(resp.(*kmsg.ProduceResponse), targets), nil)
	})
}

// Produce sends a small batch to its partition's leader and waits for the result. It uses the control
// connection, so the batch does not queue behind large ones. The result's Err is one of the usual request
// errors (see the package documentation).
func (c *Client) Produce(ctx context.Context, leader int32, b Batch) ProduceResult {
	conn, err := c.connToNode(ctx, leader)
	if err != nil {
		return ProduceResult{Err: err}
	}
	results, err := rpc.Await(ctx, func(done func([]ProduceResult, error)) error {
		return conn.produce(ctx, []Batch{b}, SendOptions{}, done)
	})
	if err != nil {
		return ProduceResult{Err: err}
	}
	return results[0]
}

type topicPartition struct {
	topic     string
	partition int32
}

// findOrAddTopic returns the entry for the named topic in req, adding one if necessary.
func findOrAddTopic(req *kmsg.ProduceRequest, name string) *kmsg.ProduceRequestTopic {
	for i := range req.Topics {
		if req.Topics[i].Topic == name {
			return &req.Topics[i]
		}
	}
	req.Topics = append(req.Topics, kmsg.ProduceRequestTopic{Topic: name})
	return &req.Topics[len(req.Topics)-1]
}

// readProduceResults extracts the results from resp, in the order of targets.
func (c *Conn) readProduceResults(resp *kmsg.ProduceResponse, targets []topicPartition) []ProduceResult {
	partitions := make(map[topicPartition]*kmsg.ProduceResponseTopicPartition, len(targets))
	for i := range resp.Topics {
		t := &resp.Topics[i]
		for j := range t.Partitions {
			partitions[topicPartition{t.Topic, t.Partitions[j].Partition}] = &t.Partitions[j]
		}
	}
	results := make([]ProduceResult, len(targets))
	for i, to := range targets {
		p, ok := partitions[to]
		switch {
		case !ok:
			results[i] = ProduceResult{BaseOffset: -1, Err: missingPartitionError("Produce", to.topic, to.partition)}
		case p.ErrorCode != 0:
			results[i] = ProduceResult{BaseOffset: -1, Err: c.produceError(p, to), Accepted: acceptedTimes(p.ErrorMessage)}
			for _, r := range p.ErrorRecords {
				results[i].Invalid = append(results[i].Invalid, r.RelativeOffset)
				if results[i].Accepted == (TimeRange{}) {
					results[i].Accepted = acceptedTimes(r.ErrorMessage)
				}
			}
		default:
			results[i] = ProduceResult{BaseOffset: p.BaseOffset, LogAppendTime: max(p.LogAppendTime, 0)}
		}
	}
	return results
}

// produceError returns a partition's error along with the broker's message, which identifies the record and
// the reason.
func (c *Conn) produceError(p *kmsg.ProduceResponseTopicPartition, to topicPartition) error {
	err := fmt.Errorf("producing to %s/%d at broker %s: %w", to.topic, to.partition, c.name(), kafkaError(p.ErrorCode))
	if p.ErrorMessage != nil && *p.ErrorMessage != "" {
		err = fmt.Errorf("%w (%q)", err, *p.ErrorMessage)
	}
	return err
}

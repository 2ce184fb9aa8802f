package kafka

import (
	"context"
	"fmt"
	"strings"

	"cistern/gossip/transport/rpc"
	"cistern/segstore/batch"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// acksAll makes a broker respond when all in-sync replicas have the records.
const acksAll = -1

// Batch is an encoded record batch for a partition.
type Batch struct {
	Topic     string
	Partition int32
	Bytes     []byte
}

// Produced is the result of one batch.
type Produced struct {
	BaseOffset    int64     // at the centre, -1 if unknown
	LogAppendTime int64     // the time of arrival that replaced the records' times, in ms since 1970; 0 if they were kept
	Err           error     // nil if the batch is stored
	Invalid       []int32   // indexes in the batch of the records that caused Err, nil if unknown
	Accepted      TimeRange // if Err is about timestamps, the ones that the broker accepts; zero if unknown
}

// TimeRange is a range of timestamps, in ms since 1970, as a broker reports it. From and To may have overflowed.
type TimeRange struct{ From, To int64 }

// acceptedTimes returns the range in Kafka's message about a refused timestamp, or zero for other messages.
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

// recordErrorBytes is the room in a Produce response for the message about one refused record.
const recordErrorBytes = 256

// maxErrorBytes returns the room for a message about each record of a request. Kafka sends them without a limit.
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

// Produce sends batches in one request, at most one for each partition, and returns when it is written. Then
// the batches' Bytes may be reused.
//
// done is called once, as described for [Conn.Start]. It gets a result for each batch, in their order, or an
// error. After an error, each batch may or may not be stored.
func (c *Conn) Produce(batches []Batch, o SendOptions, done func([]Produced, error)) error {
	return c.produce(context.Background(), batches, o, done)
}

func (c *Conn) produce(ctx context.Context, batches []Batch, o SendOptions, done func([]Produced, error)) error {
	req := kmsg.NewPtrProduceRequest()
	req.Acks = acksAll
	req.TimeoutMillis = int32(c.timeout.Milliseconds())
	targets := make([]topicPartition, len(batches))
	for i, b := range batches {
		targets[i] = topicPartition{b.Topic, b.Partition}
		t := topicOf(req, b.Topic)
		t.Partitions = append(t.Partitions, kmsg.ProduceRequestTopicPartition{Partition: b.Partition, Records: b.Bytes})
	}
	return c.start(ctx, req, o, func(resp kmsg.Response, err error) {
		if err != nil {
			done(nil, err)
			return
		}
		done(c.readProduced(resp.(*kmsg.ProduceResponse), targets), nil)
	})
}

// Produce sends a small batch to the leader of its partition, and waits for the result. It uses the connection for
// requests other than Produce, so the batch does not queue behind large ones.
func (c *Client) Produce(ctx context.Context, leader int32, b Batch) Produced {
	addr, err := c.address(leader)
	if err != nil {
		return Produced{Err: err}
	}
	conn, err := c.connTo(ctx, leader, addr)
	if err != nil {
		return Produced{Err: err}
	}
	results, err := rpc.Await(ctx, func(done func([]Produced, error)) error { return conn.produce(ctx, []Batch{b}, SendOptions{}, done) })
	if err != nil {
		return Produced{Err: err}
	}
	return results[0]
}

type topicPartition struct {
	topic     string
	partition int32
}

// topicOf returns the topic in the request, and adds it if it is missing.
func topicOf(req *kmsg.ProduceRequest, name string) *kmsg.ProduceRequestTopic {
	for i := range req.Topics {
		if req.Topics[i].Topic == name {
			return &req.Topics[i]
		}
	}
	req.Topics = append(req.Topics, kmsg.ProduceRequestTopic{Topic: name})
	return &req.Topics[len(req.Topics)-1]
}

// readProduced returns the results of a response in the order of targets.
func (c *Conn) readProduced(resp *kmsg.ProduceResponse, targets []topicPartition) []Produced {
	partitions := make(map[topicPartition]*kmsg.ProduceResponseTopicPartition, len(targets))
	for i := range resp.Topics {
		t := &resp.Topics[i]
		for j := range t.Partitions {
			partitions[topicPartition{t.Topic, t.Partitions[j].Partition}] = &t.Partitions[j]
		}
	}
	results := make([]Produced, len(targets))
	for i, to := range targets {
		p, ok := partitions[to]
		switch {
		case !ok:
			results[i] = Produced{BaseOffset: -1, Err: missing("Produce", to.topic, to.partition)}
		case p.ErrorCode != 0:
			results[i] = Produced{BaseOffset: -1, Err: c.produceError(p, to), Accepted: acceptedTimes(p.ErrorMessage)}
			for _, r := range p.ErrorRecords {
				results[i].Invalid = append(results[i].Invalid, r.RelativeOffset)
				if results[i].Accepted == (TimeRange{}) {
					results[i].Accepted = acceptedTimes(r.ErrorMessage)
				}
			}
		default:
			results[i] = Produced{BaseOffset: p.BaseOffset, LogAppendTime: max(p.LogAppendTime, 0)}
		}
	}
	return results
}

// produceError returns the error of a partition, with the
// broker's message: it names the record and the reason.
func (c *Conn) produceError(p *kmsg.ProduceResponseTopicPartition, to topicPartition) error {
	err := fmt.Errorf("producing to %s/%d at broker %s: %w", to.topic, to.partition, c.name(), kafkaError(p.ErrorCode))
	if p.ErrorMessage != nil && *p.ErrorMessage != "" {
		err = fmt.Errorf("%w (%q)", err, *p.ErrorMessage)
	}
	return err
}

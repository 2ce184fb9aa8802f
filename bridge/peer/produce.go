package peer

import (
	"cmp"
	"errors"
	"slices"

	"cistern/gossip/metadata"
	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// call is one Produce request under way.
type call struct {
	sender  *sender
	batches []*replica.Append // in the order of the request
	bytes   int               // size of the batches
}

// sort sorts the batches by stream, as the request needs them. Each batch is of another partition.
func (c *call) sort() {
	slices.SortStableFunc(c.batches, func(a, b *replica.Append) int {
		return cmp.Compare(a.Partition.Stream, b.Partition.Stream)
	})
}

// encoder makes Produce requests. It reuses the memory of a request after that was written.
type encoder struct {
	req        kmsg.ProduceRequest
	partitions []kmsg.ProduceRequestTopicPartition
}

func (e *encoder) request(batches []*replica.Append) *kmsg.ProduceRequest {
	e.req.Acks = int16(requestAcks(batches[0].Acks))
	e.req.TimeoutMillis = int32(ProduceWait.Milliseconds())
	e.req.Topics = e.req.Topics[:0]
	e.partitions = slices.Grow(e.partitions[:0], len(batches)) // must not be reallocated in the loop
	for i, a := range batches {
		if i == 0 || a.Partition.Stream != batches[i-1].Partition.Stream {
			e.req.Topics = append(e.req.Topics, kmsg.ProduceRequestTopic{Topic: a.Partition.Stream})
		}
		e.partitions = append(e.partitions, kmsg.ProduceRequestTopicPartition{Partition: a.Partition.Partition, Records: a.Batch})
		t := &e.req.Topics[len(e.req.Topics)-1]
		t.Partitions = e.partitions[len(e.partitions)-len(t.Partitions)-1:]
	}
	return &e.req
}

// release drops the references to the batches of the last request.
func (e *encoder) release() { clear(e.partitions) }

// answered passes the result of the request to every batch. A Server answers for them in the order of the request.
func (c *call) answered(resp kmsg.Response, err error) {
	c.sender.ended(c, err)
	to := c.sender.remote.to
	if err != nil {
		refuse(c.batches, unreachable(to, err))
		return
	}
	rest := c.batches
	for _, t := range resp.(*kmsg.ProduceResponse).Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			if len(rest) == 0 || rest[0].Partition != (metadata.PartitionID{Stream: t.Topic, Partition: p.Partition}) {
				continue
			}
			if p.ErrorCode != 0 {
				p.BaseOffset = -1
			}
			finish(rest[0], p.BaseOffset, errorOf(p.ErrorCode, to.Name, p.ErrorMessage))
			rest = rest[1:]
		}
	}
	c.sender.refuse(rest, errNoAnswer)
}

var errNoAnswer = errors.New("its answer does not mention the batch")

package peer

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// call is a Produce request in flight. A call without batches polls for results.
type call struct {
	sender  *sender
	conn    *kafka.Conn
	batches []*replica.Append // in request order
	bytes   int               // total size of the batches
}

// sort groups the batches by stream, as the request format requires. Each batch belongs to a different
// partition.
func (c *call) sort() {
	slices.SortStableFunc(c.batches, func(a, b *replica.Append) int {
		return cmp.Compare(a.Partition.Stream, b.Partition.Stream)
	})
}

// Custom tagged fields of a Produce request.
const (
	generationTag = 0x637b // replica.Append.Generation
	sentAtTag     = 0x637c // when it was sent, in nanoseconds since the sender began to connect; see transit
	delayTag      = 0x637d // the shortest replica.Append.Delay of its batches, in nanoseconds
)

// encoder builds Produce requests. It reuses a request's memory once the request has been written.
type encoder struct {
	req        kmsg.ProduceRequest
	partitions []kmsg.ProduceRequestTopicPartition
	generation int64         // in the tags of req
	delay      time.Duration // likewise
	start      time.Time     // of the clock for sentAtTag
}

func (e *encoder) request(batches []*replica.Append) *kmsg.ProduceRequest {
	e.req.Acks = int16(metadata.AcksAll)
	if len(batches) > 0 {
		e.req.Acks = int16(requestAcks(batches[0].Acks))
		mostUrgent := slices.MinFunc(batches, func(a, b *replica.Append) int { return cmp.Compare(a.Delay, b.Delay) })
		e.setTags(batches[0].Generation, mostUrgent.Delay)
	}
	setOffset(&e.req.UnknownTags, sentAtTag, 1+int64(time.Since(e.start))) // 0 would omit it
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

// setTags updates the tagged fields that rarely change.
func (e *encoder) setTags(generation int64, delay time.Duration) {
	if generation == e.generation && delay == e.delay {
		return
	}
	e.generation = generation
	e.delay = delay
	e.req.UnknownTags = kmsg.Tags{} // kmsg can't remove a single one
	setOffset(&e.req.UnknownTags, generationTag, generation)
	setOffset(&e.req.UnknownTags, delayTag, int64(delay))
}

// release drops the references to the batches of the last request.
func (e *encoder) release() { clear(e.partitions) }

// handleResponse matches each result in a response to the oldest outstanding batch of its partition.
func (c *call) handleResponse(resp kmsg.Response, err error) {
	s := c.sender
	defer s.finishCall(c) // only after the results are handled, or the sender would poll for them
	if err != nil {
		return
	}
	for _, t := range resp.(*kmsg.ProduceResponse).Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			a := s.takeSent(metadata.PartitionID{Stream: t.Topic, Partition: p.Partition})
			if a == nil {
				s.abandon(c.conn)
				return
			}
			if p.ErrorCode != 0 {
				p.BaseOffset = -1
			}
			finish(a, p.BaseOffset, decodeError(p.ErrorCode, s.remote.to.Name, p.ErrorMessage))
		}
	}
}

var errStrayResult = errors.New("its response has a result for a batch that was not sent")

// sentBatches holds the batches that were sent on the current connection and have no result yet.
type sentBatches struct {
	byPartition map[metadata.PartitionID]sentList
	count       int
	bytes       int
}

type sentList struct {
	batches []*replica.Append // oldest first
	bytes   int
}

func (s *sentBatches) add(a *replica.Append) {
	if s.byPartition == nil {
		s.byPartition = map[metadata.PartitionID]sentList{}
	}
	l := s.byPartition[a.Partition]
	s.byPartition[a.Partition] = sentList{append(l.batches, a), l.bytes + len(a.Batch)}
	s.count++
	s.bytes += len(a.Batch)
}

// take removes and returns a partition's oldest batch, or nil if there is none.
func (s *sentBatches) take(p metadata.PartitionID) *replica.Append {
	l, ok := s.byPartition[p]
	if !ok {
		return nil
	}
	a := l.batches[0]
	l.batches[0] = nil
	s.byPartition[p] = sentList{l.batches[1:], l.bytes - len(a.Batch)}
	if len(l.batches) == 1 {
		delete(s.byPartition, p)
	}
	s.count--
	s.bytes -= len(a.Batch)
	return a
}

// removeAll removes and returns all batches, in order per partition.
func (s *sentBatches) removeAll() (all []*replica.Append) {
	for _, p := range slices.SortedFunc(maps.Keys(s.byPartition), metadata.PartitionID.Compare) {
		all = append(all, s.byPartition[p].batches...)
	}
	*s = sentBatches{}
	return all
}

// canSend reports whether another batch may be sent for a partition (see partitionWindow).
func (s *sentBatches) canSend(p metadata.PartitionID) bool {
	if s.count >= MaxQueue || s.bytes >= MaxQueueBytes {
		return false
	}
	return s.bytes < bytesInFlight || s.byPartition[p].bytes < partitionWindow
}

package kafkasink

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/bridge/kafka"
	"cistern/gossip/base/await"
)

// A request contains the oldest batch of each partition, as many as fit. No batch overtakes an earlier one of
// the same partition.
func TestDequeueBatchesForRequest(t *testing.T) {
	s := &brokerSender{window: newWindow(1000, time.Second), sink: &Sink{cfg: Config{RequestBytes: 130}}} // two batches have 34 bytes of framing
	add := func(name string, partition int32, size int) {
		s.queue = append(s.queue, &producerBatch{sender: &sender{}, batch: kafka.Batch{Topic: name, Partition: partition, Bytes: make([]byte, size)}})
	}
	add("a", 0, 60)
	add("a", 0, 10) // waits for the one before it
	add("b", 0, 50) // does not fit
	add("b", 0, 5)  // would fit, but must not overtake
	add("a", 1, 30)
	add("c", 0, 500) // larger than a request
	for _, want := range [][]string{
		{"a/0:60", "a/1:30"},
		{"a/0:10", "b/0:50"},
		{"b/0:5"},
		{"c/0:500"},
		nil,
	} {
		batches, size := s.dequeue()
		var got []string
		sum := 0
		for _, p := range batches {
			got = append(got, fmt.Sprintf("%s/%d:%d", p.batch.Topic, p.batch.Partition, len(p.batch.Bytes)))
			sum += len(p.batch.Bytes)
		}
		if !slices.Equal(got, want) || sum != size {
			t.Errorf("dequeue: got %v, %d bytes; want %v", got, size, want)
		}
	}
}

// Batches from many partitions fill a window with two equal requests, not with a large one and a small one.
func TestRequestLeavesHalfOfWindow(t *testing.T) {
	s := &brokerSender{window: newWindow(1000, time.Second), sink: &Sink{cfg: Config{RequestBytes: 1000}}}
	for partition := range int32(24) {
		s.queue = append(s.queue, &producerBatch{sender: &sender{}, batch: kafka.Batch{Partition: partition, Bytes: make([]byte, 100)}})
	}
	for i, want := range []int{500, 500, 0} {
		_, size := s.dequeue()
		if size != want {
			t.Fatalf("request %d: got %d bytes, want %d", i, size, want)
		}
		s.window.sent(size)
	}
}

func TestWithdrawBatchesOfSender(t *testing.T) {
	s := &brokerSender{window: newWindow(1000, time.Second), sink: &Sink{cfg: Config{RequestBytes: 100}}}
	closed, other := &sender{}, &sender{}
	withdrawn := 0
	for _, of := range []*sender{closed, other, closed} {
		s.queue = append(s.queue, &producerBatch{sender: of, done: func(_ int64, err error) {
			if err != errWithdrawn {
				t.Errorf("result: got %v, want errWithdrawn", err)
			}
			withdrawn++
		}})
	}
	s.withdraw(closed)
	if withdrawn != 2 || len(s.queue) != 1 || s.queue[0].sender != other {
		t.Errorf("got %d withdrawn and %d queued batches, want 2 and 1 of the other sender", withdrawn, len(s.queue))
	}
}

// In at_least_once mode, a failed batch halts its sender. Other senders continue.
func TestFailedBatchHaltsSender(t *testing.T) {
	s := &brokerSender{window: newWindow(1000, time.Second), sink: &Sink{cfg: Config{RequestBytes: 100}}, wake: make(chan struct{}, 1)}
	halted, other := &sender{broker: s, mode: ModeAtLeastOnce}, &sender{broker: s, mode: ModeAtLeastOnce}
	var results []error
	done := func(_ int64, err error) { results = append(results, err) }
	failed := &producerBatch{sender: halted, done: done}
	s.send(&producerBatch{sender: halted, done: done, batch: kafka.Batch{Topic: "a"}})
	s.halt(halted)
	s.send(&producerBatch{sender: halted, done: done, batch: kafka.Batch{Topic: "a"}})
	s.send(&producerBatch{sender: other, done: done, batch: kafka.Batch{Topic: "a"}})
	if batches, _ := s.dequeue(); len(batches) != 1 || batches[0].sender != other {
		t.Errorf("dequeue: got %d batches, want one of the other sender", len(batches))
	}
	failed.fail(kerr.NotEnoughReplicas)
	want := []error{errHalted, kerr.NotEnoughReplicas, errWithdrawn}
	if !slices.Equal(results, want) {
		t.Errorf("results: got %v, want %v", results, want)
	}
}

// A duplicate record counts as stored, at an unknown offset. A duplicate batch does not, because the broker
// may have only its first records.
func TestFinishBatch(t *testing.T) {
	sink, err := New(Config{Client: kafka.Config{Brokers: []string{"kafka1:9092"}}})
	await.NoError(t, err)
	for _, c := range []struct {
		name           string
		count          int32
		result         kafka.ProduceResult
		upstreamOffset int64
		ok             bool
	}{
		{"stored", 10, kafka.ProduceResult{BaseOffset: 70}, 80, true},
		{"stored, unknown offset", 10, kafka.ProduceResult{BaseOffset: -1}, -1, true},
		{"duplicate record", 1, kafka.ProduceResult{BaseOffset: -1, Err: kerr.DuplicateSequenceNumber}, -1, true},
		{"duplicate batch", 10, kafka.ProduceResult{BaseOffset: -1, Err: kerr.DuplicateSequenceNumber}, -1, false},
		{"refused", 10, kafka.ProduceResult{BaseOffset: -1, Err: kerr.MessageTooLarge}, -1, false},
	} {
		called := 0
		p := &producerBatch{sender: &sender{sink: sink}, count: c.count, done: func(upstreamOffset int64, err error) {
			called++
			if upstreamOffset != c.upstreamOffset || (err == nil) != c.ok {
				t.Errorf("%s: got offset %d, error %v; want offset %d", c.name, upstreamOffset, err, c.upstreamOffset)
			}
		}}
		p.finish(c.result)
		if called != 1 {
			t.Errorf("%s: done was called %d times, want once", c.name, called)
		}
	}
}

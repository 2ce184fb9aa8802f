package kafkasink

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"cistern/bridge/kafka"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
)

// brokerSender sends the batches of all partitions to one broker. The per-partition senders queue batches,
// and the brokerSender's goroutine packs them into Produce requests.
type brokerSender struct {
	sink   *Sink
	node   int32
	conn   *kafka.Conn
	window *window
	// lastDone is closed once the most recent request, and therefore every earlier one, has received its
	// response. It is only used by run.
	lastDone chan struct{}

	mu        sync.Mutex
	queue     []*producerBatch // in the order they were passed to send
	err       error            // why the connection closed; once set, no more batches are queued
	lost      bool             // a request got no response
	holdUntil time.Time        // see sender.Gather
	wake      chan struct{}
	slots     chan struct{} // semaphore: each request in flight holds one slot
}

// send queues a batch. The result is always reported through p.done, even if the connection has already
// failed.
func (s *brokerSender) send(p *producerBatch) {
	s.mu.Lock()
	err := s.err
	if err == nil && p.sender.halted {
		err = errHalted
	}
	if err == nil {
		s.queue = append(s.queue, p)
	}
	s.mu.Unlock()
	if err != nil {
		p.done(-1, err)
		return
	}
	chans.Wake(s.wake)
}

// errHalted is the result of batches that follow a failed one.
var errHalted = errors.New("not sent because an earlier batch failed")

// halt stops sending the batches of the given sender.
func (s *brokerSender) halt(owner *sender) {
	s.mu.Lock()
	defer s.mu.Unlock()
	owner.halted = true
}

// errWithdrawn is the result of batches that were removed by withdraw.
var errWithdrawn = errors.New("withdrawn before it was sent")

// withdraw removes a sender's batches from the queue and returns how many of its batches are still in flight.
func (s *brokerSender) withdraw(owner *sender) (inFlight int) {
	s.mu.Lock()
	var withdrawn []*producerBatch
	remaining := s.queue[:0]
	for _, p := range s.queue {
		if p.sender == owner {
			withdrawn = append(withdrawn, p)
		} else {
			remaining = append(remaining, p)
		}
	}
	clear(s.queue[len(remaining):])
	s.queue = remaining
	inFlight = owner.inFlight
	s.mu.Unlock()
	for _, p := range withdrawn {
		p.done(-1, errWithdrawn)
	}
	return inFlight
}

// shutdown fails all queued and future batches with err.
func (s *brokerSender) shutdown(err error) {
	err = fmt.Errorf("connection to broker %d: %w", s.node, err)
	s.mu.Lock()
	s.err = err
	queue := s.queue
	s.queue = nil
	s.mu.Unlock()
	for _, p := range queue {
		p.done(-1, err)
	}
}

// uplinkError returns err, or nil if the connection was idle. Brokers routinely close idle connections after
// a few minutes.
func (s *brokerSender) uplinkError(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.lost && len(s.queue) == 0 {
		return nil
	}
	return err
}

// run sends queued batches until the connection closes.
func (s *brokerSender) run(ctx context.Context) error {
	for {
		select {
		case s.slots <- struct{}{}:
		case <-s.conn.Done():
			return s.conn.Err()
		}
		batches, err := s.nextBatches(ctx)
		if err != nil {
			return err
		}
		if err := s.produce(batches); err != nil {
			return err
		}
	}
}

// nextBatches blocks until there are batches for a request and any throttle time imposed by the broker has
// passed.
func (s *brokerSender) nextBatches(ctx context.Context) ([]*producerBatch, error) {
	for {
		s.mu.Lock()
		hold := time.Until(s.holdUntil)
		s.mu.Unlock()
		if err := retry.Sleep(ctx, max(hold, s.conn.Throttled())); err != nil {
			return nil, err
		}
		if batches, _ := s.dequeue(); len(batches) > 0 {
			return batches, nil
		}
		select {
		case <-s.wake:
		case <-s.conn.Done():
			return nil, s.conn.Err()
		}
	}
}

// dequeue removes the batches for the next request from the queue and returns them with their total size. It
// picks the oldest batch of each upstream partition, as many as fit in the request and the window. A batch
// never overtakes an earlier batch of the same partition.
func (s *brokerSender) dequeue() (batches []*producerBatch, size int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	available, starved := s.window.available()
	limit := min(available, s.window.requestBytes())
	framed := 0 // size, plus the batches' framing
	type topicPartition struct {
		topic     string
		partition int32
	}
	seen := map[topicPartition]bool{}
	remaining := s.queue[:0]
	full := false
	for _, p := range s.queue {
		to := topicPartition{p.batch.Topic, p.batch.Partition}
		bytes := len(p.batch.Bytes)
		if p.sender.isHalted() { // withdraw is about to remove it
			remaining = append(remaining, p)
			continue
		}
		fits := size+bytes <= limit && framed+p.framedBytes() <= s.sink.cfg.RequestBytes
		if len(batches) == 0 {
			fits = starved || bytes <= available
			// Smaller batches may overtake a backlog, but only while the backlog's sender has other batches
			// in flight, so that it does not starve.
			full = full || (!fits && p.sender.inFlight == 0)
		}
		if full || seen[to] || !fits {
			remaining = append(remaining, p)
		} else {
			batches = append(batches, p)
			size += bytes
			framed += p.framedBytes()
			p.held = p.sender.isSerial() && p.sender.inFlight > 0
			p.sender.inFlight++
		}
		seen[to] = true
	}
	clear(s.queue[len(remaining):])
	s.queue = remaining
	return batches, size
}

// produce sends the batches in one Produce request.
func (s *brokerSender) produce(batches []*producerBatch) error {
	var options kafka.SendOptions
	encoded := make([]kafka.Batch, len(batches))
	size := 0
	for i, p := range batches {
		encoded[i] = p.batch
		size += len(p.batch.Bytes)
		if by := p.setSent(); !by.IsZero() && (options.WriteBy.IsZero() || by.Before(options.WriteBy)) {
			options.WriteBy = by
		}
	}
	previous := s.lastDone
	responded := make(chan struct{})
	s.lastDone = responded
	if slices.ContainsFunc(batches, func(p *producerBatch) bool { return p.held }) {
		options.BeforeLastByte = func() error { return s.awaitTurn(batches, previous) }
	}
	request, extra := s.window.sent(size)
	options.ExtraTime = extra
	done := func(results []kafka.ProduceResult, err error) {
		s.markCompleted(batches, results)
		close(responded)
		if err != nil {
			s.window.lost(request)
			s.fail(batches, err)
			return
		}
		s.window.completed(request)
		chans.Wake(s.wake) // the window has space again
		for i, p := range batches {
			p.finish(results[i])
		}
	}
	err := s.conn.Produce(encoded, options, func(results []kafka.ProduceResult, err error) {
		<-s.slots
		done(results, err)
	})
	if err != nil {
		done(nil, err)
	}
	return err
}

// awaitTurn holds back the end of a request that contains batches from serial senders until the previous
// request has received its response. Meanwhile the rest of the request keeps the uplink busy. If one of those
// senders has halted, awaitTurn returns an error, which closes the connection. No response is lost that way,
// because no other request is in flight by then.
func (s *brokerSender) awaitTurn(batches []*producerBatch, previous <-chan struct{}) error {
	<-previous // also closed when the connection closes
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range batches {
		if p.held && p.sender.isHalted() {
			return fmt.Errorf("%w: %w", kafka.ErrClosed, errHalted)
		}
	}
	return nil
}

// markCompleted records that batches are no longer in flight. results is nil if they got no response. A serial
// sender whose batch was not stored is halted under the same lock, so that it never appears idle and ready
// for its next batch.
func (s *brokerSender) markCompleted(batches []*producerBatch, results []kafka.ProduceResult) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, p := range batches {
		p.sender.inFlight--
		stored := results != nil && (results[i].Err == nil || p.isDuplicate(results[i]))
		if p.sender.isSerial() && !stored {
			p.sender.halted = true
		}
	}
}

func (s *brokerSender) fail(batches []*producerBatch, err error) {
	s.mu.Lock()
	s.lost = true
	s.mu.Unlock()
	for _, p := range batches {
		p.done(-1, classify(p.withSizeHint(err)))
	}
}

// framedBytes returns the most that a batch adds to a Produce request, which is when no other batch has its topic.
func (p *producerBatch) framedBytes() int {
	const framing = 16 // the partition's number, three lengths, and two empty lists of tagged fields
	return len(p.batch.Bytes) + len(p.batch.Topic) + framing
}

// withSizeHint adds a hint to the error of a request without a response, if the batch's size may be the reason. Such a
// batch holds one record, since the drain splits larger ones. It has to be tried, because Apache Kafka may accept it. And
// a closed connection does not prove a rejection, so only an operator may give it up.
func (p *producerBatch) withSizeHint(err error) error {
	headerBytes := 32 + len(p.sender.sink.cfg.Client.ClientID)
	if headerBytes+p.framedBytes() <= serviceRequestBytes {
		return err
	}
	return fmt.Errorf("the next record takes %s bytes, and Event Hubs closes the connection after a request of more than %s: "+
		"if that is the upstream, discard the record with `cistern drain skip` (%w)", human.Count(len(p.batch.Bytes)), human.Count(serviceRequestBytes), err)
}

package kafkasink

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"cistern/bridge/kafka"
	"cistern/gossip/base/retry"
)

// brokerSender sends the batches of all partitions to one broker. The senders of the partitions
// queue them, and its goroutine puts them into Produce requests.
type brokerSender struct {
	sink   *Sink
	node   int32
	conn   *kafka.Conn
	window *window
	// lastAnswered is closed when the latest request has its response, and so all others. Only run uses it.
	lastAnswered chan struct{}

	mu    sync.Mutex
	queue []*producerBatch // in the order of send
	err   error            // the reason for the end of the connection; no batches are queued then
	lost  bool             // a request got no response
	wake  chan struct{}
	slots chan struct{} // one taken by each request in flight
}

// send queues a batch. Its result is reported by done, even if the connection has failed.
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
	retry.Wake(s.wake)
}

// errHalted is the result of batches behind a failed one.
var errHalted = errors.New("not sent, since a batch before it failed")

// halt stops sending batches of a sender.
func (s *brokerSender) halt(of *sender) {
	s.mu.Lock()
	defer s.mu.Unlock()
	of.halted = true
}

// errWithdrawn is the result of batches that withdraw has removed.
var errWithdrawn = errors.New("withdrawn before it was sent")

// withdraw removes a sender's batches from the queue. It returns the number of its batches in flight.
func (s *brokerSender) withdraw(of *sender) (unanswered int) {
	s.mu.Lock()
	var withdrawn []*producerBatch
	kept := s.queue[:0]
	for _, p := range s.queue {
		if p.sender == of {
			withdrawn = append(withdrawn, p)
		} else {
			kept = append(kept, p)
		}
	}
	clear(s.queue[len(kept):])
	s.queue = kept
	unanswered = of.unanswered
	s.mu.Unlock()
	for _, p := range withdrawn {
		p.done(-1, errWithdrawn)
	}
	return unanswered
}

// end fails all queued and later batches with err.
func (s *brokerSender) end(err error) {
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

// uplinkError returns err, or nil if the connection was
// idle: brokers close idle connections after some minutes.
func (s *brokerSender) uplinkError(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.lost && len(s.queue) == 0 {
		return nil
	}
	return err
}

// run sends queued batches until the connection ends.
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

// nextBatches waits until take returns batches for a request. It also waits for the broker's throttle time.
func (s *brokerSender) nextBatches(ctx context.Context) ([]*producerBatch, error) {
	for {
		if err := retry.Sleep(ctx, s.conn.Throttled()); err != nil {
			return nil, err
		}
		if batches, _ := s.take(); len(batches) > 0 {
			return batches, nil
		}
		select {
		case <-s.wake:
		case <-s.conn.Done():
			return nil, s.conn.Err()
		}
	}
}

// take removes the batches of the next request from the queue, and returns them with their size. These are
// the oldest batches of each partition at the centre, as many as fit the request and the window. A batch
// never overtakes another one of its partition.
func (s *brokerSender) take() (batches []*producerBatch, size int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	room, starved := s.window.room()
	limit := min(room, s.window.requestBytes(), s.sink.cfg.RequestBytes)
	type topicPartition struct {
		topic     string
		partition int32
	}
	seen := map[topicPartition]bool{}
	kept := s.queue[:0]
	full := false
	for _, p := range s.queue {
		to, bytes := topicPartition{p.batch.Topic, p.batch.Partition}, len(p.batch.Bytes)
		if p.sender.isHalted() { // withdraw removes it soon
			kept = append(kept, p)
			continue
		}
		fits := size+bytes <= limit
		if len(batches) == 0 {
			fits = starved || bytes <= room
			// Smaller batches overtake a backlog, but not for ever: only while its sender has others in flight.
			full = full || !fits && p.sender.unanswered == 0
		}
		if full || seen[to] || !fits {
			kept = append(kept, p)
		} else {
			batches = append(batches, p)
			size += bytes
			p.held = p.sender.isSerial() && p.sender.unanswered > 0
			p.sender.unanswered++
		}
		seen[to] = true
	}
	clear(s.queue[len(kept):])
	s.queue = kept
	return batches, size
}

// produce sends a Produce request with these batches.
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
	previous, answered := s.lastAnswered, make(chan struct{})
	s.lastAnswered = answered
	if slices.ContainsFunc(batches, func(p *producerBatch) bool { return p.held }) {
		options.BeforeLastByte = func() error { return s.awaitTurn(batches, previous) }
	}
	request, extra := s.window.sent(size)
	options.ExtraTime = extra
	done := func(results []kafka.Produced, err error) {
		s.setAnswered(batches, results)
		close(answered)
		if err != nil {
			s.window.lost(request)
			s.fail(batches, err)
			return
		}
		s.window.answered(request)
		retry.Wake(s.wake) // the window has room again
		s.sink.uplink.Answered()
		for i, p := range batches {
			p.finish(results[i])
		}
	}
	err := s.conn.Produce(encoded, options, func(results []kafka.Produced, err error) {
		<-s.slots
		done(results, err)
	})
	if err != nil {
		done(nil, err)
	}
	return err
}

// awaitTurn holds back the end of a request with batches of serial senders, until the previous request is answered. The
// rest of the request keeps the uplink busy meanwhile. If one of these senders has halted, awaitTurn returns an error,
// which ends the connection. That loses no response, since no other request is in flight then.
func (s *brokerSender) awaitTurn(batches []*producerBatch, previous <-chan struct{}) error {
	<-previous // the end of the connection answers it too
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range batches {
		if p.held && p.sender.isHalted() {
			return fmt.Errorf("%w: %w", kafka.ErrClosed, errHalted)
		}
	}
	return nil
}

// setAnswered notes that batches are no longer in flight. results is nil if they got no response. A serial sender whose
// batch was not stored halts in the same step, so that take never sees it idle before.
func (s *brokerSender) setAnswered(batches []*producerBatch, results []kafka.Produced) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, p := range batches {
		p.sender.unanswered--
		isStored := results != nil && (results[i].Err == nil || p.isDuplicate(results[i]))
		if p.sender.isSerial() && !isStored {
			p.sender.halted = true
		}
	}
}

func (s *brokerSender) fail(batches []*producerBatch, err error) {
	s.mu.Lock()
	s.lost = true
	s.mu.Unlock()
	for _, p := range batches {
		p.done(-1, classify(err))
	}
}

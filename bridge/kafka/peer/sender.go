package peer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"cistern/bridge/kafka"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

var (
	errQueueFull = errors.New("too many batches are waiting for it")
	errSlowDial  = errors.New("connecting to it took too long")
)

// slowDial is the dial duration above which queued batches are rejected even though the connection succeeded.
// This makes the caller check whether any records were withdrawn in the meantime before it resends them.
const slowDial = replica.MaxGap

// sender sends batches to one gateway. It consists of a queue and a goroutine that owns one connection.
type sender struct {
	remote *remote
	wake   chan struct{} // signals that it may be possible to send a request; capacity 1

	mu       sync.Mutex
	closed   bool
	queue    queue
	sent     sentBatches
	stray    bool // whether the connection was closed because of errStrayResult
	requests int  // number of requests in flight
	bytes    int  // total size of their batches
}

// add queues batches. If one does not fit, it is rejected along with all that follow it. add calls Done only
// from new goroutines, because the caller may hold locks.
func (s *sender) add(batches []*replica.Append) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, a := range batches {
		switch err := s.checkSize(len(a.Batch)); {
		case err != nil:
			go finish(a, -1, fmt.Errorf("%w: %w", replica.ErrTooLarge, err))
		case s.closed || !s.queue.add(a):
			go s.reject(batches[i:], errQueueFull)
			chans.Wake(s.wake)
			return
		}
	}
	chans.Wake(s.wake)
}

// checkSize returns an error if a batch of this size would make the leader close the connection.
func (s *sender) checkSize(size int) error {
	check := s.remote.peers.cfg.CheckLarge
	switch {
	case size > metadata.MaxLargeBatchBytes:
		return fmt.Errorf("%d bytes, at most %d", size, metadata.MaxLargeBatchBytes)
	case size > metadata.MaxClientBatchBytes && check != nil:
		return check(s.remote.to.Name, size)
	}
	return nil
}

// run sends batches until ctx is canceled. It connects only when a batch is queued.
func (s *sender) run(ctx context.Context) {
	for s.await(ctx) {
		start := time.Now()
		conn, err := s.remote.dial(ctx, ProduceWait+transferTimeout(max(bytesInFlight+metadata.MaxBatchBytes, metadata.MaxLargeBatchBytes)))
		if err != nil {
			s.rejectQueued(err)
			continue
		}
		if time.Since(start) > slowDial {
			s.rejectQueued(errSlowDial)
		}
		err = s.send(ctx, conn, start)
		conn.Close()
		<-conn.Done() // no more results can arrive after this
		s.rejectSent(cmp.Or(err, conn.Err()))
		if err != nil && ctx.Err() == nil {
			s.remote.log.Warn("lost the connection to a gateway", "error", err)
			s.remote.reportReset(err)
		}
	}
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.rejectQueued(context.Cause(ctx))
}

// await waits until a batch is queued. It returns false if ctx is canceled first.
func (s *sender) await(ctx context.Context) bool {
	for ctx.Err() == nil {
		if s.hasBatches() {
			return true
		}
		_ = chans.Await(ctx, s.wake)
	}
	return false
}

func (s *sender) hasBatches() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.queue.count > 0
}

// send sends batches on conn until conn closes or ctx is canceled. It returns nil once the connection has
// been idle for idleTimeout.
func (s *sender) send(ctx context.Context, conn *kafka.Conn, dialedAt time.Time) error {
	stop := context.AfterFunc(ctx, conn.Close) // also interrupts a blocked write
	defer stop()
	idle := time.NewTimer(idleTimeout)
	defer idle.Stop()
	enc := encoder{start: dialedAt}
	for {
		if call := s.take(conn); call != nil {
			err := conn.Start(enc.request(call.batches), call.handleResponse)
			enc.release()
			if err != nil {
				s.finishCall(call)
				return err
			}
			continue
		}
		idle.Reset(idleTimeout)
		select {
		case <-s.wake:
		case <-conn.Done():
			return conn.Err()
		case <-idle.C:
			if s.isIdle() {
				return nil
			}
		}
	}
}

func (s *sender) isIdle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.requests+s.sent.count+s.queue.count == 0
}

// take returns the next request, or nil if none can be sent now.
func (s *sender) take(conn *kafka.Conn) *call {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.requests >= RequestsInFlight || s.bytes >= bytesInFlight {
		return nil
	}
	batches := s.queue.take(nil, s.sent.canSend)
	mustPoll := s.requests == 0 && s.sent.count > 0 // the leader needs a request to respond to
	if len(batches) == 0 && !mustPoll {
		return nil
	}
	c := &call{sender: s, conn: conn, batches: batches}
	c.sort()
	for _, a := range c.batches {
		c.bytes += len(a.Batch)
		s.sent.add(a)
	}
	s.requests++
	s.bytes += c.bytes
	return c
}

// takeSent returns the batch that a partition's next result belongs to, or nil.
func (s *sender) takeSent(p metadata.PartitionID) *replica.Append {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stray {
		return nil
	}
	return s.sent.take(p)
}

// abandon closes a connection whose results don't match the batches that were sent.
func (s *sender) abandon(conn *kafka.Conn) {
	s.mu.Lock()
	s.stray = true
	s.mu.Unlock()
	conn.Close()
}

// finishCall removes a request from the in-flight counts.
func (s *sender) finishCall(c *call) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests--
	s.bytes -= c.bytes
	chans.Wake(s.wake)
}

// rejectSent rejects the batches that have no result when a connection closes. The queued batches fail with
// them, because they would otherwise overtake them on the next connection.
func (s *sender) rejectSent(err error) {
	s.mu.Lock()
	batches := s.sent.removeAll()
	if len(batches) > 0 {
		batches = append(batches, s.queue.removeAll()...)
	}
	if s.stray {
		err = errStrayResult
		s.stray = false
	}
	s.mu.Unlock()
	s.reject(batches, err)
}

func (s *sender) reject(batches []*replica.Append, err error) {
	if len(batches) > 0 {
		reject(batches, unreachable(s.remote.to, err))
	}
}

func (s *sender) rejectQueued(err error) {
	s.mu.Lock()
	batches := s.queue.removeAll()
	s.mu.Unlock()
	s.reject(batches, err)
}

package drain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"cistern/bridge/drain/lease"
	"cistern/bridge/status"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// modelSink is a simulated gateway's Sink. It behaves like kafkasink, so the model exercises the real lookup
// code.
type modelSink struct {
	c              *broker
	number         int // the gateway's number
	origin         origin
	log            Log
	topic          int
	dead           bool
	window         int
	preferredBytes int
	mutants        mutants
	onOpen         func() // called when an attempt starts

	leases   *lease.Leases
	renewals sync.WaitGroup
	running  context.Context // the context passed to Run
}

var errCut = errors.New("connection lost")

func (s *modelSink) Run(ctx context.Context) error {
	s.c.mu.Lock()
	s.running = ctx
	s.c.mu.Unlock()
	<-ctx.Done()
	s.renewals.Wait()
	return nil
}
func (s *modelSink) Uplink() status.Uplink { return status.Uplink{State: status.UplinkUp} }
func (s *modelSink) RetryNow()             {}

// A gateway's goroutines sleep for different durations before calling the broker, which makes the order of
// their calls deterministic.
const (
	liveDelay     = 101 * time.Nanosecond
	backfillDelay = 137 * time.Nanosecond
	renewalDelay  = 7 * time.Nanosecond
)

func (s *modelSink) Open(ctx context.Context, _ metadata.PartitionID, c *Cursor, opts OpenOptions) (Sender, error) {
	s.c.mu.Lock()
	outage := time.Until(s.c.offlineUntil)
	s.c.mu.Unlock()
	if outage > 0 {
		if err := retry.Sleep(ctx, outage+time.Duration(s.number)*settleTime/8); err != nil {
			return nil, err
		}
	}
	time.Sleep(map[Flow]time.Duration{Live: liveDelay, Backfill: backfillDelay}[opts.Flow])
	s.onOpen()
	w, up, err := s.connect(opts)
	switch {
	case err != nil:
	case opts.Old && !s.mutants.noLease:
		w.lease, err = s.lease(ctx, c, opts, up)
	case !s.mutants.noLookup || !c.IsOpened():
		err = s.locate(ctx, c, opts, up)
	}
	if err != nil {
		return nil, err
	}
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	w.id, w.broken = c.Producer, w.start != s.c.starts
	s.c.senders = append(s.c.senders, w)
	return w, nil
}

// connect returns a sender with a new connection, or an error if the next sender is meant to fail.
func (s *modelSink) connect(opts OpenOptions) (*modelSender, Upstream, error) {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	if s.dead || s.running == nil {
		return nil, Upstream{}, errCut
	}
	if s.c.reject > 0 {
		s.c.reject--
		return nil, Upstream{}, errCut
	}
	w := &modelSender{c: s.c, gateway: s, start: s.c.starts, old: opts.Old, flow: opts.Flow}
	return w, Upstream{Target: s.c.target(s.topic), Reader: modelReader{w}, ReaderFor: w.readerFor, ProducerExpiry: s.c.producerTTL / 2}, nil
}

func (s *modelSink) locate(ctx context.Context, c *Cursor, opts OpenOptions, up Upstream) error {
	before := c.Position
	s.c.mu.Lock()
	s.c.searchFrom[c.Producer] = c.UpstreamOffset
	s.c.mu.Unlock()
	err := opts.Locate(ctx, up)
	s.c.logf("g%d looks up: position %d (was %d), base %d, upstream offset %d, anchored %t: %v", s.number, c.Position, before, c.Base, c.UpstreamOffset, c.Anchored, err)
	return err
}

func (m *modelSender) readerFor(context.Context, Target) (Reader, error) {
	if m.gateway.mutants.skipsPrevious {
		return nil, ErrTopicDeleted
	}
	return modelReader{m}, nil
}

// modelReader implements Reader on a sender's connection.
type modelReader struct{ *modelSender }

// roundTrip returns the result of a request, or errCut if the connection is closed.
func roundTrip[T any](r modelReader, request func(*broker) (T, error)) (result T, err error) {
	r.c.mu.Lock()
	defer r.c.mu.Unlock()
	if r.gateway.dead || r.start != r.c.starts {
		return result, errCut
	}
	return request(r.c)
}

func (r modelReader) Producers(context.Context) ([]ProducerState, error) {
	return roundTrip(r, (*broker).producers)
}

func (r modelReader) Bounds(context.Context) (Bounds, error) { return roundTrip(r, (*broker).bounds) }

func (r modelReader) OffsetForTime(_ context.Context, timestamp int64) (int64, error) {
	return roundTrip(r, func(br *broker) (int64, error) { return br.offsetForTime(timestamp), nil })
}

func (r modelReader) Headers(_ context.Context, offset int64, maxBytes int) (headers []batch.Header, bytes int, err error) {
	headers, err = roundTrip(r, func(br *broker) ([]batch.Header, error) { return br.fetch(offset, maxBytes) })
	for _, h := range headers {
		bytes += h.Size()
	}
	return headers, bytes, err
}

func (r modelReader) Record(_ context.Context, offset int64) (batch.Record, error) {
	return roundTrip(r, func(br *broker) (batch.Record, error) {
		if offset < br.start {
			return batch.Record{}, errors.New("OFFSET_OUT_OF_RANGE")
		}
		if a := br.readable(offset)[0]; a.records != nil {
			id := a.records[offset-a.base]
			return batch.Record{Key: modelTopic(id.offset), Value: br.devices.payload(id)}, nil
		}
		return batch.Record{Value: []byte("of another site")}, nil
	})
}

func (r modelReader) Lease(ctx context.Context, producer int64) (lease.Entry, error) {
	return modelRegister{r.gateway, fmt.Sprint(producer)}.Read(ctx)
}

func (r modelReader) NewProducer(context.Context) (int64, int16, error) {
	id, err := roundTrip(r, func(br *broker) (int64, error) { br.lastID++; return br.lastID, nil })
	return id, 0, err
}

// modelSender is a sender with its requests in flight.
type modelSender struct {
	c       *broker
	gateway *modelSink
	start   int // broker.starts when it connected
	id      int64
	flow    Flow
	old     bool // opened with [OpenOptions.Old]
	queue   []*request
	held    []*request   // not written yet; see isSerial
	lease   *lease.Lease // nil if no lease is needed
	broken  bool
	closed  time.Time // when Close was called; zero while open
}

type request struct {
	b              []byte
	next           int64 // the offset after the batch
	sequence       int32
	origin         origin
	overtakes      bool // see brokerBatch
	sent           time.Time
	done           func(int64, error)
	reached        bool // the broker has handled it
	upstreamOffset int64
	err            error
}

func (m *modelSender) Target() string { return "t/0" }

func (m *modelSender) Traits() Traits {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	t := m.c.brokerLimits.traits()
	t.Window, t.ProducerExpiry = m.gateway.window, m.c.producerTTL/2
	t.Serial, t.PreferredBytes = m.old, m.gateway.preferredBytes
	return t
}

func (m *modelSender) Close() {
	if m.lease != nil {
		m.lease.Leave()
	}
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.closed = time.Now()
}

func (m *modelSender) Send(b []byte, h *batch.Header, sequence int32, done func(int64, error)) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.checkUnwanted(b, m.gateway.log)
	if m.gateway.mutants == (mutants{}) {
		m.c.checkIDs(b, m.gateway)
	}
	r := &request{b: b, next: h.NextOffset(), sequence: sequence, origin: m.gateway.origin, done: done}
	r.overtakes = m.flow == Live && r.origin.order == OrderLiveFirst
	switch {
	case m.broken || m.gateway.dead || m.hasLostLease():
		m.held = append(m.held, r)
		if len(m.queue) == 0 {
			m.cut()
		}
	case m.isSerial() && len(m.queue) > 0:
		m.held = append(m.held, r)
	default:
		m.write(r)
	}
}

func (m *modelSender) hasLostLease() bool { return m.lease != nil && !m.lease.IsValid() }

// isSerial reports whether a request is sent only after the previous one has been acknowledged, as in
// kafkasink.
func (m *modelSender) isSerial() bool { return m.old && !m.gateway.mutants.notSerial }

// write sends a request toward the broker.
func (m *modelSender) write(r *request) {
	if m.lease != nil {
		r.done = m.withLease(r.next, r.done)
	}
	r.sent = time.Now()
	m.queue = append(m.queue, r)
}

// release writes the next held request once the previous one has its response.
func (m *modelSender) release(previous error) {
	mayWrite := m.closed.IsZero() && !m.gateway.dead && !m.hasLostLease()
	if previous != nil || !mayWrite {
		m.cut()
	} else if len(m.held) > 0 {
		m.write(m.held[0])
		m.held = m.held[1:]
	}
}

// deliverRequest delivers the next request of a sender to the broker. None takes longer than maxLinger, which leaves out
// stale-drainer.
func (m *modelSender) deliverRequest() bool {
	for _, r := range m.queue {
		if !r.reached && time.Since(r.sent) > maxLinger {
			m.cut()
			return false
		}
		if !r.reached {
			r.reached = true
			r.upstreamOffset, r.err = m.c.produce(m.id, r)
			p := m.c.ids[m.id]
			overlaps := p != nil && KindOf(r.err) == OutOfSequence && r.sequence < p.next
			if overlaps && m.gateway.mutants.trustsDuplicate {
				r.err = nil
			}
			h, _ := batch.ParseHeader(r.b)
			m.c.logf("g%d: sequence %d, %d records from %d: %d, %s", m.gateway.number, r.sequence, h.Count, h.BaseOffset, r.upstreamOffset, resultOf(r.err))
			return true
		}
	}
	return false
}

func resultOf(err error) string {
	if err == nil {
		return "stored"
	}
	return reasonOf(err)
}

// deliverResponse delivers a sender's oldest response. A batch is acknowledged only once it is replicated.
func (m *modelSender) deliverResponse() bool {
	if len(m.queue) == 0 || !m.queue[0].reached || m.queue[0].upstreamOffset > m.c.hw {
		return false
	}
	r := m.queue[0]
	m.queue = m.queue[1:]
	m.complete(r, r.upstreamOffset, r.err)
	if m.isSerial() || len(m.held) > 0 {
		m.release(r.err)
	}
	return true
}

func (m *modelSender) complete(r *request, upstreamOffset int64, err error) {
	m.c.completions = append(m.c.completions, func() { r.done(upstreamOffset, err) })
}

// cut breaks a sender's connection. All of its requests fail without a response.
func (m *modelSender) cut() {
	m.broken = true
	for _, r := range slices.Concat(m.queue, m.held) {
		m.complete(r, -1, errCut)
	}
	m.queue, m.held = nil, nil
}

// maxLinger is how long the requests of a closed sender may still arrive.
const maxLinger = QuietTime - time.Second

// removeIdleSenders removes closed senders without requests, and breaks senders with requests older than maxLinger.
func (br *broker) removeIdleSenders() {
	br.senders = slices.DeleteFunc(br.senders, func(w *modelSender) bool {
		done := !w.closed.IsZero() && (len(w.queue) == 0 || time.Since(w.closed) > maxLinger)
		hasTimedOut := len(w.queue) > 0 && time.Since(w.queue[0].sent) > maxLinger
		if done || hasTimedOut {
			w.cut()
		}
		return w.broken
	})
}

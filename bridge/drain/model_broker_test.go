package drain

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"cistern/bridge/drain/lease"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// broker simulates a Kafka broker with one partition. It checks sequence numbers.
type broker struct {
	mu           sync.Mutex
	log          []brokerBatch
	end          int64
	ids          map[int64]*producer
	lastID       int64 // the last producer id that the broker has assigned
	topics       int   // number of times that the topic was created again
	senders      []*modelSender
	poison       map[recordID]string // the reason for which a record is refused
	violations   []string            // errors of the drain that the broker has found
	refuse       int                 // number of next senders that fail to open
	busy         int                 // number of next batches that get a temporary error
	brokerLimits brokerLimits

	producerTTL time.Duration          // a producer expires when its last record has this age
	entries     map[string]lease.Entry // leases by flow
}

func (br *broker) logf(format string, args ...any) {
	if modelLog {
		fmt.Fprintf(os.Stderr, "   "+format+"\n", args...)
	}
}

// brokerBatch is a batch at the broker.
type brokerBatch struct {
	id      int64
	first   int32 // sequence
	records []recordID
	end     int64 // the offset behind it
}

// producer is the broker's state of a producer id.
type producer struct {
	next   int32
	recent []brokerBatch // the last InFlightMax batches
	latest time.Time     // of the last record
}

// expire forgets producers by the age of their last record, as Kafka does every 10 minutes, also while
// they send.
func (br *broker) expire() {
	maps.DeleteFunc(br.ids, func(_ int64, p *producer) bool { return time.Since(p.latest) >= br.producerTTL })
}

// modelSender is a sender with its requests in flight.
type modelSender struct {
	c       *broker
	gateway *modelSink
	cursor  *Cursor
	id      int64
	old     bool // opened with Opening.Old
	queue   []*request
	held    []*request   // not written yet: see isSerial
	lease   *lease.Lease // nil: not needed
	broken  bool
	closed  time.Time // when Close was called; zero: it is open
}

type request struct {
	b            []byte
	next         int64 // the offset behind the batch
	sequence     int32
	sent         time.Time
	done         func(int64, error)
	reached      bool // the broker has handled it
	centreOffset int64
	err          error
}

// modelSink is a gateway's Sink.
type modelSink struct {
	c              *broker
	dead           bool
	window         int
	preferredBytes int
	mutants        mutants

	leases   lease.Leases
	renewals sync.WaitGroup
	running  context.Context // of Run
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
func (s *modelSink) Uplink() Uplink { return Uplink{State: UplinkUp} }
func (s *modelSink) RetryNow()      {}

// Open reads the position, as kafkasink does.
func (s *modelSink) Open(ctx context.Context, _ metadata.PartitionID, c *Cursor, opening Opening) (Sender, error) {
	if err := s.checkOpen(); err != nil {
		return nil, err
	}
	if s.mutants.noPositionCheck {
		opening = Opening{Flow: opening.Flow, Old: opening.Old, Waiter: opening.Waiter}
	}
	w := &modelSender{c: s.c, gateway: s, cursor: c}
	err := error(nil)
	if opening.Old && !s.mutants.noLease {
		err = s.lease(ctx, w, opening)
	} else {
		err = s.readPosition(c, opening)
	}
	if err != nil {
		return nil, err
	}
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	w.id, w.old = c.Producer, opening.Old
	s.c.senders = append(s.c.senders, w)
	return w, nil
}

// checkOpen returns an error if the next sender has to fail.
func (s *modelSink) checkOpen() error {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	if s.dead || s.running == nil {
		return errCut
	}
	if s.c.refuse > 0 {
		s.c.refuse--
		return errCut
	}
	return nil
}

func (br *broker) target() Target {
	return Target{Cluster: "c", Topic: "t", TopicID: [16]byte{1, byte(br.topics)}}
}

func (br *broker) position(cursor *Cursor, opening Opening) error {
	to := br.target()
	p := br.ids[cursor.Producer]
	switch {
	case !cursor.IsOpened():
		cursor.Begin(time.Now(), to, br.end)
		if p = br.ids[cursor.Producer]; p != nil {
			cursor.SetLastSequence((p.next - 1) & sequenceMask)
		}
		return nil
	case cursor.Target != to:
		first, behind, _ := br.search(cursor, 0)
		cursor.Target, cursor.CentreOffset, cursor.Anchored = to, br.end, false
		if behind < 0 {
			return &LostError{First: cursor.Position}
		}
		cursor.Position = behind
		return &LostError{First: first}
	case !opening.First && !opening.Relocate:
		return nil
	case p != nil:
		cursor.SetLastSequence((p.next - 1) & sequenceMask)
		return nil
	}
	before := cursor.Position
	if _, behind, end := br.search(cursor, cursor.CentreOffset); cursor.InDoubt && behind >= 0 {
		cursor.Position, cursor.CentreOffset, cursor.Anchored = behind, end, true
	} else if _, behind, end := br.search(cursor, 0); cursor.Position > cursor.Base && (!cursor.Anchored || end != cursor.CentreOffset) {
		cursor.CentreOffset, cursor.Anchored = end, true
		if behind < 0 {
			cursor.CentreOffset, cursor.Anchored = br.end, false
			return &LostError{First: before}
		}
		cursor.Position = behind
	}
	old := time.Since(time.UnixMilli(cursor.AckedAt)) > SilenceMax
	if opening.Forgotten || opening.Contradicted && cursor.Position == before && old {
		br.lastID++
		cursor.BeginAssigned(time.Now(), to, br.lastID, 0, br.end)
	}
	return nil
}

// search searches a flow's records at the centre, from the centre's offset from on. first and behind are the flow's
// offsets of the first record and behind the last one. end is the centre's offset behind the last one. All are -1 if
// there are no records.
func (br *broker) search(cursor *Cursor, from int64) (first, behind, end int64) {
	first, behind, end = -1, -1, -1
	for _, a := range br.log {
		if a.id == cursor.Producer && a.end > from {
			if first < 0 {
				first = cursor.OffsetOf(a.first)
			}
			behind, end = cursor.OffsetOf(a.first)+int64(len(a.records)), a.end
		}
	}
	return first, behind, end
}

// lose truncates the centre's log to the first keep batches, like a restored backup. If newTopic is set, it creates the
// topic again.
func (br *broker) lose(keep int, newTopic bool) {
	br.log, br.end = slices.Clone(br.log[:keep]), 0
	if keep > 0 {
		br.end = br.log[keep-1].end
	}
	if newTopic {
		br.topics++
	}
	br.forget()
	if newTopic {
		return
	}
	for _, a := range br.log {
		p := br.ids[a.id]
		if p == nil {
			p = &producer{}
			br.ids[a.id] = p
		}
		p.remember(a)
	}
}

func (m *modelSender) Target() string { return "t/0" }
func (m *modelSender) Traits() Traits {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	t := m.c.brokerLimits.traits()
	t.Window, t.Remembers = m.gateway.window, m.c.producerTTL/2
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
	if m.broken || m.gateway.dead || m.lease != nil && !m.lease.IsValid() {
		done(-1, errCut)
		return
	}
	r := &request{b: b, next: h.NextOffset(), sequence: sequence, done: done}
	if m.isSerial() && len(m.queue) > 0 {
		m.held = append(m.held, r)
		return
	}
	m.write(r)
}

// isSerial reports whether a request leaves only after the one before it was acknowledged, as in kafkasink.
func (m *modelSender) isSerial() bool { return m.old && !m.gateway.mutants.notSerial }

// write puts a request on its way to the broker.
func (m *modelSender) write(r *request) {
	if m.lease != nil {
		r.done = m.withLease(r.next, r.done)
	}
	r.sent = time.Now()
	m.queue = append(m.queue, r)
}

// release writes the next held request, after the response to the one before.
func (m *modelSender) release(previous error) {
	mayWrite := m.closed.IsZero() && !m.gateway.dead && (m.lease == nil || m.lease.IsValid())
	if previous != nil || !mayWrite {
		m.cut()
	} else if len(m.held) > 0 {
		m.write(m.held[0])
		m.held = m.held[1:]
	}
}

// deliverRequest delivers the next request of a sender to the broker.
func (m *modelSender) deliverRequest() bool {
	for _, r := range m.queue {
		if !r.reached {
			r.reached = true
			r.centreOffset, r.err = m.c.take(m.id, r)
			if p := m.c.ids[m.id]; m.gateway.mutants.trustsDuplicate && KindOf(r.err) == Misplaced && r.sequence < p.next {
				r.err = nil
			}
			h, _ := batch.ParseHeader(r.b)
			m.c.logf("%p: id %d, sequence %d, %d records from %d: %d, %v", m.gateway, m.id, r.sequence, h.Count, h.BaseOffset, r.centreOffset, r.err)
			return true
		}
	}
	return false
}

// deliverAnswer delivers the oldest answer of a sender.
func (m *modelSender) deliverAnswer() bool {
	if len(m.queue) == 0 || !m.queue[0].reached {
		return false
	}
	r := m.queue[0]
	m.queue = m.queue[1:]
	r.done(r.centreOffset, r.err)
	if m.isSerial() {
		m.release(r.err)
	}
	return true
}

// cut breaks a sender. All requests fail without an answer.
func (m *modelSender) cut() {
	m.broken = true
	for _, r := range slices.Concat(m.queue, m.held) {
		r.done(-1, errCut)
	}
	m.queue, m.held = nil, nil
}

// take handles a produce request at the broker. The caller holds br.mu.
func (br *broker) take(id int64, r *request) (int64, error) {
	h, err := batch.Verify(r.b)
	if err != nil {
		return -1, &Error{Kind: Corrupt, Err: err}
	}
	if br.busy > 0 {
		br.busy--
		return -1, &Error{Kind: Retry, Reason: "NOT_ENOUGH_REPLICAS", Err: errors.New("too few replicas")}
	}
	a := brokerBatch{id: id, first: r.sequence}
	if a.records, err = br.check(r.b, &h); err != nil {
		return -1, err
	}
	p := br.ids[id]
	if p != nil {
		for _, old := range p.recent {
			if old.first == a.first && len(old.records) == len(a.records) {
				return old.end, nil
			}
		}
		if p.next != a.first {
			return -1, &Error{Kind: Misplaced, Reason: "OUT_OF_ORDER_SEQUENCE_NUMBER", Err: fmt.Errorf("id %d: sequence %d, want %d", id, a.first, p.next)}
		}
	} else {
		p = &producer{}
		br.ids[id] = p
	}
	br.end += int64(len(a.records))
	a.end = br.end
	br.log = append(br.log, a)
	p.remember(a)
	p.latest = time.UnixMilli(h.MaxTimestamp)
	return a.end, nil
}

func (p *producer) remember(a brokerBatch) {
	p.next = int32((int64(a.first) + int64(len(a.records))) & sequenceMask)
	p.recent = append(p.recent, a)
	if len(p.recent) > InFlightMax {
		p.recent = p.recent[1:]
	}
}

// lingerMax is the time for which requests of a closed sender may still arrive.
const lingerMax = QuietTime - time.Second

// removeIdleSenders removes closed senders without requests, and breaks senders with requests older than lingerMax.
func (br *broker) removeIdleSenders() {
	br.senders = slices.DeleteFunc(br.senders, func(w *modelSender) bool {
		over := !w.closed.IsZero() && (len(w.queue) == 0 || time.Since(w.closed) > lingerMax) ||
			len(w.queue) > 0 && time.Since(w.queue[0].sent) > lingerMax // a gateway gives up on such a connection
		if over {
			w.cut()
		}
		return over || w.broken
	})
}

// forget simulates a restart of a broker that only keeps its log.
func (br *broker) forget() {
	br.ids = map[int64]*producer{}
	for _, w := range br.senders {
		w.cut()
	}
	br.senders = nil
}

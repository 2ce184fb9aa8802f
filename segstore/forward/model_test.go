package forward

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// fakeLeader is a partition leader. It accepts each producer's batches in sequence order and detects
// duplicates.
type fakeLeader struct {
	log       []int64         // numbers of the records it has
	producers map[int64]int32 // next sequence number, by producer ID
}

// accept appends the records of a batch and returns the leader's response.
func (l *fakeLeader) accept(b []byte) error {
	h, err := batch.Verify(b)
	if err != nil {
		return fmt.Errorf("%w: %w", replica.ErrCorrupt, err)
	}
	next, known := l.producers[h.Producer.ID]
	switch {
	case h.LeaderEpoch == replica.AfterGap && h.Sequence > next:
	case !known && h.Sequence != 0:
		return replica.ErrUnknownProducer
	case h.Sequence+h.Count <= next:
		return nil // a duplicate
	case h.Sequence != next:
		return replica.ErrOutOfOrderSequence
	}
	l.producers[h.Producer.ID] = h.Sequence + h.Count
	for r, err := range batch.Records(b, 1<<20) {
		if err != nil {
			return err
		}
		l.log = append(l.log, int64(binary.BigEndian.Uint64(r.Value)))
	}
	return nil
}

// model is a queue in a simulated environment: a leader, a network with delays, and a clock.
type model struct {
	t      *testing.T
	rng    *rand.Rand
	now    time.Time
	q      *Queue
	leader fakeLeader

	requests  map[int][]*Attempt // not yet delivered, in order, keyed by leaderNo; -1 for delayed requests
	leaderNo  int                // number of the current leader
	responses []response         // on their way to the queue
	ids       int64              // number of producer IDs issued

	submitted   int64             // number of records submitted; they are numbered from 1
	items       map[*Item][]int64 // incomplete batches and their record numbers
	results     map[int64]error   // result by record number
	rejected    int               // batches that completed with an error
	hasFailures bool              // inject random failures
	counts      Counts            // from earlier processes
	percent     [outcomes]int     // probability of each outcome
}

// response is the response to an attempt.
type response struct {
	a   *Attempt
	err error
}

func newModel(t *testing.T, seed uint64) *model {
	m := &model{t: t, rng: rand.New(rand.NewPCG(seed, 7)), now: time.Unix(1e6, 0),
		leader: fakeLeader{producers: map[int64]int32{}}, requests: map[int][]*Attempt{}, items: map[*Item][]int64{},
		results: map[int64]error{}, hasFailures: true}
	for i := range m.percent {
		m.percent[i] = []int{0, 2, 5, 15}[m.rng.IntN(4)]
	}
	m.open()
	return m
}

func (m *model) newID() int64 { m.ids++; return 1<<62 | m.ids }

// open starts a process.
func (m *model) open() {
	m.q = NewQueue(metadata.PartitionID{Stream: "s"}, m.newID)
}

// submit submits a batch of 1 to 3 records.
func (m *model) submit() {
	n := 1 + m.rng.IntN(3)
	b := batch.NewBuilder(metadata.CodecNone)
	var numbers []int64
	for range n {
		m.submitted++
		numbers = append(numbers, m.submitted)
		if _, err := b.Append(&batch.Record{Value: binary.BigEndian.AppendUint64(nil, uint64(m.submitted))}); err != nil {
			m.t.Fatal(err)
		}
	}
	data, err := b.AppendTo(nil, batch.NoProducer)
	if err != nil {
		m.t.Fatal(err)
	}
	it := &Item{Data: data, Records: int32(n), Acks: metadata.AcksAll}
	it.Review = func(ingest.Wait, map[string]int64) ([]byte, int32, bool) {
		if !m.hasFailures || m.rng.IntN(20) > 0 {
			return nil, 0, false
		}
		for _, n := range numbers {
			m.results[n] = errWithdrawn
		}
		delete(m.items, it)
		return nil, 0, true
	}
	m.items[it] = numbers
	m.apply(m.q.Submit(m.now, it))
}

// apply checks effects and carries them out.
func (m *model) apply(e *Effects) {
	for _, it := range e.Completed {
		for _, n := range m.items[it] {
			if _, twice := m.results[n]; twice {
				m.t.Fatalf("record %d was completed twice", n)
			}
			m.results[n] = it.Err
			if it.Err == nil && !slices.Contains(m.leader.log, n) {
				m.t.Fatalf("record %d is acknowledged, but not at the leader", n)
			}
		}
		if it.Err != nil {
			m.rejected++
		}
		delete(m.items, it)
	}
	for _, a := range e.Send {
		a.Batch = slices.Clone(a.Batch) // so that later changes do not affect the request
		m.requests[m.leaderNo] = append(m.requests[m.leaderNo], a)
	}
	if len(m.requests[m.leaderNo]) > MaxInFlight {
		m.t.Fatalf("%d batches in flight, want at most %d", len(m.requests[m.leaderNo]), MaxInFlight)
	}
	if e.Check == nil {
		return
	}
	var err error
	if m.hasFailures && m.rng.IntN(4) == 0 {
		err = replica.ErrUnreachable
	}
	m.apply(m.q.Checked(m.now, map[string]int64{}, err))
}

// dropDelayed removes the delayed requests, which are the only ones with Done set.
func (m *model) dropDelayed() {
	for n, list := range m.requests {
		m.requests[n] = slices.DeleteFunc(list, func(a *Attempt) bool { return a.Done != nil })
	}
}

// Possible outcomes of a request, other than the leader's normal response.
const (
	responseLost   = iota // the leader accepted the batch
	leaderResigned        // the leader accepted the batch
	fewReplicas
	noLeader
	full
	delayed // the queue gets an error, but the request reaches the leader later
	outcomes
)

// randomOutcome returns a random outcome. The value outcomes stands for the leader's normal response.
func (m *model) randomOutcome() int {
	if m.hasFailures {
		draw := m.rng.IntN(100)
		for i, percent := range m.percent {
			if draw -= percent; draw < 0 {
				return i
			}
		}
	}
	return outcomes
}

// deliver delivers either a delayed request or the oldest request to the current or a previous leader.
func (m *model) deliver() {
	var numbers []int
	for n, list := range m.requests {
		if len(list) > 0 {
			numbers = append(numbers, n)
		}
	}
	if len(numbers) == 0 {
		return
	}
	slices.Sort(numbers)
	n := numbers[m.rng.IntN(len(numbers))]
	a := m.requests[n][0]
	m.requests[n] = m.requests[n][1:]
	if a.Done != nil { // a delayed request, for which the queue has already seen an error
		_ = m.leader.accept(a.Batch)
		return
	}
	switch outcome := m.randomOutcome(); {
	case outcome == responseLost:
		_ = m.leader.accept(a.Batch)
		m.responses = append(m.responses, response{a, replica.ErrUnreachable})
	case outcome == leaderResigned:
		_ = m.leader.accept(a.Batch)
		m.responses = append(m.responses, response{a, replica.ErrNotLeader})
	case outcome == fewReplicas:
		m.responses = append(m.responses, response{a, replica.ErrNotEnoughReplicas})
	case outcome == noLeader:
		m.responses = append(m.responses, response{a, replica.ErrNoLeader})
	case outcome == full: // the journal checks for space before it checks for duplicates
		m.responses = append(m.responses, response{a, replica.ErrFull})
	case outcome == delayed:
		m.responses = append(m.responses, response{a, replica.ErrUnreachable})
		late := &Attempt{Item: a.Item}
		late.Batch, late.Done = a.Batch, func(*replica.Append) {}
		m.requests[-1] = append(m.requests[-1], late)
	default:
		m.responses = append(m.responses, response{a, m.leader.accept(a.Batch)})
	}
}

// respond passes a randomly chosen response to the queue.
func (m *model) respond() {
	if len(m.responses) == 0 {
		return
	}
	i := m.rng.IntN(len(m.responses))
	x := m.responses[i]
	m.responses = slices.Delete(m.responses, i, i+1)
	m.apply(m.q.Responded(m.now, x.a, int64(len(m.leader.log)), x.err))
}

// forget makes the leader forget its producers, as it would after a long time without requests. It does
// nothing while a request is in flight or the leader has an unacknowledged batch; see the limitations in the
// package documentation.
func (m *model) forget() {
	for n, list := range m.requests {
		if n >= 0 && len(list) > 0 {
			return
		}
	}
	for _, numbers := range m.items {
		if slices.Contains(m.leader.log, numbers[0]) {
			return
		}
	}
	m.dropDelayed()
	clear(m.leader.producers)
}

// elect makes another gateway the leader.
func (m *model) elect() {
	m.leaderNo++
	m.apply(m.q.Changed(m.now, true))
}

// restart stops the process and starts a new one. Batches in memory are lost.
func (m *model) restart() {
	m.requests, m.responses = map[int][]*Attempt{}, nil
	m.counts = add(m.counts, m.q.Counts())
	for _, numbers := range m.items {
		for _, n := range numbers {
			m.results[n] = errRestart
		}
	}
	clear(m.items)
	m.open()
}

var (
	errRestart   = errors.New("the process has exited")
	errWithdrawn = errors.New("the sender has withdrawn it")
)

func add(a, b Counts) Counts {
	return Counts{Resent: a.Resent + b.Resent, Unproven: a.Unproven + b.Unproven}
}

// finish runs the model without failures until the queue is idle.
func (m *model) finish() {
	m.hasFailures = false
	for range 100_000 {
		m.deliver()
		m.respond()
		if m.q.Idle() {
			return
		}
		m.now = m.now.Add(10 * time.Millisecond)
		m.apply(m.q.Tick(m.now))
	}
	m.t.Fatalf("the queue is not idle after 1000 s without failures: %+v", m.q)
}

// check verifies that the leader's log has every acknowledged record, in order and without duplicates.
func (m *model) check() {
	m.t.Helper()
	for i := 1; i < len(m.leader.log); i++ {
		if m.leader.log[i] <= m.leader.log[i-1] {
			m.t.Fatalf("the leader has record %d after record %d", m.leader.log[i], m.leader.log[i-1])
		}
	}
	for n := int64(1); n <= m.submitted; n++ {
		err, responded := m.results[n]
		if !responded {
			m.t.Fatalf("no response for record %d", n)
		}
		if _, found := slices.BinarySearch(m.leader.log, n); err == nil && !found {
			m.t.Fatalf("record %d is acknowledged, but the leader does not have it", n)
		}
	}
}

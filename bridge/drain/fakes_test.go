package drain

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/drain/lease"
	"cistern/bridge/drain/pace"
	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// fakeLog is an in-memory Log. Most of its batches have ten records.
type fakeLog struct {
	codec   metadata.Codec
	stream  string // defaults to testPartition's stream
	mu      sync.Mutex
	watch   []chan struct{}
	batches [][]byte
	start   int64
	hw      int64
	epoch   int32
	fresh   bool   // records get the current time; otherwise they are old
	onRead  func() // called once, at the end of a Read, with mu held
}

var testPartition = metadata.PartitionID{Stream: "s", Partition: 0}

func newFakeLog(t *testing.T, first int64, batches int) *fakeLog {
	l := &fakeLog{start: first, hw: first}
	l.grow(t, batches)
	return l
}

var incompressible = func() []byte {
	b := make([]byte, 1<<20)
	rand.NewChaCha8([32]byte{}).Read(b)
	return b
}()

// grow appends batches of ten records and advances the high watermark past them.
func (l *fakeLog) grow(t *testing.T, batches int) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	for range batches {
		l.add(t, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1)
	}
	l.notify()
}

// append appends a batch of records with the given value sizes and advances the high watermark past it.
func (l *fakeLog) append(t *testing.T, sizes ...int) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.add(t, sizes...)
	l.notify()
}

// add is like append, but does not notify watchers. The caller holds l.mu.
func (l *fakeLog) add(t *testing.T, sizes ...int) {
	t.Helper()
	at := int64(0)
	if l.fresh {
		at = time.Now().UnixMilli()
	}
	b := batch.NewBuilder(l.codec)
	for _, size := range sizes {
		if _, err := b.Append(&batch.Record{Timestamp: at, Value: incompressible[:size]}); err != nil {
			t.Fatal(err)
		}
	}
	one, err := b.AppendTo(nil, batch.NoProducer)
	if err != nil {
		t.Fatal(err)
	}
	batch.Stamp(one, l.hw, l.epoch)
	l.batches = append(l.batches, one)
	l.hw += int64(len(sizes))
}

// notify signals all watchers. The caller holds l.mu.
func (l *fakeLog) notify() {
	for _, w := range l.watch {
		chans.Wake(w)
	}
}

func (l *fakeLog) setHighWatermark(hw int64) { l.mu.Lock(); defer l.mu.Unlock(); l.hw = hw; l.notify() }

func (l *fakeLog) Partition() metadata.PartitionID {
	return metadata.PartitionID{Stream: cmp.Or(l.stream, testPartition.Stream), Partition: testPartition.Partition}
}

func (l *fakeLog) StartOffset() int64   { l.mu.Lock(); defer l.mu.Unlock(); return l.start }
func (l *fakeLog) HighWatermark() int64 { l.mu.Lock(); defer l.mu.Unlock(); return l.hw }
func (l *fakeLog) EndOffset() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.batches) == 0 {
		return l.start
	}
	h, _ := batch.ParseHeader(l.batches[len(l.batches)-1])
	return h.NextOffset()
}
func (l *fakeLog) Watch() (<-chan struct{}, func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := make(chan struct{}, 1)
	l.watch = append(l.watch, w)
	return w, func() {}
}
func (l *fakeLog) Read(offset int64, buf []byte, _ int) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range l.batches {
		if h, _ := batch.ParseHeader(b); h.NextOffset() > offset && h.NextOffset() <= l.hw {
			buf = append(buf, b...)
		}
	}
	if l.onRead != nil {
		l.onRead()
		l.onRead = nil
	}
	return buf, nil
}

// fakeState is a State that counts its writes.
type fakeState struct {
	values      map[string][]byte
	puts, syncs int

	mu  sync.Mutex
	err error // returned by PutSync
}

// newFakeState returns a state that holds stored, which may be nil, as testPartition's checkpoint.
func newFakeState(stored []byte) *fakeState {
	return &fakeState{values: map[string][]byte{StateKey(testPartition): stored}}
}

func (f *fakeState) setError(err error) { f.mu.Lock(); defer f.mu.Unlock(); f.err = err }

func (f *fakeState) Get(key string) []byte { f.mu.Lock(); defer f.mu.Unlock(); return f.values[key] }
func (f *fakeState) Put(key string, v []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.values[key] = v
	f.puts++
}
func (f *fakeState) PutSync(key string, v []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return f.err
	}
	f.values[key] = v
	f.syncs++
	return nil
}

func (f *fakeState) checkpoint(t *testing.T) checkpoint {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	r, err := decodeCheckpoint(f.values[StateKey(testPartition)])
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// cursor returns the stored cursor of the live flow.
func (f *fakeState) cursor(t *testing.T) Cursor { t.Helper(); return f.checkpoint(t).Live.Cursor }

// noDLQ is a DLQ for tests that expect no rejected records.
type noDLQ struct{}

func (noDLQ) Add(DeadLetter) error { return errors.New("this test expects no dead letters") }

// fakeSink is a Sink whose responses are controlled by the test.
type fakeSink struct {
	sent      []*sentBatch
	opened    []OpenOptions
	traits    Traits
	producers []int64 // in order of first use
	ownIDs    bool    // batches carry the real producer ID rather than its 1-based index in producers

	mu     sync.Mutex
	fail   error           // returned by Open
	at     int64           // the position that the next Open finds; 0 means the cursor's
	listed []ProducerState // producers listed with that position, until a batch is sent
	ups    int64           // number of times the uplink has come up
	lost   byte            // number of times the upstream has lost all records

	cluster string        // suffix of the cluster ID
	isBack  chan struct{} // if it is not nil, Open waits until it is closed
}

// replaceCluster takes the uplink down until the returned function is called. It then leads to another cluster.
func (s *fakeSink) replaceCluster() (restore func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cluster += "'"
	s.isBack = make(chan struct{})
	return func() { close(s.isBack) }
}

// loseAll makes the upstream lose all records.
func (s *fakeSink) loseAll() { s.mu.Lock(); defer s.mu.Unlock(); s.lost++ }

// reconnect simulates a short outage of the uplink.
func (s *fakeSink) reconnect() { s.mu.Lock(); defer s.mu.Unlock(); s.ups = max(1, s.ups) + 1 }

// setPosition sets the position that the next Open finds.
func (s *fakeSink) setPosition(at int64) { s.mu.Lock(); defer s.mu.Unlock(); s.at = at }

func (s *fakeSink) setError(err error) { s.mu.Lock(); defer s.mu.Unlock(); s.fail = err }

// sentBatch is a batch that was sent through a fakeSender.
type sentBatch struct {
	sequence int32
	base     int64
	next     int64
	done     func(int64, error)
	flow     Flow
	id       int64
	b        []byte
}

// fakeSender is a sender of a fakeSink.
type fakeSender struct {
	*fakeSink
	flow Flow
	id   int64
}

func (s *fakeSink) Run(ctx context.Context) error { <-ctx.Done(); return nil }
func (s *fakeSink) Uplink() status.Uplink {
	s.mu.Lock()
	defer s.mu.Unlock()
	return status.Uplink{State: status.UplinkUp, Ups: s.ups}
}
func (s *fakeSink) RetryNow()      {}
func (s *fakeSink) Target() string { return "t/0" }

// Traits prefers one-byte batches unless the test sets another size. That way no stored batches are merged,
// and a few of them are enough to fill the window.
func (s *fakeSink) Traits() Traits {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.traits
	t.PreferredBytes = cmp.Or(t.PreferredBytes, 1)
	return t
}

// setTraits changes the senders' traits.
func (s *fakeSink) setTraits(t Traits) { s.mu.Lock(); defer s.mu.Unlock(); s.traits = t }
func (s *fakeSink) Close()             {}
func (s *fakeSink) Open(ctx context.Context, _ metadata.PartitionID, c *Cursor, opts OpenOptions) (Sender, error) {
	s.mu.Lock()
	isBack := s.isBack
	s.mu.Unlock()
	if isBack != nil {
		if err := chans.Await(ctx, isBack); err != nil {
			return nil, err
		}
	}
	s.mu.Lock()
	s.opened = append(s.opened, opts)
	err := s.fail
	up := Upstream{Target: Target{Cluster: "c" + s.cluster, Topic: "t", TopicID: [16]byte{1, s.lost}}}
	if next := *c; err == nil && s.at > 0 {
		if !next.IsOpened() {
			next.Begin(time.Now(), up.Target, 0)
		} else if next.Target.Cluster != up.Target.Cluster {
			next.MoveTo(time.Now(), up.Target, 0)
		}
		s.listed, s.at = []ProducerState{{ID: next.Producer, LastSequence: next.Sequence(s.at - 1)}}, 0
	}
	up.Reader = fakeReader{s.listed}
	s.mu.Unlock()
	if err == nil {
		err = opts.Locate(ctx, up)
	}
	if err != nil {
		return nil, err
	}
	return &fakeSender{s, opts.Flow, s.idOf(c.Producer)}, nil
}

// idOf returns the ID that a producer's batches carry.
func (s *fakeSink) idOf(producer int64) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ownIDs {
		return producer
	}
	if !slices.Contains(s.producers, producer) {
		s.producers = append(s.producers, producer)
	}
	return int64(slices.Index(s.producers, producer)) + 1
}

// fakeReader is a fakeSink's Reader. Its partition looks empty and all acknowledgments have offset 0, so it
// never indicates data loss.
type fakeReader struct{ listed []ProducerState }

func (r fakeReader) Producers(context.Context) ([]ProducerState, error)  { return r.listed, nil }
func (r fakeReader) Bounds(context.Context) (Bounds, error)              { return Bounds{}, nil }
func (r fakeReader) OffsetForTime(context.Context, int64) (int64, error) { return 0, nil }
func (r fakeReader) Headers(context.Context, int64, int) ([]batch.Header, int, error) {
	return nil, 0, ErrUnavailable
}
func (r fakeReader) Record(context.Context, int64) (batch.Record, error) {
	return batch.Record{}, ErrUnavailable
}
func (r fakeReader) Lease(context.Context, int64) (lease.Entry, error) { return lease.None, nil }
func (r fakeReader) NewProducer(context.Context) (int64, int16, error) {
	return rand.Int64N(1 << 40), 0, nil
}

func (s *fakeSender) Send(b []byte, h *batch.Header, sequence int32, done func(int64, error)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.listed = nil
	atZero := func(offset int64, err error) { done(min(offset, 0), err) } // see fakeReader
	s.sent = append(s.sent, &sentBatch{sequence, h.BaseOffset, h.NextOffset(), atZero, s.flow, s.id, b})
}

// take returns the batches that were sent since the last call.
func (s *fakeSink) take() []*sentBatch {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	sent := s.sent
	s.sent = nil
	return sent
}

// filterFlow returns the batches of one flow.
func filterFlow(flow Flow, sent []*sentBatch) (own []*sentBatch) {
	for _, s := range sent {
		if s.flow == flow {
			own = append(own, s)
		}
	}
	return own
}

// testDrain is a running drainer with a fake log, state and sink.
type testDrain struct {
	*Drainer
	log   *fakeLog
	state *fakeState
	sink  *fakeSink
	stop  func()
}

func startDrain(t *testing.T, log *fakeLog, state *fakeState) *testDrain {
	t.Helper()
	return startDrainWith(t, log, state, ProducerSession{}, Config{})
}

// startDrainWith is like startDrain, but takes a producer session and a config.
func startDrainWith(t *testing.T, log *fakeLog, state *fakeState, session ProducerSession, c Config) *testDrain {
	t.Helper()
	b := startDrainOf(t, log, cmp.Or(state, newFakeState(nil)), session, c)
	b.log = log
	return b
}

func startDrainOf(t *testing.T, log Log, state *fakeState, session ProducerSession, c Config) *testDrain {
	t.Helper()
	sink, ok := c.Sink.(*fakeSink)
	if !ok {
		sink = &fakeSink{}
	}
	c.Sink, c.State, c.Logger = sink, state, slog.New(slog.DiscardHandler)
	if c.DLQ == nil {
		c.DLQ = noDLQ{}
	}
	d := New(c)
	if err := d.Add(log, session); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); d.Run(ctx) }()
	stop := func() { cancel(); <-done }
	t.Cleanup(stop)
	return &testDrain{d, nil, state, sink, stop}
}

// respond acknowledges batches.
func (td *testDrain) respond(sent []*sentBatch) {
	for _, s := range sent {
		s.done(s.next, nil)
	}
}

// bases returns the base offsets of batches.
func bases(sent []*sentBatch) (all []int64) {
	for _, s := range sent {
		all = append(all, s.base)
	}
	return all
}

func wantBases(t *testing.T, when string, sent []*sentBatch, want ...int64) {
	t.Helper()
	if got := bases(sent); !slices.Equal(got, want) {
		t.Fatalf("%s: batches %v were sent, want %v", when, got, want)
	}
}

// respondAll acknowledges batches until no more are sent, and returns them.
func (td *testDrain) respondAll() (all []*sentBatch) {
	for sent := td.sink.take(); len(sent) > 0; sent = td.sink.take() {
		all = append(all, sent...)
		td.respond(sent)
	}
	return all
}

// fail responds to batches with an error.
func fail(sent []*sentBatch, err error) {
	for _, s := range sent {
		s.done(-1, err)
	}
}

// runInBubble runs a subtest in virtual time.
func runInBubble(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

// nightLimiter returns a limiter that opens after two hours of virtual time, along with its clock.
func nightLimiter(t *testing.T) (*pace.Limiter, func() time.Time) {
	window, err := pace.ParseWindow("02:00-05:00")
	if err != nil {
		t.Fatal(err)
	}
	now := func() time.Time { return time.Now().UTC().AddDate(30, 0, 0) }
	l := pace.New(pace.Config{Schedule: []pace.Window{window}, Now: now, Uplink: func() (time.Time, bool) { return time.Now(), true }})
	t.Cleanup(l.Close)
	return l, now
}

func (l *fakeLog) EndOffsetForEpoch(epoch int32) (int32, int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	found, end := int32(-1), int64(-1)
	for _, b := range l.batches {
		if h, _ := batch.ParseHeader(b); h.LeaderEpoch <= epoch {
			found, end = h.LeaderEpoch, h.NextOffset()
		}
	}
	return found, end
}

// The segstore types must implement the interfaces.
var (
	_ Log   = (*segstore.Log)(nil)
	_ State = (*segstore.State)(nil)
)

//go:build e2e && verify

package kafka

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/sinktest"
	bridge "cistern/bridge/kafka"
	"cistern/bridge/status"
	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/fakekafka"
	"cistern/gossip/base/await"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// backlog is an in-memory partition log with valid batches.
type backlog struct {
	id    metadata.PartitionID
	epoch int32 // of the next batches, and of the next drainer

	mu       sync.Mutex
	batches  [][]byte
	start    int64
	end      int64
	watchers chans.Watchers
}

// newBacklog returns an empty log whose first offset is start.
func newBacklog(stream string, start int64) *backlog {
	return &backlog{id: metadata.PartitionID{Stream: stream}, epoch: 3, start: start, end: start}
}

func (bl *backlog) Partition() metadata.PartitionID { return bl.id }

func (bl *backlog) StartOffset() int64 { bl.mu.Lock(); defer bl.mu.Unlock(); return bl.start }

func (bl *backlog) HighWatermark() int64 { bl.mu.Lock(); defer bl.mu.Unlock(); return bl.end }

func (bl *backlog) EndOffset() int64 { return bl.HighWatermark() }

func (bl *backlog) EndOffsetForEpoch(epoch int32) (int32, int64) {
	return min(epoch, 0), bl.EndOffset()
}

func (bl *backlog) Watch() (<-chan struct{}, func()) { return bl.watchers.Watch() }

func (bl *backlog) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	bl.mu.Lock()
	defer bl.mu.Unlock()
	if offset < bl.start || offset > bl.end {
		return buf, segstore.ErrOffsetOutOfRange
	}
	taken := 0
	for _, b := range bl.batches {
		h, _ := batch.ParseHeader(b)
		if h.NextOffset() <= offset {
			continue
		}
		if taken > 0 && taken+len(b) > maxSize {
			break
		}
		buf, taken = append(buf, b...), taken+len(b)
	}
	return buf, nil
}

// fill appends batches with count records each.
func (bl *backlog) fill(t *testing.T, batches, count int) {
	t.Helper()
	bl.fillAged(t, batches, count, 0)
}

// fillAged appends batches with records of this age.
func (bl *backlog) fillAged(t *testing.T, batches, count int, age time.Duration) {
	t.Helper()
	bl.mu.Lock()
	defer bl.mu.Unlock()
	for range batches {
		builder := batch.NewBuilder(metadata.CodecZstd)
		for i := range count {
			_, err := builder.Append(&batch.Record{Timestamp: time.Now().Add(-age).UnixMilli(), Value: value(bl.end + int64(i))})
			must(t, err)
		}
		b, err := builder.AppendTo(nil, batch.NoProducer)
		must(t, err)
		batch.Stamp(b, bl.end, bl.epoch)
		bl.batches, bl.end = append(bl.batches, b), bl.end+int64(count)
	}
	bl.watchers.Wake()
}

// value returns the value of the record at an offset.
func value(offset int64) []byte {
	return fmt.Appendf(nil, `{"offset":%d,"pad":"aaaaaaaaaaaaaaaa"}`, offset)
}

// drainer drains a backlog to a broker.
type drainer struct {
	t     *testing.T
	d     *drain.Drainer
	log   *backlog
	state *state
	logs  *await.Buffer // log lines of the drain
	stop  func()
}

// dlq fails the test if a record is dead-lettered.
type dlq struct{ t *testing.T }

func (d dlq) Add(p drain.DeadLetter) error {
	d.t.Errorf("dead-lettered: %+v", p)
	return nil
}

var startedDrainers atomic.Int64

// drainTo starts draining log to b from the saved state st. It merges only a few stored batches at a time, so
// that faults hit many requests, and splits them at different points than earlier drainers did.
func drainTo(t *testing.T, b *apachekafka.Broker, log *backlog, st *state, change func(*kafkasink.Config)) *drainer {
	t.Helper()
	logs := &await.Buffer{}
	logger := slog.New(slog.NewTextHandler(logs, nil))
	c := kafkasink.Config{Client: bridge.Config{Brokers: []string{b.Addr()}, ClientID: "cistern-test"}, Logger: logger}
	if change != nil {
		change(&c)
	}
	sink, err := kafkasink.New(c)
	must(t, err)
	batchBytes := 300 + 170*int(startedDrainers.Add(1)%5)
	d := drain.New(drain.Config{Sink: sinktest.Preferring(sink, batchBytes), AddsIDs: true, State: st, DLQ: dlq{t}, Logger: logger, Now: c.Now,
		OnPossibleDuplicates: func(u status.InDoubtRange) {
			logger.Warn(reportLine, "range", u)
			if err := drain.AddPossibleDuplicates(st, u); err != nil {
				t.Error(err)
			}
		}})
	must(t, d.Add(log, drain.ProducerSession{Epoch: log.epoch}))
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); d.Run(ctx) }()
	g := &drainer{t: t, d: d, log: log, state: st, logs: logs}
	g.stop = func() { cancel(); <-done }
	t.Cleanup(func() {
		g.stop()
		if t.Failed() {
			t.Logf("log of the drain:\n%s", logs)
		}
	})
	return g
}

// reportLine is logged for each report of possible duplicates.
const reportLine = "possible duplicates"

func (d *drainer) expectNoReport() {
	d.t.Helper()
	if strings.Contains(d.logs.String(), reportLine) {
		d.t.Error("the drain has reported possible duplicates, want none")
	}
}

// awaitCursor waits until wanted returns true for the drain's cursor, and returns the cursor.
func (d *drainer) awaitCursor(wanted func(cursor int64) bool) int64 {
	d.t.Helper()
	var s drain.Status
	if !await.Until(func() bool { s = d.d.Status(); return wanted(s.Partitions[0].Cursor) }) {
		d.t.Fatalf("the drain makes no progress; status %+v", s)
	}
	return s.Partitions[0].Cursor
}

// awaitDrained waits until the whole backlog is drained. That may take any time, as long as the cursor moves.
func (d *drainer) awaitDrained() {
	d.t.Helper()
	for at, end := int64(-1), d.log.HighWatermark(); at != end; {
		at = d.awaitCursor(func(cursor int64) bool { return cursor > at })
	}
}

// checkReceived checks that the broker has the log's records from the given offset on, exactly once and in
// order.
func checkReceived(t *testing.T, b *apachekafka.Broker, log *backlog, from int64) {
	t.Helper()
	got, want := received(t, b, log), sent(log, from)
	if !slices.Equal(got, want) {
		distinct := len(slices.Compact(slices.Sorted(slices.Values(got))))
		t.Errorf("%s: got %d records, %d of them different, want %d in order", log.id, len(got), distinct, len(want))
	}
}

// received returns the values of all records at the broker.
func received(t *testing.T, b *apachekafka.Broker, log *backlog) (values []string) {
	t.Helper()
	must(t, fakekafka.NewReader(b.Addr()).Each(await.Context(t), log.id.Stream, func(r fakekafka.Record) {
		values = append(values, string(r.Value))
	}))
	return values
}

// sent returns the values of the log's records from an offset on.
func sent(log *backlog, from int64) (values []string) {
	for o := from; o < log.HighWatermark(); o++ {
		values = append(values, string(value(o)))
	}
	return values
}

// sharedBroker returns a broker for all tests that neither kill nor configure it. The first call starts it.
func sharedBroker(t *testing.T) *apachekafka.Broker {
	t.Helper()
	b, err := startSharedBroker()
	must(t, err)
	return b
}

var startSharedBroker = sync.OnceValues(func() (_ *apachekafka.Broker, err error) {
	ctx := context.Background() // the broker outlives the test that starts it
	if startedBroker, err = apachekafka.NewBroker(ctx, libs, apachekafka.Options{Dir: sharedDir, Properties: apachekafka.LongSessions}); err != nil {
		return nil, err
	}
	return startedBroker, startedBroker.Start(ctx)
})

// topics is the number of topics so far.
var topics atomic.Int64

// admin returns an admin client for a broker.
func admin(t *testing.T, b *apachekafka.Broker) *kadm.Client {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(b.Addr()), kgo.MetadataMinAge(20*time.Millisecond))
	must(t, err)
	t.Cleanup(client.Close)
	return kadm.NewClient(client)
}

// newTopic creates a topic with one partition and a unique name. Each setting has the form "name=value".
func newTopic(t *testing.T, b *apachekafka.Broker, prefix string, settings ...string) string {
	t.Helper()
	config := map[string]*string{}
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		config[key] = &value
	}
	name := fmt.Sprintf("%s-%d", prefix, topics.Add(1))
	_, err := admin(t, b).CreateTopic(await.Context(t), 1, 1, config, name)
	must(t, err)
	return name
}

// state is an in-memory drain.State. It also tracks the values that would survive a crash.
type state struct {
	mu      sync.Mutex
	durable map[string][]byte // last value of each PutSync
	latest  map[string][]byte
}

func newState() *state { return &state{durable: map[string][]byte{}, latest: map[string][]byte{}} }

func (s *state) Get(key string) []byte { s.mu.Lock(); defer s.mu.Unlock(); return s.latest[key] }

func (s *state) Put(key string, value []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.latest[key] = value
}

func (s *state) PutSync(key string, value []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.latest[key], s.durable[key] = value, value
	return nil
}

// afterCrash returns the state that a crash would leave now.
func (s *state) afterCrash() *state {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &state{durable: maps.Clone(s.durable), latest: maps.Clone(s.durable)}
}

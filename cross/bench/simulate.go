package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"runtime/metrics"
	"sync/atomic"
	"syscall"
	"time"

	"cistern/agent/config"
	"cistern/agent/host/process"
	"cistern/agent/part"
	"cistern/agent/site"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/cross/internal/dataset"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
)

// readingsPartition has all readings of a gateway with default settings.
var readingsPartition = metadata.PartitionID{Stream: metadata.DefaultStream}

// schedule is a long series of readings. It can be generated again for a comparison, so nobody has to keep it in memory.
type schedule struct {
	DataFile string // as for dataset.Load
	Copies   int    // as for dataset.Set.Multiply
	Readings int
	Start    time.Time
	Interval time.Duration // mean time between two readings
}

// timeOf returns when reading i reaches the gateway, in ms since 1970. The gaps vary, since even ones would compress too well.
func (s *schedule) timeOf(i int) int64 {
	mixed := uint64(i) * 0x9e3779b97f4a7c15
	mixed = (mixed ^ mixed>>31) * 0xbf58476d1ce4e5b9
	jitter := time.Duration((mixed >> 16) % uint64(s.Interval))
	return s.Start.Add(time.Duration(i)*s.Interval + jitter).UnixMilli()
}

// series returns the readings of a data set in their order, each with the next number of its topic.
type series struct {
	data  *dataset.Set
	taken int
	seq   map[string]int64
}

func newSeries(data *dataset.Set) *series { return &series{data: data, seq: map[string]int64{}} }

func (s *series) next() (topic string, payload []byte) {
	reading, seq := s.advance()
	return reading.Topic(), reading.Payload(seq)
}

func (s *series) advance() (_ dataset.Reading, seq int64) {
	reading := s.data.At(s.taken)
	topic := reading.Topic()
	s.taken++
	s.seq[topic]++
	return reading, s.seq[topic]
}

// simulation stores weeks of readings in minutes. A child process runs the write path of a stopped gateway, from the
// MQTT record mapper through ingest, forward and replica to the store with its background work. The store's clocks
// follow the schedule, and its directory is in RAM, where a sync costs nothing.
type simulation struct {
	schedule
	ConfigFile string
	Dir        string        // the data directory
	PerCommit  int           // readings
	Window     time.Duration // the commit window that these readings stand for
	UntilFull  bool          // a full disk ends the simulation, and is no error
}

type simulationResult struct {
	Readings int64 // acknowledged
	Commits  int64
	Seconds  float64        // real time
	Memory   []memorySample // after each tenth of the readings
}

type memorySample struct{ RSS, LiveHeap int64 }

func (s *simulation) resultFile() string {
	return filepath.Join(filepath.Dir(s.Dir), "simulation.json")
}

// run returns when the child has stored all readings and was killed with SIGKILL.
func (s simulation) run(ctx context.Context) (r simulationResult, err error) {
	_, childErr := inChild[simulation, string](ctx, "simulate", s)
	text, err := os.ReadFile(s.resultFile())
	if err != nil {
		return r, cmp.Or(childErr, err)
	}
	return r, json.Unmarshal(text, &r)
}

// simulate is the child's task. It kills its own process unless it fails.
func simulate(s simulation) (string, error) {
	runtime.GOMAXPROCS(1) // the steps of a commit take turns anyway, and waking another thread for each is slow
	ctx, fail := context.WithCancelCause(context.Background())
	defer fail(nil)
	w, err := openWritePath(ctx, &s, fail)
	if err != nil {
		return "", err
	}
	began := time.Now()
	w.appendCommit()
	var r simulationResult
	for tenth := int64(1); tenth <= 10 && err == nil; tenth++ {
		err = w.awaitAcked(int64(s.Readings) * tenth / 10)
		r.Memory = append(r.Memory, sampleMemory())
	}
	if isEnd := s.UntilFull && errors.Is(err, ingest.ErrFull); err != nil && !isEnd {
		return "", err
	}
	r.Readings, r.Commits, r.Seconds = w.acked.Load(), w.store.Stats().Commits, time.Since(began).Seconds()
	text, err := json.Marshal(r)
	if err := errors.Join(err, os.WriteFile(s.resultFile(), text, 0o644)); err != nil {
		return "", err
	}
	return "", syscall.Kill(os.Getpid(), syscall.SIGKILL)
}

func sampleMemory() memorySample {
	usage, _ := rig.UsageOf(os.Getpid()) // can't fail for a running process
	runtime.GC()
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	return memorySample{usage.RSS, int64(live[0].Value.Uint64())}
}

// writePath has the parts of a gateway that a reading passes. It is the ingest.Journal and the ingest.Completion of its
// own records, which lets it decide which readings share a commit.
type writePath struct {
	ingest.Journal // the site's forwarder

	*simulation
	ctx    context.Context
	fail   context.CancelCauseFunc
	store  *segstore.Store
	ingest *ingest.Accumulator

	now       atomic.Int64 // simulated, in ms since 1970
	acked     atomic.Int64
	committed chan struct{}

	// Only appendCommit uses these, from one goroutine at a time.
	series *series
	mapper record.Mapper
	site   []byte
}

func openWritePath(ctx context.Context, s *simulation, fail context.CancelCauseFunc) (*writePath, error) {
	data, err := dataset.Load(s.DataFile)
	if err != nil {
		return nil, err
	}
	c, err := config.Load(s.ConfigFile, "")
	if err != nil {
		return nil, err
	}
	c.Gateway.Data = s.Dir
	process.LimitMemory(c.Internal.MemoryLimit)
	w := &writePath{simulation: s, ctx: ctx, fail: fail, series: newSeries(data.Multiply(s.Copies)), site: []byte(c.Gateway.Site), committed: make(chan struct{}, 1)}
	w.now.Store(s.Start.UnixMilli())

	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	w.store, err = segstore.Open(segstore.Config{Dir: s.Dir, MaxBytes: c.Storage.MaxBytes, Logger: log, Clock: segstore.Clock{
		Wall:  func() time.Time { return time.UnixMilli(w.now.Load()) },
		Mono:  func() time.Duration { return time.UnixMilli(w.now.Load()).Sub(s.Start) },
		Sleep: func(time.Duration) {},
	}})
	if err != nil {
		return nil, err
	}
	member, err := site.Open(site.Config{
		// The drain and the tables don't run, so the site has nothing to tell or ask them.
		Dir: site.Dir{Config: &c, Store: w.store, Logger: log,
			SaveTables: func() error { return nil }, SaveCursors: func(_, _ *metadata.Image) error { return nil }},
		OnChange: func(_, _ *metadata.Image) {}, OnEvacuated: func() {}, Drain: func() site.DrainState { return site.DrainState{} },
		Revision: func() int64 { return 0 }, Changing: func() bool { return false },
		Started: time.Now(), ProposeTimeout: hangTimeout,
	})
	if err != nil {
		return nil, err
	}
	start := func(id part.ID, run func(context.Context) error) {
		go func() { fail(fmt.Errorf("%s has ended: %v", id, run(ctx))) }()
	}
	start(part.Journal, w.store.Run)
	member.Start(start)
	w.Journal = member.Forward
	w.ingest = ingest.New(ingest.Config{Journal: w, Logger: log})
	err = poll(ctx, hangTimeout, func() bool {
		_, leads := member.Replicas.Leads(readingsPartition)
		return leads
	})
	return w, cmp.Or(context.Cause(ctx), err)
}

// appendCommit appends the readings of the next commit, if there are any.
func (w *writePath) appendCommit() {
	n := min(w.PerCommit, w.Readings-w.series.taken)
	if w.series.taken == 0 {
		n = 1 // ingest may submit the first reading, and call this again, before a second one is appended
	}
	for range n {
		i := w.series.taken
		topic, payload := w.series.next()
		w.now.Store(w.timeOf(i))
		publish := packet.Publish{QoS: 1, Topic: []byte(topic), Payload: payload}
		record := w.mapper.ToRecord(&publish, &record.Options{Key: publish.Topic, Topic: topic, Site: w.site}, time.UnixMilli(w.timeOf(i)))
		if err := w.ingest.Append(w.ctx, readingsPartition, record, w, uint64(i)); err != nil {
			w.fail(fmt.Errorf("reading %d: %w", i, err))
			return
		}
	}
}

// Stream implements ingest.Journal. Any batch counts as full, so that no commit waits in real time for more readings.
func (w *writePath) Stream(name string) (metadata.StreamConfig, bool) {
	c, ok := w.Journal.Stream(name)
	c.CommitWindow, c.CommitBytes = w.Window, 1
	return c, ok
}

// Submit implements ingest.Journal. ingest makes no batch before it returns, so the next one has exactly the readings that it appends.
func (w *writePath) Submit(batches []*ingest.Batch) {
	w.Journal.Submit(batches)
	<-w.committed
	w.appendCommit()
}

// Complete implements ingest.Completion.
func (w *writePath) Complete(i uint64, _ int64, err error) bool {
	if err != nil {
		w.fail(fmt.Errorf("reading %d: %w", i, err))
	} else {
		w.acked.Add(1)
	}
	return true
}

// Flush implements ingest.Completion.
func (w *writePath) Flush() { retry.Wake(w.committed) }

// awaitAcked waits until n readings are acknowledged. It fails if none is for hangTimeout.
func (w *writePath) awaitAcked(n int64) error {
	for acked := w.acked.Load(); acked < n; acked = w.acked.Load() {
		if err := poll(w.ctx, hangTimeout, func() bool { return w.acked.Load() > acked }); err != nil {
			return fmt.Errorf("after %d readings: %w", acked, cmp.Or(context.Cause(w.ctx), err))
		}
	}
	return context.Cause(w.ctx)
}

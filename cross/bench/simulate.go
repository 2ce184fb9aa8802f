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
	"cistern/agent/config/siteconfig"
	"cistern/agent/datadir"
	"cistern/agent/health/warn"
	"cistern/agent/host/process"
	"cistern/agent/part"
	"cistern/agent/site"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/cross/internal/dataset"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
)

// readingsPartition is the partition in which a gateway with default settings stores all readings.
var readingsPartition = metadata.PartitionID{Stream: metadata.DefaultStream}

// schedule describes a long series of readings. The series can be regenerated for verification, so it never
// has to be held in memory.
type schedule struct {
	DataFile string // passed to dataset.Load
	Copies   int    // passed to dataset.Set.Multiply
	Readings int
	Start    time.Time
	Interval time.Duration // mean time between two readings
}

// timeOf returns the time at which reading i reaches the gateway, in Unix milliseconds. It adds jitter
// because evenly spaced timestamps would compress unrealistically well.
func (s *schedule) timeOf(i int) int64 {
	mixed := uint64(i) * 0x9e3779b97f4a7c15
	mixed = (mixed ^ mixed>>31) * 0xbf58476d1ce4e5b9
	jitter := time.Duration((mixed >> 16) % uint64(s.Interval))
	return s.Start.Add(time.Duration(i)*s.Interval + jitter).UnixMilli()
}

// series iterates over the readings of a data set in order, and numbers them per topic.
type series struct {
	data  *dataset.Set
	index int
	seq   map[string]int64
}

func newSeries(data *dataset.Set) *series { return &series{data: data, seq: map[string]int64{}} }

func (s *series) next() (topic string, payload []byte) {
	reading, seq := s.advance()
	return reading.Topic(), reading.Payload(seq)
}

func (s *series) advance() (_ dataset.Reading, seq int64) {
	reading := s.data.At(s.index)
	topic := reading.Topic()
	s.index++
	s.seq[topic]++
	return reading, s.seq[topic]
}

// simulation stores weeks' worth of readings in minutes. A child process runs the write path of a stopped
// gateway: the MQTT record mapper, ingest, forward, replica, and the store with its background work. The
// store's clocks follow the schedule, and its directory is in RAM, where a sync is free.
type simulation struct {
	schedule
	ConfigFile string
	Dir        string        // the data directory
	PerCommit  int           // readings per commit
	Window     time.Duration // the commit window that PerCommit models
	UntilFull  bool          // treat a full disk as the end of the simulation, not as an error
}

type simulationResult struct {
	Readings int64 // number of acknowledged readings
	Commits  int64
	Seconds  float64        // elapsed real time
	Memory   []memorySample // sampled after each tenth of the readings
}

type memorySample struct{ RSS, LiveHeap int64 }

func (s *simulation) resultFile() string {
	return filepath.Join(filepath.Dir(s.Dir), "simulation.json")
}

// run runs the simulation in a child process, and returns once the child has stored all readings and been
// killed with SIGKILL.
func (s simulation) run(ctx context.Context) (r simulationResult, err error) {
	_, childErr := runInChild[simulation, string](ctx, "simulate", s)
	text, err := os.ReadFile(s.resultFile())
	if err != nil {
		return r, cmp.Or(childErr, err)
	}
	return r, json.Unmarshal(text, &r)
}

// simulate runs in the child process. On success it kills its own process.
func simulate(s simulation) (string, error) {
	runtime.GOMAXPROCS(1) // the steps of a commit are sequential anyway, and waking another thread for each is slow
	ctx, fail := context.WithCancelCause(context.Background())
	defer fail(nil)
	w, err := openWritePath(ctx, &s, fail)
	if err != nil {
		return "", err
	}
	start := time.Now()
	w.appendCommit()
	var r simulationResult
	for tenth := int64(1); tenth <= 10 && err == nil; tenth++ {
		err = w.awaitAcked(int64(s.Readings) * tenth / 10)
		r.Memory = append(r.Memory, sampleMemory())
	}
	if finished := s.UntilFull && errors.Is(err, ingest.ErrFull); err != nil && !finished {
		return "", err
	}
	r.Readings = w.acked.Load()
	r.Commits = w.store.Stats().Commits
	r.Seconds = time.Since(start).Seconds()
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

// writePath holds the gateway components that a reading passes through. It acts as both the ingest.Journal
// and the ingest.Completion for its own records, which lets it control which readings share a commit.
type writePath struct {
	ingest.Journal // the site's forwarder

	*simulation
	ctx    context.Context
	fail   context.CancelCauseFunc
	store  *segstore.Store
	ingest *ingest.Accumulator

	now       atomic.Int64 // simulated time in Unix milliseconds
	acked     atomic.Int64
	committed chan struct{}

	// These fields are used only by appendCommit, from one goroutine at a time.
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
	process.LimitMemory()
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
		Dir:        *datadir.ForSite(&c, w.store, log),
		Live:       func() *config.Config { return &c },
		SiteConfig: new(siteconfig.Dir),
		DiskQuota:  noQuota{},
		Health:     new(warn.Health),
	})
	if err != nil {
		return nil, err
	}
	start := func(id part.ID, run func(context.Context) error) {
		go func() { fail(fmt.Errorf("%s stopped: %v", id, run(ctx))) }()
	}
	start(part.Journal, w.store.Run)
	member.Start(start, noUplink{})
	w.Journal = member.Forward
	// Every batch counts as full, so that no commit waits in real time for more readings.
	w.ingest = ingest.New(ingest.Config{Journal: w, CommitBytes: 1, Logger: log})
	err = poll(ctx, hangTimeout, func() bool {
		_, leads := member.Replicas.Leads(readingsPartition)
		return leads
	})
	return w, cmp.Or(context.Cause(ctx), err)
}

// noUplink implements site.Uplink.
type noUplink struct{}

func (noUplink) UplinkState() string        { return status.UplinkNone }
func (noUplink) SendingOrphans() []string   { return nil }
func (noUplink) Unreplicated() (_, _ int64) { return 0, 0 }

// noQuota implements site.DiskQuota. Only the store's own limit applies.
type noQuota struct{}

func (noQuota) IsLow() bool  { return false }
func (noQuota) IsFull() bool { return false }

// appendCommit appends the readings of the next commit, if there are any.
func (w *writePath) appendCommit() {
	n := min(w.PerCommit, w.Readings-w.series.index)
	if w.series.index == 0 {
		n = 1 // ingest may submit the first reading and re-enter this method before a second is appended
	}
	for range n {
		i := w.series.index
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

// Stream implements ingest.Journal.
func (w *writePath) Stream(name string) (metadata.StreamConfig, bool) {
	c, ok := w.Journal.Stream(name)
	c.CommitWindow = w.Window
	return c, ok
}

// Submit implements ingest.Journal. Since ingest builds no batch until Submit returns, the next batch
// contains exactly the readings appended here.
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
func (w *writePath) Flush() { chans.Wake(w.committed) }

// awaitAcked waits until n readings have been acknowledged. It fails if there is no progress for hangTimeout.
func (w *writePath) awaitAcked(n int64) error {
	for acked := w.acked.Load(); acked < n; acked = w.acked.Load() {
		if err := poll(w.ctx, hangTimeout, func() bool { return w.acked.Load() > acked }); err != nil {
			return fmt.Errorf("after %d readings: %w", acked, cmp.Or(context.Cause(w.ctx), err))
		}
	}
	return context.Cause(w.ctx)
}

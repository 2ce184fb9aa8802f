package forward

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// Leader sends finished batches to the leaders of their partitions. replica.Manager
// implements it.
type Leader interface {
	// Deliver does not block. Each Append is answered once. Batches of one partition
	// arrive in order.
	Deliver(batches []*replica.Append)
}

// Config of a Forwarder.
type Config struct {
	Store  *segstore.Store // where batches are parked
	Leader Leader
	// Image returns the site's metadata that the Leader uses.
	Image func() *metadata.Image
	// Changed returns a channel that gets a value after Image has changed, and a
	// function that closes the subscription.
	Changed func() (<-chan struct{}, func())
	// MinInsync returns how many replicas need a record before it is confirmed with
	// acks=all. If this is 1, parked records are confirmed.
	MinInsync func(metadata.PartitionID) int
	// ParkAfter is how long a batch waits in memory for its answer before it is parked. While a leader fails, devices
	// wait that long for a confirmation. 0 stands for ParkAfterDefault. See also Forwarder.SetRoundTrip.
	ParkAfter time.Duration
	// InheritedElsewhere returns Forwarder.Inherited of the other gateways that are alive. It may be nil.
	InheritedElsewhere func() []Inherited
	// IsFull reports whether full disks keep a partition from taking records: that of its leader, or those of too many followers.
	// Its records are then rejected at once, since they would wait in memory for as long as the outage lasts. It may be nil.
	IsFull func(metadata.PartitionID) bool
	// IsAlone is set on a site of one. Its leader is this process, so an answer is never lost, and no other leader follows.
	// Batches then get no numbers and no queue, and are never parked. MinInsync is not used.
	IsAlone bool
	Logger  *slog.Logger
}

// Forwarder implements ingest.Journal: a [Queue] for
// each partition, joined with the leader, the store and the clock.
//
// Goroutines: Run has one for changes of the site's metadata, and one for parked logs,
// since reading flash may take long. Everything else runs on the goroutine of its event: of
// ingest, the leader, a lane or a timer.
//
// Locks: Forwarder.mu or route.mu first, then those of outbox, readers and jobs.
type Forwarder struct {
	cfg     Config
	log     *slog.Logger
	outbox  outbox
	readers readers
	jobs    jobs
	others  handoverProgress

	mu      sync.RWMutex
	routes  map[metadata.PartitionID]*route
	stopped atomic.Bool

	roundTrip atomic.Int64 // a time.Duration
}

var _ ingest.Journal = (*Forwarder)(nil)

// New returns a Forwarder with the batches that earlier processes have parked. Run sends them.
func New(cfg Config) *Forwarder {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	f := &Forwarder{cfg: cfg, log: cfg.Logger, routes: map[metadata.PartitionID]*route{}}
	f.outbox.deliver = cfg.Leader.Deliver
	f.jobs.init()
	f.findParked()
	return f
}

// SetRoundTrip sets the longest round trip to another gateway. Batches then wait for a distant leader that works. Otherwise
// each of them would be parked.
func (f *Forwarder) SetRoundTrip(d time.Duration) { f.roundTrip.Store(int64(d)) }

// parkAfter returns how long a batch waits for its answer before it is parked.
func (f *Forwarder) parkAfter() time.Duration {
	distant := min(parkRoundTrips*time.Duration(f.roundTrip.Load()), parkAfterMax)
	return max(cmp.Or(f.cfg.ParkAfter, ParkAfterDefault), distant)
}

// Run sends batches until ctx ends. Then it answers the remaining ones with
// ingest.ErrUnavailable. Parked batches stay for the next process.
func (f *Forwarder) Run(ctx context.Context) error {
	changed, unwatch := f.cfg.Changed()
	defer unwatch()
	var wg sync.WaitGroup
	wg.Go(func() { f.jobs.run(ctx) })
	for _, r := range f.all() {
		r.step((*Queue).Tick)
	}
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-changed:
			f.changed()
		}
	}
	f.stop()
	wg.Wait()
	return nil
}

// stop closes all routes, which answers the remaining batches with an error.
func (f *Forwarder) stop() {
	f.stopped.Store(true)
	for _, r := range f.all() {
		r.close()
	}
}

func (f *Forwarder) all() []*route {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return slices.Collect(maps.Values(f.routes))
}

// changed passes the partitions' new metadata to the routes.
func (f *Forwarder) changed() {
	image := f.cfg.Image()
	for _, r := range f.all() {
		r.setMetadata(image.Partition(r.id))
	}
	f.outbox.flush()
}

func (f *Forwarder) route(id metadata.PartitionID) *route {
	f.mu.RLock()
	r := f.routes[id]
	f.mu.RUnlock()
	if r != nil {
		return r
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if r := f.routes[id]; r != nil {
		return r
	}
	return f.addRoute(id)
}

// Stream implements ingest.Journal.
func (f *Forwarder) Stream(name string) (metadata.StreamConfig, bool) {
	s := f.cfg.Image().Streams[name]
	if s == nil {
		return metadata.StreamConfig{}, false
	}
	return s.Config, true
}

// IsLocal implements ingest.Journal.
func (f *Forwarder) IsLocal() bool { return f.cfg.IsAlone }

// LeaderID implements ingest.Journal.
func (f *Forwarder) LeaderID(p metadata.PartitionID) int32 {
	if state := f.cfg.Image().Partition(p); state != nil {
		return int32(state.Leader)
	}
	return int32(metadata.NoNode)
}

// CheckWritable implements ingest.Journal.
func (f *Forwarder) CheckWritable(p metadata.PartitionID) error {
	if f.stopped.Load() {
		return ingest.ErrUnavailable
	}
	if f.cfg.IsAlone {
		return ingest.CheckLog(f.cfg.Store.Log(p))
	}
	if f.cfg.IsFull != nil && f.cfg.IsFull(p) {
		return ingest.ErrFull
	}
	return f.route(p).checkWritable()
}

// Submit implements ingest.Journal.
func (f *Forwarder) Submit(batches []*ingest.Batch) {
	if f.cfg.IsAlone {
		f.submitOnce(batches)
		return
	}
	for _, b := range batches {
		f.route(b.Partition).submit(b, nil)
	}
	f.outbox.flush()
}

// submitOnce sends batches to the leader. Its first answer is final.
func (f *Forwarder) submitOnce(batches []*ingest.Batch) {
	appends := make([]*replica.Append, len(batches))
	for i, b := range batches {
		appends[i] = &replica.Append{Partition: b.Partition, Batch: b.Data, Acks: b.Acks, Done: func(a *replica.Append) { finish(b, a.BaseOffset, a.Err) }}
	}
	f.cfg.Leader.Deliver(appends)
}

// finish answers a batch of ingest.
func finish(b *ingest.Batch, offset int64, err error) {
	b.BaseOffset, b.Err = offset, nil
	if err != nil {
		b.BaseOffset, b.Err = -1, ingestError(err)
	}
	b.Done(b)
}

// ConfirmsParked reports whether records of p with these acks may be confirmed when they are on flash on this
// gateway only.
func (f *Forwarder) ConfirmsParked(p metadata.PartitionID, acks metadata.Acks) bool {
	_, known := f.Stream(p.Stream)
	return known && (acks != metadata.AcksAll || f.cfg.MinInsync(p) <= 1)
}

// newProducerID returns a random id of 62 bits, with the bit above them set. The ids that the
// controller assigns are never that high.
func newProducerID() int64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return int64(binary.BigEndian.Uint64(b[:])>>2 | 1<<62)
}

// ingestError wraps an error of a leader or the store in one of package ingest.
func ingestError(err error) error {
	for _, m := range []struct{ from, to error }{
		{replica.ErrFull, ingest.ErrFull},
		{segstore.ErrFull, ingest.ErrFull},
		{replica.ErrTooLarge, ingest.ErrTooLarge},
		{segstore.ErrTooLarge, ingest.ErrTooLarge},
		{replica.ErrUnknownPartition, ingest.ErrUnknownPartition},
	} {
		if errors.Is(err, m.from) {
			return fmt.Errorf("%w: %w", m.to, err)
		}
	}
	return fmt.Errorf("%w: %w", ingest.ErrUnavailable, err)
}

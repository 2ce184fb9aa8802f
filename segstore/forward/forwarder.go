package forward

import (
	"cmp"
	"context"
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

// Leader sends finished batches to their partition leaders. It is implemented by [replica.Manager].
type Leader interface {
	// Deliver must not block. It calls each Append's Done exactly once, and delivers the batches of a
	// partition in order.
	Deliver(batches []*replica.Append)
}

// SiteLeader is a Leader whose partitions can move to other gateways. It is implemented by [replica.Manager].
type SiteLeader interface {
	Leader
	// Image returns the metadata by which Deliver finds the leaders. Only this says when to resend a batch: after a
	// change in any newer copy, Deliver would send it to the previous leader again.
	Image() *metadata.Image
	// Watch returns a channel that receives a value whenever Image changes, and a function that cancels the
	// subscription.
	Watch() (<-chan struct{}, func())

	// These are documented at [replica.Manager].
	LastLapse() (noticedAt time.Time, isRecent bool)
	SeenEnd(metadata.PartitionID) (end, beforeLapse int64)
}

// Config configures a Forwarder.
type Config struct {
	Leader SiteLeader
	// Image returns the latest known metadata, which Leader may not have yet.
	Image func() *metadata.Image
	// MinInsync returns how many replicas must have a record before it is acknowledged with acks=all.
	MinInsync func(c metadata.StreamConfig, replicas int) int
	// Full reports whether a partition cannot accept records because the disk of its leader, or of too many
	// followers, is full. Its records are then rejected immediately, since they would otherwise wait in
	// memory for the rest of the outage. It may be nil.
	Full func(metadata.PartitionID) bool

	// FindLatest reads a partition from an offset to beyond its last acknowledged record. For each MQTT topic in latest,
	// it stores the offset of the last record that is, or may be, on that topic and from another producer. It is
	// needed only for records with an [ingest.Reviewer].
	FindLatest func(ctx context.Context, p metadata.PartitionID, from, ownProducer int64, latest map[string]int64) error

	Logger *slog.Logger
}

// Forwarder implements [Journal] by connecting one [Queue] per partition to the leader and the clock.
//
// Run handles changes to the site's metadata. Everything else runs on the goroutine that delivers the event,
// which belongs to ingest, the leader, a lane or a timer.
//
// The lock order is Forwarder.mu or route.mu first, then the lock of sendQueue.
type Forwarder struct {
	siteView
	cfg       Config
	log       *slog.Logger
	sendQueue sendQueue
	checks    sync.WaitGroup

	mu      sync.RWMutex
	routes  map[metadata.PartitionID]*route
	stopped atomic.Bool
}

var _ Journal = (*Forwarder)(nil)

// New returns a Forwarder. It follows changes of leader while Run is running.
func New(cfg Config) *Forwarder {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	f := &Forwarder{siteView: siteView{cfg.Image}, cfg: cfg, log: cfg.Logger, routes: map[metadata.PartitionID]*route{}}
	f.sendQueue.deliver = cfg.Leader.Deliver
	return f
}

// Run sends batches until ctx is canceled, then fails the remaining ones with [ingest.ErrUnavailable]. It
// always returns nil.
func (f *Forwarder) Run(ctx context.Context) error {
	changed, unwatch := f.cfg.Leader.Watch()
	defer unwatch()
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-changed:
			f.changed()
		}
	}
	f.stop()
	return nil
}

// stop closes all routes, which fails the remaining batches.
func (f *Forwarder) stop() {
	f.stopped.Store(true)
	for _, r := range f.all() {
		r.close()
	}
	f.checks.Wait()
}

// all returns the routes, sorted by partition.
func (f *Forwarder) all() []*route {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return slices.SortedFunc(maps.Values(f.routes), func(a, b *route) int { return a.id.Compare(b.id) })
}

// changed passes the partitions' new metadata to the routes.
func (f *Forwarder) changed() {
	image := f.cfg.Leader.Image()
	for _, r := range f.all() {
		r.setMetadata(image)
	}
	f.sendQueue.flush()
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

// Seen implements [ingest.Journal]. If the local replica is behind or absent, this gateway's last record tells more.
func (f *Forwarder) Seen(id metadata.PartitionID) ingest.Seen {
	seen := ingest.Seen{At: time.Now()}
	seen.End, seen.BeforeLapse = f.cfg.Leader.SeenEnd(id)
	seen.End = max(seen.End, f.route(id).ackedEnd.Load())
	if seen.BeforeLapse < 0 {
		seen.BeforeLapse = seen.End
	}
	return seen
}

// IsLocal implements ingest.Journal.
func (f *Forwarder) IsLocal() bool { return false }

// CheckWritable implements [ingest.Journal]. It returns [ingest.ErrFull] or [ingest.ErrUnavailable].
func (f *Forwarder) CheckWritable(p metadata.PartitionID) error {
	if f.stopped.Load() {
		return ingest.ErrUnavailable
	}
	if f.cfg.Full != nil && f.cfg.Full(p) {
		return ingest.ErrFull
	}
	return nil
}

// Submit implements ingest.Journal.
func (f *Forwarder) Submit(batches []*ingest.Batch) {
	for _, b := range batches {
		f.route(b.Partition).submit(b, nil)
	}
	f.sendQueue.flush()
}

// finish completes an ingest batch with the given result.
func finish(b *ingest.Batch, offset int64, err error) {
	b.BaseOffset = offset
	b.Err = nil
	if err != nil {
		b.BaseOffset = -1
		b.Err = ingestError(err)
	}
	b.Done(b)
}

// ingestError wraps an error from a leader or the store in the equivalent ingest error.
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

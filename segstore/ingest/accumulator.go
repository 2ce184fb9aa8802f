package ingest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Limits of the records that wait in memory.
const (
	PendingBytesDefault = 8 << 20 // of one lane, uncompressed; Append blocks at this limit
	outstandingMax      = 2       // unfinished commits of one lane

	// For leaders on other gateways:
	collectorsMax = 8               // of one lane
	pendingShare  = 4               // each collector may hold PendingBytesMax divided by this
	ownShare      = 16              // a partition below this fraction of a collector's memory is not held back by stuck ones
	roomWaitMax   = 5 * time.Second // how long Append waits for room, since a leader may be unreachable for days
)

// Config of an Accumulator.
type Config struct {
	// Journal takes the batches. If it is nil, they are written to the logs of Store, which have to belong to no site.
	Journal Journal
	Store   *segstore.Store

	// PendingBytesMax limits the records of one lane that wait for a commit or its answer; 0 is
	// PendingBytesDefault. Append blocks at this limit.
	PendingBytesMax int

	// Budget sets the commit window of streams with commit_window = "auto". If it is nil, their window is 0.
	Budget *Budget

	// CheckLarge returns an error if some gateway can't store a batch of this size. It is called for records above
	// metadata.BatchBytesMax, in streams that don't drain. If it is nil, such records are refused.
	CheckLarge func(batchBytes int) error

	Logger *slog.Logger
}

// Accumulator collects records for every partition of one store.
type Accumulator struct {
	cfg        Config
	pendingMax int // memory limit of one collector

	mu         sync.RWMutex
	partitions map[metadata.PartitionID]*partition
	collectors map[string]*collector // by collectorName
	stopped    bool
	wg         sync.WaitGroup
}

// partition collects the records of one partition. The fields from config on are guarded by the
// collector's lock.
type partition struct {
	id        metadata.PartitionID
	collector *collector

	config metadata.StreamConfig
	open   *waitingBatch // the batch for the next record, nil if no record waits
	held   int           // its part of collector.held
	late   int           // number of unanswered batches for which no group waits any more
}

// New returns an Accumulator, which runs until Close.
func New(cfg Config) *Accumulator {
	cfg.PendingBytesMax = cmp.Or(cfg.PendingBytesMax, PendingBytesDefault)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Journal == nil {
		cfg.Journal = direct{cfg.Store}
	}
	pendingMax := cfg.PendingBytesMax
	if !cfg.Journal.IsLocal() {
		pendingMax /= pendingShare // the limits of a lane's collectors add up to more, since they are rarely all full at once
	}
	return &Accumulator{
		pendingMax: pendingMax,
		cfg:        cfg,
		partitions: map[metadata.PartitionID]*partition{},
		collectors: map[string]*collector{},
	}
}

// Append adds a record to a partition. c.Complete(seq, …) is called when the record is durable, or
// can't become durable; c may be nil. The record and its slices may be reused when Append returns.
//
// Append blocks while the limit PendingBytesMax is reached, until there is room or ctx ends: see also
// Journal.IsLocal. A [Sender] blocks later. After an error (ErrFull, ErrTooLarge, ErrUnavailable,
// ErrUnknownPartition, or ctx's) the record was not taken.
func (a *Accumulator) Append(ctx context.Context, id metadata.PartitionID, r *batch.Record, c Completion, seq uint64) error {
	p, err := a.partition(id)
	if err != nil {
		return err
	}
	if size := batch.SizeAlone(r); size > metadata.BatchBytesMax {
		if err := a.checkLarge(ctx, id, size); err != nil {
			return err
		}
	}
	return p.collector.append(ctx, p, r, c, seq)
}

// Imported is a context for Append of a record that another gateway has confirmed. It may be large in any stream: it
// can't be refused any more, and would stop the records behind it. It is answered after its commit, also with acks = 0.
type Imported struct{ context.Context }

// checkLarge returns ErrTooLarge, with the cure, unless a partition takes a record above metadata.BatchBytesMax.
func (a *Accumulator) checkLarge(ctx context.Context, id metadata.PartitionID, size int) error {
	c, err := a.lookUp(id)
	_, isImported := ctx.(Imported)
	switch {
	case err != nil:
		return err
	case c.Drains() && !isImported:
		err = fmt.Errorf("stream %q goes to the centre and takes %s: route the topic to a stream with drain = false",
			id.Stream, human.Count(metadata.BatchBytesMax))
	case a.cfg.CheckLarge == nil || id.Stream == metadata.RefusedStream: // a large record would replace all other refused ones
		err = fmt.Errorf("stream %q takes %s", id.Stream, human.Count(metadata.BatchBytesMax))
	default:
		err = a.cfg.CheckLarge(size)
	}
	if err != nil {
		return fmt.Errorf("%w: %s bytes; %w", ErrTooLarge, human.Count(int64(size)), err)
	}
	return nil
}

func (a *Accumulator) partition(id metadata.PartitionID) (*partition, error) {
	a.mu.RLock()
	p, stopped := a.partitions[id], a.stopped
	a.mu.RUnlock()
	if stopped {
		return nil, ErrUnavailable
	}
	if p != nil {
		return p, nil
	}
	return a.addPartition(id)
}

func (a *Accumulator) addPartition(id metadata.PartitionID) (*partition, error) {
	config, err := a.lookUp(id)
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.stopped {
		return nil, ErrUnavailable
	}
	if p := a.partitions[id]; p != nil {
		return p, nil
	}
	name := a.collectorName(id, config.Lane)
	u := a.collectors[name]
	if u == nil {
		u = newCollector(a)
		a.collectors[name] = u
		a.wg.Add(2)
		go u.seal()
		go u.answer()
	}
	p := &partition{id: id, collector: u, config: config}
	a.partitions[id] = p
	return p, nil
}

// collectorName returns the name of a partition's collector. Each lane has one for each leading gateway, so that a slow
// leader does not delay the partitions of other leaders. A partition keeps its collector when its leader changes. Then a
// slow leader may delay partitions of others.
func (a *Accumulator) collectorName(p metadata.PartitionID, lane string) string {
	return fmt.Sprintf("%s/%d", lane, uint(a.cfg.Journal.LeaderID(p))%collectorsMax)
}

// lookUp returns a partition's settings.
func (a *Accumulator) lookUp(id metadata.PartitionID) (metadata.StreamConfig, error) {
	c, known := a.cfg.Journal.Stream(id.Stream)
	if !known || id.Partition < 0 || id.Partition >= c.Partitions {
		return c, fmt.Errorf("%s: %w", id, ErrUnknownPartition)
	}
	return c, nil
}

// refreshConfig updates a partition's settings from the site, once per batch. It returns an error
// if the partition takes no records now.
func (a *Accumulator) refreshConfig(p *partition) (err error) {
	lane := p.config.Lane
	if p.config, err = a.lookUp(p.id); err != nil {
		return err
	}
	p.config.Lane = lane // the lane of this collector does not change
	if err := a.cfg.Journal.CheckWritable(p.id); err != nil {
		return fmt.Errorf("%s: %w", p.id, err)
	}
	return nil
}

// Close commits the waiting records, answers them, and returns when all goroutines have ended.
// Later calls of Append fail with ErrUnavailable. Other gateways have closeWait to answer. After that,
// unconfirmed records fail with ErrUnavailable.
func (a *Accumulator) Close() {
	a.mu.Lock()
	a.stopped = true
	for _, u := range a.collectors {
		u.stop()
	}
	a.mu.Unlock()
	a.wg.Wait()
}

// cause translates the store's errors into those of this package.
func cause(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, segstore.ErrFull):
		return fmt.Errorf("%w: %w", ErrFull, err)
	case errors.Is(err, segstore.ErrTooLarge), errors.Is(err, batch.ErrTooLarge):
		return fmt.Errorf("%w: %w", ErrTooLarge, err)
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, err)
}

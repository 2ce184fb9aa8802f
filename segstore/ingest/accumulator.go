package ingest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/base/human"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Limits on the records buffered in memory.
const (
	DefaultPendingBytes = 8 << 20   // per lane, uncompressed; Append blocks at this limit
	defaultCommitBytes  = 256 << 10 // see Config.CommitBytes
	maxOutstanding      = 2         // unfinished commits per lane

	// These apply when leaders can be on other gateways.
	maxCollectors         = 8               // per lane
	pendingDivisor        = 4               // each collector may hold MaxPendingBytes divided by this
	smallPartitionDivisor = 16              // a partition using less than 1/smallPartitionDivisor of a collector's memory is not held back by stuck ones
	spaceTimeout          = 5 * time.Second // how long Append waits for buffer space, since a leader may be unreachable for days
)

// Config configures an Accumulator.
type Config struct {
	// Journal receives the batches. If it is nil, they are written directly to the logs of Store, which must
	// not belong to a site.
	Journal Journal
	Store   *segstore.Store

	// MaxPendingBytes limits, per lane, the size of the records that are waiting for a commit or its result.
	// Append blocks at this limit. 0 means DefaultPendingBytes.
	MaxPendingBytes int

	// CommitBytes is the size at which a commit starts before its window has ended. 0 means 256 KiB.
	CommitBytes int

	// Budget sets the commit window of streams with commit_window = "auto". If it is nil, the disk does not
	// wear: their window is 0, and no record waits for others.
	Budget *Budget

	// Interest knows who waits for which records. If it is nil, no record waits for others.
	Interest Interest

	// Watch returns the Watcher of a partition. It may be nil.
	Watch func(metadata.PartitionID) Watcher

	// CheckLarge returns an error if any gateway cannot store a batch of this size. It is called for records
	// larger than metadata.MaxBatchBytes in streams that are not drained. If it is nil, such records are
	// rejected.
	CheckLarge func(batchBytes int) error

	Logger *slog.Logger
}

// Sender describes the client that a record comes from. The zero Sender is the gateway itself, whose records get no
// overdraft and never wait for others.
type Sender struct {
	Principal quota.Principal
	Client    string
	Topic     string // the record's MQTT topic

	// Patience is how long the record can wait for others to share its commit without slowing the client down. It is
	// [Unawaited] if the client does not wait for the result.
	Patience time.Duration
	// HasUnacked means that the client can't be told this record's result before those of earlier records.
	HasUnacked bool

	// IsLive means that subscribers may receive the record ahead of its commit, and IsQuiet that its client does not send as
	// fast as it can. Only the [Watcher] uses them.
	IsLive, IsQuiet bool

	// Reviewer is nil if the record is stored however long it has waited.
	Reviewer Reviewer
	// IsOverdue means that the client may have sent the record during this gateway's latest lapse; see [Seen].
	IsOverdue bool
}

// Accumulator collects records for every partition of one store.
type Accumulator struct {
	cfg            Config
	maxPending     int  // memory limit of one collector
	sharesWithSite bool // see sitecommit.go

	mayBeSharing   atomic.Bool // a record has begun to wait for others since the last Hurry
	stoppedWaiting atomic.Bool // see StopWaiting

	mu         sync.RWMutex
	partitions map[metadata.PartitionID]*partition
	collectors map[string]*collector // keyed by collectorName
	lanes      map[string]*lane
	stopped    bool
	wg         sync.WaitGroup
}

// partition collects the records of one partition. The fields from config onward are guarded by the
// collector's lock.
type partition struct {
	id        metadata.PartitionID
	collector *collector
	watcher   Watcher // nil without Config.Watch

	config metadata.StreamConfig
	open   *pendingBatch // the batch that the next record goes into; nil if there is none
	held   int           // this partition's contribution to collector.held
	late   int           // number of in-flight batches that no group is waiting for anymore
	end    int64         // the offset after its last stored record, or 0 if that is unknown

	appended, completed uint64 // records so far; they get their results in order
}

// New returns an Accumulator that runs until Close is called.
func New(cfg Config) *Accumulator {
	cfg.MaxPendingBytes = cmp.Or(cfg.MaxPendingBytes, DefaultPendingBytes)
	cfg.CommitBytes = cmp.Or(cfg.CommitBytes, defaultCommitBytes)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Journal == nil {
		cfg.Journal = direct{cfg.Store}
	}
	maxPending := cfg.MaxPendingBytes
	if !cfg.Journal.IsLocal() {
		maxPending /= pendingDivisor // the limits of a lane's collectors add up to more, but they are rarely all full at the same time
	}
	a := &Accumulator{
		sharesWithSite: cfg.Budget != nil && cfg.Interest != nil && !cfg.Journal.IsLocal(),
		maxPending:     maxPending,
		cfg:            cfg,
		partitions:     map[metadata.PartitionID]*partition{},
		collectors:     map[string]*collector{},
		lanes:          map[string]*lane{},
	}
	if a.sharesWithSite {
		cfg.Interest.OnCommit(a.joinSiteCommit)
	}
	return a
}

// Append adds a record to a partition. c.Complete(seq, …) is called once the record is durable or has failed;
// c may be nil. The record and its slices may be reused after Append returns.
//
// While the buffer is at MaxPendingBytes, Append blocks until space is available or ctx is canceled (see also
// Journal.IsLocal).
//
// It returns [ErrFull], [ErrTooLarge], [ErrUnavailable], [ErrUnknownPartition] or the context's error, in
// which case the record was not accepted.
func (a *Accumulator) Append(ctx context.Context, id metadata.PartitionID, r *batch.Record, c Completion, seq uint64) error {
	return a.AppendFrom(ctx, Sender{}, id, r, c, seq)
}

// AppendFrom is like Append for a client's record. The client may exceed MaxPendingBytes slightly before it blocks.
func (a *Accumulator) AppendFrom(ctx context.Context, from Sender, id metadata.PartitionID, r *batch.Record, c Completion, seq uint64) error {
	p, err := a.partition(id)
	if err != nil {
		return err
	}
	if err := a.CheckSize(id, r); err != nil {
		return err
	}
	isSharing, err := p.collector.append(ctx, &from, p, r, c, seq)
	if from.HasUnacked && !isSharing {
		a.Hurry() // the earlier records may be waiting in another lane, or for another leader
	}
	return err
}

// CheckSize returns [ErrTooLarge], with a hint, if a record is too large for a partition. It may also return
// [ErrUnknownPartition].
func (a *Accumulator) CheckSize(id metadata.PartitionID, r *batch.Record) error {
	size := batch.SingleRecordSize(r)
	if size <= metadata.MaxBatchBytes {
		return nil
	}
	c, err := a.streamConfig(id)
	switch {
	case err != nil:
		return err
	case c.Drains():
		err = fmt.Errorf("stream %q is sent upstream and accepts at most %s: route the topic to a stream with drain = false",
			id.Stream, human.Count(metadata.MaxBatchBytes))
	case a.cfg.CheckLarge == nil:
		err = fmt.Errorf("stream %q accepts at most %s", id.Stream, human.Count(metadata.MaxBatchBytes))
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
	p := a.partitions[id]
	stopped := a.stopped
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
	config, err := a.streamConfig(id)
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
		if a.lanes[config.Lane] == nil {
			a.lanes[config.Lane] = &lane{name: config.Lane}
		}
		u = newCollector(a, a.lanes[config.Lane])
		a.collectors[name] = u
		a.wg.Add(2)
		go u.seal()
		go u.complete()
	}
	p := &partition{id: id, collector: u, config: config}
	if a.cfg.Watch != nil {
		p.watcher = a.cfg.Watch(id)
	}
	a.partitions[id] = p
	return p, nil
}

// collectorName returns the name of a partition's collector. Each lane has one collector per leading gateway,
// so that a slow leader does not delay other leaders' partitions. A partition keeps its collector when its
// leader changes, however, so after a change such delays are possible.
func (a *Accumulator) collectorName(p metadata.PartitionID, lane string) string {
	return fmt.Sprintf("%s/%d", lane, uint(a.cfg.Journal.LeaderID(p))%maxCollectors)
}

// streamConfig returns the configuration of a partition's stream.
func (a *Accumulator) streamConfig(id metadata.PartitionID) (metadata.StreamConfig, error) {
	c, known := a.cfg.Journal.Stream(id.Stream)
	if !known || id.Partition < 0 || id.Partition >= c.Partitions {
		return c, fmt.Errorf("%s: %w", id, ErrUnknownPartition)
	}
	return c, nil
}

// refreshConfig reloads a partition's stream configuration from the site, once per batch. It returns an error
// if the partition is not currently accepting records.
func (a *Accumulator) refreshConfig(p *partition) (err error) {
	lane := p.config.Lane
	if p.config, err = a.streamConfig(p.id); err != nil {
		return err
	}
	p.config.Lane = lane // a collector's lane never changes
	if err := a.cfg.Journal.CheckWritable(p.id); err != nil {
		return fmt.Errorf("%s: %w", p.id, err)
	}
	return nil
}

// Close commits and completes the buffered records, and waits for all goroutines to exit. Subsequent calls to
// Append fail with [ErrUnavailable]. Other gateways are given closeWait to respond, after which
// unacknowledged records fail with ErrUnavailable.
func (a *Accumulator) Close() {
	a.mu.Lock()
	a.stopped = true
	for _, u := range a.collectors {
		u.stop()
	}
	a.mu.Unlock()
	a.wg.Wait()
}

// storeError translates a store error into one of this package's errors.
func storeError(err error) error {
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

// Commit is like Append, but waits for the record's result. If ctx is canceled, the record may still be stored.
func (a *Accumulator) Commit(ctx context.Context, p metadata.PartitionID, r *batch.Record) error {
	done := make(Results, 1)
	if err := a.Append(ctx, p, r, done, 0); err != nil {
		return err
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Results is a Completion that receives the error of each record. It must have room for all of them.
type Results chan error

// Complete implements Completion.
func (r Results) Complete(_ uint64, _ int64, err error) (flush bool) {
	r <- err
	return false
}

// Flush implements Completion.
func (Results) Flush() {}

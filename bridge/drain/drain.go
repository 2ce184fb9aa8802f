package drain

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/status"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// Config of a Drainer.
type Config struct {
	Sink  Sink
	State State
	DLQ   DLQ

	// CutOff reports whether this gateway has lost the connection to its site, so that another one may send the same records.
	// It may be nil.
	CutOff func() bool

	// AwaitsOlder reports whether the site is draining older records of a partition's stream, perhaps at another gateway. In
	// strict order the partition waits for them. It is called before each batch, and may be nil.
	AwaitsOlder func(metadata.PartitionID) bool

	Repairer    Repairer // nil: there are no other replicas, and records that flash lost are gaps
	BufferBytes int      // limit of all read buffers together; 0: BufferBytesDefault

	Order   Order                      // the zero value is strict
	Limiter *pace.Limiter              // limits the rate; nil: no limit
	Shaper  *rebatch.Shaper            // makes the pieces; nil: one that corrects no times
	Site    string                     // for the ids of records, see Traits.Identified
	LaneOf  func(stream string) string // the stream's lane at the Limiter; nil: all streams share one

	// CodecOf returns the codec of a stream, for its small batches: see batch.SmallBytes. nil: they are sent as they are stored.
	CodecOf func(stream string) metadata.Codec

	// Linger is the longest time for which new records wait for others to be merged with. With 0, only records
	// that are waiting anyway are merged.
	Linger time.Duration

	// Envelope sends each value in JSON with its topic, time and site: see shape.Options.
	Envelope bool

	// OnRestamped is called after records have arrived without their own timestamps: see AddRestamped. It may be nil.
	OnRestamped func(p metadata.PartitionID, records int64)
	// IsReplay: the records have been sent before. If the topic replaces timestamps, all of them count as retimed, and
	// not only those that are delayed by shape.DelayedAfter.
	IsReplay bool

	// OnCursor is called when a partition's cursor has moved. All records below offset are at the centre or
	// given up, so retention may delete them. Calls come from the partition's goroutines, one at a time. They
	// must not block.
	OnCursor func(p metadata.PartitionID, offset int64)

	// OnUnproven is called before records are sent that may arrive twice, or after newer ones: see AddUnproven. The flow waits
	// for it. The same records may be reported again. It may be nil.
	OnUnproven func(status.Unproven)

	Logger *slog.Logger     // nil: slog.Default
	Now    func() time.Time // nil: time.Now
}

func (c Config) withDefaults() Config {
	c.BufferBytes = cmp.Or(c.BufferBytes, BufferBytesDefault)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.LaneOf == nil {
		c.LaneOf = func(string) string { return "" }
	}
	if c.CodecOf == nil {
		c.CodecOf = func(string) metadata.Codec { return metadata.CodecNone }
	}
	if c.OnUnproven == nil {
		c.OnUnproven = func(status.Unproven) {}
	}
	if c.AwaitsOlder == nil {
		c.AwaitsOlder = func(metadata.PartitionID) bool { return false }
	}
	if c.OnCursor == nil {
		c.OnCursor = func(metadata.PartitionID, int64) {}
	}
	return c
}

// reserve returns the part of the memory that only live flows may use.
func (c *Config) reserve() int {
	if c.Order == OrderLiveFirst {
		return MinBufferBytes
	}
	return 0
}

// Drainer drains partitions into a sink.
type Drainer struct {
	cfg    Config
	budget budget
	pool   bufferPool
	meter  meter
	jitter func(*retry.Backoff) time.Duration // returns the next pause; the model replaces it to be repeatable

	mu         sync.Mutex
	partitions map[metadata.PartitionID]*partition
	order      []*partition     // as they were added
	start      func(*partition) // starts a partition that is added; nil: Run has not begun, or has ended
	retryNow   chan struct{}    // closed and replaced by RetryNow
	olderDone  chan struct{}    // closed and replaced when a log that was set aside has no more records to send

	requestedChecks int64         // number of calls of requestCheck
	reported        int64         // requestedChecks at the last notification of the attempts
	checkDue        chan struct{} // closed and replaced when attempts are notified
	reportedAt      time.Time
}

// New returns a drainer. Run starts it.
func New(cfg Config) *Drainer {
	cfg = cfg.withDefaults()
	return &Drainer{
		cfg:        cfg,
		budget:     budget{max: cfg.BufferBytes, reserve: cfg.reserve()},
		jitter:     (*retry.Backoff).Next,
		partitions: map[metadata.PartitionID]*partition{},
		retryNow:   make(chan struct{}),
		olderDone:  make(chan struct{}),
		checkDue:   make(chan struct{}),
	}
}

// Add adds a partition, before Run or during it. It returns an error if the stored cursor can't be decoded:
// without the cursor, records would be sent twice.
func (d *Drainer) Add(log Log, session Session) error {
	p, err := newPartition(d, log, session)
	if err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.partitions[p.id] != nil {
		return fmt.Errorf("drain %s: added twice", p.id)
	}
	d.partitions[p.id] = p
	d.order = append(d.order, p)
	if d.start != nil {
		d.start(p)
	}
	return nil
}

// Remove stops the drain of a partition, for example because another gateway takes over. ended is closed when
// all answers have arrived or StopGrace has passed, and the cursor is saved.
func (d *Drainer) Remove(id metadata.PartitionID) (ended <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.partitions[id]
	if p == nil || p.cancel == nil {
		done := make(chan struct{})
		close(done)
		ended = done
	} else {
		p.cancel()
		ended = p.ended
	}
	delete(d.partitions, id)
	d.order = slices.DeleteFunc(d.order, func(o *partition) bool { return o == p })
	return ended
}

// Run drains until ctx ends. Then the partitions stop first: they wait for answers, StopGrace at most, and
// save their cursors. The sink stops last.
func (d *Drainer) Run(ctx context.Context) error {
	sinkCtx, stopSink := context.WithCancel(context.WithoutCancel(ctx))
	defer stopSink()
	sinkDone := make(chan error, 1)
	partCtx, stopPartitions := context.WithCancel(ctx)
	defer stopPartitions()
	go func() {
		sinkDone <- d.cfg.Sink.Run(sinkCtx)
		stopPartitions() // they can't send without the sink
	}()

	var group sync.WaitGroup
	d.startAll(func(p *partition) {
		ctx, cancel := context.WithCancel(partCtx)
		p.cancel = cancel
		group.Go(func() {
			defer close(p.ended)
			defer cancel()
			p.run(ctx)
		})
	})
	d.watchUplink(partCtx)
	d.startAll(nil)
	group.Wait()
	stopSink()
	if err := <-sinkDone; err != nil && ctx.Err() == nil {
		return fmt.Errorf("drain: %w", err)
	}
	return nil
}

// startAll calls start for all partitions, and has Add call it for later ones. With nil no partition starts
// any more.
func (d *Drainer) startAll(start func(*partition)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.start = start
	if start == nil {
		return
	}
	for _, p := range d.order {
		start(p)
	}
}

// Cursor returns the first offset of a partition that is not known to be at the centre. ok is false if the
// drainer does not have the partition.
func (d *Drainer) Cursor(p metadata.PartitionID) (offset int64, ok bool) {
	d.mu.Lock()
	part := d.partitions[p]
	d.mu.Unlock()
	if part == nil {
		return 0, false
	}
	return part.position(), true
}

// RetryNow ends all back-offs, so that the next attempts begin now.
func (d *Drainer) RetryNow() {
	d.mu.Lock()
	close(d.retryNow)
	d.retryNow = make(chan struct{})
	d.mu.Unlock()
	d.cfg.Sink.RetryNow()
}

func (d *Drainer) retrySignal() <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.retryNow
}

// uplinkInterval is how often the uplink is checked, and the shortest time between two notifications of
// the attempts.
const uplinkInterval = 5 * time.Second

// watchUplink calls requestCheck each time the uplink comes up again: during the outage the centre may have
// been restored from a backup.
func (d *Drainer) watchUplink(ctx context.Context) {
	tick := retry.NewTicker(uplinkInterval)
	defer tick.Stop()
	ups := int64(1) // the first attempts check the centre anyway
	for {
		if n := d.cfg.Sink.Uplink().Ups; n > ups {
			ups = n
			d.requestCheck()
		}
		d.notifyAttempts()
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// requestCheck has all attempts check whether the centre still has their records. If one attempt finds
// lost records, other partitions have probably lost some too. An idle one would not notice.
func (d *Drainer) requestCheck() {
	d.mu.Lock()
	d.requestedChecks++
	d.mu.Unlock()
	d.notifyAttempts()
}

// notifyAttempts ends all attempts if requestCheck was called since the last notification. It does so at most
// once in uplinkInterval. Otherwise a later call by watchUplink notifies them.
func (d *Drainer) notifyAttempts() {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := d.cfg.Now()
	if d.reported < d.requestedChecks && now.Sub(d.reportedAt).Abs() >= uplinkInterval {
		d.reported, d.reportedAt = d.requestedChecks, now
		close(d.checkDue)
		d.checkDue = make(chan struct{})
	}
}

// currentCheck returns requestedChecks, and a channel that is closed when attempts have to check
// the centre again.
func (d *Drainer) currentCheck() (n int64, next <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.requestedChecks, d.checkDue
}

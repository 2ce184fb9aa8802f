package drain

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// Config configures a [Drainer].
type Config struct {
	Sink  Sink
	State State
	DLQ   DLQ
	// NextDeadLetter returns the first records of a DeadLetter.Branch that are in the DLQ and end after from, or the
	// zero Range. The drain leaves those to the DLQ, even if a crash or a recreated topic has set its cursor back: the
	// upstream might accept them now, and then get them again from a retry. It may be nil.
	NextDeadLetter func(branch string, from int64) Range

	// CutOff reports whether this gateway has lost contact with its site, in which case another gateway may
	// be sending the same records. It may be nil.
	CutOff func() bool

	// AwaitsOlder reports whether the site is draining older records of a partition's stream, possibly on
	// another gateway. In strict order, the partition waits for them. It is called before each batch and may
	// be nil.
	AwaitsOlder func(metadata.PartitionID) bool
	// IsStalled reports whether an orphaned stream has made no progress for so long that newer records should stop
	// waiting for it. It is called every second while they wait, and may be nil.
	IsStalled func(stream string) bool

	// IsUndeclared reports whether a stream has been removed from the config. Its backlog is still sent, but
	// without one its flows don't contact the upstream. It may be nil.
	IsUndeclared func(stream string) bool
	// IsOptional reports whether the upstream may deny a stream for the life of the site. That is not logged as
	// an error, and the attempts slow down to one per StoppedRetry. It may be nil.
	IsOptional func(stream string) bool
	// Address is a hash of the Kafka cluster's configured address, or 0. It tells a cluster that was replaced from a
	// switch to another one.
	Address uint32

	Repairer    Repairer // nil if there are no other replicas, in which case records lost on disk become gaps
	BufferBytes int      // limit on the total size of all read buffers; 0 means DefaultBufferBytes

	Order   Order                      // the zero value is OrderStrict
	Limiter *pace.Limiter              // rate limiter; nil means no limit
	Shaper  *rebatch.Shaper            // builds outgoing batches; if nil, timestamps are not corrected
	LaneFor func(stream string) string // returns a stream's lane in the Limiter; if nil, all streams share one lane

	// CodecFor returns the codec with which to compress a stream's small batches (see batch.SmallBytes). If it
	// is nil, they are sent as stored.
	CodecFor func(stream string) metadata.Codec

	// TimeFor returns the JSON pointer at which a stream's payloads have the time for their records, or "" if those keep
	// their time of arrival. It is called for each batch, and may be nil. See devicetimes.go.
	TimeFor func(stream string) string

	// Linger is the minimum interval between small requests, with the exceptions in linger.go. If it is 0, only
	// records that are already in the backlog are merged.
	Linger time.Duration

	// AddsIDs adds record.HeaderID to each record, even if the upstream does not need it. See Traits.Unnumbered.
	AddsIDs bool
	// Envelope wraps each value in a JSON object with its topic, time and site. See rebatch.Options.
	Envelope bool

	// ExpectsTime reports whether Shaper may be about to learn the time of a boot. While it is true, records that
	// can't be corrected yet are held back, unless they are alarms. It may be nil.
	ExpectsTime func() bool

	// OnRestamped is called after records have been delivered without their original timestamps, or sent with
	// uncorrected ones. See AddRestamped. It may be nil.
	OnRestamped func(p metadata.PartitionID, records int64)
	// IsReplay indicates that the records have been sent before, and already have their IDs. If the topic overwrites
	// timestamps, all of them count as restamped, not just those delayed by more than rebatch.DelayedAfter.
	IsReplay bool

	// OnCursor is called when a partition's cursor has moved. Every record below offset has reached the
	// upstream or been discarded, so retention may delete it. Calls are made from the partition's goroutines,
	// one at a time, and must not block.
	OnCursor func(p metadata.PartitionID, offset int64)

	// OnPossibleDuplicates is called before sending records that may arrive twice, or after newer records. See
	// AddPossibleDuplicates. The flow blocks until it returns, and may report the same records more than once. It may
	// be nil.
	OnPossibleDuplicates func(status.InDoubtRange)

	Logger *slog.Logger     // defaults to slog.Default()
	Now    func() time.Time // defaults to time.Now
}

func (c Config) withDefaults() Config {
	c.BufferBytes = cmp.Or(c.BufferBytes, DefaultBufferBytes)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.LaneFor == nil {
		c.LaneFor = func(string) string { return "" }
	}
	if c.CodecFor == nil {
		c.CodecFor = func(string) metadata.Codec { return metadata.CodecNone }
	}
	if c.TimeFor == nil {
		c.TimeFor = func(string) string { return "" }
	}
	if c.OnPossibleDuplicates == nil {
		c.OnPossibleDuplicates = func(status.InDoubtRange) {}
	}
	if c.AwaitsOlder == nil {
		c.AwaitsOlder = func(metadata.PartitionID) bool { return false }
	}
	if c.IsStalled == nil {
		c.IsStalled = func(string) bool { return false }
	}
	if c.IsOptional == nil {
		c.IsOptional = func(string) bool { return false }
	}
	if c.IsUndeclared == nil {
		c.IsUndeclared = func(string) bool { return false }
	}
	if c.ExpectsTime == nil {
		c.ExpectsTime = func() bool { return false }
	}
	if c.OnRestamped == nil {
		c.OnRestamped = func(metadata.PartitionID, int64) {}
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
	beat   beat
	jitter func(*retry.Backoff) time.Duration // returns the next backoff delay; the model test replaces it to be deterministic

	lingerChanged chans.Watchers // woken by SetLinger and EndLinger
	lingerEnded   atomic.Bool

	mu         sync.Mutex
	partitions map[metadata.PartitionID]*partition
	ordered    []*partition     // in the order they were added
	start      func(*partition) // starts a newly added partition; nil unless Run is active
	retryNow   chan struct{}    // closed and replaced by RetryNow
	olderDone  chan struct{}    // closed and replaced when an orphaned log has nothing left to send

	ups             int64         // the last status.Uplink.Ups that requestedChecks includes
	requestedChecks int64         // number of calls to requestCheck, and of returns of the uplink
	notifiedChecks  int64         // value of requestedChecks when attempts were last notified
	checkDue        chan struct{} // closed and replaced when attempts are notified
	notifiedAt      time.Time
}

// New returns a drainer. Call [Drainer.Run] to start it.
func New(cfg Config) *Drainer {
	cfg = cfg.withDefaults()
	return &Drainer{
		cfg:        cfg,
		budget:     budget{max: cfg.BufferBytes, reserve: cfg.reserve()},
		jitter:     (*retry.Backoff).Next,
		partitions: map[metadata.PartitionID]*partition{},
		ups:        1, // the first attempts check the upstream anyway
		retryNow:   make(chan struct{}),
		beat:       beat{interval: cfg.Linger},
		olderDone:  make(chan struct{}),
		checkDue:   make(chan struct{}),
	}
}

// Add adds a partition. It may be called before or during Run. It returns an error if the partition has
// already been added, or if its checkpoint can't be decoded, since draining without the cursor would send
// records twice.
func (d *Drainer) Add(log Log, session ProducerSession) error {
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
	d.ordered = append(d.ordered, p)
	if d.start != nil {
		d.start(p)
	}
	return nil
}

// Remove stops draining a partition, for example because another gateway is taking over. The returned channel
// is closed once all responses have arrived or StopGrace has elapsed, and the cursor has been saved.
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
	d.ordered = slices.DeleteFunc(d.ordered, func(o *partition) bool { return o == p })
	return ended
}

// Run drains until ctx is canceled. The partitions stop first, waiting up to StopGrace for responses and
// saving their cursors, and the sink stops last. Run returns nil after cancellation. If Sink.Run fails before
// that, Run stops the partitions and returns the wrapped error.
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

// startAll calls start for every partition, and arranges for Add to call it for partitions that are added
// later. If start is nil, no more partitions are started.
func (d *Drainer) startAll(start func(*partition)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.start = start
	if start == nil {
		return
	}
	for _, p := range d.ordered {
		start(p)
	}
}

// Cursor returns the first offset of a partition that is not known to have reached the upstream. ok is false
// if the drainer does not have the partition.
func (d *Drainer) Cursor(p metadata.PartitionID) (offset int64, ok bool) {
	d.mu.Lock()
	part := d.partitions[p]
	d.mu.Unlock()
	if part == nil {
		return 0, false
	}
	return part.position(), true
}

// RetryNow cuts all backoffs short, so that the next attempts start immediately.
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

// uplinkInterval is how often the uplink is polled. It is also the minimum time between two notifications to
// the attempts.
const uplinkInterval = 5 * time.Second

// watchUplink requests a check whenever the uplink comes back up, because the upstream may have been
// restored from a backup during the outage.
func (d *Drainer) watchUplink(ctx context.Context) {
	tick := retry.NewTicker(uplinkInterval)
	defer tick.Stop()
	for {
		d.countUps(d.cfg.Sink.Uplink().Ups)
		d.notifyAttempts()
		if chans.Await(ctx, tick.C) != nil {
			return
		}
	}
}

// countUps requests a check if the uplink has come up again.
func (d *Drainer) countUps(ups int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if ups > d.ups {
		d.ups = ups
		d.requestedChecks++
	}
}

// requestCheck asks every attempt to check that the upstream still has its records. If one partition has lost
// records upstream, others probably have too, and an idle one would never notice.
func (d *Drainer) requestCheck() {
	d.mu.Lock()
	d.requestedChecks++
	d.mu.Unlock()
	d.notifyAttempts()
}

// notifyAttempts wakes all attempts if a check has been requested since the last notification. It does so at
// most once per uplinkInterval, leaving anything more to a later call from watchUplink.
func (d *Drainer) notifyAttempts() {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := d.cfg.Now()
	if d.notifiedChecks < d.requestedChecks && now.Sub(d.notifiedAt).Abs() >= uplinkInterval {
		d.notifiedChecks = d.requestedChecks
		d.notifiedAt = now
		close(d.checkDue)
		d.checkDue = make(chan struct{})
	}
}

// currentCheck returns requestedChecks, and a channel that is closed when attempts must compare it with
// the value that their lookup covered.
func (d *Drainer) currentCheck() (n int64, next <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.requestedChecks, d.checkDue
}

// nextCheck is like currentCheck, but returns the value that a sender will cover if it is opened now. Sink.Open waits
// for the uplink, so that includes its return. A second lookup would waste several round trips of a short contact.
func (d *Drainer) nextCheck() (n int64, next <-chan struct{}) {
	u := d.cfg.Sink.Uplink()
	if u.State != status.UplinkUp {
		u.Ups++
	}
	d.countUps(u.Ups)
	return d.currentCheck()
}

package drain

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// partition drains one log using one or more flows. It owns their checkpoint and their status.
//
// The lock order is admin or checking, then saving or notifying, then mu.
type partition struct {
	// Immutable.
	d          *Drainer
	log        Log
	id         metadata.PartitionID
	session    ProducerSession
	undeclared bool            // see Config.IsUndeclared
	duplicates *duplicateRange // from the checkpoint
	seeds      seeds           // from the checkpoint
	// inheritedEnd is the log end offset at the time the partition was added. Another process may have sent
	// the records below it.
	inheritedEnd int64
	logger       *slog.Logger
	ended        chan struct{} // closed when run has returned
	rangeAdded   chan struct{} // signaled when a range is added

	cancel context.CancelFunc // nil until started; guarded by Drainer.mu
	runCtx context.Context    // run's context, which admin requests don't cancel; set before any flow starts

	// These have their own locks.
	sizeLimit  sizeLimit
	timeLimits timeLimits
	resent     atomic.Int64 // batches resent since Run started
	meter      meter
	scanned    scanBudget
	// resolvedEnd is otherSenders.noCopyAhead for all flows that end at or below this offset. In strict order,
	// it follows from the oldest flow's value.
	resolvedEnd atomic.Int64
	// hasRunAhead is true if the loaded checkpoint has an opened flow after an undrained one, which means
	// that the order has not always been strict.
	hasRunAhead bool

	admin    chan struct{} // semaphore that serializes Pause and Skip
	checking chan struct{} // semaphore that serializes checkDrained

	// saving is held while the checkpoint is written, so that an older version never overwrites a newer one.
	saving    sync.Mutex
	notifying sync.Mutex // held around OnCursor

	mu         sync.Mutex // guards the fields below, and the view and stored fields of all flows
	currentRun *runHandle
	hold       chan struct{} // if not nil, no flow may run until it is closed
	paused     bool
	counts     Tallies
	filters    Filters                // changes only while the flows are stopped, so they read it without the lock
	ledger     ledger                 // part of the checkpoint
	live       *flow                  // checkpoint.Live
	older      []*flow                // ranges, oldest first
	drained    []flowState            // checkpoint.Drained
	fork       *fork                  // part of the checkpoint
	lastAcked  ackedRange             // part of the checkpoint
	unknownEnd int64                  // part of the checkpoint
	backdating backdating             // part of the checkpoint
	lostFrom   int64                  // first offset lost upstream, until its range is stored; otherwise math.MaxInt64
	lastCheck  int64                  // Drainer.requestedChecks at the last upstream check; -1 before the first
	putFailed  bool                   // the last PutSync failed, so the stored checkpoint may be old or new
	notified   int64                  // offset passed to the last OnCursor call
	times      status.TimestampPolicy // part of the checkpoint
	running    bool
	growth     growthTracker

	backdatedAt  time.Time // when backdating.Lately was last needed or set, or the partition was added
	ignoredTimes ignoredTimes
}

func newPartition(d *Drainer, log Log, session ProducerSession) (*partition, error) {
	id := log.Partition()
	p := &partition{
		d:          d,
		log:        log,
		id:         id,
		session:    session,
		undeclared: d.cfg.IsUndeclared(id.Stream),
		logger:     d.cfg.Logger.With("partition", id.String()),
		ended:      make(chan struct{}),
		rangeAdded: make(chan struct{}, 1),
		admin:      make(chan struct{}, 1),

		checking:  make(chan struct{}, 1),
		lostFrom:  math.MaxInt64,
		lastCheck: -1,

		inheritedEnd: log.EndOffset(),
		backdatedAt:  time.Now(),
	}
	// Dead-lettered records are old and get a new seed on every retry, so searching for them would often
	// raise a false alarm.
	if session.Private || metadata.IsRetry(id.Stream) {
		p.resolvedEnd.Store(math.MaxInt64)
	}
	if err := p.load(); err != nil {
		return nil, fmt.Errorf("drain %s: %w", id, err)
	}
	p.notified = p.lowest()
	p.ledger.Passed = max(p.ledger.Passed, p.notified)
	return p, nil
}

func (p *partition) load() error {
	r := newCheckpoint(p.log.StartOffset())
	stored := p.d.cfg.State.Get(StateKey(p.id))
	if stored != nil {
		var err error
		if r, err = decodeCheckpoint(stored); err != nil {
			return err
		}
	}
	started := r.begin(p.session, p.log)
	p.paused = r.Paused
	p.counts = r.Counts
	p.seeds = r.Seeds
	p.drained = r.Drained
	p.times = r.Times
	p.fork = r.Fork
	p.lastAcked = r.LastAcked
	p.duplicates = r.Duplicates
	p.filters = r.Filters
	p.ledger = r.Ledger
	p.unknownEnd = r.UnknownEnd
	p.backdating = r.Backdating
	p.live = newFlow(p, Live, r.Live)
	p.live.end = math.MaxInt64
	p.live.updateView() // the status depends on end
	for _, o := range r.Older {
		p.older = append(p.older, newFlow(p, Backfill, o))
	}
	for i, f := range append(slices.Clone(p.older), p.live) {
		f.assertCursor()
		p.hasRunAhead = p.hasRunAhead || (i > 0 && f.cursor.IsOpened())
	}
	if started { // even for an empty log, because the next session needs this one's seed
		p.d.cfg.State.Put(StateKey(p.id), p.checkpoint().encode())
	}
	return nil
}

// checkpoint returns the partition's current checkpoint. The caller holds p.mu.
func (p *partition) checkpoint() *checkpoint {
	r := &checkpoint{Version: checkpointVersion, Seeds: p.seeds, Paused: p.paused, Filters: p.filters, Counts: p.counts, Ledger: p.ledger,
		Live: p.live.stored, Drained: p.drained, Times: p.times, Fork: p.fork, LastAcked: p.lastAcked, Duplicates: p.duplicates,
		UnknownEnd: p.unknownEnd, Backdating: p.backdating}
	for _, f := range p.older {
		r.Older = append(r.Older, f.stored)
	}
	return r
}

// lowest returns the lowest offset that has neither reached the upstream nor been discarded. The caller holds
// p.mu.
func (p *partition) lowest() int64 {
	if len(p.older) > 0 {
		return min(p.lostFrom, p.older[0].view.Position)
	}
	return min(p.lostFrom, p.live.view.Position)
}

func (p *partition) position() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lowest()
}

// notifyCursor calls OnCursor if the lowest position has moved.
func (p *partition) notifyCursor() {
	p.notifying.Lock()
	defer p.notifying.Unlock()
	p.mu.Lock()
	low := p.lowest()
	moved := low != p.notified
	p.notified = low
	p.ledger.Passed = max(p.ledger.Passed, low)
	p.mu.Unlock()
	if moved {
		p.d.cfg.OnCursor(p.id, low)
	}
}

func (p *partition) oldest() *flow {
	p.saving.Lock() // wait until a new range is durable
	defer p.saving.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.older) == 0 {
		return nil
	}
	return p.older[0]
}

// moveToDrained moves a range to the drained list. The write is not synced. If a crash loses it, the next
// attempt finds all of the range's records upstream and moves it again.
func (p *partition) moveToDrained(f *flow) {
	p.saving.Lock()
	p.mu.Lock()
	f.store()
	p.older = slices.DeleteFunc(slices.Clone(p.older), func(o *flow) bool { return o == f })
	r := p.checkpoint()
	r.addDrained(f.asRange())
	p.drained = r.Drained
	p.ledger = r.Ledger
	b := r.encode()
	p.mu.Unlock()
	p.assertValid(r)
	p.d.cfg.State.Put(StateKey(p.id), b)
	p.saving.Unlock()
	p.logger.Info("backlog drained", "first", f.from, "next", f.end)
	p.notifyCursor()
}

// withFlowsStopped stops all flows, runs change, and starts them again.
func (p *partition) withFlowsStopped(ctx context.Context, change func() error) error {
	select {
	case p.admin <- struct{}{}:
		defer func() { <-p.admin }()
	case <-ctx.Done():
		return ctx.Err()
	}
	hold := make(chan struct{})
	p.mu.Lock()
	p.hold = hold
	t := p.currentRun
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		p.hold = nil
		p.mu.Unlock()
		close(hold)
	}()
	if t != nil {
		t.stop()
		if err := chans.Await(ctx, t.ended); err != nil {
			return err
		}
	}
	return change()
}

// notifyOlderLog wakes the newer logs that are waiting for the orphaned log p, once it has nothing left to
// send.
func (d *Drainer) notifyOlderLog(p *partition) {
	if requestedChecks, _ := d.currentCheck(); p.hasPendingWork(requestedChecks) {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	close(d.olderDone)
	d.olderDone = make(chan struct{})
}

// hasPendingOlderLog reports whether an older log of the partition has records to send or resend.
func (d *Drainer) hasPendingOlderLog(id metadata.PartitionID) bool {
	d.mu.Lock()
	partitions := slices.Clone(d.ordered)
	requestedChecks := d.requestedChecks
	d.mu.Unlock()
	return slices.ContainsFunc(partitions, func(o *partition) bool {
		return isOlder(o.id, id) && o.hasPendingWork(requestedChecks) && !d.cfg.IsStalled(o.id.Stream)
	})
}

// isOlder reports whether o is an older log of partition p.
func isOlder(o, p metadata.PartitionID) bool {
	return o.Partition == p.Partition && IsOlderStream(o.Stream, p.Stream)
}

// IsOlderStream reports whether older is an orphaned stream that has the same origin as newer and predates
// it. newer may be in use or orphaned itself, since the names of orphaned streams sort by age. Streams of
// retried dead letters don't count as older.
func IsOlderStream(older, newer string) bool {
	orphaned := metadata.IsOrphan(older) && !metadata.IsRetry(older)
	earlier := !metadata.IsOrphan(newer) || older < newer
	return orphaned && earlier && metadata.Origin(older) == metadata.Origin(newer)
}

// hasPendingWork reports whether the partition can send records now, or needs to check whether the upstream has lost
// any.
func (p *partition) hasPendingWork(requestedChecks int64) bool {
	s := p.status(p.d.cfg.Now())
	p.mu.Lock()
	defer p.mu.Unlock()
	mustCheck := !p.undeclared && p.lastCheck < requestedChecks && p.log.StartOffset() < p.log.HighWatermark()
	hasWork := s.Lag > 0 || mustCheck
	return hasWork && severity[s.State] < severity[status.DrainStopped] && !s.Paused
}

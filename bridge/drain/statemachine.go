package drain

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// This file contains the drain's state machine, which consists of three nested loops:
//
//	partition.run    runs the flows of one log, and stops them for admin requests
//	  flow.run       runs attempts for one range of offsets, and backs off between them
//	    attempt.run  sends batches through one Sender until the first failure
//
// Delivery is exactly-once because each flow is an idempotent producer (KIP-98) whose sequence numbers are
// derived from record offsets. Three rules preserve that guarantee across failures and crashes:
//
//   - The flow's producer ID and InDoubt flag are durable before any batch is sent (attempt.ensureDurable).
//   - Every attempt starts by looking up which records the upstream already has (lookup.go, locate.go).
//   - A flow omits records only by switching to a new producer ID, and only once no request with the old ID
//     can still arrive (flow.omitRecords).
//
// An attempt goes through these phases:
//
//	      ┌────────────────────────── next attempt ◀──────────────────────────┐
//	      ▼                                                                   │
//	┌────────────┐  Sink.Open waits for the uplink, the topic and its         │
//	│ connecting │  leader. A lookup then sets the cursor.                    │
//	└─────┬──────┘                                                            │
//	      │ the sender is open, and InDoubt is durable (PutSync)              │
//	      ▼                                                                   │
//	┌────────────┐  Only one batch is in flight. A broker that has expired    │
//	│  probing   │  the producer accepts any sequence number, so it must      │
//	└─────┬──────┘  not be sent two batches at once.                          │
//	      │ first acknowledgment                                              │
//	      ▼                                                                   │
//	┌────────────┐  The window opens to the sender's limit, five batches by   │
//	│  flowing   │  default. The cursor is saved lazily (Put).                │
//	└─────┬──────┘                                                            │
//	      │ first failure                                                     │
//	      ▼                                                                   │
//	┌────────────┐  The attempt waits for the outstanding responses. The      │
//	│   failed   │  next one resumes at the oldest unacknowledged record.     │
//	└─────┬──────┘                                                            │
//	      └───────────────────────────────────────────────────────────────────┘
//
// The ErrorKind of the failure determines what happens before the next attempt:
//
//	Retry            Back off, with jitter.
//	OutOfSequence    Back off. If two lookups in a row don't explain the error, switch to a new
//	                 producer ID. If it persists even then, report the flow as stopped.
//	UnknownProducer  Back off, and switch to a new producer ID.
//	Denied           Report that an operator is needed, and retry every 10 seconds.
//	Recode           Retry immediately with another codec.
//	Rejected         Retry immediately with smaller batches until a single record is rejected.
//	                 Dead-letter that record, and continue after it.
//	Corrupt          Verify the stored batch. If it is damaged, dead-letter it. Otherwise it was
//	                 damaged in transit, so proceed as for Retry.
//
// Each flow also reports a state in the status (status.DrainWaiting and so on). The transitions are:
//
//	state        entered when                                            set by
//	waiting      an older log or another gateway must go first           flow.awaitOlderLogs, flow.Wait
//	connecting   an attempt starts                                       flow.run
//	draining     batches are in flight, or there is a backlog            attempt.publishState
//	paced        the rate limiter holds back the next batch              attempt.publishState, flow.awaitLimiter
//	repairing    the next records are being repaired                     attempt.publishState
//	idle         there is nothing to send                                attempt.publishState, flow.awaitRecord
//	retrying     an attempt has failed, and the next one may succeed     flow.planRetry
//	stopped      an attempt has failed, and an operator must intervene   flow.planRetry
//
// No state is terminal: even a stopped flow keeps retrying, only at longer intervals. partition.reportedState
// overrides the flow's own state when the partition is paused or not running, or when an older flow must
// finish first.
//
// Outgoing batches are built in read.go, merge.go, linger.go and outgoing.go. The persistent state is defined in
// checkpoint.go.

// ---- States and timing ----
//
// States exist only for reporting, and never drive control flow. What a flow does next is determined by the
// error that ended its last attempt.

var (
	// errDrained ends a range whose records have all reached the upstream.
	errDrained = errors.New("drained")
	// errResendOlder ends an attempt because older records, which the upstream has lost, must be resent first.
	errResendOlder = errors.New("older records must be resent first")
	// errOmitted ends an attempt after records were omitted. The next attempt uses a new producer ID.
	errOmitted = errors.New("records were omitted")
	// errRejected ends an attempt after the upstream rejected a batch. The next attempt builds its batches
	// differently.
	errRejected = errors.New("the upstream rejected a batch")
	// errCheckUpstream ends an attempt to force a new lookup, because the upstream may have lost records.
	errCheckUpstream = errors.New("the upstream may have lost records")
)

// Limits and timeouts of an attempt.
const (
	// MaxInFlight is the maximum number of batches in flight per flow. A Kafka broker remembers only a
	// producer's last five batches, so it could not deduplicate a retry of an older one.
	MaxInFlight = 5
	// SaveInterval and SaveEvery control how often the cursor is saved. After a crash, the records past the
	// saved cursor have to be looked up upstream.
	SaveInterval = time.Second
	SaveEvery    = 64 // batches
	// SettleAfter is how long a flow must be idle before Cursor.InDoubt is cleared. Setting the flag again
	// costs a synced write when the next record arrives.
	SettleAfter = 10 * time.Minute
	// MaxIdle is how long a flow may be idle before its next batch requires a new attempt, because the
	// upstream may have expired the producer. Kafka does so after a day. Traits.ProducerExpiry overrides this
	// limit if it is set.
	MaxIdle = 12 * time.Hour
	// OldAfter is the record age beyond which the upstream may have expired the producer that sent the
	// record. Kafka expires a producer one day after the timestamp of its last record.
	OldAfter = 12 * time.Hour
	// StopGrace is how long a clean shutdown waits for responses to the batches in flight.
	StopGrace = 2 * time.Second
	// QuietTime is how long a request that got no response may still take to reach the upstream.
	QuietTime = 10 * time.Second
	// MaxRejectedRun is the number of consecutive records that are dead-lettered without delay. A longer run
	// suggests that the topic is misconfigured, so the flow slows down to one record per DeniedRetry, and
	// after LongRejectedRun records to one per RejectedRetry. Rejections with Error.RecordSpecific set are not counted.
	MaxRejectedRun  = 16
	LongRejectedRun = 48
)

// Delays between attempts. They are short because an attempt costs only one small request.
const (
	MinBackoff = 100 * time.Millisecond
	MaxBackoff = 5 * time.Second
	// DeniedRetry is the delay after a failure that needs an operator.
	DeniedRetry = 10 * time.Second
	// RejectedRetry is the delay once a topic has been rejecting every record for minutes.
	RejectedRetry = time.Minute
	// StoppedRetry is the delay when the upstream keeps rejecting a sequence number that appears to be
	// correct.
	StoppedRetry = 5 * time.Minute
)

// setState sets the flow's state and the reason for it. The same reason is not logged twice unless the flow
// has recovered in between.
func (f *flow) setState(state, reason string) {
	f.mu.Lock()
	if f.view.State != state {
		f.view.since = f.d.cfg.Now()
	}
	f.view.State = state
	f.view.Reason = reason
	if state == status.DrainRetrying || state == status.DrainStopped {
		f.view.FailedAt = f.d.cfg.Now()
		f.view.failure = reason
		f.growth.failedAt = time.Now()
		f.growth.failure = reason
	}
	f.mu.Unlock()
	switch {
	case state == status.DrainActive || state == status.DrainIdle || state == status.DrainPaced:
		f.logged = ""
		return
	case reason == "" || reason == f.logged:
		return
	case state == status.DrainStopped && f.isOptional():
		f.logger.Info("drain stopped", "flow", f.kind, "reason", reason)
	case state == status.DrainStopped:
		f.logger.Error("drain stopped", "flow", f.kind, "reason", reason)
	case state == status.DrainRetrying:
		f.logger.Info("drain is retrying", "flow", f.kind, "reason", reason)
	case state == status.DrainWaiting:
		f.logger.Info("drain is waiting", "flow", f.kind, "reason", reason)
	default:
		f.logger.Warn("drain is waiting", "flow", f.kind, "reason", reason)
	}
	f.logged = reason
}

// reportedState returns the state to report for f, which is the partition's i-th flow in offset order. The caller
// holds p.mu.
func (p *partition) reportedState(f *flow, i int) string {
	switch {
	case p.paused:
		return status.DrainPaused
	case !p.running:
		return status.DrainOff
	case f.kind == Backfill && i > 0: // ranges run one at a time
		return status.DrainWaiting
	case f.kind == Live && i > 0 && p.isStrict(): // the live flow runs after the ranges
		return status.DrainWaiting
	}
	return f.view.State
}

// ---- Partition: scheduling the flows ----
//
// A partition has one live flow, and may have older ranges to backfill.

// run drains the partition until ctx is canceled. Pause and Skip interrupt the flows, and run restarts them
// afterward.
func (p *partition) run(ctx context.Context) {
	p.runCtx = ctx
	p.setRunning(true)
	defer p.setRunning(false)
	for ctx.Err() == nil {
		p.mu.Lock()
		if hold := p.hold; hold != nil {
			p.mu.Unlock()
			_ = chans.Await(ctx, hold)
			continue
		}
		flowCtx, stop := context.WithCancel(ctx)
		handle := &runHandle{stop: stop, ended: make(chan struct{})}
		p.currentRun = handle // in the same critical section, so that an admin request either holds this run back or can stop it
		paused := p.paused
		p.mu.Unlock()
		if paused {
			<-flowCtx.Done()
		} else {
			p.drain(flowCtx)
		}
		p.mu.Lock()
		p.currentRun = nil
		p.mu.Unlock()
		stop()
		close(handle.ended)
	}
}

// runHandle controls one uninterrupted run of a partition's flows.
type runHandle struct {
	stop  context.CancelFunc
	ended chan struct{}
}

func (p *partition) setRunning(on bool) {
	p.mu.Lock()
	p.running = on
	p.mu.Unlock()
}

// drain runs the flows until ctx is canceled. In strict order they run one at a time, in offset order. With
// OrderLiveFirst, the live flow runs concurrently with the ranges.
func (p *partition) drain(ctx context.Context) {
	if p.isStrict() {
		for ctx.Err() == nil {
			p.backfill(ctx, false)
			p.live.run(ctx) // returns when there is a range to resend
		}
		return
	}
	var group sync.WaitGroup
	group.Go(func() { p.backfill(ctx, true) })
	for ctx.Err() == nil {
		p.live.run(ctx)
	}
	group.Wait()
}

func (p *partition) isStrict() bool { return p.d.cfg.Order != OrderLiveFirst }

// backfill drains the ranges, oldest first, and returns when none are left. If wait is true, it instead waits
// for new ranges until ctx is canceled.
func (p *partition) backfill(ctx context.Context, wait bool) {
	for ctx.Err() == nil {
		f := p.oldest()
		switch {
		case f != nil:
			if f.run(ctx) {
				p.moveToDrained(f)
			}
		case !wait:
			return
		default:
			_ = chans.Await(ctx, p.rangeAdded)
		}
	}
}

// ---- Flow: the main loop ----
//
// Each iteration is one attempt. A few errors start the next attempt immediately. All others go through
// planRetry and a delay.

// flow sends a range of a partition's records in order, under its own producer ID.
//
// A flow has one owner at a time: first the goroutine that creates it, then the one that calls run, and
// between runs an admin request inside partition.withFlowsStopped. Only the owner may call methods on the
// flow and its attempt, and it does so without holding a lock (store is the exception). Other goroutines may
// read only the immutable fields and those guarded by partition.mu.
type flow struct {
	// Immutable once the partition is loaded.
	*partition
	kind Flow
	end  int64 // exclusive end offset; math.MaxInt64 for the live flow

	// The flow's position, accessed only by the owner.
	//
	// Invariant: a batch is sent only while durable equals the cursor's identity and storedInDoubt is true
	// (see attempt.ensureDurable). After a crash, the stored cursor is therefore enough to find every batch that was
	// in flight.
	from          int64 // first offset
	cursor        Cursor
	durable       identity // the identity most recently stored with PutSync
	storedInDoubt bool     // InDoubt of the stored cursor
	sent          int64    // end of the records that this process has sent or found upstream; -1 until known
	skipFrom      int64    // cursor position at the time of the last Skip
	splitAt       int64    // first offset of the new live flow; see flow.split

	// State that carries over to the next attempt, accessed only by the owner.
	first       bool // see [OpenOptions.First]
	senders     otherSenders
	old         bool // the next records need a sender opened with [OpenOptions.Old]
	backoff     retry.Backoff
	seqErrors   sequenceErrors
	suspects    Range // contains at least one rejected record; see attempt.handleRejection
	rejectedRun rejectedRun
	deniedDelay time.Duration // the last delay of an optional stream; see Config.IsOptional
	sizing      sizing
	unacked     batchBoundaries
	lingerUntil time.Time // when Config.Linger expires for the oldest pending record; zero if none is lingering
	sentAt      time.Time // when the last batch was sent
	lateUntil   time.Time // requests that got no response may still arrive until this time
	attemptAt   time.Time // when the current attempt started, which was before its lookup
	lookupAt    time.Time // when the last lookup started
	damagedAt   time.Time // when the flow last waited to reread damaged records
	logged      string    // the reason that was logged last

	// The same, for unsetclock.go.
	clockWait      clockWait
	uncorrectedEnd int64 // offset after the last record that countUncorrected has reported

	notedBackdating backdating // the stored checkpoint has this by the time that the flow sends a batch

	// Copies for other goroutines, guarded by partition.mu. They lag behind cursor until the owner calls
	// flow.updateView and flow.store.
	view   flowView  // for the status
	stored flowState // for the partition's checkpoint, which any of its flows may write
	work   work      // for tracking backlog growth
}

// newFlow returns a flow that resumes from the stored state r.
func newFlow(p *partition, kind Flow, r flowState) *flow {
	f := &flow{
		partition: p,
		kind:      kind,
		from:      r.From,
		end:       r.End,
		stored:    r,
		backoff:   retry.Backoff{Min: MinBackoff, Max: MaxBackoff},
		first:     true,
		sent:      -1,
	}
	f.begin(r.Cursor)
	if f.cursor.InDoubt {
		f.senders.predecessor = f.cursor.Producer
		f.senders.mayBeAhead = true
		f.expectLateRequests() // from the gateway that drained the partition before
	}
	f.view.State = status.DrainConnecting
	f.view.since = p.d.cfg.Now()
	if f.cursor.Target.Topic != "" {
		f.view.target = f.cursor.Target.String()
	}
	return f
}

// begin installs a new cursor and resets the state that belonged to the previous one.
func (f *flow) begin(c Cursor) {
	f.cursor = c
	f.skipFrom = c.Position
	f.durable = identity{}
	f.storedInDoubt = false
	f.seqErrors = sequenceErrors{}
	f.suspects = Range{}
	f.rejectedRun = rejectedRun{}
	f.unacked = nil
	f.updateView()
}

// highWatermark returns the offset below which the flow may currently send records.
func (f *flow) highWatermark() int64 { return min(f.log.HighWatermark(), f.end) }

// run runs attempts until the flow is drained, older records must be sent first, or ctx is canceled. It
// reports whether the flow is drained.
func (f *flow) run(ctx context.Context) bool {
	f.awaitFirstRecord(ctx)
	defer f.markStopped()
	for ctx.Err() == nil {
		if f.undeclared && f.kind == Live && !f.awaitBacklog(ctx) {
			break
		}
		f.awaitOlderLogs(ctx)
		retryNow := f.d.retrySignal() // before the attempt, so that a RetryNow during it is not missed
		f.setState(status.DrainConnecting, "")
		f.markRetrying()
		err := f.attempt(ctx)
		f.markRetrying()
		f.publish() // the next attempt may wait for the uplink for days
		if errors.Is(err, errDrained) {
			return true
		}
		if ctx.Err() != nil {
			break
		}
		switch {
		case errors.Is(err, errResendOlder):
			return false
		case errors.Is(err, errOmitted), errors.Is(err, errSenderAge), errors.Is(err, errRejected), errors.Is(err, errCheckUpstream):
			continue // the uplink works, and the next attempt will do something else, so a delay gains nothing
		case errors.Is(err, errPaced):
			f.awaitLimiter(ctx)
			continue
		case errors.Is(err, errSplit):
			if err = f.split(); err == nil {
				continue
			}
		}
		f.sleep(ctx, retryNow, f.planRetry(err))
	}
	f.first = true
	return false
}

// awaitFirstRecord waits until the log has a record, because opening a sender any earlier would create topics for
// streams that are never used. It then saves the cursor, so that a copy of the disk will use the same
// producer ID.
func (f *flow) awaitFirstRecord(ctx context.Context) {
	if f.awaitRecord(ctx, 0) && f.durable == (identity{}) {
		f.saveLazily()
	}
}

// awaitBacklog waits until the flow has a record to send, so that an undeclared stream leaves its topic alone. It
// returns false if ctx is canceled.
func (f *flow) awaitBacklog(ctx context.Context) bool {
	if next := f.cursor.reached(); next >= f.log.HighWatermark() {
		f.saveLazily() // the last attempt may have ended before it saved its position
		f.markStopped()
		return f.awaitRecord(ctx, next)
	}
	return true
}

// awaitRecord waits until the record at offset is committed. It returns false if ctx is canceled.
func (f *flow) awaitRecord(ctx context.Context, offset int64) bool {
	moved, cancel := f.log.Watch()
	defer cancel()
	for f.log.HighWatermark() <= offset && ctx.Err() == nil {
		f.setState(status.DrainIdle, "")
		_ = chans.Await(ctx, moved)
	}
	return ctx.Err() == nil
}

// olderLogsInterval is how often awaitOlderLogs polls, in case an older log has become impossible to drain.
const olderLogsInterval = time.Second

// awaitOlderLogs waits, in strict order only, until the partition's older logs are drained. Those are
// orphaned logs on this gateway or another. It does not wait for a log that currently can't be drained.
func (f *flow) awaitOlderLogs(ctx context.Context) {
	for f.isStrict() {
		f.d.mu.Lock()
		done := f.d.olderDone
		f.d.mu.Unlock()
		switch {
		case f.d.hasPendingOlderLog(f.id):
			f.setState(status.DrainWaiting, "")
		case f.d.cfg.AwaitsOlder(f.id):
			f.setState(status.DrainWaiting, "the site is draining older, orphaned records of this stream first")
		default:
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-done:
		case <-time.After(olderLogsInterval):
		}
	}
}

// awaitLimiter waits until the limiter is open.
func (f *flow) awaitLimiter(ctx context.Context) {
	const pollInterval = time.Second
	f.setState(status.DrainPaced, "")
	for !f.d.cfg.Limiter.Status().Open && retry.Sleep(ctx, pollInterval) == nil {
	}
}

// attempt opens a sender and sends records until something fails.
func (f *flow) attempt(ctx context.Context) error {
	opts := OpenOptions{Flow: f.kind, Old: f.old, First: f.first, Locate: f.locate}
	opts.OnWait = f.awaitsLease
	if f.undeclared {
		opts.NoRecreate = f.lastTarget()
	}
	if f.isStrict() {
		opts.Flow = Live // flows run one at a time, so they all share one connection
	}
	f.attemptAt = time.Now()
	before := f.cursor
	requestedChecks, checkDue := f.d.nextCheck() // before the lookup, which does not cover a loss that is noticed later
	sender, err := f.d.cfg.Sink.Open(ctx, f.id, &f.cursor, opts)
	if err != nil {
		return err
	}
	defer sender.Close()
	f.noteDestination(sender.Traits(), before)
	if err := f.checkPosition(before); err != nil {
		return err
	}
	f.first = false
	f.mu.Lock()
	f.lastCheck = requestedChecks
	f.view.target = sender.Target()
	f.mu.Unlock()
	f.publish()
	a := newAttempt(f, sender)
	a.checked = requestedChecks
	a.checkDue = checkDue
	defer a.close()
	return a.run(ctx)
}

// checkPosition validates the position found by the lookup and applies a pending skip. before is the cursor
// as it was before the lookup. An error means that the attempt can't start at this position.
func (f *flow) checkPosition(before Cursor) error {
	if f.cursor.Position != before.Position {
		f.logger.Info("position corrected to match Kafka", "flow", f.kind, "from", before.Position, "to", f.cursor.Position)
	}
	f.sent = max(f.sent, f.cursor.Position)
	if f.cursor.Skip > 0 {
		if err := f.finishSkip(); err != nil {
			return err
		}
	}
	if n := f.cursor.Position - f.end; n > 0 {
		f.logger.Warn("the upstream has records that are missing from this log: the disk was restored from an older image, or it lost the end of the log", "first", f.end, "records", n)
		f.mu.Lock()
		f.counts.Abandoned.add(oneRange(n), 1)
		f.store() // while the cursor is still beyond the end: the fork keeps that position for a replica that has the records
		f.cursor.Position = f.end
		f.cursor.Anchored = false // the anchor's record is not the one before this position, so comparing the two would show a loss
		f.cursor.Horizon = max(f.cursor.Horizon, f.cursor.UpstreamOffset)
		f.mu.Unlock()
	}
	if f.cursor.Position >= f.end {
		return errDrained
	}
	return nil
}

func (f *flow) isOptional() bool { return f.d.cfg.IsOptional(f.id.Stream) }

// planRetry records a failed attempt and returns how long to wait before the next one.
func (f *flow) planRetry(err error) time.Duration {
	switch kind := KindOf(err); kind {
	case OutOfSequence, UnknownProducer:
		f.seqErrors.add(f.cursor.Position, kind)
		if f.seqErrors.exhausted() {
			f.setState(status.DrainStopped, fmt.Sprintf("Kafka keeps rejecting the sequence number at offset %d although the position is correct; another gateway may be using the same producer ID, for example one with a cloned disk: %v", f.cursor.Position, err))
			return StoppedRetry
		}
	case Denied:
		f.setState(status.DrainStopped, reasonText(err))
		if f.isOptional() {
			f.deniedDelay = min(max(2*f.deniedDelay, DeniedRetry), StoppedRetry)
			return f.deniedDelay
		}
		return f.rejectedRun.delay()
	}
	f.setState(status.DrainRetrying, reasonText(err))
	return f.d.jitter(&f.backoff)
}

// sleep waits for d, or until RetryNow is called or ctx is canceled.
func (f *flow) sleep(ctx context.Context, retryNow <-chan struct{}, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-retryNow:
		f.backoff.Reset()
	case <-time.After(d):
	}
}

// ---- Attempt: the event loop ----
//
// An attempt fills its window, then waits for a response, new records, memory or a timer.

// attempt sends a flow's records through a single sender until something fails, at which point the flow
// starts a new attempt. Only the flow's owner accesses its fields. The sender's goroutines do nothing but
// write to the responses channel.
type attempt struct {
	*flow
	sender       Sender
	traits       Traits          // the sender's traits when the last batch was built
	next         int64           // first offset not yet sent in this attempt
	filteredEnd  int64           // the cursor's mask agrees with the filters below this offset
	queued       Range           // the next records that are in the dead-letter queue; see checkDeadLetters
	sentBefore   int64           // flow.sent at the start of the attempt
	hasAck       bool            // this attempt has had an acknowledgment, so the full window is open
	hasReported  bool            // see reportDuplicateRange
	inFlight     []inFlightBatch // oldest first
	responses    chan response   // buffered to hold a response for every batch in flight
	chunk        *chunk          // read but not yet completely sent; may be nil
	ticket       *ticket         // memory for the next chunk; nil until requested
	lastReadSize int             // size estimate for the next read
	ready        *outBatch       // the next batch to send; nil until it is built
	pacing       limiterRequest
	fullAt       int64 // high watermark at which the accumulating batch is examined again; 0 if there is none
	sentFull     bool  // the last batch was full
	repairWait   repairWait
	splitCheck   splitCheck
	aging        ageTracker
	timer        *time.Timer // see onTimer
	wake         *time.Timer // wakes run so that it tries to send again
	unsaved      int         // batches acknowledged since the last save

	ackedTimestamp int64 // MaxTimestamp of the last batch that was acknowledged; see checkBackdated

	flushTo int64 // at a shutdown, the end of the records that are still to be sent; otherwise 0

	checked  int64           // the Drainer.requestedChecks that the lookup covered
	checkDue <-chan struct{} // closed when the upstream may have lost records
	mustEnd  bool            // the attempt must end so that the next one checks the upstream
}

// inFlightBatch is a batch that has been sent and is awaiting its response.
type inFlightBatch struct {
	header      batch.Header
	bytes       int
	isolated    bool // no other batch was in flight when this one was sent
	uncorrected bool // see attempt.isUncorrected
	sentAt      time.Time
	timeStats   rebatch.TimeStats
	deviceTimes rebatch.DeviceTimeStats
	stampedAt   int64         // see outBatch
	clockAhead  time.Duration // see outBatch
	memory      *chunk
	reservation *pace.Reservation // nil if there is no limiter
}

func (f *inFlightBatch) first() int64 { return f.header.BaseOffset }

// next returns the offset after the batch's last record.
func (f *inFlightBatch) next() int64 { return f.header.NextOffset() }

func (f *inFlightBatch) records() int64 { return int64(f.header.Count) }

// response is the sender's response to the oldest batch in flight.
type response struct {
	upstreamOffset int64
	err            error
}

func newAttempt(f *flow, sender Sender) *attempt {
	a := &attempt{
		flow:       f,
		sender:     sender,
		traits:     sender.Traits(),
		next:       f.cursor.Position,
		sentBefore: f.sent,
		timer:      time.NewTimer(SaveInterval),
		wake:       time.NewTimer(time.Hour),
		splitCheck: splitCheck{end: f.log.EndOffset(), startedAt: time.Now()},

		repairWait: newRepairWait(f.d.cfg.Repairer),
	}
	a.aging = newAgeTracker(a.traits, f.old)
	a.wake.Stop()
	f.unacked.dropBelow(a.next)
	a.responses = make(chan response, cmp.Or(a.traits.Window, MaxInFlight))
	return a
}

// run is the attempt's event loop. It always returns an error, which tells flow.run what to do next.
func (a *attempt) run(ctx context.Context) error {
	moved, cancel := a.log.Watch()
	defer cancel()
	if err := a.awaitPosition(ctx, moved); err != nil {
		return err
	}
	defer func() {
		if a.unsaved > 0 {
			a.saveLazily() // the next acknowledgment may be hours away, and not every upstream can be asked for the position
		}
	}()
	lingerChanged, stopWatching := a.d.lingerChanged.Watch()
	defer stopWatching()
	for {
		if a.mustEnd && len(a.inFlight) == 0 {
			return errCheckUpstream
		}
		a.markPreparing()
		if err := a.fill(); err != nil {
			return err
		}
		if a.cursor.Position >= a.end {
			return errDrained
		}
		if a.mustCloseOldSender() {
			return errSenderAge
		}
		a.publishState()
		a.markWaiting()
		select {
		case <-ctx.Done():
			a.finish()
			return ctx.Err()
		case resp := <-a.responses:
			if err := a.handleResponse(ctx, resp); err != nil {
				if ctx.Err() != nil {
					a.saveAtStop(false)
				}
				return err
			}
		case <-moved:
		case <-a.memory():
		case <-a.pacing.granted():
		case <-a.wake.C:
		case <-lingerChanged:
			a.lingerUntil = time.Time{}
		case <-a.aging.timer.C:
		case <-a.repairWait.ended:
			a.repairWait.retry()
		case <-a.repairWait.timer.C:
		case <-a.timer.C:
			a.onTimer()
		case <-a.checkDue:
			var requested int64
			requested, a.checkDue = a.d.currentCheck()
			a.mustEnd = a.mustEnd || requested > a.checked
		}
	}
}

// awaitPosition waits until the high watermark has reached the cursor. It can be lower because a new leader
// learns the high watermark only shortly after its election.
func (a *attempt) awaitPosition(ctx context.Context, moved <-chan struct{}) error {
	for a.next > a.log.HighWatermark() {
		a.setState(status.DrainIdle, "")
		if err := chans.Await(ctx, moved); err != nil {
			return err
		}
	}
	return nil
}

// publishState publishes the flow's current state and position.
func (a *attempt) publishState() {
	switch {
	case len(a.inFlight) > 0:
		a.setState(status.DrainActive, a.splitCheck.reason)
	case a.pacing.granted() != nil:
		a.setState(status.DrainPaced, "")
	case a.repairWait.reason != "":
		a.setState(status.DrainRepairing, a.repairWait.reason)
	case a.next < a.highWatermark():
		a.setState(status.DrainActive, a.splitCheck.reason)
	default:
		a.setState(status.DrainIdle, "")
	}
	a.publish()
}

// memory returns a channel that is closed when the memory for the next chunk is granted, or nil if the
// attempt is not waiting for memory.
func (a *attempt) memory() <-chan struct{} {
	if a.ticket == nil || a.ticket.isGranted() {
		return nil
	}
	return a.ticket.granted
}

// ---- Attempt: sending ----
//
// A batch is sent once it has passed every check in fill. A check that needs to end the attempt first waits
// until no batches are in flight.

// window returns how many batches may be in flight. While the flow is searching for a rejected record, the
// window is 1 because each batch depends on the previous response. It is also 1 until the first
// acknowledgment if the upstream checks sequence numbers.
func (a *attempt) window() int {
	if (a.hasAck || a.traits.Unnumbered) && a.cursor.Position >= a.suspects.To {
		return cap(a.responses)
	}
	return 1
}

// fill sends batches until the window is full or there is nothing more to send. It returns an error only when
// no batches are in flight.
func (a *attempt) fill() error {
	for len(a.inFlight) < a.window() && !a.mustEnd {
		if a.ready == nil {
			if ok, err := a.prepare(); !ok || err != nil {
				return err
			}
		}
		if ok, err := a.checkOlderLogs(); !ok || err != nil {
			return err
		}
		if ok, err := a.checkSenderAge(); !ok || err != nil {
			return err
		}
		if ok, err := a.checkBacklog(); !ok || err != nil {
			return err
		}
		if ok, err := a.checkBackdated(); !ok || err != nil {
			return err
		}
		if !a.limiterAllows() {
			return nil
		}
		if a.isLate() || a.isDeleted() { // after the checks above, since they can hold a batch back for hours
			a.discardReady()
			continue
		}
		if ok, err := a.ensureDurable(); !ok || err != nil {
			return err
		}
		a.send()
	}
	return nil
}

// checkOlderLogs reports whether the next batch may be sent. If the site has older records that must go
// first, it ends the attempt as soon as no batches are in flight. A new lookup is needed afterward, because
// an orphaned log may include some of this flow's records.
func (a *attempt) checkOlderLogs() (bool, error) {
	switch {
	case !a.isStrict() || !a.d.cfg.AwaitsOlder(a.id):
		return true, nil
	case len(a.inFlight) > 0:
		return false, nil
	}
	return false, errCheckUpstream
}

// ensureDurable ensures that the flow's identity and InDoubt flag are durable before a batch is sent. It returns
// false if it first has to wait for the batches in flight.
func (a *attempt) ensureDurable() (bool, error) {
	if len(a.inFlight) == 0 && a.producerMayHaveExpired() {
		return false, errCheckUpstream
	}
	a.cursor.InDoubt = true
	// The next producer session takes over all records of epochs above the stored LogEpoch, under another producer ID.
	epochCovered := a.ready.stored.LeaderEpoch <= a.cursor.LogEpoch
	if epochCovered && a.cursorDurable() {
		return true, nil
	}
	if len(a.inFlight) > 0 {
		return false, nil
	}
	a.cursor.LogEpoch = max(a.cursor.LogEpoch, a.ready.stored.LeaderEpoch) // can be higher after a failed write
	err := a.saveSync(Tallies{})
	return err == nil, err
}

// cursorDurable reports whether the stored cursor is known to have the flow's identity, with InDoubt set.
func (a *attempt) cursorDurable() bool {
	return a.storedInDoubt && a.durable == a.cursor.identity() && a.isStored()
}

// producerMayHaveExpired reports whether the attempt has been idle for so long that the upstream may have expired the
// producer. The upstream could then accept a batch that follows one it has rejected.
func (a *attempt) producerMayHaveExpired() bool {
	last := time.UnixMilli(a.cursor.AckedAt)
	return a.hasAck && a.d.cfg.Now().Sub(last) > cmp.Or(a.traits.ProducerExpiry, MaxIdle)
}

// send hands the prepared batch to the sender and tracks it as in flight.
func (a *attempt) send() {
	p := a.ready
	a.ready = nil
	f := inFlightBatch{
		header:      p.header,
		bytes:       len(p.bytes),
		isolated:    len(a.inFlight) == 0,
		uncorrected: a.isUncorrected(&p.stored),
		sentAt:      time.Now(),
		timeStats:   p.timeStats,
		deviceTimes: p.deviceTimes,
		stampedAt:   p.stampedAt,
		clockAhead:  p.clockAhead,
		memory:      p.memory,
		reservation: a.pacing.take(),
	}
	a.assertProducer(f.first(), f.next())
	a.reportDuplicateRange(f.first(), f.next())
	a.inFlight = append(a.inFlight, f)
	f.memory.inFlight++
	a.next = f.next()
	a.sent = max(a.sent, a.next)
	a.unacked.add(batchBoundary{a.next, p.merge, p.hasTimes, f.uncorrected})
	if g, ok := a.sender.(Gatherer); ok && !a.lingerUntil.IsZero() {
		g.Gather()
	}
	a.onSent(p)
	a.consume(p)
	responses := a.responses
	a.sender.Send(p.bytes, &p.header, a.cursor.Sequence(f.first()), func(upstreamOffset int64, err error) {
		responses <- response{upstreamOffset, err}
	})
	a.countUncorrected(&f)
}

// ---- Attempt: acknowledgments ----
//
// Responses arrive in the order in which the batches were sent. Each acknowledgment advances the cursor,
// which is saved lazily.

// handleResponse handles the response to the oldest batch in flight.
func (a *attempt) handleResponse(ctx context.Context, resp response) error {
	f := a.pop(resp)
	if resp.err != nil {
		a.acknowledgePart(f, resp.err)
		return a.handleFailure(ctx, f, resp.err)
	}
	a.acknowledge(f, resp.upstreamOffset)
	return nil
}

// pop removes and returns the oldest batch in flight, whose response is resp. It releases the batch's memory and
// its limiter reservation.
func (a *attempt) pop(resp response) inFlightBatch {
	f := a.inFlight[0]
	a.inFlight = a.inFlight[1:]
	f.memory.inFlight--
	f.memory.releaseUnused()
	if f.reservation != nil {
		if resp.err == nil || KindOf(resp.err) != Retry {
			f.reservation.Done()
		} else {
			f.reservation.Lost()
		}
	}
	return f
}

// acknowledge advances the cursor past a batch that the upstream has acknowledged.
func (a *attempt) acknowledge(f inFlightBatch, upstreamOffset int64) {
	now := a.d.cfg.Now()
	a.cursor.Position = f.next()
	a.cursor.AckedAt = now.UnixMilli()
	a.cursor.Anchored = upstreamOffset >= 0 // not every acknowledgment says where the batch is
	if a.cursor.Anchored {
		a.cursor.UpstreamOffset = upstreamOffset
		a.cursor.Horizon = 0
	}
	a.d.meter.add(now, f.records(), int64(f.bytes))
	a.meter.add(now, f.records(), int64(f.bytes))
	a.sizeLimit.acceptSize(f.bytes)
	a.timeLimits.onAck()
	a.sizing.onAck()
	a.unacked.dropBelow(f.next())
	a.hasAck = true
	a.ackedTimestamp = f.header.MaxTimestamp
	a.backoff.Reset()
	a.rejectedRun = rejectedRun{}
	a.onAck()
	a.countRestamped(&f)
	a.countIgnored(&f.deviceTimes)
	if a.unsaved == 0 { // later acknowledgments must not postpone the save
		a.timer.Reset(SaveInterval)
	}
	if a.unsaved++; a.unsaved >= SaveEvery {
		a.save()
	}
}

// acknowledgePart advances the cursor past the acknowledged prefix of a failed batch, if the sender reported
// one with a [PartialError].
func (a *attempt) acknowledgePart(f inFlightBatch, failure error) {
	part, ok := errors.AsType[*PartialError](failure)
	if !ok {
		return
	}
	records := a.cursor.Mask.rank(part.Next) - a.cursor.Mask.rank(f.first())
	f.bytes = int(int64(f.bytes) * records / f.records())
	f.header.Count = int32(records)
	f.header.LastOffsetDelta = int32(part.Next - f.first() - 1)
	a.acknowledge(f, -1)
}

// save saves the position lazily and arms the timer that clears InDoubt.
func (a *attempt) save() {
	a.saveLazily()
	a.unsaved = 0
	a.timer.Reset(SettleAfter)
}

// onTimer runs SaveInterval after the first unsaved acknowledgment, to save the cursor, and SettleAfter after
// the last save, to clear InDoubt.
func (a *attempt) onTimer() {
	switch {
	case a.unsaved > 0:
		a.save()
	case a.idleInDoubt() && a.isPositionCertain():
		a.cursor.InDoubt = false
		a.storedInDoubt = false
		a.saveLazily()
	}
}

// idleInDoubt reports whether InDoubt is still set, although every batch of this attempt has been acknowledged.
func (a *attempt) idleInDoubt() bool {
	return len(a.inFlight) == 0 && a.cursor.InDoubt && a.next == a.cursor.Position
}

// isPositionCertain reports whether the upstream is known to have no records at or after the cursor. That requires
// ruling out two kinds of requests:
//
//   - Requests from earlier attempts. Once this attempt has had an acknowledgment, they have all arrived,
//     because the broker accepts batches in order.
//   - Requests from a gateway that has not yet noticed that this one has taken over. They can only contain
//     records below the log end offset at the start of this attempt.
func (a *attempt) isPositionCertain() bool { return a.hasAck && a.cursor.Position >= a.splitCheck.end }

// ---- Attempt: stopping ----
//
// A clean stop clears InDoubt, provided that no request can still be in transit.

// finish ends the attempt cleanly by waiting for the responses to the batches in flight and then saving the
// cursor. If the partition is shutting down, rather than being interrupted by an admin request, it also sends the
// records that are lingering, and takes at most StopGrace.
func (a *attempt) finish() {
	if a.traits.Unbatched {
		a.sender.Close() // whole batches can take minutes, so wait only for the records already transmitted
	}
	grace := time.NewTimer(StopGrace)
	defer grace.Stop()
	shutdown := a.runCtx.Done()
	if a.runCtx.Err() == nil {
		grace.Stop()
	} else {
		a.startFlush()
	}
	for {
		memory := a.flush()
		if len(a.inFlight) == 0 && memory == nil {
			break
		}
		select {
		case <-memory:
		case <-shutdown:
			grace.Reset(StopGrace)
			shutdown = nil
		case resp := <-a.responses:
			f := a.pop(resp)
			if resp.err != nil {
				a.acknowledgePart(f, resp.err)
				a.expectLateRequests()
				a.saveAtStop(false)
				return
			}
			a.acknowledge(f, resp.upstreamOffset)
		case <-grace.C:
			a.expectLateRequests()
			a.saveAtStop(false)
			return
		}
	}
	a.saveAtStop(a.isPositionCertain())
}

// saveAtStop saves the cursor durably. If clean is true, every record that was sent has been acknowledged,
// and InDoubt is cleared.
func (a *attempt) saveAtStop(clean bool) {
	if clean {
		a.cursor.InDoubt = false
	}
	a.publish()
	if a.unsaved == 0 && a.storedInDoubt == a.cursor.InDoubt {
		return
	}
	a.unsaved = 0
	err := a.saveSync(Tallies{})
	if err != nil {
		a.cursor.InDoubt = true // to match the stored cursor
	}
	switch {
	case errors.Is(err, metadata.ErrFencedLeaderEpoch):
		a.logger.Info("cursor not saved at stop: another gateway drains the partition now", "error", err)
	case err != nil:
		a.logger.Error("cursor not saved at stop", "error", err)
	}
}

// close stops the attempt's timers and releases its memory. The buffers of batches in flight are not reused,
// because the sender may still be reading them.
func (a *attempt) close() {
	a.timer.Stop()
	a.wake.Stop()
	a.aging.timer.Stop()
	a.repairWait.timer.Stop()
	a.repairWait.cancel()
	a.drop()
	for _, f := range a.inFlight {
		f.memory.abandon()
		if f.reservation != nil {
			f.reservation.Lost()
		}
	}
	if a.ticket != nil {
		a.ticket.release()
	}
}

// ---- Failures ----
//
// The first failed batch ends the attempt. Failures caused by the contents of a batch are handled here.

// handleFailure ends the attempt after batch f has failed. It first waits for the outstanding responses. The
// next attempt resends f and all later batches, and the broker deduplicates any that it already has.
func (a *attempt) handleFailure(ctx context.Context, f inFlightBatch, failure error) error {
	a.resent.Add(int64(len(a.inFlight)) + 1)
	a.scanned.fruitless.Store(0) // this batch may have arrived, so a search is worthwhile again
	if KindOf(failure) == Retry {
		a.expectLateRequests()
	}
	for len(a.inFlight) > 0 {
		select {
		case resp := <-a.responses:
			a.pop(resp)
		case <-a.runCtx.Done():
			a.expectLateRequests()
			return ctx.Err()
		}
	}
	switch KindOf(failure) {
	case Rejected:
		a.unacked = nil                               // the broker has stored none of these batches
		a.sent = max(a.sentBefore, a.cursor.Position) // so they are not in doubt, and the next lookup need not scan for them
		return a.handleRejection(f, failure)
	case Recode:
		return a.changeCodec(f, failure)
	case Corrupt:
		return a.verifyStored(f, failure)
	}
	return failure
}

// changeCodec returns errRejected if the upstream supports other codecs than that of f, so that the next
// attempt uses one of them. Otherwise the failure needs an operator.
func (a *attempt) changeCodec(f inFlightBatch, failure error) error {
	codec := f.header.Codec()
	supported := a.sender.Traits().Codecs
	if codec != metadata.CodecNone && len(supported) > 0 && !slices.Contains(supported, codec) {
		a.logger.Info("Kafka does not support this codec: switching to another", "codec", codec, "error", failure)
		return errRejected
	}
	return &Error{Kind: Denied, Reason: reasonOf(failure), Err: failure}
}

// verifyStored checks the stored batch after the upstream has reported f as corrupt. If the stored checksum
// is wrong, the batch is dead-lettered. Otherwise it was damaged in transit and will be resent.
func (a *attempt) verifyStored(f inFlightBatch, failure error) error {
	raw, _, err := a.readBatch(f.first())
	if err != nil {
		return &Error{Kind: Denied, Err: err}
	}
	if _, err := batch.Verify(raw); err != nil {
		return a.deadLetterBatch(err)
	}
	return fmt.Errorf("the upstream reports that the batch at offset %d is damaged, but the local copy is intact: a proxy or a faulty network card is corrupting data: %w", f.first(), failure)
}

// handleRejection narrows down which record of f the upstream rejected, by having the next attempt send the
// records in smaller batches. Once the rejected record has been isolated, it is dead-lettered.
func (a *attempt) handleRejection(f inFlightBatch, failure error) error {
	e, _ := errors.AsType[*Error](failure)
	sent := Range{From: f.first(), To: f.next()}
	rejected := a.rejectedOffsets(&f, e)
	suspects := Range{From: max(rejected.From, sent.From), To: min(rejected.To, sent.To)}
	named := suspects.From < suspects.To && e.Reason != invalidTimestamp // bad timestamps are restamped instead
	if err := a.learnLimit(&f, e, named); err != nil {
		return err
	}
	switch {
	case named && suspects != sent:
		a.rejectedRun = rejectedRun{named: suspects} // the upstream did not object to the other records
	case !named || !a.mayDeadLetter(e, sent):
		suspects = sent
		suspects.From += f.records() / 2
	}
	a.suspects = suspects
	if !f.isolated || suspects != sent {
		a.logger.Info("the upstream rejected a batch: searching for the offending records", "first", f.first(), "last", f.next()-1, "error", failure)
		return errRejected
	}
	if e.Reason == invalidTimestamp { // the drain chose this timestamp, so the record is not at fault
		return &Error{Kind: Denied, Reason: e.Reason, Err: failure}
	}
	if !a.mayDeadLetter(e, sent) && !a.rejectedRun.backedOff {
		a.rejectedRun.backedOff = true
		return &Error{Kind: Denied, Err: fmt.Errorf("%d records in a row were rejected and dead-lettered, so the topic is probably misconfigured; dead-lettering one more every %s: %w",
			a.rejectedRun.records, a.rejectedRun.delay(), failure)}
	}
	a.sizing.slowStart()
	err := a.deadLetterRecords(&f, failure)
	if err == errOmitted && !e.RecordSpecific {
		a.countRejection(a.cursor.Position - sent.From)
	}
	return err
}

// rejectedRun counts the records dead-lettered since the last acknowledgment, excluding rejections with
// Error.RecordSpecific set.
type rejectedRun struct {
	records   int64
	named     Range // records that the upstream singled out from the rest of their batch
	backedOff bool  // the flow has backed off since it last dead-lettered a record
}

// delay returns the delay before the next attempt of a flow that needs an operator.
func (r *rejectedRun) delay() time.Duration {
	if r.records >= LongRejectedRun {
		return RejectedRetry
	}
	return DeniedRetry
}

// mayDeadLetter reports whether the rejected records r may be dead-lettered without backing off first. Records that
// an operator is retrying always may, since they came from the dead-letter queue.
func (a *attempt) mayDeadLetter(e *Error, r Range) bool {
	if e.RecordSpecific || metadata.IsRetry(a.id.Stream) {
		return true
	}
	named := a.rejectedRun.named
	if namedByUpstream := named.From <= r.From && r.To <= named.To; namedByUpstream {
		return true
	}
	return a.rejectedRun.records+a.cursor.Mask.rank(r.To)-a.cursor.Mask.rank(r.From) <= MaxRejectedRun
}

// countRejection adds dead-lettered records to the current run. During a run the next record is likely to be
// rejected too, so it is sent in a batch of its own, which avoids another search.
func (a *attempt) countRejection(records int64) {
	a.rejectedRun.records += records
	a.rejectedRun.backedOff = false
	if next := a.cursor.Position; a.rejectedRun.records > records && next >= a.suspects.To {
		a.suspects = Range{From: next, To: next + 1}
	}
}

// ---- Failures: rejected sequence numbers ----
//
// planRetry counts [OutOfSequence] and [UnknownProducer] errors. If the next attempt's lookup does not explain them,
// flow.handleSequenceError switches to a new producer ID.

// sequenceErrors tracks the sequence number errors that the upstream has returned since the last acknowledgment.
type sequenceErrors struct {
	position int64 // cursor position at the last error
	count    int   // number of errors at that position
	kind     ErrorKind
	pending  bool // the last error has not been handled yet
}

func (e *sequenceErrors) add(position int64, kind ErrorKind) {
	if e.position != position {
		e.count = 0
	}
	*e = sequenceErrors{position: position, count: e.count + 1, kind: kind, pending: true}
}

// exhausted reports whether the errors have outlasted two lookups. One is not enough for any kind, since it may have
// found the producer listed again, and kept its ID.
func (e *sequenceErrors) exhausted() bool { return e.count > 2 }

// handleSequenceError switches the flow to a new producer ID if the upstream has rejected a sequence number and
// the lookup did not explain why.
func (f *flow) handleSequenceError(ctx context.Context, l *lookup, found lookupResult) error {
	r := &f.seqErrors
	c := f.cursor
	// A lookup that has moved the cursor explains the error. If the producer is listed, the cursor is known to match it.
	unexplained := r.pending && r.position == c.Position && !found.listed
	switch {
	case !unexplained:
	case c.First > c.Base && !found.hasAcked() && !found.unknown:
		c.Begin(f.d.cfg.Now(), c.Target, c.UpstreamOffset) // an empty topic accepts only 0 as the first sequence number
		f.setCursor(c)
	case r.kind == UnknownProducer || r.count > 1: // a single OutOfSequence can result from a race with another drainer
		if err := f.replaceProducer(ctx, l, found); err != nil {
			return err
		}
	}
	r.pending = false
	return nil
}

// replaceProducer continues the flow under a producer ID assigned by the upstream. The upstream can't
// deduplicate across producer IDs, so any records that the lookup may have missed are reported as possible
// duplicates.
func (f *flow) replaceProducer(ctx context.Context, l *lookup, found lookupResult) error {
	known := f.seqErrors.kind != UnknownProducer
	if known { // a broker that rejects the ID as unknown rejects its late requests too
		if err := f.checkLateRequests(); err != nil {
			return err
		}
	}
	end, err := l.highWatermark(ctx)
	if err != nil {
		return err
	}
	id, epoch, err := l.up.Reader.NewProducer(ctx)
	if err != nil {
		return err
	}
	// A broker that knows the producer rejects its next sequence number only if it has lost records or
	// another drainer has sent more. If the gateway can't read the topic, it can't tell which of its records
	// survived.
	onlySender := f.senders.acked == f.cursor.Producer && !f.d.isCutOff()
	unexpected := known && onlySender && l.isRecent(f.cursor.AckedAt-l.up.ClockAhead.Milliseconds())
	mayHaveLost := unexpected && l.cannotRead
	if mayHaveLost {
		found.rewind(l.firstStored(&found.flowState), end)
		f.reportLost(found.Position, f.cursor.Position)
		f.cursor = found.Cursor
	}
	mayHaveMissed := known && l.hasAnonymous // the upstream may strip producer IDs
	if found.unknown || mayHaveLost || mayHaveMissed {
		l.reportUnknown(&found, f.end)
	}
	c := f.cursor
	c.BeginAssigned(f.d.cfg.Now(), c.Target, id, epoch, end)
	f.setCursor(c)
	f.logger.Info("switched to a new producer ID because Kafka rejects the previous one's sequence numbers", "target", c.Target.String(), "producer", id, "position", c.Position)
	return nil
}

// ---- Failures: skipping records ----
//
// Records that the upstream will never accept go to the dead-letter queue, and records that the log has lost
// are counted as a gap. Either way, the flow continues after them under a new producer ID.

// deadLetterRecords dead-letters the records of f, up to the end of the first stored batch that f was built from.
// The records are written as they were stored, with only their IDs added, since they get other offsets there.
func (a *attempt) deadLetterRecords(f *inFlightBatch, cause error) error {
	raw, _, err := a.readBatch(f.first())
	if err != nil {
		return &Error{Kind: Denied, Err: err}
	}
	records := f.header.Count
	if f.records() < f.next()-f.first() {
		records = 1 // the stored batch has skipped records between the rejected ones
	}
	var plain *rebatch.Shaper // a nil Shaper leaves the timestamps unchanged
	rejected, err := plain.Next(raw, nil, rebatch.Options{From: f.first(), MaxRecords: records, IDs: a.idsFor(&a.traits)})
	if err != nil {
		return &Error{Kind: Denied, Err: fmt.Errorf("extracting rejected records from their batch: %w", err)}
	}
	return a.deadLetter(rejected.Bytes, rejected.Header.NextOffset(), reasonOf(cause), cause)
}

// deadLetterBatch dead-letters the stored batch at the cursor.
func (a *attempt) deadLetterBatch(cause error) error {
	raw, next, err := a.readBatch(a.cursor.Position)
	if err != nil {
		return &Error{Kind: Denied, Err: err}
	}
	return a.deadLetter(raw, next, damagedOnDisk, cause)
}

// deadLetter writes b, which holds the records from the cursor up to next, to the dead-letter queue and advances the
// cursor past them. Both steps are durable before any later record is sent.
func (a *attempt) deadLetter(b []byte, next int64, reason string, cause error) error {
	if err := a.checkLateRequests(); err != nil {
		return err
	}
	first := a.cursor.Position
	err := a.d.cfg.DLQ.Add(DeadLetter{
		Partition:   a.id,
		Branch:      a.branchOf(first),
		FirstOffset: first,
		LastOffset:  next - 1,
		Reason:      reason,
		Detail:      cause.Error(),
		Time:        a.d.cfg.Now(),
		Batch:       b,
	})
	if err != nil {
		return &Error{Kind: Denied, Err: fmt.Errorf("the records at offsets %d to %d were rejected (%s) and can't be dead-lettered: %w", first, next-1, reason, err)}
	}
	a.logger.Error("records dead-lettered: the upstream will never accept them", "first", first, "last", next-1, "reason", reason, "error", cause)
	return a.omitDeadLetters(next, oneRange(next-first))
}

// checkDeadLetters reports whether the next record may be sent. If the dead-letter queue already has it, the cursor passes
// it once no batches are in flight.
func (a *attempt) checkDeadLetters() (maySend bool, err error) {
	if a.d.cfg.NextDeadLetter == nil {
		return true, nil
	}
	a.queued = a.d.cfg.NextDeadLetter(a.branchOf(a.next), a.next)
	if isQueued := a.queued.From <= a.next && a.next < a.queued.To; !isQueued {
		return true, nil
	}
	if len(a.inFlight) > 0 {
		return false, nil
	}
	if err := a.checkLateRequests(); err != nil {
		return false, err
	}
	next := min(a.queued.To, a.end)
	a.mu.Lock()
	uncounted := next - max(a.next, a.ledger.Passed) // the cursor passes records again when the upstream has lost the ones around them
	a.mu.Unlock()
	if uncounted <= 0 {
		return false, a.omitDeadLetters(next, Tally{})
	}
	return false, a.omitDeadLetters(next, oneRange(uncounted))
}

// omitDeadLetters advances the cursor to next, past records that are in the dead-letter queue.
func (a *attempt) omitDeadLetters(next int64, counted Tally) error {
	first := a.cursor.Position
	after := a.cursor
	for offset := first + 1; offset <= next; offset++ { // derive the same ID as a gateway that dead-letters them one by one
		after = after.skipTo(offset)
	}
	a.noteOmission(status.OmittedDeadLettered, first, next)
	return cmp.Or(a.omitRecords(after, Tallies{DeadLettered: counted}), errOmitted)
}

// omitMissing advances the cursor to offset to, past records that are no longer in the log.
func (a *attempt) omitMissing(to int64, reason status.OmissionReason, detail string) error {
	if err := a.checkLateRequests(); err != nil {
		return err
	}
	first := a.firstUndrained(to, reason)
	a.noteMasked(first)
	stillSkipped := a.cursor.maskedAhead() - a.cursor.Mask.countFrom(first) // omitRecords deducts all that it passes
	counted := Tallies{Skipped: Tally{Records: stillSkipped}}
	if first < to {
		if log, ok := a.log.(lossLog); ok && reason == status.OmittedLost {
			log.ConfirmLoss(first, to-1)
		}
		a.noteOmission(reason, first, to)
		counted.Gaps = oneRange(to - first)
	}
	if err := a.omitRecords(a.cursor.skipTo(to), counted); err != nil {
		return err
	}
	switch {
	case first == to:
		a.logger.Info("position corrected: the previous drainer had passed records that are no longer in the log", "flow", a.kind, "to", to)
	case a.senders.mayBeAhead:
		a.logger.Error("records are gone, and it is unknown whether they were drained", "first", first, "last", to-1, "reason", detail)
	default:
		a.logger.Error("records lost before they were drained", "first", first, "last", to-1, "reason", detail)
	}
	return errOmitted
}

// firstUndrained returns the first of the missing records below to that no drainer is known to have passed, or to if there
// is none. Retention follows the position and does not wait until that is saved, so an inherited cursor may be behind
// the log's start. Omissions are saved at once, so the records in between were delivered, or skipped by the mask.
func (f *flow) firstUndrained(to int64, reason status.OmissionReason) int64 {
	if !f.senders.mayBeAhead { // no one got further than the cursor
		return f.cursor.Position
	}
	if log, ok := f.log.(retainingLog); ok && reason == status.OmittedDropped && log.KeepsUndrained() { // it deletes only what a drainer has passed
		return to
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return min(to, max(f.cursor.Position, f.ledger.Passed))
}

// omitRecords durably replaces the cursor with after, which lies past records that will not be sent. If the
// write fails, the flow is left unchanged. No batches may be in flight, and the flow needs a new sender
// afterward.
func (f *flow) omitRecords(after Cursor, counted Tallies) error {
	if end := f.senders.unknownEnd; after.Position < end { // the upstream can't deduplicate these under the new producer ID
		f.reportDuplicates(after.Position, end, DoubtUnknown)
	}
	before := f.cursor
	f.mu.Lock()
	from := f.from
	drained := f.drained
	if f.senders.unknownEnd > 0 { // a later leader may have more unknown records, beyond the fork
		f.fork = f.fork.withUnknown(f.senders.unknownEnd)
	}
	f.mu.Unlock()
	f.cursor = after
	f.markSentDrained(before)
	counted.Skipped.Records += after.maskedAhead() - before.maskedAhead()
	err := f.saveSync(counted)
	if err != nil {
		f.cursor = before
		f.mu.Lock()
		f.from = from
		f.stored.From = from
		f.drained = drained
		f.mu.Unlock()
	}
	f.publish()
	return err
}

// expectLateRequests records that requests which got no response may still reach the upstream.
func (f *flow) expectLateRequests() { f.lateUntil = time.Now().Add(QuietTime) }

// checkLateRequests returns an error while requests that got no response may still arrive. Until then, their
// sequence numbers must not be reused for other records. If they may have arrived after the attempt's lookup, it
// returns errCheckUpstream.
func (f *flow) checkLateRequests() error {
	if time.Now().Before(f.lateUntil) {
		return fmt.Errorf("waiting %[2]s before the producer ID changes at offset %[1]d, since requests without a response may still arrive", f.cursor.Position, QuietTime)
	}
	if f.attemptAt.Before(f.lateUntil) {
		return errCheckUpstream
	}
	return nil
}

// checkLateRequests is like flow.checkLateRequests, but never waits for an upstream that has no sequence
// numbers.
func (a *attempt) checkLateRequests() error {
	if a.traits.Unnumbered {
		return nil
	}
	return a.flow.checkLateRequests()
}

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
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// This file is the drain's state machine. It is three nested loops:
//
//	partition.run   runs the flows of one log, and stops them for admin requests
//	  flow.run      runs attempts for one range of offsets, and backs off between them
//	    attempt.run sends batches through one Sender, until the first failure
//
// Delivery is exactly-once because a flow is an idempotent producer (KIP-98) whose sequence numbers follow from the
// records' offsets. Three rules keep it so across failures and crashes:
//
//   - The flow's producer ID and its InDoubt flag are durable before a batch is sent: attempt.commit.
//   - Every attempt begins with a lookup of the records that upstream already has: see lookup.go and locate.go.
//   - Records are skipped only under a new producer ID, after late requests can no longer arrive: flow.omitRecords.
//
// An attempt goes through these phases:
//
//	              ┌────────────── back-off, jitter ◀───────────────┐
//	              ▼                                                │
//	┌──────── connecting ────────┐   Sink.Open finds the leader;   │
//	│ waits for the uplink, the  │   a lookup sets the cursor      │
//	│ topic, a leader            │                                 │
//	└─────────────┬──────────────┘                                 │
//	              │ sender open; "in doubt" made durable (PutSync) │
//	              ▼                                                │
//	         ┌─ probing ─┐  one batch in flight, until the first   │
//	         │ window 1  │  answer: a broker that has forgotten    │
//	         └─────┬─────┘  the producer must not see two at once  │
//	               │ acknowledged                                  │
//	               ▼                                               │
//	         ┌─ flowing ─┐  as many as the sender allows, cursor   │
//	         │ window 5  │  saved lazily (Put)                     │
//	         └─────┬─────┘                                         │
//	               │ first failure: wait for the answers that are  │
//	               │ still due. The next attempt begins with the   │
//	               │ oldest record that was not acknowledged       │
//	               ▼                                               │
//	       the kind of the failure                                 │
//	         Retry      not now ──────────────────────────────────▶┤
//	         Misplaced  the centre expects another sequence        │
//	                    number. If two lookups don't explain it,   │
//	                    take another producer id; then stop ──────▶┤
//	         Forgotten  the producer id has expired: take          │
//	                    another one ──────────────────────────────▶┤
//	         Denied     an operator is needed: report it, and ask  │
//	                    every 10 seconds ─────────────────────────▶┘
//	         Recode     go on at once, in another codec
//	         Refused    go on at once, with smaller pieces, until a
//	                    record is refused alone: quarantine it, and
//	                    go on behind it
//	         Corrupt    verify the stored bytes. Damaged: quarantine
//	                    the batch. Good: the network has damaged
//	                    it, Retry
//
// The status reports a state for each flow. These are the transitions:
//
//	to state     when                                                    set by
//	waiting      older logs or another gateway must go first             flow.awaitOlderLogs, flow.Wait
//	connecting   an attempt begins                                       flow.run
//	draining     batches are in flight, or there is a backlog            attempt.showState
//	paced        the rate limiter holds back the next batch              attempt.showState, flow.awaitLimiter
//	mending      the next records are being repaired                     attempt.showState
//	idle         there is nothing to send                                attempt.showState, flow.awaitFirst
//	retrying     an attempt has failed, and the next one may succeed     flow.planRetry
//	stopped      an attempt has failed, and an operator must intervene   flow.planRetry
//
// No state is final: a stopped flow keeps trying, at longer intervals. partition.stateOf overrides the flow's own state if
// the partition is paused or off, or if an older flow must finish first.
//
// Outgoing batches are built in read.go, merge.go and outgoing.go. The stored state is in checkpoint.go.

// ---- States and timing ----
//
// The states are the State constants of package status. The state is only reported. What a flow does next depends on the error that ends its attempt.

var (
	// errDrained ends a range: all of it is at the centre.
	errDrained = errors.New("drained")
	// errOlder ends an attempt because lost records have to be sent again first.
	errOlder = errors.New("records are sent again")
	// errOmitted ends an attempt because records were left out. The next attempt has another producer id.
	errOmitted = errors.New("records were left out")
	// errRejected ends an attempt because the centre refused a piece. The next one makes other pieces.
	errRejected = errors.New("the centre refused a batch")
	// errCheckUpstream ends an attempt because the centre may have lost records.
	errCheckUpstream = errors.New("the centre may have lost records")
)

// Limits of an attempt.
const (
	// MaxInFlight is the largest number of batches in flight for each flow. A Kafka broker remembers only
	// the last five batches of a producer, and would store an older one again.
	MaxInFlight = 5
	// SaveInterval and SaveEvery are how often a cursor is saved. After a crash the records behind the saved
	// cursor are searched at the centre.
	SaveInterval = time.Second
	SaveEvery    = 64 // batches
	// SettleAfter is the idle time after which Cursor.InDoubt is cleared. To set it again costs a synced
	// write when the next record arrives.
	SettleAfter = 10 * time.Minute
	// MaxSilence is the idle time after which the next batch needs a new attempt, since upstream may have forgotten the
	// producer. Kafka does after a day. A lower Traits.Remembers replaces it.
	MaxSilence = 12 * time.Hour
	// OldAfter is the age of a record from which on the centre may have forgotten the producer
	// that sent it: Kafka counts a day from the time of the producer's last record.
	OldAfter = 12 * time.Hour
	// StopGrace is how long a clean stop waits for the answers to batches in flight.
	StopGrace = 2 * time.Second
	// QuietTime is how long a request without an answer may take to reach the centre.
	QuietTime = 10 * time.Second
	// MaxRejectedRun is how many records are quarantined in a row without a pause. More refusals suggest that
	// the topic is set up wrong. Then only one record is quarantined in each DeniedRetry, and from RejectedRunLong
	// records on in each RejectedRetry. Refusals with Error.Own don't count.
	MaxRejectedRun  = 16
	RejectedRunLong = 48
)

// Delays before the next attempt. They are short, since an attempt costs only one small request.
const (
	MinBackoff = 100 * time.Millisecond
	MaxBackoff = 5 * time.Second
	// DeniedRetry is the delay if an operator is needed.
	DeniedRetry = 10 * time.Second
	// RejectedRetry is the delay if a topic has refused all records for minutes.
	RejectedRetry = time.Minute
	// StoppedRetry is the delay if the centre refuses a sequence number that seems to be correct.
	StoppedRetry = 5 * time.Minute
)

// setState sets the state and its reason. It logs a repeated reason only after records were sent.
func (f *flow) setState(state, reason string) {
	f.mu.Lock()
	if f.view.State != state {
		f.view.since = f.d.cfg.Now()
	}
	f.view.State, f.view.Reason = state, reason
	if state == status.StateRetrying || state == status.StateStopped {
		f.view.FailedAt, f.view.failure = f.d.cfg.Now(), reason
		f.growth.failedAt, f.growth.failure = time.Now(), reason
	}
	f.mu.Unlock()
	switch {
	case state == status.StateDraining || state == status.StateIdle || state == status.StatePaced:
		f.logged = ""
		return
	case reason == "" || reason == f.logged:
		return
	case state == status.StateStopped:
		f.logger.Error("drain stopped", "flow", f.kind, "reason", reason)
	case state == status.StateRetrying:
		f.logger.Info("drain tries again", "flow", f.kind, "reason", reason)
	case state == status.StateWaiting:
		f.logger.Info("drain waits", "flow", f.kind, "reason", reason)
	default:
		f.logger.Warn("drain waits", "flow", f.kind, "reason", reason)
	}
	f.logged = reason
}

// stateOf returns the state of f, the i-th flow in the order of offsets. The caller holds p.mu.
func (p *partition) stateOf(f *flow, i int) string {
	switch {
	case p.paused:
		return status.StatePaused
	case !p.running:
		return status.StateOff
	case f.kind == Backfill && i > 0: // ranges run one at a time
		return status.StateWaiting
	case f.kind == Live && i > 0 && p.isStrict(): // the live flow runs after the ranges
		return status.StateWaiting
	}
	return f.view.State
}

// ---- Partition: scheduling the flows ----
//
// A partition has one live flow, and may have older ranges to backfill.

// run drains until ctx ends. Pause and Skip interrupt it.
func (p *partition) run(ctx context.Context) {
	p.outer = ctx
	p.setRunning(true)
	defer p.setRunning(false)
	for ctx.Err() == nil {
		p.mu.Lock()
		hold := p.hold
		var t *turn
		var turnCtx context.Context
		if hold == nil {
			turnCtx, t = newTurn(ctx)
			p.turn = t
		}
		paused := p.paused
		p.mu.Unlock()
		switch {
		case t == nil:
			select {
			case <-hold:
			case <-ctx.Done():
			}
			continue
		case paused:
			<-turnCtx.Done()
		default:
			p.drain(turnCtx)
		}
		p.mu.Lock()
		p.turn = nil
		p.mu.Unlock()
		t.stop()
		close(t.ended)
	}
}

// turn is one run of the flows, until an interruption.
type turn struct {
	stop  context.CancelFunc
	ended chan struct{}
}

func newTurn(ctx context.Context) (context.Context, *turn) {
	ctx, cancel := context.WithCancel(ctx)
	return ctx, &turn{stop: cancel, ended: make(chan struct{})}
}

func (p *partition) setRunning(on bool) {
	p.mu.Lock()
	p.running = on
	p.mu.Unlock()
}

// drain runs the flows until ctx ends. In strict order one flow runs at a time, in the order of offsets. Under
// OrderLiveFirst the live flow runs beside the ranges.
func (p *partition) drain(ctx context.Context) {
	if p.isStrict() {
		for ctx.Err() == nil {
			p.backfill(ctx, false)
			p.live.run(ctx) // until there is a range to send again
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

// backfill drains the ranges, oldest first. It returns when there are none left. With stay it waits for new
// ones until ctx ends.
func (p *partition) backfill(ctx context.Context, stay bool) {
	for ctx.Err() == nil {
		f := p.oldest()
		switch {
		case f != nil:
			if f.run(ctx) {
				p.moveToDrained(f)
			}
		case !stay:
			return
		default:
			select {
			case <-p.more:
			case <-ctx.Done():
			}
		}
	}
}

// ---- Flow: the main loop ----
//
// Each iteration is one attempt. Some errors start the next attempt at once, and all others go through planRetry.

// flow sends a range of a partition's records in order, under its own producer id.
//
// A flow has one owner at a time: the goroutine that creates it, then the one that calls run, and between two runs an order
// within partition.withFlowsStopped. Only the owner calls the methods of the flow and of its attempt. It holds no lock then,
// except for store. Other goroutines read only the constant fields and those under partition.mu.
type flow struct {
	// Constant once the partition is loaded.
	*partition
	kind Flow
	end  int64 // offset behind the last record; math.MaxInt64 for the live flow

	// The owner's position. Invariant: a piece is sent only while durable is the cursor's identity, and storedInDoubt is
	// set (see attempt.commit). So after a crash the stored cursor finds all batches that were in flight.
	from          int64 // first offset
	cursor        Cursor
	durable       identity // the identity that PutSync last stored
	storedInDoubt bool     // InDoubt of the stored cursor
	sent          int64    // offset behind all records that this process has sent or found at the centre; -1: not known yet
	skipFrom      int64    // Position at the last Skip
	splitAt       int64    // first offset of the new live flow, see split

	// The owner's plan for the next attempt.
	first       bool // see Opening.First
	senders     otherSenders
	old         bool // the next records need a sender for old ones: see Opening.Old
	backoff     retry.Backoff
	rejection   rejection
	suspects    Range // records of which the centre refuses at least one: see handleRejection
	rejectedRun rejectedRun
	sizing      sizing
	unacked     cuts
	lingerUntil time.Time // the end of Config.Linger for the oldest waiting record, also in later attempts; zero: none has waited
	lateUntil   time.Time // until then requests without an answer may still arrive
	logged      string    // the last reason in the log

	// partition.mu guards these copies for other goroutines. They lag behind cursor until the owner calls show and store.
	view   flowView   // for the status
	stored flowRecord // for the partition's stored record, which any of its flows may write
	work   work       // for the partition's growth
}

// newFlow returns a flow that goes on from a stored record.
func newFlow(p *partition, kind Flow, r flowRecord) *flow {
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
		f.expectLateRequests() // requests of the gateway that drained before
	}
	f.view.State, f.view.since = status.StateConnecting, p.d.cfg.Now()
	if f.cursor.Target.Topic != "" {
		f.view.target = f.cursor.Target.String()
	}
	return f
}

// begin sets the cursor, and resets the state that belongs to the old one.
func (f *flow) begin(c Cursor) {
	f.cursor, f.skipFrom = c, c.Position
	f.durable, f.storedInDoubt = identity{}, false
	f.rejection, f.suspects, f.rejectedRun, f.unacked = rejection{}, Range{}, rejectedRun{}, nil
	f.show()
}

// highWatermark returns the offset behind the last record that the flow may send now.
func (f *flow) highWatermark() int64 { return min(f.log.HighWatermark(), f.end) }

// run runs attempts until ctx ends, older records have to be sent first, or the flow is drained. It returns
// true only if the flow is drained.
func (f *flow) run(ctx context.Context) bool {
	f.awaitFirst(ctx)
	defer f.noteStopped()
	for ctx.Err() == nil {
		f.awaitOlderLogs(ctx)
		retryNow := f.d.retrySignal()
		f.setState(status.StateConnecting, "")
		f.noteRetrying()
		err := f.attempt(ctx)
		f.noteRetrying()
		if errors.Is(err, errDrained) {
			f.publish()
			return true
		}
		if ctx.Err() != nil {
			break
		}
		switch {
		case errors.Is(err, errOlder):
			return false
		case errors.Is(err, errOmitted), errors.Is(err, errAge), errors.Is(err, errRejected):
			continue
		case errors.Is(err, errCheckUpstream):
			continue
		case errors.Is(err, errPaced):
			f.awaitLimiter(ctx)
			continue
		case errors.Is(err, errBehind):
			if err = f.split(); err == nil {
				continue
			}
		}
		f.publish()
		f.pause(ctx, retryNow, f.planRetry(err))
	}
	f.first = true
	return false
}

// awaitFirst waits for the log's first record. Without it, opening a sender would create topics for streams
// that are never used. Then awaitFirst stores the producer id, so that a copy of the card has the same one.
func (f *flow) awaitFirst(ctx context.Context) {
	moved, cancel := f.log.Watch()
	defer cancel()
	for f.log.HighWatermark() == 0 {
		f.setState(status.StateIdle, "")
		select {
		case <-ctx.Done():
			return
		case <-moved:
		}
	}
	if f.durable == (identity{}) && ctx.Err() == nil {
		f.saveLazily()
	}
}

// olderLogsInterval is how often awaitOlderLogs checks whether an older log can't be drained now.
const olderLogsInterval = time.Second

// awaitOlderLogs waits in strict order until the partition's older logs are drained. These are orphaned logs,
// here or at another gateway. It does not wait for a log that can't be drained now.
func (f *flow) awaitOlderLogs(ctx context.Context) {
	for f.isStrict() {
		f.d.mu.Lock()
		done := f.d.olderDone
		f.d.mu.Unlock()
		switch {
		case f.d.isOlderLogDue(f.id):
			f.setState(status.StateWaiting, "")
		case f.d.cfg.AwaitsOlder(f.id):
			f.setState(status.StateWaiting, "the site drains older, orphaned records of this stream first")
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
	f.setState(status.StatePaced, "")
	f.publish()
	for !f.d.cfg.Limiter.Status().Open && retry.Sleep(ctx, pollInterval) == nil {
	}
}

// attempt opens a sender, and sends records until something fails.
func (f *flow) attempt(ctx context.Context) error {
	opening := Opening{Flow: f.kind, First: f.first, Locate: f.locate}
	if f.old {
		opening.Old, opening.Waiter = true, f
	}
	if f.isStrict() {
		opening.Flow = Live // one flow runs at a time, and all use the same connection
	}
	before := f.cursor
	requestedChecks, checkDue := f.d.currentCheck()
	sender, err := f.d.cfg.Sink.Open(ctx, f.id, &f.cursor, opening)
	if err != nil {
		return err
	}
	defer sender.Close()
	if err := f.checkPosition(before); err != nil {
		return err
	}
	f.first = false
	f.mu.Lock()
	f.checked = requestedChecks
	f.view.target = sender.Target()
	f.mu.Unlock()
	f.publish()
	s := newAttempt(f, sender)
	s.checkDue = checkDue
	defer s.close()
	return s.run(ctx)
}

// checkPosition checks the position that the sink has found. It returns an error if the attempt can't begin
// there.
func (f *flow) checkPosition(before Cursor) error {
	if f.cursor.Position != before.Position {
		f.logger.Info("position corrected: the centre has another one", "flow", f.kind, "from", before.Position, "to", f.cursor.Position)
	}
	f.sent = max(f.sent, f.cursor.Position)
	if f.cursor.Skip > 0 {
		if err := f.finishSkip(); err != nil {
			return err
		}
	}
	if n := f.cursor.Position - f.end; n > 0 {
		f.logger.Warn("the centre has records that are missing in this log: the card was restored from an older image, or flash lost the end of the log", "first", f.end, "records", n)
		f.mu.Lock()
		f.counts.Abandoned.add(oneRange(n), 1)
		f.fork = f.fork.withProven(f.asRange()) // another replica may have them
		f.store()
		f.cursor.Position = f.end
		f.mu.Unlock()
	}
	if f.cursor.Position >= f.end {
		return errDrained
	}
	return nil
}

// planRetry prepares the next attempt after a failure, and returns the delay before it.
func (f *flow) planRetry(err error) time.Duration {
	switch kind := KindOf(err); {
	case kind == Misplaced || kind == Forgotten:
		if f.rejection.add(f.cursor.Position, kind); f.rejection.isFinal() {
			f.setState(status.StateStopped, fmt.Sprintf("the centre refuses the sequence number at offset %d again, although the position is correct; another gateway may use the same producer id, for example one with a copied card: %v", f.cursor.Position, err))
			return StoppedRetry
		}
		f.setState(status.StateRetrying, reasonText(err))
		return f.d.jitter(&f.backoff)
	case kind == Denied:
		f.setState(status.StateStopped, reasonText(err))
		return f.rejectedRun.pause()
	default:
		f.setState(status.StateRetrying, reasonText(err))
		return f.d.jitter(&f.backoff)
	}
}

func (f *flow) pause(ctx context.Context, retryNow <-chan struct{}, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-retryNow:
		f.backoff.Reset()
	case <-time.After(d):
	}
}

// ---- Attempt: the event loop ----
//
// The attempt fills its window, then waits for a response, new records, memory or a timer.

// attempt sends the records of a flow through one sender, until something fails. Then the flow begins the next attempt.
// All fields belong to the flow's owner. The sender's goroutines only write to the channel results.
type attempt struct {
	*flow
	sender       Sender
	traits       Traits       // of the sender, when the last piece was made
	name         string       // of the flow, in the ids of records
	next         int64        // first offset that was not sent in this attempt
	sentBefore   int64        // flow.sent when the attempt began
	hasAck       bool         // a batch was acknowledged in this attempt: the whole window may be used
	hasReported  bool         // see reportDoubted
	flights      []flight     // pieces in flight, oldest first
	results      chan outcome // has room for every flight
	chunk        *chunk       // read, not all sent; nil: none
	ticket       *ticket      // memory for the next chunk; nil: not requested
	lastReadSize int          // estimate for the next read
	ready        *readyPiece  // the next piece; nil: not made yet
	request      passRequest
	fullAt       int64 // the high watermark at which the piece that waits for more records is probably full; 0: none waits
	repairing    repairing
	split        splitting
	aging        aging
	timer        *time.Timer // see onTimer
	wake         *time.Timer // makes run try to send again
	unsaved      int         // batches acknowledged since the last save

	checkDue <-chan struct{} // closed when the centre may have lost records
	mustEnd  bool            // the attempt has to end, so that the next one checks the centre
}

// flight is a piece in flight.
type flight struct {
	header     batch.Header
	bytes      int
	alone      bool // nothing else was in flight when it was sent
	sentAt     time.Time
	stamps     rebatch.TimeStats
	stampedAt  int64         // as in readyPiece
	clockAhead time.Duration // as in readyPiece
	memory     *chunk
	pass       *pace.Reservation // nil: no limiter
}

func (f *flight) first() int64 { return f.header.BaseOffset }

// next returns the offset behind the piece.
func (f *flight) next() int64 { return f.header.NextOffset() }

func (f *flight) records() int64 { return f.next() - f.first() }

// outcome is the answer to the oldest flight.
type outcome struct {
	upstreamOffset int64
	err            error
}

func newAttempt(f *flow, sender Sender) *attempt {
	s := &attempt{
		flow:       f,
		sender:     sender,
		traits:     sender.Traits(),
		next:       f.cursor.Position,
		sentBefore: f.sent,
		timer:      time.NewTimer(SaveInterval),
		wake:       time.NewTimer(time.Hour),
		split:      splitting{end: f.log.EndOffset(), begun: time.Now()},

		repairing: newRepairing(f.d.cfg.Repairer),
	}
	s.aging = newAging(s.traits, f.old)
	s.name = f.cursor.FlowName(f.d.cfg.Site, f.id)
	s.wake.Stop()
	f.unacked.dropBelow(s.next)
	s.results = make(chan outcome, cmp.Or(s.traits.Window, MaxInFlight))
	return s
}

func (a *attempt) run(ctx context.Context) error {
	moved, cancel := a.log.Watch()
	defer cancel()
	if err := a.awaitPosition(ctx, moved); err != nil {
		return err
	}
	for {
		if a.mustEnd && len(a.flights) == 0 {
			return errCheckUpstream
		}
		a.notePreparing()
		if err := a.fill(); err != nil {
			return err
		}
		if a.cursor.Position >= a.end {
			return errDrained
		}
		if a.mustLeaveOldSender() {
			if a.unsaved > 0 {
				a.save() // no acknowledgment may follow
			}
			return errAge
		}
		a.showState()
		a.noteWaiting()
		select {
		case <-ctx.Done():
			a.finish()
			return ctx.Err()
		case o := <-a.results:
			if err := a.handleResponse(ctx, o); err != nil {
				if ctx.Err() != nil {
					a.saveAtStop(false)
				}
				return err
			}
		case <-moved:
		case <-a.memory():
		case <-a.request.granted():
		case <-a.wake.C:
		case <-a.aging.timer.C:
		case <-a.repairing.ended:
			a.repairing.retry()
		case <-a.repairing.timer.C:
		case <-a.timer.C:
			a.onTimer()
		case <-a.checkDue:
			a.checkDue, a.mustEnd = nil, true
		}
	}
}

// awaitPosition waits until the high watermark has reached the position. A new leader learns the high watermark a moment
// after its election.
func (a *attempt) awaitPosition(ctx context.Context, moved <-chan struct{}) error {
	for a.next > a.log.HighWatermark() {
		a.setState(status.StateIdle, "")
		select {
		case <-moved:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (a *attempt) showState() {
	switch {
	case len(a.flights) > 0:
		a.setState(status.StateDraining, a.split.note)
	case a.request.granted() != nil:
		a.setState(status.StatePaced, "")
	case a.repairing.reason != "":
		a.setState(status.StateRepairing, a.repairing.reason)
	case a.next < a.highWatermark():
		a.setState(status.StateDraining, a.split.note)
	default:
		a.setState(status.StateIdle, "")
	}
	a.publish()
}

// memory returns a channel that is closed when the memory for the next chunk is granted. It returns nil if the attempt does
// not wait for memory.
func (a *attempt) memory() <-chan struct{} {
	if a.ticket == nil || a.ticket.isGranted() {
		return nil
	}
	return a.ticket.granted
}

// ---- Attempt: sending ----
//
// A batch is sent once it has passed all checks in fill. A check that ends the attempt first waits for the batches in flight.

// window returns how many pieces may be in flight. It is 1 while the flow searches for a refused record, since the next
// piece depends on the last answer. It is also 1 before the first acknowledgement, if the centre checks sequence numbers.
func (a *attempt) window() int {
	if (a.hasAck || a.traits.Unnumbered) && a.cursor.Position >= a.suspects.To {
		return cap(a.results)
	}
	return 1
}

// fill sends pieces until the window is full or there is no record to send. It returns an error only if no piece is in
// flight.
func (a *attempt) fill() error {
	for len(a.flights) < a.window() && !a.mustEnd {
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
		if !a.mayPass() {
			return nil
		}
		if a.isLate() {
			a.discardPiece()
			continue
		}
		if ok, err := a.commit(); !ok || err != nil {
			return err
		}
		a.send()
	}
	return nil
}

// checkOlderLogs reports whether the next piece may be sent. If the site has older records to send first, it ends the attempt as
// soon as no piece is in flight. An orphaned log may include records of this flow, so the next attempt looks up its position.
func (a *attempt) checkOlderLogs() (bool, error) {
	switch {
	case !a.isStrict() || !a.d.cfg.AwaitsOlder(a.id):
		return true, nil
	case len(a.flights) > 0:
		return false, nil
	}
	return false, errCheckUpstream
}

// commit makes the flow's identity and InDoubt durable before a piece is sent. It returns false if it has to wait until no
// piece is in flight.
func (a *attempt) commit() (bool, error) {
	if len(a.flights) == 0 && a.isSilent() {
		return false, errCheckUpstream
	}
	a.cursor.InDoubt = true
	epochCovered := a.ready.stored.LeaderEpoch <= a.cursor.LogEpoch
	if epochCovered && a.cursorDurable() {
		return true, nil
	}
	if len(a.flights) > 0 {
		return false, nil
	}
	a.cursor.LogEpoch = max(a.cursor.LogEpoch, a.ready.stored.LeaderEpoch) // it rises after a failed write
	err := a.saveSync(Tallies{})
	return err == nil, err
}

// cursorDurable reports whether the stored cursor is known to have the flow's identity, with InDoubt set.
func (a *attempt) cursorDurable() bool {
	return a.storedInDoubt && a.durable == a.cursor.identity() && a.isStored()
}

// isSilent reports whether the attempt has sent nothing for so long that the centre may have forgotten the
// producer. It would then accept a batch behind one that it has rejected.
func (a *attempt) isSilent() bool {
	last := time.UnixMilli(a.cursor.AckedAt)
	return a.hasAck && a.d.cfg.Now().Sub(last) > cmp.Or(a.traits.Remembers, MaxSilence)
}

func (a *attempt) send() {
	p := a.ready
	a.ready = nil
	f := flight{
		header:     p.header,
		bytes:      len(p.bytes),
		alone:      len(a.flights) == 0,
		sentAt:     time.Now(),
		stamps:     p.stamps,
		stampedAt:  p.stampedAt,
		clockAhead: p.clockAhead,
		memory:     p.memory,
		pass:       a.request.use(),
	}
	a.assertProducer(f.first(), f.next())
	a.reportDoubted(f.first(), f.next())
	a.flights = append(a.flights, f)
	f.memory.inFlight++
	a.next = f.next()
	a.sent = max(a.sent, a.next)
	a.unacked.add(a.next, p.merge)
	a.noteSent(p)
	a.useUp(p)
	results := a.results
	a.sender.Send(p.bytes, &p.header, a.cursor.Sequence(f.first()), func(upstreamOffset int64, err error) {
		results <- outcome{upstreamOffset, err}
	})
}

// ---- Attempt: acknowledgments ----
//
// Responses arrive in the order of the batches. Each acknowledgment advances the cursor, which is saved lazily.

// handleResponse handles the answer to the oldest flight.
func (a *attempt) handleResponse(ctx context.Context, o outcome) error {
	f := a.pop(o)
	if o.err != nil {
		a.acknowledgePart(f, o.err)
		if a.traits.Unbatched && a.unsaved > 0 {
			a.save() // the gateway may stop before the uplink is back, and can't ask upstream for its position then
		}
		return a.handleFailure(ctx, f, o.err)
	}
	a.acknowledge(f, o.upstreamOffset)
	return nil
}

// pop removes the oldest flight, whose answer is o, and returns its memory and its pass at the limiter.
func (a *attempt) pop(o outcome) flight {
	f := a.flights[0]
	a.flights = a.flights[1:]
	f.memory.inFlight--
	f.memory.releaseUnused()
	if f.pass != nil {
		if o.err == nil || KindOf(o.err) != Retry {
			f.pass.Done()
		} else {
			f.pass.Lost()
		}
	}
	return f
}

// acknowledge moves the cursor behind a piece that has arrived.
func (a *attempt) acknowledge(f flight, upstreamOffset int64) {
	now := a.d.cfg.Now()
	a.cursor.Position = f.next()
	a.cursor.AckedAt = now.UnixMilli()
	if a.cursor.Anchored = upstreamOffset >= 0; a.cursor.Anchored {
		a.cursor.UpstreamOffset, a.cursor.Horizon = upstreamOffset, 0
	}
	a.d.meter.add(now, f.records(), int64(f.bytes))
	a.meter.add(now, f.records(), int64(f.bytes))
	a.limits.takeSize(f.bytes)
	a.timeLimits.noteAcked()
	a.sizing.noteAcked()
	a.unacked.dropBelow(f.next())
	a.hasAck = true
	a.backoff.Reset()
	a.rejectedRun = rejectedRun{}
	a.noteAcked()
	a.countRestamped(&f)
	if a.unsaved == 0 {
		a.timer.Reset(SaveInterval)
	}
	if a.unsaved++; a.unsaved >= SaveEvery {
		a.save()
	}
}

// acknowledgePart moves the cursor behind those records of a failed piece that have arrived, if the sender names any.
func (a *attempt) acknowledgePart(f flight, failure error) {
	part, ok := errors.AsType[*PartialError](failure)
	if !ok {
		return
	}
	records := part.Next - f.first()
	f.bytes = int(int64(f.bytes) * records / f.records())
	f.header.LastOffsetDelta = int32(records - 1)
	a.acknowledge(f, -1)
}

// save saves the position lazily, and sets the timer that clears InDoubt.
func (a *attempt) save() {
	a.saveLazily()
	a.unsaved = 0
	a.timer.Reset(SettleAfter)
}

// onTimer is called SaveInterval after the first unsaved acknowledgement, and SettleAfter after the last
// save.
func (a *attempt) onTimer() {
	switch {
	case a.unsaved > 0:
		a.save()
	case a.idleInDoubt() && a.isCertain():
		a.cursor.InDoubt, a.storedInDoubt = false, false
		a.saveLazily()
	}
}

// idleInDoubt reports whether InDoubt is still set, although every batch of this attempt has been acknowledged.
func (a *attempt) idleInDoubt() bool {
	return len(a.flights) == 0 && a.cursor.InDoubt && a.next == a.cursor.Position
}

// isCertain reports whether the centre can't have records from the position on. Two kinds of requests have to be
// excluded:
//
//   - Requests of earlier attempts. They have arrived if this attempt has an acknowledgement, since the broker
//     takes batches in order.
//   - Requests of a gateway that has not noticed yet that this one has taken over. They only have records below
//     the log end offset of this attempt's start.
func (a *attempt) isCertain() bool { return a.hasAck && a.cursor.Position >= a.split.end }

// ---- Attempt: stopping ----
//
// A clean stop clears InDoubt if no request can still be on its way.

// finish ends an attempt cleanly: it waits for the answers to pieces in flight, and saves the cursor. When the
// drain stops, it waits for StopGrace at most.
func (a *attempt) finish() {
	if a.traits.Unbatched {
		a.sender.Close() // its pieces may take minutes: wait only for the records that have left
	}
	grace := time.NewTimer(StopGrace)
	defer grace.Stop()
	outer := a.outer.Done()
	if a.outer.Err() == nil {
		grace.Stop()
	}
	for len(a.flights) > 0 {
		select {
		case <-outer:
			grace.Reset(StopGrace)
			outer = nil
		case o := <-a.results:
			f := a.pop(o)
			if o.err != nil {
				a.acknowledgePart(f, o.err)
				a.expectLateRequests()
				a.saveAtStop(false)
				return
			}
			a.acknowledge(f, o.upstreamOffset)
		case <-grace.C:
			a.expectLateRequests()
			a.saveAtStop(false)
			return
		}
	}
	a.saveAtStop(a.isCertain())
}

// saveAtStop saves the cursor. clean means that all records that were sent have arrived: it clears InDoubt.
func (a *attempt) saveAtStop(clean bool) {
	if clean {
		a.cursor.InDoubt = false
	}
	a.publish()
	if a.unsaved == 0 && a.storedInDoubt == a.cursor.InDoubt {
		return
	}
	err := a.saveSync(Tallies{})
	if err != nil {
		a.cursor.InDoubt = true // as in the stored cursor
	}
	switch {
	case errors.Is(err, metadata.ErrFencedLeaderEpoch):
		a.logger.Info("cursor not saved at stop: another gateway drains the partition now", "error", err)
	case err != nil:
		a.logger.Error("cursor not saved at stop: the next start reads the position at the centre", "error", err)
	}
}

// close releases all memory. Buffers of pieces in flight are not used again, since the sender may still read them.
func (a *attempt) close() {
	a.timer.Stop()
	a.wake.Stop()
	a.aging.timer.Stop()
	a.repairing.timer.Stop()
	a.repairing.cancel()
	a.drop()
	for _, f := range a.flights {
		f.memory.abandon()
		if f.pass != nil {
			f.pass.Lost()
		}
	}
	if a.ticket != nil {
		a.ticket.release()
	}
}

// ---- Failures ----
//
// The first failed batch ends the attempt. handleFailure deals with errors that the content of a batch has caused.

// handleFailure ends the attempt after the first piece that failed. It waits for the answers that are
// due. The next attempt sends f and all later pieces again, and the broker recognises those that it has.
func (a *attempt) handleFailure(ctx context.Context, f flight, failure error) error {
	a.resent.Add(int64(len(a.flights)) + 1)
	if KindOf(failure) == Retry {
		a.expectLateRequests()
	}
	for len(a.flights) > 0 {
		select {
		case o := <-a.results:
			a.pop(o)
		case <-a.outer.Done():
			a.expectLateRequests()
			return ctx.Err()
		}
	}
	switch KindOf(failure) {
	case Rejected:
		a.unacked, a.sent = nil, max(a.sentBefore, a.cursor.Position) // the broker has none of these pieces
		return a.handleRejection(f, failure)
	case Recode:
		return a.changeCodec(f, failure)
	case Corrupt:
		return a.verifyStored(f, failure)
	}
	return failure
}

// changeCodec returns errRejected if the centre does not read the piece's codec, but others. The next attempt uses one
// of them.
func (a *attempt) changeCodec(f flight, failure error) error {
	codec, reads := f.header.Codec(), a.sender.Traits().Codecs
	if codec != metadata.CodecNone && len(reads) > 0 && !slices.Contains(reads, codec) {
		a.logger.Info("the centre does not read a codec: batches are sent in another one", "codec", codec, "error", failure)
		return errRejected
	}
	return &Error{Kind: Denied, Reason: reasonOf(failure), Err: failure}
}

// verifyStored verifies the stored batch after the centre has reported a damaged piece. If the stored checksum is
// wrong, the batch is quarantined. Otherwise the network has damaged it, and it is sent again.
func (a *attempt) verifyStored(f flight, failure error) error {
	raw, _, err := a.readBatch(f.first())
	if err != nil {
		return &Error{Kind: Denied, Err: err}
	}
	if _, err := batch.Verify(raw); err != nil {
		return a.dlqBatch(err)
	}
	return fmt.Errorf("the centre reports that the batch at offset %d is damaged, but it is good here: a proxy or a broken network card changes data: %w", f.first(), failure)
}

// handleRejection searches for the refused record of a piece: the next attempt sends the records in smaller
// pieces. A record that is refused alone is quarantined.
func (a *attempt) handleRejection(f flight, failure error) error {
	e, _ := errors.AsType[*Error](failure)
	piece := Range{From: f.first(), To: f.next()}
	suspects := Range{From: max(e.Records.From, piece.From), To: min(e.Records.To, piece.To)}
	named := suspects.From < suspects.To && e.Reason != invalidTimestamp // these get another time in a smaller piece
	if err := a.learnLimit(&f, e, named); err != nil {
		return err
	}
	switch {
	case named && suspects != piece:
		a.rejectedRun = rejectedRun{named: suspects} // the centre has no objection to the other records
	case !named || !a.mayDLQ(e, piece):
		suspects = piece
		suspects.From += f.records() / 2
	}
	a.suspects = suspects
	if !f.alone || suspects != piece {
		a.logger.Info("the centre refuses a batch: searching for the refused records", "first", f.first(), "last", f.next()-1, "error", failure)
		return errRejected
	}
	if e.Reason == invalidTimestamp { // the drain has chosen the time, so the record is not the reason
		return &Error{Kind: Denied, Reason: e.Reason, Err: failure}
	}
	if !a.mayDLQ(e, piece) && !a.rejectedRun.hasPaused {
		a.rejectedRun.hasPaused = true
		return &Error{Kind: Denied, Err: fmt.Errorf("%d records in a row were refused and quarantined, so the topic seems to be set up wrong; one more is quarantined every %s: %w",
			a.rejectedRun.records, a.rejectedRun.pause(), failure)}
	}
	a.sizing.restart()
	err := a.dlqRecords(&f, failure)
	if err == errOmitted && !e.Own {
		a.countRejection(a.cursor.Position - piece.From)
	}
	return err
}

// rejectedRun counts the records that were quarantined since the last acknowledgement, unless Error.Own was set.
type rejectedRun struct {
	records   int64
	named     Range // the centre has named these records, and not the others of their piece
	hasPaused bool  // since the last record was quarantined
}

// pause returns the delay before the next attempt of a flow that needs an operator.
func (r *rejectedRun) pause() time.Duration {
	if r.records >= RejectedRunLong {
		return RejectedRetry
	}
	return DeniedRetry
}

// mayDLQ reports whether refused records may be quarantined without a pause. Records that an operator sends
// again were there before.
func (a *attempt) mayDLQ(e *Error, r Range) bool {
	if e.Own || metadata.IsRetry(a.id.Stream) {
		return true
	}
	named := a.rejectedRun.named
	if namedByUpstream := named.From <= r.From && r.To <= named.To; namedByUpstream {
		return true
	}
	return a.rejectedRun.records+r.To-r.From <= MaxRejectedRun
}

// countRejection adds quarantined records to the run. In a run the next record is probably refused too, so it is sent
// alone: that saves the search.
func (a *attempt) countRejection(records int64) {
	a.rejectedRun.records += records
	a.rejectedRun.hasPaused = false
	if next := a.cursor.Position; a.rejectedRun.records > records && next >= a.suspects.To {
		a.suspects = Range{From: next, To: next + 1}
	}
}

// ---- Failures: rejected sequence numbers ----
//
// planRetry counts Misplaced and Forgotten errors. If the next attempt's lookup does not explain them, handleRejection
// changes the producer ID.

// rejection has the sequence numbers that upstream has rejected since the last acknowledgment.
type rejection struct {
	position int64 // of the cursor
	count    int   // at that position
	kind     ErrorKind
	pending  bool // the last one is not handled yet
}

func (r *rejection) add(position int64, kind ErrorKind) {
	if r.position != position {
		r.count = 0
	}
	*r = rejection{position: position, count: r.count + 1, kind: kind, pending: true}
}

// newProducerAt returns the count at which the flow takes a new producer id. A single rejection of the kind Misplaced may come
// from a race with another drainer.
func (r *rejection) newProducerAt() int {
	if r.kind == Forgotten {
		return 1
	}
	return 2
}

// isFinal reports whether neither a lookup nor a new producer id has helped.
func (r *rejection) isFinal() bool { return r.count > r.newProducerAt() }

// handleRejection gives the flow another producer id if upstream has rejected a sequence number, and the lookup has not
// explained why.
func (f *flow) handleRejection(ctx context.Context, l *lookup, found finding) error {
	r, c := &f.rejection, f.cursor
	unexplained := r.pending && r.position == c.Position && !found.listed
	switch {
	case !unexplained:
	case c.First > c.Base && !found.hasAcked() && !found.unknown:
		c.Begin(f.d.cfg.Now(), c.Target, c.UpstreamOffset) // an empty topic accepts only 0 as the first sequence number
		f.setCursor(c)
	case r.count == r.newProducerAt():
		if err := f.replaceProducer(ctx, l, found); err != nil {
			return err
		}
	}
	r.pending = false
	return nil
}

// replaceProducer continues the flow with a producer id from upstream. Upstream can't recognize repeated records then. So those
// are reported that the lookup may have missed.
func (f *flow) replaceProducer(ctx context.Context, l *lookup, found finding) error {
	known := f.rejection.kind != Forgotten
	if known {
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
	// A broker that knows the producer rejects its next sequence number only if it has lost records, or another drainer has sent
	// further ones. If the gateway can't look, it does not know which of its records are left.
	isOnlySender := f.senders.acked == f.cursor.Producer && !f.d.isCutOff()
	unexpected := known && isOnlySender && l.isRecent(f.cursor.AckedAt-l.up.ClockAhead.Milliseconds())
	mayHaveLost := unexpected && l.cannotRead
	if mayHaveLost {
		found.rewind(l.firstStored(&found.flowRecord), end)
		f.reportLost(found.Position, f.cursor.Position)
		f.cursor = found.Cursor
	}
	mayHaveMissed := known && l.hasAnonymous // upstream may drop producer ids
	if found.unknown || mayHaveLost || mayHaveMissed {
		l.reportUnknown(&found, f.end)
	}
	c := f.cursor
	c.BeginAssigned(f.d.cfg.Now(), c.Target, id, epoch, end)
	f.setCursor(c)
	f.logger.Info("new producer id, since upstream rejects the sequence numbers of the previous one", "target", c.Target.String(), "producer", id, "position", c.Position)
	return nil
}

// ---- Failures: skipping records ----
//
// Records that upstream will never accept go to the dead-letter queue, and those that the log has lost are counted as a gap.
// Either way the flow continues after them under a new producer ID.

// dlqRecords quarantines the records of a piece, up to the end of the first stored batch. They are as they
// were stored, without the changes that were made for the centre.
func (a *attempt) dlqRecords(f *flight, cause error) error {
	raw, _, err := a.readBatch(f.first())
	if err != nil {
		return &Error{Kind: Denied, Err: err}
	}
	var plain *rebatch.Shaper // nil: it does not change the records
	rejected, err := plain.Next(raw, nil, rebatch.Options{From: f.first(), MaxRecords: int32(f.records())})
	if err != nil {
		return &Error{Kind: Denied, Err: fmt.Errorf("taking refused records out of their batch: %w", err)}
	}
	return a.dlq(rejected.Bytes, rejected.Header.NextOffset(), reasonOf(cause), cause)
}

// dlqBatch quarantines the stored batch at the cursor.
func (a *attempt) dlqBatch(cause error) error {
	raw, next, err := a.readBatch(a.cursor.Position)
	if err != nil {
		return &Error{Kind: Denied, Err: err}
	}
	return a.dlq(raw, next, damagedOnDisk, cause)
}

// dlq quarantines b, which has the records from the cursor up to next, and moves the cursor behind
// them. Both are durable before later records are sent. After a crash in between, the same batch is
// quarantined once more.
func (a *attempt) dlq(b []byte, next int64, reason string, cause error) error {
	if err := a.checkLateRequests(); err != nil {
		return err
	}
	first := a.cursor.Position
	err := a.d.cfg.DLQ.Add(Poison{
		Partition:   a.id,
		FirstOffset: first,
		LastOffset:  next - 1,
		Reason:      reason,
		Detail:      cause.Error(),
		Time:        a.d.cfg.Now(),
		Batch:       b,
	})
	if err != nil {
		return &Error{Kind: Denied, Err: fmt.Errorf("the records at offsets %d to %d are refused (%s) and can't be quarantined: %w", first, next-1, reason, err)}
	}
	after := a.cursor
	for offset := first + 1; offset <= next; offset++ { // another gateway may quarantine them one by one
		after = after.behind(offset)
	}
	if err := a.omitRecords(after, Tallies{DeadLettered: oneRange(next - first)}); err != nil {
		return err
	}
	a.logger.Error("records quarantined: the centre will never take them", "first", first, "last", next-1, "reason", reason, "error", cause)
	return errOmitted
}

// omitMissing moves the cursor behind records that the log does not have any more.
func (a *attempt) omitMissing(to int64, reason string) error {
	if err := a.checkLateRequests(); err != nil {
		return err
	}
	first := a.cursor.Position
	if err := a.omitRecords(a.cursor.behind(to), Tallies{Gaps: oneRange(to - first)}); err != nil {
		return err
	}
	a.logger.Error("records lost before they were drained", "first", first, "last", to-1, "reason", reason)
	return errOmitted
}

// omitRecords moves the cursor behind records that are not sent, and makes it durable. If that fails, the flow does
// not change. No piece may be in flight. After omitRecords the flow needs a new sender.
func (f *flow) omitRecords(after Cursor, counted Tallies) error {
	if end := f.senders.unknownEnd; after.Position < end { // upstream will not recognize them with the next producer id
		f.reportUnproven(after.Position, end, DoubtUnknown)
	}
	before := f.cursor
	f.mu.Lock()
	from, drained := f.from, f.drained
	f.mu.Unlock()
	f.cursor = after
	f.rememberSent(before)
	err := f.saveSync(counted)
	if err != nil {
		f.cursor = before
		f.mu.Lock()
		f.from, f.stored.From, f.drained = from, from, drained
		f.mu.Unlock()
	}
	f.publish()
	return err
}

// expectLateRequests notes that requests without an answer may still arrive at the centre.
func (f *flow) expectLateRequests() { f.lateUntil = time.Now().Add(QuietTime) }

// checkLateRequests returns an error while requests without an answer may still arrive. Until then their sequence
// numbers can't be used for other records.
func (f *flow) checkLateRequests() error {
	if time.Now().Before(f.lateUntil) {
		return fmt.Errorf("waiting %[2]s before the producer id changes at offset %[1]d, since requests without a response may still arrive", f.cursor.Position, QuietTime)
	}
	return nil
}

// checkLateRequests calls the flow's method, unless sequence numbers may be used again at once.
func (a *attempt) checkLateRequests() error {
	if a.traits.Unnumbered {
		return nil
	}
	return a.flow.checkLateRequests()
}

package drain

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/gossip/base/retry"
)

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
	isFirst     bool // see Opening.First
	senders     otherSenders
	old         bool // the next records need a sender for old ones: see Opening.Old
	backoff     retry.Backoff
	rejection   rejection
	suspects    Range // records of which the centre refuses at least one: see handleRefusal
	refusedRun  refusedRun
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

// flowView is the part of a flow that the status shows.
type flowView struct {
	FlowStatus
	failure  string // Reason of FailedAt
	since    time.Time
	target   string
	producer int64
}

// newFlow returns a flow that goes on from a stored record.
func newFlow(p *partition, kind Flow, r flowRecord) *flow {
	f := &flow{
		partition: p,
		kind:      kind,
		from:      r.From,
		end:       r.End,
		stored:    r,
		backoff:   retry.Backoff{Min: BackoffMin, Max: BackoffMax},
		isFirst:   true,
		sent:      -1,
	}
	f.begin(r.Cursor)
	if f.cursor.InDoubt {
		f.senders.predecessor = f.cursor.Producer
		f.expectLateRequests() // requests of the gateway that drained before
	}
	f.view.State, f.view.since = StateConnecting, p.d.cfg.Now()
	if f.cursor.Target.Topic != "" {
		f.view.target = f.cursor.Target.String()
	}
	return f
}

// begin sets the cursor, and resets the state that belongs to the old one.
func (f *flow) begin(c Cursor) {
	f.cursor, f.skipFrom = c, c.Position
	f.durable, f.storedInDoubt = identity{}, false
	f.rejection, f.suspects, f.refusedRun, f.unacked = rejection{}, Range{}, refusedRun{}, nil
	f.show()
}

// highWatermark returns the offset behind the last record that the flow may send now.
func (f *flow) highWatermark() int64 { return min(f.log.HighWatermark(), f.end) }

var (
	// errDrained ends a range: all of it is at the centre.
	errDrained = errors.New("drained")
	// errOlder ends an attempt because lost records have to be sent again first.
	errOlder = errors.New("records are sent again")
	// errOmitted ends an attempt because records were left out. The next attempt has another producer id.
	errOmitted = errors.New("records were left out")
	// errRefused ends an attempt because the centre refused a piece. The next one makes other pieces.
	errRefused = errors.New("the centre refused a batch")
	// errCheckCentre ends an attempt because the centre may have lost records.
	errCheckCentre = errors.New("the centre may have lost records")
)

// run runs attempts until ctx ends, older records have to be sent first, or the flow is drained. It returns
// true only if the flow is drained.
func (f *flow) run(ctx context.Context) bool {
	f.awaitFirst(ctx)
	defer f.noteStopped()
	for ctx.Err() == nil {
		f.awaitOlderLogs(ctx)
		retryNow := f.d.retrySignal()
		f.setState(StateConnecting, "")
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
		case errors.Is(err, errOmitted), errors.Is(err, errAge), errors.Is(err, errRefused):
			continue
		case errors.Is(err, errCheckCentre):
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
	f.isFirst = true
	return false
}

// awaitLimiter waits until the limiter is open.
func (f *flow) awaitLimiter(ctx context.Context) {
	const pollInterval = time.Second
	f.setState(StatePaced, "")
	f.publish()
	for !f.d.cfg.Limiter.Status().Open && retry.Sleep(ctx, pollInterval) == nil {
	}
}

// awaitFirst waits for the log's first record. Without it, opening a sender would create topics for streams
// that are never used. Then awaitFirst stores the producer id, so that a copy of the card has the same one.
func (f *flow) awaitFirst(ctx context.Context) {
	moved, cancel := f.log.Watch()
	defer cancel()
	for f.log.HighWatermark() == 0 {
		f.setState(StateIdle, "")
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

// attempt opens a sender, and sends records until something fails.
func (f *flow) attempt(ctx context.Context) error {
	opening := Opening{Flow: f.kind, First: f.isFirst, Locate: f.locate}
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
	f.isFirst = false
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

// planRetry prepares the next attempt after a failure, and returns the delay before it.
func (f *flow) planRetry(err error) time.Duration {
	switch kind := KindOf(err); {
	case kind == Misplaced || kind == Forgotten:
		if f.rejection.add(f.cursor.Position, kind); f.rejection.isFinal() {
			f.setState(StateStopped, fmt.Sprintf("the centre refuses the sequence number at offset %d again, although the position is correct; another gateway may use the same producer id, for example one with a copied card: %v", f.cursor.Position, err))
			return StoppedRetry
		}
		f.setState(StateRetrying, reasonText(err))
		return f.d.jitter(&f.backoff)
	case kind == Denied:
		f.setState(StateStopped, reasonText(err))
		return f.refusedRun.pause()
	default:
		f.setState(StateRetrying, reasonText(err))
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

// errState is the error of a failed write of the cursor. No record is sent until a write succeeds.
var errState = errors.New("the cursor can't be saved")

// saveSync makes the flow's cursor durable, and adds counted to the partition's counts in the same write.
func (f *flow) saveSync(counted Tallies) error {
	err := f.put(func() (undo func()) {
		was := f.stored
		f.store()
		f.counts.add(counted, 1)
		return func() { f.stored, f.proof = was, proof{}; f.counts.add(counted, -1) }
	})
	if err == nil {
		f.durable, f.storedInDoubt = f.cursor.identity(), f.cursor.InDoubt
	}
	return err
}

// put changes the record, and makes it durable. If the write fails, it calls undo. Both change and undo run with p.saving
// and p.mu held. The write holds only p.saving, so that the status does not wait for flash.
func (p *partition) put(change func() (undo func())) error {
	p.saving.Lock()
	defer p.saving.Unlock()
	p.mu.Lock()
	undo := change()
	r := p.record()
	b := r.encode()
	p.mu.Unlock()
	p.assertValid(r)
	err := p.d.cfg.State.PutSync(StateKey(p.id), b)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.putFailed = err != nil
	if err != nil {
		undo()
		return fmt.Errorf("%w: %w", errState, err)
	}
	return nil
}

// saveLazily stores the cursor without a sync. If a crash loses it, the search at the centre begins further
// back.
func (f *flow) saveLazily() {
	f.saving.Lock()
	defer f.saving.Unlock()
	f.mu.Lock()
	f.store()
	r := f.record()
	b := r.encode()
	f.mu.Unlock()
	f.assertValid(r)
	f.d.cfg.State.Put(StateKey(f.id), b)
}

// isStored reports whether the last PutSync has succeeded. Otherwise the stored record may be the new or the
// old one.
func (p *partition) isStored() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.putFailed
}

package drain

import (
	"cmp"
	"context"
	"errors"
	"time"

	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/rebatch"
	"cistern/segstore/batch"
)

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
	mending      mending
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
	stamps     rebatch.Stamps
	stampedAt  int64         // as in readyPiece
	clockAhead time.Duration // as in readyPiece
	memory     *chunk
	pass       *pace.Pass // nil: no limiter
}

func (f *flight) first() int64 { return f.header.BaseOffset }

// next returns the offset behind the piece.
func (f *flight) next() int64 { return f.header.NextOffset() }

func (f *flight) records() int64 { return f.next() - f.first() }

// outcome is the answer to the oldest flight.
type outcome struct {
	centreOffset int64
	err          error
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

		mending: newMending(f.d.cfg.Repairer),
	}
	s.aging = newAging(s.traits, f.old)
	s.name = f.cursor.FlowName(f.d.cfg.Site, f.id)
	s.wake.Stop()
	f.unacked.dropBelow(s.next)
	s.results = make(chan outcome, cmp.Or(s.traits.Window, InFlightMax))
	return s
}

// window returns how many pieces may be in flight. It is 1 while the flow searches for a refused record, since the next
// piece depends on the last answer. It is also 1 before the first acknowledgement, if the centre checks sequence numbers.
func (a *attempt) window() int {
	if (a.hasAck || a.traits.Unnumbered) && a.cursor.Position >= a.suspects.To {
		return cap(a.results)
	}
	return 1
}

func (a *attempt) run(ctx context.Context) error {
	moved, cancel := a.log.Watch()
	defer cancel()
	if err := a.awaitPosition(ctx, moved); err != nil {
		return err
	}
	for {
		if a.mustEnd && len(a.flights) == 0 {
			return errCheckCentre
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
			if err := a.handleAnswer(ctx, o); err != nil {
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
		case <-a.mending.ended:
			a.mending.retry()
		case <-a.mending.timer.C:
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
		a.setState(StateIdle, "")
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
		a.setState(StateDraining, a.split.note)
	case a.request.granted() != nil:
		a.setState(StatePaced, "")
	case a.mending.reason != "":
		a.setState(StateMending, a.mending.reason)
	case a.next < a.highWatermark():
		a.setState(StateDraining, a.split.note)
	default:
		a.setState(StateIdle, "")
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
	return false, errCheckCentre
}

// commit makes the flow's identity and InDoubt durable before a piece is sent. It returns false if it has to wait until no
// piece is in flight.
func (a *attempt) commit() (bool, error) {
	if len(a.flights) == 0 && a.isSilent() {
		return false, errCheckCentre
	}
	a.cursor.InDoubt = true
	if a.ready.stored.LeaderEpoch <= a.cursor.LogEpoch && a.storedInDoubt && a.durable == a.cursor.identity() && a.isStored() {
		return true, nil
	}
	if len(a.flights) > 0 {
		return false, nil
	}
	a.cursor.LogEpoch = max(a.cursor.LogEpoch, a.ready.stored.LeaderEpoch) // it rises after a failed write
	err := a.saveSync(Tallies{})
	return err == nil, err
}

// isSilent reports whether the attempt has sent nothing for so long that the centre may have forgotten the
// producer. It would then accept a batch behind one that it has rejected.
func (a *attempt) isSilent() bool {
	last := time.UnixMilli(a.cursor.AckedAt)
	return a.hasAck && a.d.cfg.Now().Sub(last) > cmp.Or(a.traits.Remembers, SilenceMax)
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
	a.sender.Send(p.bytes, &p.header, a.cursor.Sequence(f.first()), func(centreOffset int64, err error) {
		results <- outcome{centreOffset, err}
	})
}

// useUp removes the stored batches that p has used up from the chunk.
func (a *attempt) useUp(p *readyPiece) {
	if a.chunk == nil {
		return // p is merged, and did not keep it
	}
	a.chunk.rest = a.chunk.rest[p.used:]
	if len(a.chunk.rest) == 0 {
		a.dropChunk()
	}
}

// handleAnswer handles the answer to the oldest flight.
func (a *attempt) handleAnswer(ctx context.Context, o outcome) error {
	f := a.pop(o)
	if o.err != nil {
		a.acknowledgePart(f, o.err)
		if a.traits.Unbatched && a.unsaved > 0 {
			a.save() // the gateway may stop before the uplink is back, and can't ask upstream for its position then
		}
		return a.handleFailure(ctx, f, o.err)
	}
	a.acknowledge(f, o.centreOffset)
	return nil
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

// acknowledge moves the cursor behind a piece that has arrived.
func (a *attempt) acknowledge(f flight, centreOffset int64) {
	now := a.d.cfg.Now()
	a.cursor.Position = f.next()
	a.cursor.AckedAt = now.UnixMilli()
	if a.cursor.Anchored = centreOffset >= 0; a.cursor.Anchored {
		a.cursor.CentreOffset, a.cursor.Horizon = centreOffset, 0
	}
	a.d.meter.add(now, f.records(), int64(f.bytes))
	a.meter.add(now, f.records(), int64(f.bytes))
	a.limits.takeSize(f.bytes)
	a.timeLimits.noteAcked()
	a.sizing.noteAcked()
	a.unacked.dropBelow(f.next())
	a.hasAck = true
	a.backoff.Reset()
	a.refusedRun = refusedRun{}
	a.noteAcked()
	a.countRetimed(&f)
	if a.unsaved == 0 {
		a.timer.Reset(SaveInterval)
	}
	if a.unsaved++; a.unsaved >= SaveEvery {
		a.save()
	}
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

// close releases all memory. Buffers of pieces in flight are not used again, since the sender may still read them.
func (a *attempt) close() {
	a.timer.Stop()
	a.wake.Stop()
	a.aging.timer.Stop()
	a.mending.timer.Stop()
	a.mending.cancel()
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

// drop discards the records that were read and not sent.
func (a *attempt) drop() {
	a.request.cancel()
	a.discardPiece()
	a.dropChunk()
}

// dropChunk discards the rest of the chunk. Its memory is released when no piece in flight needs it.
func (a *attempt) dropChunk() {
	if a.chunk != nil {
		a.chunk.rest = nil
		a.chunk.releaseUnused()
		a.chunk = nil
	}
}

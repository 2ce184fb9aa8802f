package drain

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"cistern/bridge/drain/pace"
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
	hasAck       bool         // a batch was acknowledged in this attempt: the whole window may be used
	flights      []flight     // pieces in flight, oldest first
	results      chan outcome // has room for every flight
	chunk        *chunk       // read, not all sent; nil: none
	ticket       *ticket      // memory for the next chunk; nil: not requested
	lastReadSize int          // estimate for the next read
	ready        *readyPiece  // the next piece; nil: not made yet
	request      passRequest
	linger       lingering
	mending      mending
	split        splitting
	aging        aging
	timer        *time.Timer
	unsaved      int // batches acknowledged since the last save

	checkDue <-chan struct{} // closed when the centre may have lost records
	mustEnd  bool            // the attempt has to end, so that the next one checks the centre
}

// flight is a piece in flight.
type flight struct {
	header     batch.Header
	bytes      int
	alone      bool          // nothing else was in flight when it was sent
	retimed    bool          // as in readyPiece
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
		flow:   f,
		sender: sender,
		traits: sender.Traits(),
		next:   f.cursor.Position,
		timer:  time.NewTimer(SaveInterval),
		linger: lingering{timer: time.NewTimer(time.Hour)},
		split:  splitting{end: f.log.EndOffset(), begun: time.Now()},

		mending: newMending(f.d.cfg.Repairer),
	}
	s.aging = newAging(s.traits, f.old)
	s.name = f.cursor.FlowName(f.d.cfg.Site, f.id)
	s.linger.timer.Stop()
	s.results = make(chan outcome, cmp.Or(s.traits.Window, InFlightMax))
	return s
}

// window returns how many pieces may be in flight. It is 1 while the flow searches for a refused record, since the next
// piece depends on the last answer. It is also 1 before the first acknowledgement, if the centre checks sequence numbers.
func (s *attempt) window() int {
	if (s.hasAck || s.traits.Unnumbered) && s.cursor.Position >= s.suspects.To {
		return cap(s.results)
	}
	return 1
}

func (s *attempt) run(ctx context.Context) error {
	moved, cancel := s.log.Watch()
	defer cancel()
	if err := s.awaitPosition(ctx, moved); err != nil {
		return err
	}
	for {
		if s.mustEnd && len(s.flights) == 0 {
			return errCheckCentre
		}
		if err := s.fill(); err != nil {
			return err
		}
		if s.cursor.Position >= s.end {
			return errDrained
		}
		if s.mustLeaveOldSender() {
			return errAge
		}
		s.showState()
		select {
		case <-ctx.Done():
			s.finish()
			return ctx.Err()
		case o := <-s.results:
			if err := s.handleAnswer(ctx, o); err != nil {
				if ctx.Err() != nil {
					s.saveAtStop(false)
				}
				return err
			}
		case <-moved:
		case <-s.memory():
		case <-s.request.granted():
		case <-s.linger.timer.C:
		case <-s.aging.timer.C:
		case <-s.mending.ended:
			s.mending.retry()
		case <-s.mending.timer.C:
		case <-s.timer.C:
			s.onTimer()
		case <-s.checkDue:
			s.checkDue, s.mustEnd = nil, true
		}
	}
}

// awaitPosition waits until the high watermark has reached the position. A new leader learns the high watermark a moment
// after its election.
func (s *attempt) awaitPosition(ctx context.Context, moved <-chan struct{}) error {
	for s.next > s.log.HighWatermark() {
		s.setState(StateIdle, "")
		select {
		case <-moved:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (s *attempt) showState() {
	switch {
	case len(s.flights) > 0:
		s.setState(StateDraining, s.split.note)
	case s.request.granted() != nil:
		s.setState(StatePaced, "")
	case s.mending.lost != nil:
		s.setState(StateMending, s.mending.reason())
	case s.next < s.highWatermark():
		s.setState(StateDraining, s.split.note)
	default:
		s.setState(StateIdle, "")
	}
	s.publish()
}

// memory returns a channel that is closed when the memory for the next chunk is granted. It returns nil if the attempt does
// not wait for memory.
func (s *attempt) memory() <-chan struct{} {
	if s.ticket == nil || s.ticket.isGranted() {
		return nil
	}
	return s.ticket.granted
}

// fill sends pieces until the window is full or there is no record to send. It returns an error only if no piece is in
// flight.
func (s *attempt) fill() error {
	for len(s.flights) < s.window() && !s.mustEnd {
		if s.ready == nil {
			if ok, err := s.prepare(); !ok || err != nil {
				return err
			}
		}
		if ok, err := s.checkSenderAge(); !ok || err != nil {
			return err
		}
		if ok, err := s.checkBacklog(); !ok || err != nil {
			return err
		}
		if !s.mayPass() {
			return nil
		}
		if s.ready.isLate(s.d.cfg.Now()) {
			s.discardPiece()
			continue
		}
		if ok, err := s.commit(); !ok || err != nil {
			return err
		}
		s.send()
	}
	return nil
}

// commit makes the flow's identity and InDoubt durable before a piece is sent. It returns false if it has to wait until no
// piece is in flight.
func (s *attempt) commit() (bool, error) {
	if len(s.flights) == 0 && s.isSilent() {
		s.opening.Relocate = true
		return false, fmt.Errorf("nothing was sent for %s: reading the position at the centre first", SilenceMax)
	}
	s.cursor.InDoubt = true
	if s.ready.stored.LeaderEpoch <= s.cursor.LogEpoch && s.storedInDoubt && s.durable == s.cursor.identity() && s.isStored() {
		return true, nil
	}
	if len(s.flights) > 0 {
		return false, nil
	}
	s.cursor.LogEpoch = max(s.cursor.LogEpoch, s.ready.stored.LeaderEpoch) // it rises after a failed write
	err := s.saveSync(Tallies{})
	return err == nil, err
}

// isSilent reports whether the attempt has sent nothing for so long that the centre may have forgotten the
// producer.
func (s *attempt) isSilent() bool {
	last := time.UnixMilli(s.cursor.AckedAt)
	return s.hasAck && s.d.cfg.Now().Sub(last) > SilenceMax
}

func (s *attempt) send() {
	p := s.ready
	s.ready = nil
	f := flight{
		header:     p.header,
		bytes:      len(p.bytes),
		alone:      len(s.flights) == 0,
		retimed:    p.retimed,
		clockAhead: p.clockAhead,
		memory:     p.memory,
		pass:       s.request.use(),
	}
	s.assertProducer(f.first(), f.next())
	s.flights = append(s.flights, f)
	f.memory.inFlight++
	s.next = f.next()
	s.sent = max(s.sent, s.next)
	s.useUp(p)
	results := s.results
	s.aging.sent = time.Now()
	s.sender.Send(p.bytes, &p.header, s.cursor.Sequence(f.first()), func(centreOffset int64, err error) {
		results <- outcome{centreOffset, err}
	})
}

// useUp removes the stored batches that p has used up from the chunk.
func (s *attempt) useUp(p *readyPiece) {
	s.chunk.rest = s.chunk.rest[p.used:]
	s.linger.sent(s.chunk)
	if len(s.chunk.rest) == 0 {
		s.chunk.releaseUnused() // unless flights keep it
		s.chunk = nil
	}
}

// handleAnswer handles the answer to the oldest flight.
func (s *attempt) handleAnswer(ctx context.Context, o outcome) error {
	f := s.pop(o)
	s.aging.latency = time.Since(s.aging.sent)
	if o.err != nil {
		return s.handleFailure(ctx, f, o.err)
	}
	s.acknowledge(f, o.centreOffset)
	return nil
}

// acknowledge moves the cursor behind a piece that has arrived.
func (s *attempt) acknowledge(f flight, centreOffset int64) {
	now := s.d.cfg.Now()
	s.cursor.Position = f.next()
	s.cursor.AckedAt = now.UnixMilli()
	if centreOffset >= 0 {
		s.cursor.CentreOffset, s.cursor.Anchored = centreOffset, true
	}
	s.d.meter.add(now, f.records(), int64(f.bytes))
	s.meter.add(now, f.records(), int64(f.bytes))
	s.limits.takeSize(f.bytes)
	s.hasAck = true
	s.backoff.Reset()
	s.refusedPosition, s.refusedRun = -1, refusedRun{}
	if f.retimed {
		s.mu.Lock()
		s.counts.Retimed.add(oneRange(f.records()), 1)
		s.mu.Unlock()
	}
	if s.mustCheckCentre(now) {
		s.mustEnd = true
	}
	if s.unsaved == 0 {
		s.timer.Reset(SaveInterval)
	}
	if s.unsaved++; s.unsaved >= SaveEvery {
		s.save()
	}
}

// pop removes the oldest flight, whose answer is o, and returns its memory and its pass at the limiter.
func (s *attempt) pop(o outcome) flight {
	f := s.flights[0]
	s.flights = s.flights[1:]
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
func (s *attempt) close() {
	s.timer.Stop()
	s.linger.timer.Stop()
	s.aging.timer.Stop()
	s.mending.timer.Stop()
	s.mending.cancel()
	s.drop()
	for _, f := range s.flights {
		f.memory.abandon()
		if f.pass != nil {
			f.pass.Lost()
		}
	}
	if s.ticket != nil {
		s.ticket.release()
	}
}

// drop discards the records that were read and not sent.
func (s *attempt) drop() {
	s.request.cancel()
	s.discardPiece()
	if s.chunk != nil {
		s.chunk.rest = nil
		s.chunk.releaseUnused()
		s.chunk = nil
	}
}

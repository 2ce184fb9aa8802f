package drain

import (
	"errors"
	"fmt"
	"math"
	"time"

	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/rebatch"
	"cistern/gossip/base/retry"
	"cistern/segstore/batch"
)

// readyPiece is the next piece to send.
type readyPiece struct {
	bytes      []byte
	header     batch.Header  // of bytes
	stored     batch.Header  // of the first stored batch that it is made of
	oldest     int64         // the lowest MaxTimestamp of its stored batches, as they are sent
	merge      rebatch.Merge // that it was made with
	full       bool          // it could not have taken more records
	used       int           // number of bytes of the chunk that no later piece needs
	stamps     rebatch.TimeStats
	stampedAt  int64         // the timestamp of its retimed records
	madeAt     time.Time     // by Config.Now
	clockAhead time.Duration // Traits.ClockAhead when it was made
	memory     *chunk        // the memory that bytes is a part of
}

// lateAfter is how long a piece may wait before its timestamps are checked again.
const lateAfter = time.Second

// isLate reports whether the next piece has to be made again: while it waited, its new timestamps have become old, or one of
// its records has passed the age limit.
func (a *attempt) isLate() bool {
	p := a.ready
	return a.d.cfg.Now().Sub(p.madeAt) > lateAfter && (p.stamps.Restamped > 0 || p.stamps.Earliest < a.keptTimes().Oldest)
}

// keptTimes returns the timestamps that records keep now.
func (a *attempt) keptTimes() rebatch.Times { return a.timeLimits.kept(a.upstreamTime(), &a.traits) }

// errReadAgain has prepare read the log again.
var errReadAgain = errors.New("the log has to be read again")

// prepare makes the next piece. It returns false if there is no record to send yet.
func (a *attempt) prepare() (bool, error) {
	for {
		ok, err := a.tryPrepare()
		if err != errReadAgain {
			return ok, err
		}
	}
}

func (a *attempt) tryPrepare() (bool, error) {
	if a.isAccumulating() || a.repairing.isWaiting() {
		return false, nil
	}
	a.traits = a.sender.Traits()
	h, ok, err := a.nextStored()
	if err == errRepairing {
		return false, nil
	}
	if len(a.flights) > 0 && (err != nil || h.BaseOffset > a.next) {
		return false, nil // try again when no piece is in flight
	}
	if err != nil || !ok {
		return false, err
	}
	if h.BaseOffset > a.next {
		return false, a.omitMissing(h.BaseOffset, "they are missing in the log")
	}
	return a.shape(&h)
}

// options returns the options for the next piece.
func (a *attempt) options() rebatch.Options {
	o := a.bounds()
	o.Flow, o.Identified, o.Envelope = a.name, a.traits.Identified, a.d.cfg.Envelope
	o.Codecs, o.Uncompressed = a.traits.Codecs, a.traits.Unbatched
	o.StreamCodec = a.d.cfg.CodecOf(a.log.Partition().Stream)
	o.OriginalTime, o.Times = a.traits.Times.Replaced, a.keptTimes()
	return o
}

// bounds returns the options that decide where the next piece begins and ends. It ends with the flow, before the
// suspects, behind them, and where it ended when it was last sent.
func (a *attempt) bounds() rebatch.Options {
	o := rebatch.Options{From: a.next, MaxBytes: lower(a.traits.MaxBytes, a.limits.size())}
	end := a.end
	if sent, ok := a.unacked.containing(a.next); ok {
		end, o.Merge = min(end, sent.end), sent.merge
	} else {
		o.Merge = a.merge(o.MaxBytes)
	}
	switch r := a.suspects; {
	case a.next < r.From:
		end = min(end, r.From)
	case a.next < r.To:
		end = min(end, r.To)
	}
	if end != math.MaxInt64 {
		o.MaxRecords = int32(min(end-a.next, math.MaxInt32))
	}
	return o
}

// shape makes a piece of the batches that were read. h is the header of the first one.
func (a *attempt) shape(h *batch.Header) (bool, error) {
	if len(a.flights) > 0 && a.d.budget.exceeded() {
		return false, nil // the size of a piece is known only when it is made
	}
	a.setTimes(a.traits.Times)
	c := a.chunk
	run, o := c.rest, a.options()
	span := o.Span(run)
	full := span.Full
	if !full && c.isPartlySent() && c.next < a.highWatermark() {
		a.drop() // the next read returns the rest together with the records behind it
		return false, errReadAgain
	}
	full = full || c.next < c.end // the log had more than the chunk could take
	if !full && a.accumulate(span, o.Merge) {
		return false, nil
	}
	piece, err := a.build(run, o)
	if err != nil {
		return a.handleDamage(err)
	}
	a.ready = &readyPiece{bytes: piece.Bytes, header: piece.Header, stored: *h, merge: o.Merge, full: full, used: piece.Used,
		stamps: piece.TimeStats, stampedAt: o.Times.Now, madeAt: a.d.cfg.Now(), clockAhead: a.traits.ClockAhead, memory: c}
	if piece.Copied {
		a.ready.memory = a.accountFor(piece.Bytes)
	}
	if a.ready.oldest, err = checkPiece(&piece, run, &o); err != nil {
		return false, &Error{Kind: Denied, Err: fmt.Errorf("making a batch of the records from offset %d on: %w", a.next, err)}
	}
	merged := piece.Header.NextOffset() > h.NextOffset()
	a.sizing.measure(piece.Bytes, merged)
	if merged {
		a.dropChunk() // it is many times as large as the piece, which may have to wait
	}
	return true, nil
}

// build makes a piece of the batches at the start of run.
func (a *attempt) build(run []byte, o rebatch.Options) (rebatch.OutBatch, error) {
	scratch := a.d.pool.get()
	piece, err := a.d.cfg.Shaper.Next(run, scratch, o)
	if err == nil && piece.Header.Count == 1 && o.MaxBytes != a.traits.MaxBytes {
		// The limit is a guess. It must not cost a record the headers that have no room below it.
		o.MaxRecords, o.MaxBytes = 1, a.traits.MaxBytes
		piece, err = a.d.cfg.Shaper.Next(run, scratch, o)
	}
	if err != nil || !piece.Copied || cap(piece.Bytes) != cap(scratch) {
		a.d.pool.put(scratch)
	}
	if piece.Copied {
		piece.Bytes = a.d.pool.fit(piece.Bytes)
	}
	return piece, err
}

// upstreamTime returns the present time of the centre, as far as the last traits have it.
func (a *attempt) upstreamTime() time.Time { return a.d.cfg.Now().Add(-a.traits.ClockAhead) }

// checkPiece returns an error if a piece lacks records of run, or if Used does not match its end. Otherwise an error in
// package shape could lose records. oldest is the lowest MaxTimestamp of the piece's stored batches, as they are sent.
func checkPiece(p *rebatch.OutBatch, run []byte, o *rebatch.Options) (oldest int64, err error) {
	from, used, end := o.From, 0, p.Header.NextOffset()
	oldest = math.MaxInt64
	for next := from; next < end; {
		h, err := batch.ParseHeader(run[used:])
		if err != nil {
			return 0, err
		}
		if h.BaseOffset > next {
			return 0, fmt.Errorf("offset %d is missing", next)
		}
		oldest = min(oldest, o.Times.Sent(h.MaxTimestamp))
		if next = h.NextOffset(); next <= end {
			used += h.Size()
		}
	}
	if p.Header.BaseOffset != from || p.Used != used {
		return 0, fmt.Errorf("it has offsets %d to %d and uses %d bytes, not %d", p.Header.BaseOffset, end-1, p.Used, used)
	}
	return oldest, nil
}

// accountFor counts the memory of a new piece. The budget may be exceeded by one piece for each flow.
func (a *attempt) accountFor(b []byte) *chunk {
	return &chunk{buf: b, ticket: a.d.budget.take(cap(b)), pool: &a.d.pool}
}

// discardPiece drops a piece that was made and not sent.
func (a *attempt) discardPiece() {
	if p := a.ready; p != nil && p.memory != a.chunk {
		p.memory.releaseUnused()
	}
	a.ready = nil
}

// handleDamage quarantines a stored batch that can't be decoded. It waits until no piece is in flight.
func (a *attempt) handleDamage(err error) (bool, error) {
	if len(a.flights) > 0 {
		return false, nil
	}
	if _, ok := errors.AsType[*rebatch.DamageError](err); !ok {
		return false, &Error{Kind: Denied, Err: fmt.Errorf("making a batch of the one at offset %d: %w", a.next, err)}
	}
	return false, a.dlqBatch(err)
}

// passRequest is a flow's request to the limiter for its next piece.
type passRequest struct {
	pass  *pace.Reservation // nil: not requested
	asked time.Time         // when the pass was requested
}

// granted returns a channel that is closed when the piece may leave. It returns nil if the piece may leave now, or
// if no pass was requested.
func (r *passRequest) granted() <-chan struct{} {
	if r.pass == nil || r.open() {
		return nil
	}
	return r.pass.Granted()
}

func (r *passRequest) open() bool { return retry.IsReady(r.pass.Granted()) }

// use returns the pass for the piece that leaves now. The next piece needs another one.
func (r *passRequest) use() *pace.Reservation {
	p := r.pass
	r.pass = nil
	return p
}

func (r *passRequest) cancel() {
	if r.pass != nil {
		r.pass.Cancel()
		r.pass = nil
	}
}

// mayPass reports whether the next piece may leave. Without a pass, it requests one from the limiter.
func (a *attempt) mayPass() bool {
	if a.d.cfg.Limiter == nil {
		return true
	}
	if a.request.pass == nil {
		a.request.pass = a.d.cfg.Limiter.Reserve(pace.Class{Lane: a.d.cfg.LaneOf(a.id.Stream), Backfill: a.kind == Backfill}, len(a.ready.bytes))
		a.request.asked = time.Now()
	}
	return a.request.open()
}

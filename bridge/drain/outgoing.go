package drain

import (
	"errors"
	"fmt"
	"math"
	"time"

	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/segstore/batch"
)

// outBatch is an outgoing batch that has been built and is ready to send.
type outBatch struct {
	bytes       []byte
	header      batch.Header  // header of bytes
	stored      batch.Header  // header of the first stored batch it was built from
	oldest      int64         // lowest MaxTimestamp of its stored batches, as sent
	merge       rebatch.Merge // the limits it was built with
	hasTimes    bool          // it was built with rebatch.Options.OriginalTime
	full        bool          // it had no space for more records
	used        int           // bytes of the chunk that no later batch needs
	timeStats   rebatch.TimeStats
	deviceTimes rebatch.DeviceTimeStats
	stampedAt   int64         // the timestamp given to its restamped records
	builtAt     time.Time     // according to Config.Now
	clockAhead  time.Duration // Traits.ClockAhead when it was built
	memory      *chunk        // the chunk that holds bytes
}

// lateAfter is how long a built batch may wait before its timestamps are checked again.
const lateAfter = time.Second

// isLate reports whether the next batch must be rebuilt because, while it waited, its new timestamps went
// stale, one of its records passed the age limit, or the time of its boot may have become known.
func (a *attempt) isLate() bool {
	p := a.ready
	if a.d.cfg.Now().Sub(p.builtAt) <= lateAfter {
		return false
	}
	return p.timeStats.Restamped > 0 || p.timeStats.Earliest < a.acceptedTimes().Oldest || p.stored.ClockUnset()
}

// isDeleted reports whether retention has deleted the next record. It must then not be sent, even if it has been read.
func (a *attempt) isDeleted() bool { return a.next < a.log.StartOffset() }

// reservedAgeDivisor keeps 1/reservedAgeDivisor of a topic's age limit free of devices' times. Otherwise a device could
// choose one that has Kafka delete a new record seconds after it has arrived.
const reservedAgeDivisor = 8

// acceptedTimes returns the range of timestamps that can currently be sent unchanged.
func (a *attempt) acceptedTimes() rebatch.Times {
	now := a.upstreamTime()
	t := a.timeLimits.accepted(now, &a.traits)
	if age := a.traits.Times.MaxAge; age > 0 && a.timePointer() != "" {
		t.Oldest = max(t.Oldest, now.Add(age/reservedAgeDivisor-age).UnixMilli())
	}
	return t
}

// errReadAgain tells prepare to read the log again.
var errReadAgain = errors.New("the log has to be read again")

// prepare builds the next outgoing batch. It returns false if there is nothing to send yet.
func (a *attempt) prepare() (bool, error) {
	for {
		ok, err := a.tryPrepare()
		if err != errReadAgain {
			return ok, err
		}
	}
}

func (a *attempt) tryPrepare() (bool, error) {
	if a.isAccumulating() || a.isAwaitingClock() || a.repairWait.isWaiting() {
		return false, nil
	}
	a.traits = a.sender.Traits()
	undated := false
	if log, ok := a.log.(expiringLog); ok {
		undated = log.Expire(a.next)
	}
	if a.isDeleted() {
		a.drop()
	}
	h, ok, err := a.nextStored()
	if err == errRepairing {
		return false, nil
	}
	if len(a.inFlight) > 0 && (err != nil || h.BaseOffset > a.next) {
		return false, nil // try again once no batches are in flight
	}
	if err != nil || !ok {
		return false, err
	}
	if h.BaseOffset > a.next {
		return false, a.omitMissing(h.BaseOffset, status.OmittedLost, "they are missing from the log")
	}
	if ok, err := a.checkFilters(); !ok {
		return false, err
	}
	if ok, err := a.checkDeadLetters(); !ok {
		return false, err
	}
	if a.awaitClock(&h, undated) {
		return false, nil
	}
	return a.buildFromChunk(&h)
}

// options returns the options for building the next batch.
func (a *attempt) options() rebatch.Options {
	o := a.bounds()
	o.IDs = a.idsFor(&a.traits)
	o.ReportedMaxBytes = a.traits.MaxBytes
	o.Envelope = a.d.cfg.Envelope
	o.Codecs = a.traits.Codecs
	o.Uncompressed = a.traits.Unbatched
	o.StreamCodec = a.d.cfg.CodecFor(a.log.Partition().Stream)
	o.DeviceTime = a.timePointer()
	o.Times = a.acceptedTimes()
	if !a.cursor.Mask.IsZero() {
		o.Skips = a.cursor.Mask.skips
	}
	return o
}

// bounds returns the options that determine where the next batch starts and ends. A batch never crosses the
// end of the flow, a dead letter or either boundary of the suspect records, and a resent batch ends where it did before.
func (a *attempt) bounds() rebatch.Options {
	o := rebatch.Options{From: a.next, MaxBytes: minLimit(a.traits.MaxBytes, a.sizeLimit.size()), OriginalTime: a.traits.Times.Replaced}
	end := a.end
	if a.next < a.filteredEnd {
		end = min(end, a.filteredEnd)
	}
	if a.next < a.queued.From {
		end = min(end, a.queued.From)
	}
	if sent, ok := a.unacked.containing(a.next); ok {
		end = min(end, sent.end)
		o.Merge = sent.merge
		o.OriginalTime = o.OriginalTime && sent.hasTimes // with an added header, fewer records would fit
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

// buildFromChunk builds an outgoing batch from the stored batches in the chunk. h is the header of the first one.
func (a *attempt) buildFromChunk(h *batch.Header) (bool, error) {
	if len(a.inFlight) > 0 && a.d.budget.exceeded() {
		return false, nil // the size of a batch is not known until it has been built
	}
	a.setTimes(a.traits.Times)
	c := a.chunk
	run := c.rest
	o := a.options()
	o.Uncorrected = h.ClockUnset() && !a.traits.Untimed // all batches of a span have the same ClockUnset
	span := o.Span(run)
	full := span.Full
	if !full && c.isPartlySent() && c.next < a.highWatermark() {
		a.drop() // the next read returns the rest together with the records after it
		return false, errReadAgain
	}
	full = full || c.next < c.end // the log had more than would fit in the chunk
	if !full && a.accumulate(span, o.Merge) {
		return false, nil
	}
	out, err := a.build(run, o)
	if err != nil {
		return a.handleDamage(err)
	}
	a.ready = &outBatch{bytes: out.Bytes, header: out.Header, stored: *h, merge: o.Merge, hasTimes: o.OriginalTime, full: full, used: out.Used,
		timeStats: out.TimeStats, deviceTimes: out.DeviceTimes,
		stampedAt: o.Times.Now, builtAt: a.d.cfg.Now(), clockAhead: a.traits.ClockAhead, memory: c}
	if out.Copied { // charged without waiting, so each flow may exceed the budget by one batch
		a.ready.memory = &chunk{buf: out.Bytes, ticket: a.d.budget.charge(cap(out.Bytes)), pool: &a.d.pool}
	}
	if a.ready.oldest, err = checkOutBatch(&out, run, &o); err != nil {
		return false, &Error{Kind: Denied, Err: fmt.Errorf("building a batch from the records at offset %d: %w", a.next, err)}
	}
	if out.LacksID {
		a.noteOmission(status.OmittedID, a.next, a.next+1)
		a.durable = identity{} // so that this is stored before the record is sent
	}
	a.noteBackdated(out.Header.NextOffset(), out.DeviceTimes.Backdated)
	a.ready.header.BaseTimestamp = min(out.Header.BaseTimestamp, out.TimeStats.Earliest) // see Sender.Send
	next := min(a.cursor.NextSent(out.Header.NextOffset()), a.end)                       // a position is never on a skipped record
	a.ready.header.LastOffsetDelta = int32(next - a.next - 1)
	merged := out.Header.NextOffset() > h.NextOffset()
	a.sizing.measure(out.Bytes, merged)
	if merged {
		a.dropChunk() // the chunk is many times larger than the batch, which may have to wait
	}
	return true, nil
}

// build builds an outgoing batch from the stored batches at the start of run.
func (a *attempt) build(run []byte, o rebatch.Options) (rebatch.OutBatch, error) {
	scratch := a.d.pool.get()
	out, err := a.d.cfg.Shaper.Next(run, scratch, o)
	if err == nil && out.Header.Count == 1 && o.MaxBytes != a.traits.MaxBytes {
		// The learned limit is only a guess, so a single record must not lose headers to fit under it.
		o.MaxRecords = 1
		o.MaxBytes = a.traits.MaxBytes
		out, err = a.d.cfg.Shaper.Next(run, scratch, o)
	}
	if err != nil || !out.Copied || cap(out.Bytes) != cap(scratch) {
		a.d.pool.put(scratch)
	}
	if out.Copied {
		out.Bytes = a.d.pool.shrink(out.Bytes)
	}
	return out, err
}

// upstreamTime returns the upstream's current time, as estimated from the most recent traits.
func (a *attempt) upstreamTime() time.Time { return a.d.cfg.Now().Add(-a.traits.ClockAhead) }

// checkOutBatch returns an error if an outgoing batch is missing records from run, or if its Used field does not
// match where it ends. Without this check, a bug in package rebatch could lose records. oldest is the lowest
// MaxTimestamp of the stored batches it contains, as sent.
func checkOutBatch(p *rebatch.OutBatch, run []byte, o *rebatch.Options) (oldest int64, err error) {
	from := o.From
	used := 0
	end := p.Header.NextOffset()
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

// discardReady drops a batch that was built but not sent.
func (a *attempt) discardReady() {
	if p := a.ready; p != nil && p.memory != a.chunk {
		p.memory.releaseUnused()
	}
	a.ready = nil
}

// handleDamage dead-letters a stored batch that can't be decoded. It does nothing until no batches are in
// flight.
func (a *attempt) handleDamage(err error) (bool, error) {
	if len(a.inFlight) > 0 {
		return false, nil
	}
	if _, ok := errors.AsType[*rebatch.DamageError](err); !ok {
		return false, &Error{Kind: Denied, Err: fmt.Errorf("building a batch from the stored batch at offset %d: %w", a.next, err)}
	}
	return false, a.deadLetterBatch(err)
}

// limiterRequest is a flow's request to the rate limiter for its next batch.
type limiterRequest struct {
	reservation *pace.Reservation // nil until requested
	requestedAt time.Time         // when the reservation was requested
}

// granted returns a channel that is closed when the batch may be sent. It returns nil if the batch may be
// sent now, or if there is no reservation.
func (r *limiterRequest) granted() <-chan struct{} {
	if r.reservation == nil || r.isGranted() {
		return nil
	}
	return r.reservation.Granted()
}

func (r *limiterRequest) isGranted() bool { return chans.IsReady(r.reservation.Granted()) }

// take hands over the reservation to the batch that is being sent. The next batch needs a new one.
func (r *limiterRequest) take() *pace.Reservation {
	p := r.reservation
	r.reservation = nil
	return p
}

func (r *limiterRequest) cancel() {
	if r.reservation != nil {
		r.reservation.Cancel()
		r.reservation = nil
	}
}

// limiterAllows reports whether the limiter allows the next batch to be sent. It requests a reservation if there is
// none yet.
func (a *attempt) limiterAllows() bool {
	if a.d.cfg.Limiter == nil {
		return true
	}
	if a.pacing.reservation == nil {
		a.pacing.reservation = a.d.cfg.Limiter.Reserve(pace.Class{Lane: a.d.cfg.LaneFor(a.id.Stream), Backfill: a.kind == Backfill}, len(a.ready.bytes))
		a.pacing.requestedAt = time.Now()
	}
	return a.pacing.isGranted()
}

package drain

import (
	"errors"
	"fmt"
	"math"
	"time"

	"cistern/bridge/drain/shape"
	"cistern/segstore/batch"
)

// LingerInterval is the interval at which a flow that waits for more records to merge checks how many there are.
const LingerInterval = 250 * time.Millisecond

// lingering is the wait for more records to merge. It holds no memory.
type lingering struct {
	until  time.Time
	oldest time.Time // when the next record was first read; zero: not yet
	timer  *time.Timer
}

// sent notes that a piece of c has left. The rest of c was read at the same time.
func (l *lingering) sent(c *chunk) {
	l.oldest = time.Time{}
	if len(c.rest) > 0 {
		l.oldest = c.seen
	}
}

// readyPiece is the next piece to send.
type readyPiece struct {
	bytes      []byte
	header     batch.Header  // of bytes
	stored     batch.Header  // of the first stored batch that it is made of
	used       int           // number of bytes of the chunk that no later piece needs
	retimed    bool          // with the present time in the place of its records' timestamps
	clockAhead time.Duration // Traits.ClockAhead when it was made
	memory     *chunk        // the memory that bytes is a part of
}

// lateAfter is how long a piece with newer timestamps may wait before it is made again.
const lateAfter = time.Second

// isLate reports whether the piece is retimed, and has waited so long that its timestamps are old again.
func (p *readyPiece) isLate(now time.Time) bool {
	return p.retimed && now.Add(-p.clockAhead).Sub(time.UnixMilli(p.header.MaxTimestamp)) > lateAfter
}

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
	if time.Now().Before(a.linger.until) || a.mending.isWaiting() {
		return false, nil
	}
	h, ok, err := a.nextStored()
	if err == errMending {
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

// options returns the options for the next piece, which begins in the stored batch with header h.
func (a *attempt) options(h *batch.Header, taken *times) shape.Options {
	o := shape.Options{
		Flow:       a.name,
		Identified: a.traits.Identified,
		From:       a.next,
		RecordsMax: a.recordsMax(),
		BytesMax:   lower(a.traits.BytesMax, a.limits.size()),
		Codecs:     a.traits.Codecs,
		OwnTime:    a.traits.Times.Replaced,
		Envelope:   a.d.cfg.Envelope,
	}
	if !o.OwnTime && !taken.accepts(h) {
		o.OwnTime, o.Newest = true, taken.now
	}
	return o
}

// recordsMax returns how many records the next piece may have; 0: any number. A piece ends with the
// flow, before the suspects, and behind them.
func (a *attempt) recordsMax() int32 {
	end := a.end
	switch r := a.suspects; {
	case a.next < r.From:
		end = min(end, r.From)
	case a.next < r.To:
		end = min(end, r.To)
	}
	if end == math.MaxInt64 {
		return 0
	}
	return int32(min(end-a.next, math.MaxInt32))
}

// shape makes a piece of the batches that were read. h is the header of the first one.
func (a *attempt) shape(h *batch.Header) (bool, error) {
	if a.next >= a.suspects.To {
		if a.dropToReadMore() {
			return false, errReadAgain
		}
		if a.startLinger() {
			return false, nil
		}
	}
	if len(a.flights) > 0 && a.d.budget.exceeded() {
		return false, nil // the size of a piece is known only when it is made
	}
	if h.ClockUnset() {
		a.correctTimes(h)
	}
	a.traits = a.sender.Traits()
	a.setTimes(a.traits.Times)
	taken := a.limits.times(a.centreTime(), a.traits.Times.AgeMax)
	reach := min(max(h.Size(), a.d.cfg.Shaper.Reach()), len(a.chunk.rest))
	run, o := taken.mergeable(a.chunk.rest[:reach], h), a.options(h, &taken)
	scratch := a.d.pool.get()
	piece, err := a.shaper(h).Next(run, scratch, o)
	if err == nil && piece.Header.Count == 1 && o.BytesMax != a.traits.BytesMax {
		// The limit is a guess. It must not cost a record the headers that have no room below it.
		o.RecordsMax, o.BytesMax = 1, a.traits.BytesMax
		piece, err = a.d.cfg.Shaper.Next(run, scratch, o)
	}
	if err != nil {
		a.d.pool.put(scratch)
		return a.handleDamage(err)
	}
	a.ready = &readyPiece{bytes: piece.Bytes, header: piece.Header, stored: *h, used: piece.Used, retimed: o.Newest != 0,
		clockAhead: a.traits.ClockAhead, memory: a.chunk}
	if piece.Copied {
		a.ready.memory = a.accountFor(piece.Bytes)
	} else {
		a.d.pool.put(scratch)
	}
	if err := checkPiece(&piece, run, a.next); err != nil {
		return false, &Error{Kind: Denied, Err: fmt.Errorf("making a batch of the records from offset %d on: %w", a.next, err)}
	}
	return true, nil
}

// centreTime returns the present time of the centre, as far as the last traits have it.
func (a *attempt) centreTime() time.Time { return a.d.cfg.Now().Add(-a.traits.ClockAhead) }

// correctTimes corrects the times in h, the header of the next stored batch, if the real ones are known. They decide whether
// the centre accepts the batch.
func (a *attempt) correctTimes(h *batch.Header) {
	if b, _, err := batch.Next(a.chunk.rest); err == nil {
		if p, err := a.d.cfg.Shaper.Next(b, nil, shape.Options{}); err == nil {
			*h = p.Header
		}
	}
}

// checkPiece returns an error if a piece lacks records of run, or if Used does not match its end. Otherwise an error in
// package shape could lose records.
func checkPiece(p *shape.Piece, run []byte, from int64) error {
	used, end := 0, p.Header.NextOffset()
	for next := from; next < end; {
		h, err := batch.ParseHeader(run[used:])
		if err != nil {
			return err
		}
		if h.BaseOffset > next {
			return fmt.Errorf("offset %d is missing", next)
		}
		if next = h.NextOffset(); next <= end {
			used += h.Size()
		}
	}
	if p.Header.BaseOffset != from || p.Used != used {
		return fmt.Errorf("it has offsets %d to %d and uses %d bytes, not %d", p.Header.BaseOffset, end-1, p.Used, used)
	}
	return nil
}

// dropToReadMore drops the rest of a chunk if the log has more records behind it, and reports whether it did. The
// next read returns both, which make a larger piece.
func (a *attempt) dropToReadMore() bool {
	c := a.chunk
	if len(c.rest) == len(c.buf) || len(c.rest) >= a.d.cfg.Shaper.Reach() || c.next >= a.highWatermark() {
		return false
	}
	a.drop()
	return true
}

// startLinger drops the chunk if it reaches the end of the log, and waits for more records to merge. It reports whether
// it does. Records that arrived since the chunk was read don't end the wait: the next read returns them too.
func (a *attempt) startLinger() bool {
	if a.kind == Backfill || a.chunk.next < a.chunk.end {
		return false
	}
	if a.linger.oldest.IsZero() {
		a.linger.oldest = a.chunk.seen
	}
	now := time.Now()
	wait := a.d.cfg.Shaper.Linger(a.chunk.rest, a.linger.oldest, now)
	if wait <= 0 {
		return false
	}
	wait = min(wait, LingerInterval)
	a.linger.until = now.Add(wait)
	a.linger.timer.Reset(wait)
	a.drop()
	return true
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
	if _, ok := errors.AsType[*shape.DamageError](err); !ok {
		return false, &Error{Kind: Denied, Err: fmt.Errorf("making a batch of the one at offset %d: %w", a.next, err)}
	}
	return false, a.quarantineBatch(err)
}

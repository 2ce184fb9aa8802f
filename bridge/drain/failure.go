package drain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/bridge/drain/rebatch"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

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
	case Refused:
		a.unacked, a.sent = nil, max(a.sentBefore, a.cursor.Position) // the broker has none of these pieces
		return a.handleRefusal(f, failure)
	case Recode:
		return a.changeCodec(f, failure)
	case Corrupt:
		return a.verifyStored(f, failure)
	}
	return failure
}

// handleRefusal searches for the refused record of a piece: the next attempt sends the records in smaller
// pieces. A record that is refused alone is quarantined.
func (a *attempt) handleRefusal(f flight, failure error) error {
	e, _ := errors.AsType[*Error](failure)
	piece := Range{From: f.first(), To: f.next()}
	suspects := Range{From: max(e.Records.From, piece.From), To: min(e.Records.To, piece.To)}
	isNamed := suspects.From < suspects.To && e.Reason != invalidTimestamp // these get another time in a smaller piece
	if err := a.learnLimit(&f, e, isNamed); err != nil {
		return err
	}
	switch {
	case isNamed && suspects != piece:
		a.refusedRun = refusedRun{named: suspects} // the centre has no objection to the other records
	case !isNamed || !a.mayQuarantine(e, piece):
		suspects = piece
		suspects.From += f.records() / 2
	}
	a.suspects = suspects
	if !f.alone || suspects != piece {
		a.logger.Info("the centre refuses a batch: searching for the refused records", "first", f.first(), "last", f.next()-1, "error", failure)
		return errRefused
	}
	if e.Reason == invalidTimestamp { // the drain has chosen the time, so the record is not the reason
		return &Error{Kind: Denied, Reason: e.Reason, Err: failure}
	}
	if !a.mayQuarantine(e, piece) && !a.refusedRun.hasPaused {
		a.refusedRun.hasPaused = true
		return &Error{Kind: Denied, Err: fmt.Errorf("%d records in a row were refused and quarantined, so the topic seems to be set up wrong; one more is quarantined every %s: %w",
			a.refusedRun.records, a.refusedRun.pause(), failure)}
	}
	a.sizing.restart()
	err := a.quarantineRecords(&f, failure)
	if err == errOmitted && !e.Own {
		a.countRefusal(a.cursor.Position - piece.From)
	}
	return err
}

// refusedRun counts the records that were quarantined since the last acknowledgement, unless Error.Own was set.
type refusedRun struct {
	records   int64
	named     Range // the centre has named these records, and not the others of their piece
	hasPaused bool  // since the last record was quarantined
}

// pause returns the delay before the next attempt of a flow that needs an operator.
func (r *refusedRun) pause() time.Duration {
	if r.records >= RefusedRunLong {
		return RefusedRetry
	}
	return DeniedRetry
}

// mayQuarantine reports whether refused records may be quarantined without a pause. Records that an operator sends
// again were there before.
func (a *attempt) mayQuarantine(e *Error, r Range) bool {
	named := a.refusedRun.named
	return e.Own || metadata.IsRetry(a.id.Stream) || named.From <= r.From && r.To <= named.To ||
		a.refusedRun.records+r.To-r.From <= RefusedRunMax
}

// countRefusal adds quarantined records to the run. In a run the next record is probably refused too, so it is sent
// alone: that saves the search.
func (a *attempt) countRefusal(records int64) {
	a.refusedRun.records += records
	a.refusedRun.hasPaused = false
	if next := a.cursor.Position; a.refusedRun.records > records && next >= a.suspects.To {
		a.suspects = Range{From: next, To: next + 1}
	}
}

// learnLimit returns errRefused if a limit of the centre explains why it refused a piece: the next pieces
// will keep the limit. It returns nil if a record of the piece is the reason. isNamed: the centre has
// reported which one.
func (a *attempt) learnLimit(f *flight, e *Error, isNamed bool) error {
	switch {
	case isTooLarge(e.Reason) && !isNamed && f.records() > 1 && a.limits.refuseSize(f.bytes):
		a.logger.Info("the centre refuses a batch for its size: smaller ones follow", "bytes", f.bytes, "error", e)
		return errRefused
	case e.Reason == invalidTimestamp:
		a.sizing.restart() // a small piece shows the limit more exactly
		return a.learnTimes(f, e)
	}
	return nil
}

// learnTimes is learnLimit for a piece that was refused for its timestamps.
func (a *attempt) learnTimes(f *flight, e *Error) error {
	a.traits = a.sender.Traits() // the sink may have learned the centre's time from the refusal
	now := a.centreTime()
	earliest, isRetimed := f.stamps.Earliest, f.stamps.Retimed > 0
	hasMoved := (a.traits.ClockAhead - f.clockAhead).Abs() >= ageMin
	if hasMoved {
		a.timeLimits.forget()
		if isRetimed { // with a time that has turned out wrong
			earliest = min(earliest, f.stampedAt)
		}
	}
	isLearned := a.timeLimits.learn(timeRejection{
		age:      now.Sub(time.UnixMilli(min(earliest, now.UnixMilli()))),
		ahead:    time.UnixMilli(f.header.MaxTimestamp).Sub(now),
		isExact:  f.stamps.IsExact,
		transit:  time.Since(f.sentAt),
		reported: e.TimeLimits,
	}, &a.traits)
	switch {
	case hasMoved && (isRetimed || f.clockAhead != 0): // with a back-off, since the sink may guess the time
		return e.Err
	case isLearned:
		a.logger.Info("upstream rejects the timestamps of some records: sending those with its time, and their own in a header", "first", f.first(), "last", f.next()-1, "error", e)
		return errRefused
	case isRetimed && f.stampedAt < a.keptTimes().Oldest:
		return fmt.Errorf("records become too old for the centre while they are on their way: %w", e.Err)
	}
	return nil
}

// Kafka's names for refusals that a limit may explain.
const (
	invalidTimestamp   = "INVALID_TIMESTAMP"
	messageTooLarge    = "MESSAGE_TOO_LARGE"
	recordListTooLarge = "RECORD_LIST_TOO_LARGE"
)

func isTooLarge(reason string) bool { return reason == messageTooLarge || reason == recordListTooLarge }

// changeCodec returns errRefused if the centre does not read the piece's codec, but others. The next attempt uses one
// of them.
func (a *attempt) changeCodec(f flight, failure error) error {
	codec, reads := f.header.Codec(), a.sender.Traits().Codecs
	if codec != metadata.CodecNone && len(reads) > 0 && !slices.Contains(reads, codec) {
		a.logger.Info("the centre does not read a codec: batches are sent in another one", "codec", codec, "error", failure)
		return errRefused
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
		return a.quarantineBatch(err)
	}
	return fmt.Errorf("the centre reports that the batch at offset %d is damaged, but it is good here: a proxy or a broken network card changes data: %w", f.first(), failure)
}

// quarantineRecords quarantines the records of a piece, up to the end of the first stored batch. They are as they
// were stored, without the changes that were made for the centre.
func (a *attempt) quarantineRecords(f *flight, cause error) error {
	raw, _, err := a.readBatch(f.first())
	if err != nil {
		return &Error{Kind: Denied, Err: err}
	}
	var plain *rebatch.Shaper // nil: it does not change the records
	refused, err := plain.Next(raw, nil, rebatch.Options{From: f.first(), RecordsMax: int32(f.records())})
	if err != nil {
		return &Error{Kind: Denied, Err: fmt.Errorf("taking refused records out of their batch: %w", err)}
	}
	return a.quarantine(refused.Bytes, refused.Header.NextOffset(), reasonOf(cause), cause)
}

// quarantineBatch quarantines the stored batch at the cursor.
func (a *attempt) quarantineBatch(cause error) error {
	raw, next, err := a.readBatch(a.cursor.Position)
	if err != nil {
		return &Error{Kind: Denied, Err: err}
	}
	return a.quarantine(raw, next, damagedOnFlash, cause)
}

// quarantine quarantines b, which has the records from the cursor up to next, and moves the cursor behind
// them. Both are durable before later records are sent. After a crash in between, the same batch is
// quarantined once more.
func (a *attempt) quarantine(b []byte, next int64, reason string, cause error) error {
	if err := a.checkLateRequests(); err != nil {
		return err
	}
	first := a.cursor.Position
	err := a.d.cfg.Quarantine.Add(Poison{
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
	if err := a.omitRecords(after, Tallies{Quarantined: oneRange(next - first)}); err != nil {
		return err
	}
	a.logger.Error("records quarantined: the centre will never take them", "first", first, "last", next-1, "reason", reason, "error", cause)
	return errOmitted
}

// checkLateRequests calls the flow's method, unless sequence numbers may be used again at once.
func (a *attempt) checkLateRequests() error {
	if a.traits.Unnumbered {
		return nil
	}
	return a.flow.checkLateRequests()
}

// omitMissing moves the cursor behind records that the log does not have any more.
func (a *attempt) omitMissing(to int64, why string) error {
	if err := a.checkLateRequests(); err != nil {
		return err
	}
	first := a.cursor.Position
	if err := a.omitRecords(a.cursor.behind(to), Tallies{Gaps: oneRange(to - first)}); err != nil {
		return err
	}
	a.logger.Error("records lost before they were drained", "first", first, "last", to-1, "reason", why)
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

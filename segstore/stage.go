package segstore

import (
	"encoding/binary"
	"errors"
	"fmt"

	"cistern/segstore/batch"
	"cistern/segstore/packed"
	"cistern/segstore/segment"
)

// Values of Log.open. For any one log, a commit contains either batches or a single cut (a truncation or
// reset).
const (
	openNone    = iota
	openBatches // batches that are not shared with followers early
	openShared  // batches that followers may fetch before they are written
	openTruncation
)

// stage adds an entry to the open commit. If the entry does not fit, the commit is written first, and a new
// segment is started if necessary. ln.writeMu must be held.
func (ln *lane) stage(e *Entry) error {
	if e.isTruncation() {
		return ln.stageCut(e)
	}
	l := e.Log
	h, err := batch.ParseHeader(e.Batch)
	if err != nil || h.Size() != len(e.Batch) {
		return fmt.Errorf("%s: not exactly one complete batch: %w", l.Partition(), errors.Join(err, batch.ErrMalformed))
	}
	need := segment.FrameHeaderLen + len(e.Batch)
	ln.flushConflicting(e)
	if e.Verbatim {
		if err := l.checkNext(h); err != nil {
			return err
		}
	}
	if err := ln.reserve(need, l.spaceClass()); err != nil {
		return err
	}
	epoch, err := ln.admit(e, h)
	if err != nil {
		return err
	}
	ln.append(e, h, epoch)
	return nil
}

// flushConflicting writes the open commit if e cannot share a commit with the entries that its log already
// has in it. ln.writeMu must be held.
func (ln *lane) flushConflicting(e *Entry) {
	if open := e.Log.open; open == openTruncation || (open != openNone && e.isTruncation()) {
		ln.flush()
	}
}

// checkNext returns an error if a batch can't follow the log's last one.
func (l *Log) checkNext(h batch.Header) error {
	switch {
	case h.BaseOffset != l.next:
		return fmt.Errorf("%s: batch starts at %d, but the log ends at %d: %w", l.Partition(), h.BaseOffset, l.next, ErrWrongOffset)
	case h.LeaderEpoch < l.lastEpoch:
		return fmt.Errorf("%s: batch at %d has leader epoch %d, but the log has reached %d: %w", l.Partition(), l.next, h.LeaderEpoch, l.lastEpoch, ErrWrongEpoch)
	}
	return nil
}

// admit returns the leader epoch for a batch, or an error if the batch is rejected. ln.writeMu must be held.
func (ln *lane) admit(e *Entry, h batch.Header) (epoch int32, err error) {
	l := e.Log
	epoch = h.LeaderEpoch
	switch {
	case e.Admit != nil:
		if epoch, err = e.Admit(&h, l.next); err != nil {
			return 0, err
		}
	case !e.Verbatim:
		epoch = l.Epoch()
	}
	switch {
	case e.Verbatim && epoch != h.LeaderEpoch:
		return 0, fmt.Errorf("%s: batch at %d has leader epoch %d, but epoch %d was admitted: %w", l.Partition(), l.next, h.LeaderEpoch, epoch, ErrWrongEpoch)
	case epoch < l.lastEpoch:
		return 0, fmt.Errorf("%s: got leader epoch %d, but the log has reached %d: %w", l.Partition(), epoch, l.lastEpoch, ErrWrongEpoch)
	case !e.Verbatim && epoch <= l.rejectedEpoch:
		return 0, fmt.Errorf("%s: leader epoch %d: %w", l.Partition(), epoch, ErrEpochSpent)
	}
	return epoch, nil
}

// append adds a batch to the open commit, which must have space for it. ln.writeMu must be held.
func (ln *lane) append(e *Entry, h batch.Header, epoch int32) {
	l := e.Log
	pos, payload := ln.enc.End(append(ln.enc.BeginBatch(l.ref, e.Lag), e.Batch...))
	if !e.Verbatim {
		batch.Stamp(payload, l.next, epoch)
	}
	e.BaseOffset = l.next
	l.next += int64(h.LastOffsetDelta) + 1
	l.lastEpoch = epoch
	if l.open == openNone {
		l.open = openBatches
		if l.replicated.Load() {
			l.open = openShared
			ln.shared = append(ln.shared, l)
		}
	}
	ln.staged = append(ln.staged, stagedEntry{entry: e, next: l.next, epoch: epoch, times: packed.BatchTimes(&h), pos: pos, frameSize: segment.FrameHeaderLen + len(e.Batch)})
}

// stageCut adds a truncation or reset to the open commit. ln.writeMu must be held.
func (ln *lane) stageCut(e *Entry) error {
	l := e.Log
	ln.flushConflicting(e)
	if err := ln.reserve(segment.FrameHeaderLen+24, forState); err != nil { // must precede the checks, since it may free records above Offset
		return err
	}
	at := e.Offset
	kind := segment.FrameTruncate
	var err error
	switch {
	case !l.isValidCut(e):
		return fmt.Errorf("%s: cut to %d: %w", l.Partition(), at, ErrOffsetOutOfRange)
	case e.Reset:
		kind = segment.FrameReset
	default:
		at, err = l.batchAt(at)
	}
	if err != nil {
		return fmt.Errorf("%s: cut to %d: %w", l.Partition(), e.Offset, err)
	}
	if e.Admit != nil {
		if _, err := e.Admit(nil, at); err != nil {
			return err
		}
	}
	buf := binary.BigEndian.AppendUint64(ln.enc.Begin(kind, l.ref), uint64(at))
	if e.Reset {
		buf = binary.BigEndian.AppendUint64(buf, l.resets+1)
	}
	pos, _ := ln.enc.End(binary.BigEndian.AppendUint64(buf, l.Truncations()+1))
	l.next = at
	l.open = openTruncation
	ln.staged = append(ln.staged, stagedEntry{entry: e, next: at, pos: pos})
	return nil
}

// isValidCut reports whether e is either a reset to a non-negative offset or a truncation to an offset within
// the log. The lane's writeMu must be held.
func (l *Log) isValidCut(e *Entry) bool {
	if e.Reset {
		return !e.Truncate && e.Offset >= 0
	}
	return e.Offset >= l.StartOffset() && e.Offset <= l.next
}

// reserve makes space for need more bytes in the open commit. ln.writeMu must be held.
func (ln *lane) reserve(need int, class spaceClass) error {
	if ln.failure != nil {
		return ln.failure
	}
	if class < ln.minClass {
		err := ln.store.findRecordSpace(ln, 0, class)
		ln.setFull(class, err)
		if err != nil {
			return err
		}
		ln.minClass = class
	}
	if ln.file != nil && ln.fits(need) {
		return nil
	}
	if len(ln.staged)+len(ln.changes) > 0 {
		ln.flush()
		if ln.failure != nil {
			return ln.failure
		}
		if ln.fits(need) {
			return nil
		}
	}
	if !ln.hasFreshSegment() {
		if err := ln.roll(class); err != nil {
			return err
		}
	}
	if !ln.fits(need) {
		return ErrTooLarge
	}
	return nil
}

// fits starts the next commit if none is open, and reports whether it has space for need more bytes. While no
// slot is available for the next segment, part of this segment is held back for the list of live segments
// (see listLive). ln.writeMu must be held.
func (ln *lane) fits(need int) bool {
	if !ln.begun {
		ln.enc.Reset(ln.header, ln.pos)
		ln.begun = true
	}
	space := ln.remaining()
	first := ln.pos == 0 && len(ln.staged)+len(ln.changes) == 0 // the first entry may need the whole segment
	if !first && ln.store.pool.isExhausted() {
		space -= int(ln.header.SizeBytes) / listDivisor
	}
	return need <= space
}

// listDivisor sets the fraction of a segment (1/listDivisor) that is held back for the list of live segments and
// for the state entries that must be durable no later than the list.
const listDivisor = 8

// remaining returns how many more bytes the open commit can hold, allowing for the footer that the segment would
// need with one more batch. ln.writeMu must be held.
func (ln *lane) remaining() int {
	partitions := len(ln.staged) + 1
	batches := len(ln.staged) + 1
	if ln.pos > 0 {
		partitions += len(ln.activeIndex)
		batches += ln.batches
	}
	footer := segment.MaxFooter(partitions, batches)
	return int(int64(ln.header.SizeBytes)-footer-ln.pos) - ln.enc.Len()
}

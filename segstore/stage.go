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
// segment is started if necessary. l.writeMu must be held.
func (l *lane) stage(e *Entry) error {
	if e.isTruncation() {
		return l.stageCut(e)
	}
	g := e.Log
	h, err := batch.ParseHeader(e.Batch)
	if err != nil || h.Size() != len(e.Batch) {
		return fmt.Errorf("%s: not exactly one complete batch: %w", g.Partition(), errors.Join(err, batch.ErrMalformed))
	}
	need := segment.FrameHeaderLen + len(e.Batch)
	l.flushConflicting(e)
	if e.Verbatim {
		if err := g.checkNext(h); err != nil {
			return err
		}
	}
	if err := l.reserve(need, g.spaceClass()); err != nil {
		return err
	}
	epoch, err := l.admit(e, h)
	if err != nil {
		return err
	}
	l.append(e, h, epoch)
	return nil
}

// flushConflicting writes the open commit if e cannot share a commit with the entries that its log already
// has in it. l.writeMu must be held.
func (l *lane) flushConflicting(e *Entry) {
	if open := e.Log.open; open == openTruncation || (open != openNone && e.isTruncation()) {
		l.flush()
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

// admit returns the leader epoch for a batch, or an error if the batch is rejected. l.writeMu must be held.
func (l *lane) admit(e *Entry, h batch.Header) (epoch int32, err error) {
	g := e.Log
	epoch = h.LeaderEpoch
	switch {
	case e.Admit != nil:
		if epoch, err = e.Admit(&h, g.next); err != nil {
			return 0, err
		}
	case !e.Verbatim:
		epoch = g.Epoch()
	}
	switch {
	case e.Verbatim && epoch != h.LeaderEpoch:
		return 0, fmt.Errorf("%s: batch at %d has leader epoch %d, but epoch %d was admitted: %w", g.Partition(), g.next, h.LeaderEpoch, epoch, ErrWrongEpoch)
	case epoch < g.lastEpoch:
		return 0, fmt.Errorf("%s: got leader epoch %d, but the log has reached %d: %w", g.Partition(), epoch, g.lastEpoch, ErrWrongEpoch)
	case !e.Verbatim && epoch <= g.rejectedEpoch:
		return 0, fmt.Errorf("%s: leader epoch %d: %w", g.Partition(), epoch, ErrEpochSpent)
	}
	return epoch, nil
}

// append adds a batch to the open commit, which must have space for it. l.writeMu must be held.
func (l *lane) append(e *Entry, h batch.Header, epoch int32) {
	g := e.Log
	pos, payload := l.enc.End(append(l.enc.BeginBatch(g.ref, e.Lag), e.Batch...))
	if !e.Verbatim {
		batch.Stamp(payload, g.next, epoch)
	}
	e.BaseOffset = g.next
	g.next += int64(h.LastOffsetDelta) + 1
	g.lastEpoch = epoch
	if g.open == openNone {
		g.open = openBatches
		if g.replicated.Load() {
			g.open = openShared
			l.shared = append(l.shared, g)
		}
	}
	l.staged = append(l.staged, stagedEntry{entry: e, next: g.next, epoch: epoch, times: packed.BatchTimes(&h), pos: pos, frameSize: segment.FrameHeaderLen + len(e.Batch)})
}

// stageCut adds a truncation or reset to the open commit. l.writeMu must be held.
func (l *lane) stageCut(e *Entry) error {
	g := e.Log
	l.flushConflicting(e)
	if err := l.reserve(segment.FrameHeaderLen+24, forState); err != nil { // must precede the checks, since it may free records above Offset
		return err
	}
	at := e.Offset
	kind := segment.FrameTruncate
	var err error
	switch {
	case !g.isValidCut(e):
		return fmt.Errorf("%s: cut to %d: %w", g.Partition(), at, ErrOffsetOutOfRange)
	case e.Reset:
		kind = segment.FrameReset
	default:
		at, err = g.batchAt(at)
	}
	if err != nil {
		return fmt.Errorf("%s: cut to %d: %w", g.Partition(), e.Offset, err)
	}
	if e.Admit != nil {
		if _, err := e.Admit(nil, at); err != nil {
			return err
		}
	}
	buf := binary.BigEndian.AppendUint64(l.enc.Begin(kind, g.ref), uint64(at))
	if e.Reset {
		buf = binary.BigEndian.AppendUint64(buf, g.resets+1)
	}
	pos, _ := l.enc.End(binary.BigEndian.AppendUint64(buf, g.Truncations()+1))
	g.next = at
	g.open = openTruncation
	l.staged = append(l.staged, stagedEntry{entry: e, next: at, pos: pos})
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

// reserve makes space for need more bytes in the open commit. l.writeMu must be held.
func (l *lane) reserve(need int, d spaceClass) error {
	if l.failure != nil {
		return l.failure
	}
	if d < l.minClass {
		err := l.store.findRecordSpace(l, 0, d)
		if l.setFull(d, err); err != nil {
			return err
		}
		l.minClass = d
	}
	if l.file != nil && l.fits(need) {
		return nil
	}
	if len(l.staged)+len(l.changes) > 0 {
		l.flush()
		if l.failure != nil {
			return l.failure
		}
		if l.fits(need) {
			return nil
		}
	}
	if fresh := l.file != nil && l.pos == 0; !fresh {
		if err := l.roll(d); err != nil {
			return err
		}
	}
	if !l.fits(need) {
		return ErrTooLarge
	}
	return nil
}

// fits starts the next commit if none is open, and reports whether it has space for need more bytes. While no
// slot is available for the next segment, part of this segment is held back for the list of live segments
// (see listLive). l.writeMu must be held.
func (l *lane) fits(need int) bool {
	if !l.begun {
		l.enc.Reset(l.header, l.pos)
		l.begun = true
	}
	space := l.remaining()
	first := l.pos == 0 && len(l.staged)+len(l.changes) == 0 // the first entry may need the whole segment
	if !first && l.store.pool.isExhausted() {
		space -= int(l.header.SizeBytes) / listDivisor
	}
	return need <= space
}

// listDivisor sets the fraction of a segment (1/listDivisor) that is held back for the list of live segments and
// for the state entries that must be durable no later than the list.
const listDivisor = 8

// remaining returns how many more bytes the open commit can hold, allowing for the footer that the segment would
// need with one more batch. l.writeMu must be held.
func (l *lane) remaining() int {
	partitions := len(l.staged) + 1
	batches := len(l.staged) + 1
	if l.pos > 0 {
		partitions += len(l.activeIndex)
		batches += l.batches
	}
	footer := segment.MaxFooter(partitions, batches)
	return int(int64(l.header.SizeBytes)-footer-l.pos) - l.enc.Len()
}

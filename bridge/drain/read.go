package drain

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/base/sched"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// damagedOnDisk is the dead-letter reason for batches whose stored bytes fail verification. The value is
// stored in the dead-letter queue.
const damagedOnDisk = "DAMAGED_ON_DISK"

// nextStored returns the header of the stored batch that contains the next record or, if that record is
// missing, of the first batch after it. ok is false if there is currently no such batch.
func (a *attempt) nextStored() (h batch.Header, ok bool, err error) {
	if a.next >= a.end {
		return h, false, nil
	}
	if a.chunk == nil {
		if more, err := a.read(); !more || err != nil {
			return h, false, err
		}
	}
	a.correctTimes()
	if h, _, _, err = batch.Cut(a.chunk.rest); err == nil {
		err = h.CheckProduced()
	}
	if err != nil && len(a.inFlight) == 0 {
		err = a.deadLetterBatch(err)
	}
	return h, err == nil, err
}

// read reads the next chunk. It returns false if there are no records to read yet, or no memory for them.
func (a *attempt) read() (bool, error) {
	for {
		start := a.log.StartOffset()
		hw := a.highWatermark()
		if start > a.next && len(a.inFlight) == 0 {
			if err := a.omitMissing(min(start, a.end), status.OmittedDropped, "retention has deleted them"); err != nil {
				return false, err
			}
		}
		if a.next >= hw {
			return false, nil
		}
		if a.ticket == nil {
			a.ticket = a.d.budget.request(a.kind, metadata.MaxBatchBytes)
		}
		if !a.ticket.isGranted() {
			return false, nil
		}
		buf, err := a.readRun(hw)
		whole := len(buf)
		a.lastReadSize = whole
		later := false
		if err == nil {
			buf, later = a.ownBatches(buf)
		}
		if err == nil && len(buf) > 0 {
			a.chunk = newChunk(buf, a.ticket, &a.d.pool)
			a.chunk.next = cmp.Or(batch.EndOffset(a.chunk.buf), a.next)
			a.chunk.end = hw
			a.ticket = nil
			a.repairWait.reason = ""
			return true, nil
		}
		a.d.pool.put(buf)
		recordsMissing := err == nil && whole > 0 && !later
		if recordsMissing && len(a.inFlight) == 0 {
			err = a.omitMissing(a.end, status.OmittedLost, "they are missing from the log")
			return false, err
		}
		if err == nil {
			return false, nil
		}
		if err := a.handleReadError(err); err != nil {
			return false, err
		}
	}
}

// Limits of readRun.
const (
	// readHeadroom is the space left free in a buffer, because a journal read also includes the bytes between
	// batches.
	readHeadroom = 32 << 10
	// minReadBytes is the smallest read that is worth appending to a run.
	minReadBytes = 4 << 10
)

// readRun reads stored batches starting at a.next until they fill an outgoing batch or reach offset hw. Small
// batches take several reads, because a read stops at the end of a journal segment, which may hold only a
// thousand sensor readings.
func (a *attempt) readRun(hw int64) ([]byte, error) {
	o := a.bounds()
	run, err := a.readInto(a.d.pool.getAtLeast(a.lastReadSize), a.next, ChunkBytes-readHeadroom)
	var y sched.Yielder
	for added := run; err == nil && len(added) > 0; {
		y.Yield()
		next := batch.EndOffset(added)
		span := o.Span(run)
		space := metadata.MaxBatchBytes - readHeadroom - len(run)
		if span.Full || next >= hw || space < minReadBytes {
			break
		}
		before := len(run)
		missing := max(o.Merge.Bytes-span.Bytes, minReadBytes)
		if run, err = a.readInto(a.d.pool.grow(run), next, min(missing, space, ChunkBytes)); err != nil {
			return run[:before], nil // the error is handled once these records are next
		}
		added = run[before:]
	}
	return run, err
}

// readInto appends batches to a pooled buffer. If the log reallocates the buffer, the original is returned to
// the pool.
func (a *attempt) readInto(buf []byte, offset int64, maxBytes int) ([]byte, error) {
	out, err := a.log.Read(offset, buf, maxBytes)
	if cap(out) != cap(buf) {
		a.d.pool.put(buf)
	}
	return out, err
}

// ownBatches returns the batches in buf that belong to the flow. They stop at the flow's end offset or at the
// first batch of a later producer session, which another gateway is responsible for. later reports whether
// there is such a batch.
func (a *attempt) ownBatches(buf []byte) (own []byte, later bool) {
	for rest := buf; len(rest) > 0; {
		h, err := batch.ParseHeader(rest)
		if err != nil {
			break // nextStored reports the error
		}
		if h.BaseOffset >= a.end || h.LeaderEpoch > a.session.Epoch {
			return buf[:len(buf)-len(rest)], h.BaseOffset < a.end
		}
		if _, _, rest, err = batch.Cut(rest); err != nil {
			break
		}
	}
	return buf, false
}

// handleReadError handles a failed read. It returns nil if the read should be retried.
func (a *attempt) handleReadError(err error) error {
	if errors.Is(err, segstore.ErrOffsetOutOfRange) && a.log.StartOffset() > a.next && len(a.inFlight) == 0 {
		return nil // retention got there first; read will find the gap
	}
	if u, ok := errors.AsType[*segstore.UnreadableError](err); ok {
		// Only an operator can skip such records. In a site, the Repairer fetches them automatically.
		return a.awaitRecords(fmt.Sprintf("the disk can't read records %d to %d; retrying: %v", u.FirstOffset, u.LastOffset, u.Cause))
	}
	lost, ok := errors.AsType[*segstore.CorruptError](err)
	if ok {
		if again := a.repair(lost); again == nil || again == errRepairing {
			return again
		}
	}
	if !ok || len(a.inFlight) > 0 {
		return fmt.Errorf("reading the log at offset %d: %w", a.next, err)
	}
	if lost.LastOffset < a.next || lost.LastOffset >= a.log.HighWatermark() {
		return &Error{Kind: Denied, Err: fmt.Errorf("reading the log at offset %d: %w", a.next, err)}
	}
	// A gap can't be undone, so give the disk a second chance. Waiting at each of a thousand gaps would stall the drain.
	if time.Since(a.damagedAt) > time.Minute {
		a.damagedAt = time.Now()
		return a.awaitRecords(fmt.Sprintf("the disk returns wrong data for records %d to %d; retrying", lost.FirstOffset, lost.LastOffset))
	}
	return a.omitMissing(min(lost.LastOffset+1, a.end), status.OmittedLost, err.Error())
}

// readBatch reads the batch that contains offset, and returns it with the base offset of the next batch. That
// offset is taken from the next batch's header, because this one's may be damaged.
func (a *attempt) readBatch(offset int64) (raw []byte, next int64, err error) {
	run, err := a.log.Read(offset, nil, 2*metadata.MaxLargeBatchBytes)
	if err != nil {
		return nil, 0, err
	}
	_, raw, rest, err := batch.Cut(run)
	if err != nil {
		return nil, 0, fmt.Errorf("the batch at offset %d is damaged, and its end can't be found: %w", offset, err)
	}
	if len(rest) == 0 {
		next, err = a.endOfLast(raw, offset)
		return raw, next, err
	}
	following, err := batch.ParseHeader(rest)
	if err != nil || following.BaseOffset <= offset {
		return nil, 0, fmt.Errorf("the batch at offset %d is damaged, and the start of the next one can't be found", offset)
	}
	return raw, following.BaseOffset, nil
}

// endOfLast returns the offset after a batch whose successor can't be read, either because there is none or
// because the disk has lost it.
func (a *attempt) endOfLast(raw []byte, offset int64) (int64, error) {
	if h, err := batch.Verify(raw); err == nil {
		return h.NextOffset(), nil
	}
	hw := a.log.HighWatermark()
	if last, err := a.log.Read(hw-1, nil, 1); err == nil && bytes.Equal(last, raw) {
		return hw, nil
	}
	return 0, fmt.Errorf("the batch at offset %d is damaged, and its end can't be found", offset)
}

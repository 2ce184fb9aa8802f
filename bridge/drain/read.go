package drain

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// damagedOnFlash is the reason of batches whose stored bytes fail their checks.
const damagedOnFlash = "DAMAGED_ON_FLASH"

// nextStored returns the header of the stored batch that has the next record, or of the first one behind
// that record. ok is false if there is none at the moment.
func (s *attempt) nextStored() (h batch.Header, ok bool, err error) {
	if s.next >= s.end {
		return h, false, nil
	}
	if s.chunk == nil {
		if more, err := s.read(); !more || err != nil {
			return h, false, err
		}
	}
	s.d.cfg.Shaper.Correct(s.chunk.rest)
	if h, _, _, err = batch.Cut(s.chunk.rest); err == nil {
		err = h.CheckProduced()
	}
	if err != nil && len(s.flights) == 0 {
		err = s.quarantineBatch(err)
	}
	return h, err == nil, err
}

// read reads the next chunk. It returns false if there is no record to read yet, or no memory for it.
func (s *attempt) read() (bool, error) {
	for {
		start, hw := s.log.StartOffset(), s.highWatermark()
		if start > s.next && len(s.flights) == 0 {
			if err := s.omitMissing(min(start, s.end), "retention has deleted them"); err != nil {
				return false, err
			}
		}
		if s.next >= hw {
			return false, nil
		}
		if s.ticket == nil {
			s.ticket = s.d.budget.request(s.kind, metadata.BatchBytesMax)
		}
		if !s.ticket.isGranted() {
			return false, nil
		}
		room := s.d.pool.fitting(s.lastReadSize)
		buf, err := s.log.Read(s.next, room, s.d.pool.size)
		if cap(buf) != cap(room) {
			s.d.pool.put(room) // it was too small
		}
		whole := len(buf)
		s.lastReadSize = whole
		later := false
		if err == nil {
			buf, later = s.ownBatches(buf)
		}
		if err == nil && len(buf) > 0 {
			s.chunk = newChunk(buf, s.ticket, &s.d.pool)
			s.chunk.next, s.chunk.end = cmp.Or(batch.EndOffset(s.chunk.buf), s.next), hw
			s.ticket, s.mending.lost = nil, nil
			return true, nil
		}
		s.d.pool.put(buf)
		if err == nil && whole > 0 && !later && len(s.flights) == 0 {
			err = s.omitMissing(s.end, "they are missing in the log")
			return false, err
		}
		if err == nil {
			return false, nil
		}
		if err := s.handleReadError(err); err != nil {
			return false, err
		}
	}
}

// ownBatches returns the batches of buf that belong to the flow. They end at offset end, or before the first batch of a
// later tenure, which another gateway sends. later reports whether there is such a batch.
func (s *attempt) ownBatches(buf []byte) (own []byte, later bool) {
	for rest := buf; len(rest) > 0; {
		h, err := batch.ParseHeader(rest)
		if err != nil {
			break // nextStored reports the error
		}
		if h.BaseOffset >= s.end || h.LeaderEpoch > s.tenure.Epoch && !s.tenure.Alone {
			return buf[:len(buf)-len(rest)], h.BaseOffset < s.end
		}
		if _, rest, err = batch.Next(rest); err != nil {
			break
		}
	}
	return buf, false
}

// handleReadError returns nil if the log is to be read again.
func (s *attempt) handleReadError(err error) error {
	if errors.Is(err, segstore.ErrOffsetOutOfRange) && s.log.StartOffset() > s.next && len(s.flights) == 0 {
		return nil // retention was faster: read finds the gap
	}
	lost, ok := errors.AsType[*segstore.CorruptError](err)
	if ok {
		if again := s.mend(lost); again == nil || again == errMending {
			return again
		}
	}
	if !ok || len(s.flights) > 0 {
		return fmt.Errorf("reading the log at offset %d: %w", s.next, err)
	}
	if lost.LastOffset < s.next || lost.LastOffset >= s.log.HighWatermark() {
		return &Error{Kind: Denied, Err: fmt.Errorf("reading the log at offset %d: %w", s.next, err)}
	}
	return s.omitMissing(min(lost.LastOffset+1, s.end), err.Error())
}

// readBatch reads the batch that has an offset, and returns the offset at which the next one begins. That
// is taken from the next batch, since the header may be damaged.
func (s *attempt) readBatch(offset int64) (raw []byte, next int64, err error) {
	run, err := s.log.Read(offset, nil, 2*metadata.LargeBatchBytesMax)
	if err != nil {
		return nil, 0, err
	}
	raw, rest, err := batch.Next(run)
	if err != nil {
		return nil, 0, fmt.Errorf("the batch at offset %d is damaged, and its end can't be found: %w", offset, err)
	}
	if len(rest) == 0 {
		next, err = s.endOfLast(raw, offset)
		return raw, next, err
	}
	following, err := batch.ParseHeader(rest)
	if err != nil || following.BaseOffset <= offset {
		return nil, 0, fmt.Errorf("the batch at offset %d is damaged, and the beginning of the next one can't be found", offset)
	}
	return raw, following.BaseOffset, nil
}

// endOfLast returns the offset behind a batch if the next one can't be read. Either it is the last one, or flash has
// lost the next.
func (s *attempt) endOfLast(raw []byte, offset int64) (int64, error) {
	if h, err := batch.Verify(raw); err == nil {
		return h.NextOffset(), nil
	}
	hw := s.log.HighWatermark()
	if last, err := s.log.Read(hw-1, nil, 1); err == nil && bytes.Equal(last, raw) {
		return hw, nil
	}
	return 0, fmt.Errorf("the batch at offset %d is damaged, and its end can't be found", offset)
}

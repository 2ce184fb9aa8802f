package segstore

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"cistern/segstore/batch"
)

// Patch stores batches that flash has lost, and that were fetched from another replica. raw has whole
// batches without a gap. Patch leaves out batches that can be read here or have expired. kept is the
// number of records that are on flash again.
//
// Errors: ErrForeignBatch if the log never had a batch with this offset and leader epoch. After any other
// error, such as ErrPatchesFull, the first of the lost records can be read from memory: see IsInMemory.
func (l *Log) Patch(raw []byte) (kept int64, err error) {
	set := &l.store.patches
	set.making.Lock()
	defer set.making.Unlock()
	if l.store.closing.Load() {
		return 0, ErrClosed
	}
	set.keepInMemory(l, nil) // a copy in memory does not count as stored
	lost, err := l.findLost(raw)
	if err != nil || len(lost) == 0 {
		return 0, err
	}
	last := lost[len(lost)-1].next
	err = l.store.writePatches(lost)
	if (errors.Is(err, ErrPatchesFull) || noSpace(err)) && last > l.Released() && l.store.makeRoom(lost) { // drained records are not worth removing other patches
		err = l.store.writePatches(lost)
	}
	if err != nil {
		set.keepInMemory(l, lost[0])
		return 0, fmt.Errorf("%s: patch offsets %d to %d: %w", l.Partition(), lost[0].first, last-1, err)
	}
	for _, p := range lost {
		kept += p.next - p.first
	}
	return kept, nil
}

// keepInMemory replaces the log's patch in memory by p. If p is nil, it only removes the old one.
func (s *patchSet) keepInMemory(g *Log, p *patch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inMemory = slices.DeleteFunc(s.inMemory, func(old *patch) bool { return old.log == g })
	if p != nil {
		p.batches = slices.Clone(p.batches) // they are a part of a larger buffer
		s.inMemory = append(s.inMemory[max(0, len(s.inMemory)+1-inMemoryMax):], p)
	}
}

// findLost verifies the batches in raw. It returns patches with those that can't be read on this gateway.
func (l *Log) findLost(raw []byte) (lost []*patch, err error) {
	next := int64(-1)
	for at := 0; at < len(raw); {
		h, one, _, err := batch.Cut(raw[at:])
		if err == nil {
			_, err = batch.Verify(one)
		}
		if err != nil {
			return nil, l.foreignError("%v", err)
		}
		if next >= 0 && h.BaseOffset != next {
			return nil, l.foreignError("it begins at %d, the one before it ends at %d", h.BaseOffset, next-1)
		}
		next = h.NextOffset()
		at += len(one)
		isLost, err := l.isLost(h, one)
		if err != nil {
			return nil, err
		}
		if isLost {
			lost = l.addLost(lost, h, raw[:at])
		}
	}
	return lost, nil
}

func (l *Log) foreignError(format string, args ...any) error {
	return fmt.Errorf("%s: %w: %s", l.Partition(), ErrForeignBatch, fmt.Sprintf(format, args...))
}

// isLost reports whether a batch is one that this log held and can't read any more.
func (l *Log) isLost(h batch.Header, one []byte) (bool, error) {
	b := l.synced()
	switch {
	case h.NextOffset() <= b.start:
		return false, nil
	case h.BaseOffset < b.start || h.NextOffset() > b.limit:
		return false, l.foreignError("it has offsets %d to %d, the log %d to %d", h.BaseOffset, h.LastOffset(), b.start, b.limit-1)
	}
	if !l.hasEpochOf(h) {
		return false, l.foreignError("it has offsets %d to %d of leader epoch %d, in the log they are of another epoch", h.BaseOffset, h.LastOffset(), h.LeaderEpoch)
	}
	buf, err := l.readTo(l.synced, h.BaseOffset, nil, len(one))
	c, isCorrupt := errors.AsType[*CorruptError](err)
	switch {
	case err == nil && bytes.HasPrefix(buf, one), errors.Is(err, ErrOffsetOutOfRange):
		return false, nil
	case err == nil:
		return false, l.foreignError("the batch at %d can be read here, and differs", h.BaseOffset)
	case !isCorrupt:
		return false, err
	case c.LastOffset < h.LastOffset():
		return false, l.foreignError("it has offsets %d to %d, lost are %d to %d", h.BaseOffset, h.LastOffset(), c.FirstOffset, c.LastOffset)
	}
	return true, nil
}

// hasEpochOf reports whether the log has the batch's leader epoch at its offsets. If flash has
// lost the log's epochs, the nearest batches on both sides must have this epoch. Then all
// batches between them have it, too.
func (l *Log) hasEpochOf(h batch.Header) bool {
	l.mu.Lock()
	known := l.epochs.at(max(h.BaseOffset, l.start)) >= 0
	l.mu.Unlock()
	if known {
		return l.ofEpoch(h.BaseOffset, h.NextOffset(), h.LeaderEpoch)
	}
	return l.epochNear(h.BaseOffset-1, func(c *CorruptError) int64 { return c.FirstOffset - 1 }) == h.LeaderEpoch &&
		l.epochNear(h.NextOffset(), func(c *CorruptError) int64 { return c.LastOffset + 1 }) == h.LeaderEpoch
}

// neighboursMax limits the lost batches that epochNear skips.
const neighboursMax = 64

// epochNear returns the leader epoch of the batch at offset. If it is lost, next returns the
// offset to try instead. The result is -1 if no batch can be read.
func (l *Log) epochNear(offset int64, next func(*CorruptError) int64) int32 {
	for range neighboursMax {
		b, err := l.readTo(l.synced, offset, nil, 1)
		if c, ok := errors.AsType[*CorruptError](err); ok {
			offset = next(c)
			continue
		}
		if h, parsed := batch.ParseHeader(b); err == nil && parsed == nil {
			return h.LeaderEpoch
		}
		break
	}
	return -1
}

// ofEpoch reports whether the records first to next-1 may be of a leader epoch. If the log has
// lost its epochs there, they may be of any epoch up to the oldest known one.
func (l *Log) ofEpoch(first, next int64, epoch int32) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.epochMayBe(max(first, l.start), epoch) && l.epochMayBe(next-1, epoch)
}

func (l *Log) epochMayBe(offset int64, epoch int32) bool {
	if known := l.epochs.at(offset); known >= 0 {
		return known == epoch
	}
	return len(l.epochs) == 0 || epoch <= l.epochs[0].Epoch
}

// addLost adds the last batch of raw to the last patch, or to a new one. The batches of a patch have one leader
// epoch and no gap. A patch is small, since it is verified each time it is read.
func (l *Log) addLost(lost []*patch, h batch.Header, raw []byte) []*patch {
	n := len(lost) - 1
	if n < 0 || lost[n].next != h.BaseOffset || lost[n].epoch != h.LeaderEpoch || len(lost[n].batches)+h.Size() > patchFileBytes {
		lost = append(lost, &patch{log: l, epoch: h.LeaderEpoch, first: h.BaseOffset})
	}
	p := lost[len(lost)-1]
	size := len(p.batches) + h.Size()
	p.next, p.batches, p.bytes = h.NextOffset(), raw[len(raw)-size:], patchHeaderLen+int64(size)
	return lost
}

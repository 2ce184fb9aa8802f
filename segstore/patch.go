package segstore

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"sort"
	"sync"

	"cistern/segstore/batch"
)

// patch holds consecutive batches that the disk has lost and that were fetched from another replica. It is
// stored as a new pack, because journal pages and existing packs are never rewritten.
type patch struct {
	log *Log
	offsets
	batches    []byte
	generation uint64 // Log.truncations when the batches were checked
}

// Patch stores batches fetched from another replica to replace those that the disk has lost or cannot read.
// raw must contain whole, consecutive batches. Batches that are readable locally or have expired are skipped.
// raw should include the batch after the lost ones, which may be the only proof of their leader epoch.
// Patch returns the number of records restored to disk.
//
// It returns [ErrBatchMismatch] if the log never had a batch with that offset and leader epoch, and
// [ErrClosed] if the store is closing. If the patch cannot be written, because of [ErrPatchesFull] or a file
// system error, the first of the lost records remain readable from memory; see [Log.IsInMemory].
func (l *Log) Patch(raw []byte) (stored int64, err error) {
	s := l.store
	s.repacker.acquire()
	defer s.repacker.release()
	if s.closing.Load() {
		return 0, ErrClosed
	}
	s.inMemory.replace(l, nil) // an in-memory copy does not count as stored
	lost, err := l.findLost(raw)
	if err != nil {
		return 0, err
	}
	for _, p := range lost {
		p.restoreEpochs()
		err := s.repacker.writePatch(p)
		if errors.Is(err, errLogChanged) {
			return 0, l.mismatchError("%v", err)
		}
		if err != nil {
			s.inMemory.replace(l, p)
			return 0, fmt.Errorf("%s: patch offsets %d to %d: %w", l.Partition(), p.first, p.next-1, err)
		}
		stored += p.next - p.first
		s.readFailures.forget(l, p.offsets)
	}
	return stored, nil
}

// restoreEpochs corrects the log's leader epochs if any of them began in the patch. Truncation and the drain's
// producer sessions rely on all replicas having the same start for an epoch.
func (p *patch) restoreEpochs() {
	p.log.mu.Lock()
	defer p.log.mu.Unlock()
	knowsLater := p.log.epochs.at(p.next) >= 0 // otherwise the patch's last epoch would seem to cover later records
	if knowsLater && p.log.truncations == p.generation {
		p.log.epochs.restore(p.batches, p.next)
	}
}

// from returns the batches starting with the one that contains offset.
func (p *patch) from(offset int64) []byte {
	return p.batches[sizeBelow(p.batches, offset, math.MaxInt):]
}

func (p *patch) source() source {
	age := p.log.ageOf(p.next - 1)
	return func(offset int64) ([]byte, int64, error) {
		if p.log.Truncations() != p.generation { // a later truncation is handled as it is for any pack
			return nil, 0, errLogChanged
		}
		return p.from(offset), age, nil
	}
}

// ageOf returns a store age, in ms, by which a record had been committed. It uses the age of the next pack or
// segment.
func (l *Log) ageOf(offset int64) int64 {
	age := l.store.clock.age()
	for _, p := range l.packsIn(offsets{offset, math.MaxInt64}) {
		if !p.IsPatch {
			age = min(age, p.NewestAge)
		}
	}
	l.mu.Lock()
	i := sort.Search(len(l.extents), func(i int) bool { return l.extents[i].base > offset })
	id := uint64(math.MaxUint64)
	if i < len(l.extents) {
		id = l.extents[i].segment
	}
	l.mu.Unlock()
	if seg := l.store.segments.from(l.lane.index, id); seg != nil && seg.sealed.Load() {
		age = min(age, seg.age)
	}
	return age
}

// Patched returns the first range of offsets at or after from that is held by a patch file. Patches are
// merged into ordinary packs once they are a minute old and all state entries have been saved.
func (l *Log) Patched(from int64) (first, last int64, ok bool) {
	for _, p := range l.packsIn(offsets{from, math.MaxInt64}) {
		if p.IsPatch {
			return max(p.offsets.first, from), p.offsets.next - 1, true
		}
	}
	return 0, 0, false
}

// patchUsage returns the number of patch files, and of the records and bytes in them.
func (s *Store) patchUsage() (files int, records, bytes int64) {
	for _, l := range s.Logs() {
		l.mu.Lock()
		for _, p := range l.packs.live {
			if p.IsPatch {
				files++
				records = records + p.next - max(p.First, l.start)
				bytes += p.Size()
			}
		}
		l.mu.Unlock()
	}
	return files, records, bytes
}

// Limits on the patches that are kept in memory because the disk is full. Each log has at most one.
const (
	maxMemoryPatches    = 4
	maxMemoryPatchBytes = 256 << 10 // unless a single batch is larger
)

// memoryPatches holds the patches that could not be stored, oldest first.
type memoryPatches struct {
	mu  sync.Mutex
	all []*patch
}

// replace replaces the log's patch with a prefix of p. If p is nil, it just removes the old patch.
func (m *memoryPatches) replace(l *Log, p *patch) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.all = slices.DeleteFunc(m.all, func(old *patch) bool { return old.log == l })
	if p != nil {
		p.batches = slices.Clone(p.batches[:sizeBelow(p.batches, p.next, maxMemoryPatchBytes)]) // don't retain the larger buffer
		p.next = batch.EndOffset(p.batches)
		m.all = append(m.all[max(0, len(m.all)+1-maxMemoryPatches):], p)
	}
}

// of returns the log's patch, or nil if it has no valid one.
func (m *memoryPatches) of(l *Log) *patch {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.all {
		if p.log == l && p.generation == l.Truncations() && p.next > l.StartOffset() {
			return p
		}
	}
	return nil
}

// IsInMemory reports whether the record at offset is served from memory because there was no disk space for
// its patch.
func (l *Log) IsInMemory(offset int64) bool {
	p := l.store.inMemory.of(l)
	return p != nil && p.first <= offset && offset < p.next
}

// readFromMemory completes a read that failed with err, provided that the records are lost and an in-memory
// patch has them.
func (l *Log) readFromMemory(offset int64, b bounds, buf []byte, err error, maxSize int) ([]byte, error) {
	lost, ok := errors.AsType[*CorruptError](err)
	p := l.store.inMemory.of(l)
	if !ok || p == nil {
		return buf, err
	}
	if offset < p.first || offset >= p.next {
		lost.exclude(p.offsets, offset)
		return buf, lost
	}
	rest := p.from(offset)
	return append(buf, rest[:sizeBelow(rest, b.limit, maxSize)]...), nil
}

// findLost verifies the batches in raw and returns patches for those that cannot be read locally.
func (l *Log) findLost(raw []byte) (lost []*patch, err error) {
	next := int64(-1)
	generation := l.Truncations()
	for at := 0; at < len(raw); {
		h, one, _, err := batch.Cut(raw[at:])
		if err == nil {
			_, err = batch.Verify(one)
		}
		if err != nil {
			return nil, l.mismatchError("%v", err)
		}
		if next >= 0 && h.BaseOffset != next {
			return nil, l.mismatchError("it starts at %d, but the previous batch ends at %d", h.BaseOffset, next-1)
		}
		next = h.NextOffset()
		at += len(one)
		missing, err := l.isLost(h, one, raw[at:])
		if err != nil {
			return nil, err
		}
		if missing {
			lost = l.addLost(lost, h, raw[:at], generation)
		}
	}
	return lost, nil
}

func (l *Log) mismatchError(format string, args ...any) error {
	return fmt.Errorf("%s: %w: %s", l.Partition(), ErrBatchMismatch, fmt.Sprintf(format, args...))
}

// isLost reports whether a batch is one that this log once held and can no longer read.
func (l *Log) isLost(h batch.Header, one, following []byte) (bool, error) {
	b := l.synced()
	switch {
	case h.NextOffset() <= b.start:
		return false, nil
	case h.BaseOffset < b.start || h.NextOffset() > b.limit:
		return false, l.mismatchError("it has offsets %d to %d, but the log has %d to %d", h.BaseOffset, h.LastOffset(), b.start, b.limit-1)
	}
	if !l.hasEpochOf(h, following) {
		return false, l.mismatchError("it has offsets %d to %d in leader epoch %d, but the log has them in another epoch", h.BaseOffset, h.LastOffset(), h.LeaderEpoch)
	}
	buf, err := l.readTo(l.synced, h.BaseOffset, nil, len(one))
	failed, ok := failedRange(err)
	switch {
	case err == nil && bytes.HasPrefix(buf, one), errors.Is(err, ErrOffsetOutOfRange):
		return false, nil
	case err == nil:
		return false, l.mismatchError("the batch at %d is readable locally and differs", h.BaseOffset)
	case !ok:
		return false, err
	case failed.next < h.NextOffset():
		return false, l.mismatchError("it has offsets %d to %d, but the lost range is %d to %d", h.BaseOffset, h.LastOffset(), failed.first, failed.next-1)
	}
	return true, nil
}

// hasEpochOf reports whether the log had the batch's offsets in the batch's leader epoch. following holds the
// batches that come after it on the other replica.
//
// Open rebuilds the newest epochs from the batches that it can read. If the lost ones began an epoch, the cache
// therefore has an older epoch for them, or none. The next readable batch decides that case, because two logs
// that have the same offset in the same epoch are identical up to there (KIP-101). Either the leader of that
// batch also wrote this one, or the other replica has that batch too.
func (l *Log) hasEpochOf(h batch.Header, following []byte) bool {
	l.mu.Lock()
	first, last := l.epochs.at(h.BaseOffset), l.epochs.at(h.LastOffset())
	l.mu.Unlock()
	if last >= h.LeaderEpoch {
		return first == h.LeaderEpoch && last == h.LeaderEpoch
	}
	own, ok := l.nextReadable(h.BaseOffset)
	for other := range batch.All(following) {
		if ok && other == own {
			return h.LeaderEpoch <= own.LeaderEpoch
		}
	}
	return ok && h.LeaderEpoch == own.LeaderEpoch
}

// maxNeighbors limits how many lost batches nextReadable skips.
const maxNeighbors = 64

// nextReadable returns the header of the first readable batch at or after offset. ok is false if there is none.
func (l *Log) nextReadable(offset int64) (h batch.Header, ok bool) {
	for range maxNeighbors {
		b, err := l.readTo(l.synced, offset, nil, 1)
		failed, isLost := failedRange(err)
		if !isLost {
			h, parsed := batch.ParseHeader(b)
			return h, err == nil && parsed == nil
		}
		offset = failed.next
	}
	return h, false
}

// addLost appends the last batch in raw to the last patch, or starts a new patch if there is a gap.
func (l *Log) addLost(lost []*patch, h batch.Header, raw []byte, generation uint64) []*patch {
	if len(lost) == 0 || lost[len(lost)-1].next != h.BaseOffset {
		lost = append(lost, &patch{log: l, offsets: offsets{first: h.BaseOffset}, generation: generation})
	}
	p := lost[len(lost)-1]
	p.next = h.NextOffset()
	p.batches = raw[len(raw)-len(p.batches)-h.Size():]
	return lost
}

package segstore

import (
	"cmp"
	"errors"
	"math"
	"sort"
	"strconv"
	"strings"

	"cistern/segstore/batch"
)

// Hole returns the first range of offsets at or after from that cannot be read from disk. It searches up to
// the log's end offset, because the high watermark may be too low after a crash. It only reads the log near
// segments in which Open found commits missing, and where Open found packed records missing, so other damage
// is not reported.
//
// An error comes from the file system, for example as an [*UnreadableError], and does not prove a loss.
func (l *Log) Hole(from int64) (first, last int64, ok bool, err error) {
	var buf []byte
	for at, damaged := from, l.store.damagedSegments(); ; {
		b := l.synced()
		at = l.nextSuspect(max(at, b.start), damaged)
		if at >= b.limit {
			return 0, 0, false, nil
		}
		c := (*CorruptError)(nil)
		buf, err = l.readTo(l.synced, at, buf[:0], holeReadBytes)
		switch {
		case errors.As(err, &c):
			return at, c.LastOffset, true, nil
		case errors.Is(err, ErrOffsetOutOfRange):
			continue // the log was truncated, or the records expired
		case err != nil:
			return 0, 0, false, err
		}
		next := cmp.Or(batch.EndOffset(buf), at)
		if l.IsInMemory(at) {
			return at, next - 1, true, nil
		}
		at = next
	}
}

const holeReadBytes = 256 << 10

// nextSuspect returns the first offset at or after the given one that Hole needs to read.
func (l *Log) nextSuspect(offset int64, damaged map[uint64]bool) int64 {
	for {
		next := l.skipIntact(offset, damaged)
		for _, r := range l.packs.missing {
			if r.next > offset {
				next = min(next, max(offset, r.first))
			}
		}
		l.mu.Lock()
		offset = l.packs.coveredTo(next, func(p *pack) bool { return !p.IsPatch && !p.damaged.Load() })
		l.mu.Unlock()
		if offset == next {
			return offset
		}
	}
}

// skipIntact returns offset if a nearby segment has missing commits. Otherwise it returns the next offset
// that is near such a segment.
func (l *Log) skipIntact(offset int64, damaged map[uint64]bool) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := sort.Search(len(l.extents), func(i int) bool { return l.extents[i].base > offset })
	for ; ; i++ {
		from := uint64(0)
		to := uint64(math.MaxUint64)
		next := int64(math.MaxInt64)
		if i > 0 {
			from = l.extents[i-1].segment
		}
		if i < len(l.extents) {
			to = l.extents[i].segment
			next = l.extents[i].base
		}
		for id := range damaged {
			if from <= id && id <= to {
				return offset
			}
		}
		offset = next
		if i >= len(l.extents) {
			return offset
		}
	}
}

// damagedSegments returns the IDs of the segments in which Open found commits missing. Some of them may have
// expired since.
func (s *Store) damagedSegments() map[uint64]bool {
	ids := map[uint64]bool{}
	for _, key := range s.state.Keys(damageKeys) {
		if parts := strings.Split(strings.TrimPrefix(key, damageKeys), "/"); len(parts) == 3 {
			if id, err := strconv.ParseUint(parts[1], 10, 64); err == nil {
				ids[id] = true
			}
		}
	}
	return ids
}

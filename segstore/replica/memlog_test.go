package replica

import (
	"fmt"
	"slices"

	"cistern/segstore/batch"
)

// memLog is an in-memory Log that is synced only when the test calls sync.
type memLog struct {
	batches []batch.Header
	bytes   [][]byte
	start   int64
	synced  int64
	stale   int64 // end offset reported by a sync that started before a truncation, or -1
}

func newMemLog() *memLog { return &memLog{stale: -1} }

func (l *memLog) StartOffset() int64 { return l.start }
func (l *memLog) EndOffset() int64   { return max(l.synced, l.stale) }

func (l *memLog) UnsyncedOffset() int64 {
	if n := len(l.batches); n > 0 {
		return l.batches[n-1].NextOffset()
	}
	return l.start
}

func (l *memLog) LastEpoch() int32 {
	if n := len(l.batches); n > 0 {
		return l.batches[n-1].LeaderEpoch
	}
	return -1
}

func (l *memLog) EndOffsetForEpoch(epoch int32) (int32, int64) {
	for i := len(l.batches) - 1; i >= 0; i-- {
		if h := l.batches[i]; h.LeaderEpoch <= epoch {
			return h.LeaderEpoch, h.NextOffset()
		}
	}
	return -1, -1
}

func (l *memLog) appendBatch(b []byte, epoch int32) {
	b = slices.Clone(b)
	batch.Stamp(b, l.UnsyncedOffset(), epoch)
	h, err := batch.ParseHeader(b)
	if err != nil {
		panic(err)
	}
	l.batches, l.bytes = append(l.batches, h), append(l.bytes, b)
}

func (l *memLog) sync() { l.synced = l.UnsyncedOffset() }

// truncate removes the batches that end after to, whether or not they are synced.
func (l *memLog) truncate(to int64) {
	for len(l.batches) > 0 && l.UnsyncedOffset() > to {
		l.batches, l.bytes = l.batches[:len(l.batches)-1], l.bytes[:len(l.bytes)-1]
	}
	l.synced = min(l.synced, to)
}

func (l *memLog) reset(at int64) { *l = memLog{start: at, synced: at, stale: -1} }

// expire removes the batches that end at or before to.
func (l *memLog) expire(to int64) {
	for len(l.batches) > 0 && l.batches[0].NextOffset() <= to {
		l.batches, l.bytes = l.batches[1:], l.bytes[1:]
	}
	l.start = to
}

func (l *memLog) read(from int64) (out []byte) {
	for i, h := range l.batches {
		if h.NextOffset() > from {
			out = append(out, l.bytes[i]...)
		}
	}
	return out
}

// String lists offsets and epochs with a bar at the synced end, as in "0@1 1@1 | 2@3".
func (l *memLog) String() (s string) {
	for _, h := range l.batches {
		s += fmt.Sprintf("%d@%d ", h.BaseOffset, h.LeaderEpoch)
		if h.NextOffset() == l.synced {
			s += "| "
		}
	}
	return s
}

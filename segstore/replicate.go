package segstore

import (
	"errors"
	"fmt"
	"sort"

	"cistern/segstore/batch"
)

// inFlight is a batch in the commit that is being written. data aliases the lane's buffer and is only valid
// while the log's mutex is held.
type inFlight struct {
	next int64 // offset after the batch
	data []byte
}

// Replicate marks the log as one of several replicas. Its high watermark moves back to the start offset, and
// from then on is advanced only by SetHighWatermark.
//
// The lane's goroutine calls the callback just before it writes batches to the log, at which point ReadUnsynced
// can already return them. The callback must not block.
//
// Replicate must be called before [Store.Run] and before the first read.
func (l *Log) Replicate(onUnsynced func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if onUnsynced != nil {
		l.onUnsynced.Store(&onUnsynced)
	}
	if !l.replicated.Swap(true) {
		l.hw = l.start
	}
}

// BeforeFree registers fn to be called before retention advances the log's start offset. If fn puts
// the replica's checkpoint into State, the checkpoint is durable no later than the new start offset. fn must
// not block.
func (l *Log) BeforeFree(fn func()) { l.beforeFree.Store(&fn) }

// SetHighWatermark is called when every in-sync replica has the records below offset. It never moves the high
// watermark backward or beyond the log's end offset.
func (l *Log) SetHighWatermark(offset int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if offset = min(offset, l.end); offset > l.hw {
		l.hw = offset
		l.watchers.Wake()
	}
}

// UnsyncedOffset returns the end offset of the log including the batches that are still being written. It falls
// back to EndOffset if the write fails.
func (l *Log) UnsyncedOffset() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.unsyncedEnd()
}

func (l *Log) unsyncedEnd() int64 {
	if n := len(l.inFlight); n > 0 {
		return l.inFlight[n-1].next
	}
	return l.end
}

// LastEpoch returns the leader epoch of the last batch, including those that are
// being written. It returns -1 if the log is empty.
func (l *Log) LastEpoch() int32 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.epochs.last()
}

// Truncated returns the total number of records removed by truncations and resets. The most recent ones may
// be missing from the count after a crash.
func (l *Log) Truncated() int64 { return l.get(&l.truncated) }

// ReadUnsynced is like [Log.Read] and returns the same errors, but reads up to UnsyncedOffset. A leader uses it
// to serve its followers. Batches that are not yet on disk are read from memory.
func (l *Log) ReadUnsynced(offset int64, buf []byte, maxSize int) ([]byte, error) {
	if out, ok := l.readInFlight(offset, buf, maxSize); ok {
		return out, nil
	}
	return l.readTo(l.synced, offset, buf, maxSize)
}

// readInFlight reads from the commit that is being written, if offset is in it.
func (l *Log) readInFlight(offset int64, buf []byte, maxSize int) ([]byte, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.inFlight) == 0 || offset < l.end || offset > l.unsyncedEnd() {
		return buf, false
	}
	i := sort.Search(len(l.inFlight), func(i int) bool { return l.inFlight[i].next > offset })
	start := len(buf)
	for _, b := range l.inFlight[i:] {
		if len(buf) > start && len(buf)-start+len(b.data) > maxSize {
			break
		}
		buf = append(buf, b.data...)
	}
	return buf, true
}

// clearInFlight forgets the in-flight batches. l.mu must be held.
func (l *Log) clearInFlight() {
	clear(l.inFlight)
	l.inFlight = l.inFlight[:0]
}

// batchAt returns the base offset of the batch that contains offset, since only whole batches can be
// truncated. At the end of the log it returns offset itself. It is called on the lane's goroutine.
func (l *Log) batchAt(offset int64) (int64, error) {
	if offset == l.next || offset == l.StartOffset() {
		return offset, nil
	}
	r, err := l.locate(offset, l.next)
	if err != nil {
		return 0, fmt.Errorf("find the batch: %w", err)
	}
	if r.covers(offset) {
		return r.refs[0].Offset, nil
	}
	b := l.synced()
	raw, err := l.read(offset, b, nil, 1)
	if err != nil {
		raw, err = l.readFromMemory(offset, b, nil, err, 1)
	}
	if _, lost := errors.AsType[*CorruptError](err); lost {
		return offset, nil
	}
	if err != nil {
		return 0, fmt.Errorf("find the batch: %w", err)
	}
	h, err := batch.ParseHeader(raw)
	return h.BaseOffset, err
}

// reset empties the log, which then continues at offset in segment id. l.mu must be held.
func (l *Log) reset(id uint64, offset int64) {
	l.epochs = nil
	l.truncated += l.end - l.start
	l.resets++
	l.truncations++
	l.lastEpoch = -1
	l.extents = append(l.extents[:0], extent{segment: id, base: offset, isTruncation: true})
	l.start = offset
	l.end = offset
	l.hw = offset
	l.released = offset
	l.maxReleased = offset
	l.deletedAge = 0
	l.cutPacks(0)
	l.storeStart()
	l.freeEmptyPacks()
	l.watchers.Wake()
}

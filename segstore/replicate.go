package segstore

import (
	"errors"
	"fmt"
	"sort"

	"cistern/segstore/batch"
)

// inFlight is a batch of the commit that is being written. data is a part of the
// lane's buffer and valid under the log's mutex only.
type inFlight struct {
	next int64 // offset after the batch
	data []byte
}

// Replicate makes the log one of several replicas. Its high watermark goes back to the
// log's start, and then moves only by SetHighWatermark.
//
// The lane's goroutine calls placed before it writes batches of the log. ReadPlaced can
// return them from then on. placed must not block.
//
// Call it before Run and before the first read.
func (l *Log) Replicate(placed func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if placed != nil {
		l.onPlaced.Store(&placed)
	}
	if !l.replicated.Swap(true) {
		l.hw = l.start
	}
}

// BeforeFree makes retention call fn before it moves the log's start to start. If fn puts the checkpoint of the log's
// replica, that is durable no later than the new start. fn must not block.
func (l *Log) BeforeFree(fn func(start int64)) { l.beforeFree.Store(&fn) }

// SetHighWatermark is called when every in-sync replica has the records below offset. It
// never goes back, nor beyond the log's end.
func (l *Log) SetHighWatermark(offset int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if offset = min(offset, l.end); offset > l.hw {
		l.hw = offset
		l.watchers.Wake()
	}
}

// PlacedOffset returns the end of the log, including the batches that are being written. It
// goes back to EndOffset when the write fails.
func (l *Log) PlacedOffset() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.placedEnd()
}

func (l *Log) placedEnd() int64 {
	if n := len(l.flight); n > 0 {
		return l.flight[n-1].next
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

// Truncated returns the number of records that truncations and restarts have removed
// since the log exists. After a crash the last ones may not be counted.
func (l *Log) Truncated() int64 { return l.get(&l.truncated) }

// ReadPlaced is like Read, but up to PlacedOffset, for a leader's followers. Batches that are not on flash
// yet come from memory.
func (l *Log) ReadPlaced(offset int64, buf []byte, sizeMax int) ([]byte, error) {
	if out, ok := l.readFlight(offset, buf, sizeMax); ok {
		return out, nil
	}
	return l.readTo(l.synced, offset, buf, sizeMax)
}

// readFlight reads from the commit that is being written, if offset is in it.
func (l *Log) readFlight(offset int64, buf []byte, sizeMax int) ([]byte, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.flight) == 0 || offset < l.end || offset > l.placedEnd() {
		return buf, false
	}
	i := sort.Search(len(l.flight), func(i int) bool { return l.flight[i].next > offset })
	start := len(buf)
	for _, b := range l.flight[i:] {
		if len(buf) > start && len(buf)-start+len(b.data) > sizeMax {
			break
		}
		buf = append(buf, b.data...)
	}
	return buf, true
}

// clearFlight removes the batches from flight. The mutex is held.
func (l *Log) clearFlight() {
	clear(l.flight)
	l.flight = l.flight[:0]
}

// batchAt returns the base offset of the batch that holds offset, since only whole
// batches can be truncated. At the log's end it returns offset. The lane's goroutine calls it.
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
	if _, isLost := errors.AsType[*CorruptError](err); isLost {
		return offset, nil
	}
	if err != nil {
		return 0, fmt.Errorf("find the batch: %w", err)
	}
	h, err := batch.ParseHeader(raw)
	return h.BaseOffset, err
}

// restart empties the log. It continues at offset in segment id. The mutex is held.
func (l *Log) restart(id uint64, offset int64) {
	l.epochs = nil
	l.truncated += l.end - l.start
	l.restarts++
	l.truncations++
	l.lastEpoch = -1
	l.extents = append(l.extents[:0], extent{segment: id, base: offset, isTruncation: true})
	l.start, l.end, l.hw, l.released = offset, offset, offset, offset
	l.deletedAge = 0
	l.cutPacks(0)
	l.storeStart()
	l.freeEmptyPacks()
	l.watchers.Wake()
}

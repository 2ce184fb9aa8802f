package segstore

import (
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
func (g *Log) Replicate(placed func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if placed != nil {
		g.onPlaced.Store(&placed)
	}
	if !g.replicated.Swap(true) {
		g.hw = g.start
	}
}

// BeforeFree makes retention call fn before it moves the log's start to start. If fn puts the checkpoint of the log's
// replica, that is durable no later than the new start. fn must not block.
func (g *Log) BeforeFree(fn func(start int64)) { g.beforeFree.Store(&fn) }

// SetHighWatermark is called when every in-sync replica has the records below offset. It
// never goes back, nor beyond the log's end.
func (g *Log) SetHighWatermark(offset int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if offset = min(offset, g.end); offset > g.hw {
		g.hw = offset
		g.watchers.Wake()
	}
}

// PlacedOffset returns the end of the log, including the batches that are being written. It
// goes back to EndOffset when the write fails.
func (g *Log) PlacedOffset() int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.placedEnd()
}

func (g *Log) placedEnd() int64 {
	if n := len(g.flight); n > 0 {
		return g.flight[n-1].next
	}
	return g.end
}

// LastEpoch returns the leader epoch of the last batch, including those that are
// being written. It returns -1 if the log is empty.
func (g *Log) LastEpoch() int32 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.epochs.last()
}

// Truncated returns the number of records that truncations and restarts have removed
// since the log exists. After a crash the last ones may not be counted.
func (g *Log) Truncated() int64 { return g.get(&g.truncated) }

// ReadPlaced is like Read, but up to PlacedOffset, for a leader's followers. Batches that are not on flash
// yet come from memory.
func (g *Log) ReadPlaced(offset int64, buf []byte, sizeMax int) ([]byte, error) {
	if out, ok := g.readFlight(offset, buf, sizeMax); ok {
		return out, nil
	}
	return g.readTo(g.synced, offset, buf, sizeMax)
}

// readFlight reads from the commit that is being written, if offset is in it.
func (g *Log) readFlight(offset int64, buf []byte, sizeMax int) ([]byte, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.flight) == 0 || offset < g.end || offset > g.placedEnd() {
		return buf, false
	}
	i := sort.Search(len(g.flight), func(i int) bool { return g.flight[i].next > offset })
	start := len(buf)
	for _, b := range g.flight[i:] {
		if len(buf) > start && len(buf)-start+len(b.data) > sizeMax {
			break
		}
		buf = append(buf, b.data...)
	}
	return buf, true
}

// clearFlight removes the batches from flight. The mutex is held.
func (g *Log) clearFlight() {
	clear(g.flight)
	g.flight = g.flight[:0]
}

// batchAt returns the base offset of the batch that holds offset, since only whole
// batches can be truncated. At the log's end it returns offset. The lane's goroutine calls it.
func (g *Log) batchAt(offset int64) (int64, error) {
	if offset == g.next || offset == g.StartOffset() {
		return offset, nil
	}
	r, err := g.locate(offset, g.next)
	if err != nil {
		return 0, fmt.Errorf("find the batch: %w", err)
	}
	if r.covers(offset) {
		return r.refs[0].Offset, nil
	}
	rest, err := g.patched(offset)
	if err != nil {
		return 0, fmt.Errorf("find the batch: %w", err)
	}
	for len(rest) > 0 {
		h, err := batch.ParseHeader(rest)
		if err != nil || h.NextOffset() > offset {
			return h.BaseOffset, err
		}
		rest = rest[h.Size():]
	}
	return offset, nil // flash has lost the batch
}

// restart empties the log. It continues at offset in segment id. The mutex is held.
func (g *Log) restart(id uint64, offset int64) {
	g.epochs = nil
	g.truncated += g.end - g.start
	g.restarts++
	g.truncations++
	g.lastEpoch = -1
	g.extents = append(g.extents[:0], extent{segment: id, base: offset, isTruncation: true})
	g.start, g.end, g.hw, g.released, g.rewriteBelow = offset, offset, offset, offset, 0
	g.storeStart()
}

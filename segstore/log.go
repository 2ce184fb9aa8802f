package segstore

import (
	"encoding/binary"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/base/invariant"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
)

// Log has the records of one partition, which are stored in its lane's journal, and later in packs.
//
//	start ≤ high watermark ≤ end
//
// end is the synced log end: records below it survive a power cut. Readers get the records below
// the high watermark. Unless the log is replicated, that is the end.
type Log struct {
	store *Store
	lane  *lane
	name  atomic.Pointer[metadata.PartitionID] // changed under mu: see SetAside
	ref   uint32                               // number of the log in this store

	mu         sync.Mutex
	start      int64
	end        int64
	hw         int64
	epoch      int32 // stamped on batches that are appended here
	epochs     epochCache
	released   int64 // retention may free the records below this offset: see Release
	pinnedFrom int64 // see Pin
	cursor     int64 // see SetCursor; -1: not set
	bytes      int64 // size of the log's batches in the segments, without those that were repacked
	extents    []extent
	packs      packSet
	growth     growth
	flight     []inFlight     // the batches that are being written, if the log is replicated
	watchers   retry.Watchers // of the high watermark

	dropped     int64  // number of records that were dropped before they were drained, since the log exists
	droppedAt   int64  // age of the store when the last record was dropped
	deletedAge  int64  // age of the store by which all records below start were committed; 0: not known
	truncated   int64  // number of truncated records, since the log exists
	truncations uint64 // truncations and restarts: the generation of packs. Readers compare it before and after a read
	restarts    uint64 // number of restarts, since the log exists; it shows whether a stored start is older than the last one

	knownEnd int64 // the log had reached this offset; if end is lower, flash lost the rest

	// The undrained records that Open found missing at the log's end: tailFirst to tailNext-1, and an
	// unknown number of later ones with at most tailUnknown bytes.
	tailFirst, tailNext, tailUnknown int64

	removed    atomic.Bool // its stream was removed; old segments may have batches of it
	siteOnly   atomic.Bool // see Released
	isPinned   atomic.Bool // see Pin
	isLocal    atomic.Bool // its stream does not drain: see demand
	unclean    atomic.Bool // see Store.Unclean
	replicated atomic.Bool
	onPlaced   atomic.Pointer[func()]
	beforeFree atomic.Pointer[func(start int64)]

	// The log's state after the open commit. lane.work guards it.
	next         int64
	lastEpoch    int32 // of the last batch; -1: no batch
	refusedEpoch int32 // batches of this leader epoch and older ones are refused: see undo
	open         int   // kind of the log's entries in the open commit: openNone, openBatches, openShared or openTruncation
}

// extent means that the log's records from base on are in this segment or later ones.
// Each segment with records of the log has an extent. Beyond extentsMax some are removed,
// and readers search more segments. An extent at which the log was truncated
// is never removed: it hides the truncated records in older segments.
type extent struct {
	segment      uint64
	base         int64
	times        segment.Times // of the records up to the next extent
	isTruncation bool
}

const extentsMax = 256

// Partition returns the log's partition. StartOffset, EndOffset and HighWatermark are its bounds.
func (l *Log) Partition() metadata.PartitionID { return *l.name.Load() }

func (l *Log) StartOffset() int64   { return l.get(&l.start) }
func (l *Log) EndOffset() int64     { return l.get(&l.end) }
func (l *Log) HighWatermark() int64 { return l.get(&l.hw) }

// Number identifies the log in its store, also after a restart. A stream that is created again has logs with new numbers.
func (l *Log) Number() uint32 { return l.ref }

// TailOffset returns an offset near the log's end. The batches from there on have about this size, or less.
func (l *Log) TailOffset(bytes int64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	segments := int(bytes/l.store.cfg.SegmentBytes) + 1
	offset := l.start
	if len(l.extents) > segments {
		offset = max(offset, l.extents[len(l.extents)-segments].base)
	}
	for _, p := range slices.Backward(l.packs.live) {
		if bytes -= p.RawBytes; bytes < 0 {
			return max(offset, p.next)
		}
	}
	return offset
}

// Bytes returns about the size of the log's batches, as readers get them.
func (l *Log) Bytes() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.bytes + l.packedFrom(l.start).raw
}

// storedBytes is like Bytes, but counts repacked batches by their compressed size.
func (l *Log) storedBytes() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.bytes + l.packedFrom(l.start).compressed
}

// Dropped returns the number of records that were dropped before they were drained.
func (l *Log) Dropped() int64 { return l.get(&l.dropped) }

// SinceDrop returns the time since the last record was dropped. Time during which the store was
// closed does not count.
func (l *Log) SinceDrop() time.Duration { return l.store.since(l.get(&l.droppedAt)) }

// DeletedBefore returns a time by which all records below StartOffset were committed. It may be later than the real one, for
// example by the time during which the store was closed. ok is false if retention has not deleted these records here: the
// log may be a copy that began at its start.
func (l *Log) DeletedBefore() (t time.Time, ok bool) {
	age := l.get(&l.deletedAge)
	return l.store.cfg.Clock.Wall().Add(-l.store.since(age)), age > 0
}

// Released returns the offset below which retention may free the records. If the
// log's records never go to the centre, that is the high watermark, or the offset of Pin.
func (l *Log) Released() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.releasedEnd()
}

// releasedEnd is like Released. The mutex is held.
func (l *Log) releasedEnd() int64 {
	switch {
	case !l.siteOnly.Load():
		return l.released
	case l.isPinned.Load():
		return max(l.start, min(l.pinnedFrom, l.hw))
	}
	return max(l.released, l.hw)
}

// Pin keeps the records from an offset on in a log that does not drain, both beyond its retention and when the disk is full. It
// replaces the previous offset. The caller must bound the size of these records, since the store exceeds its limit for them
// as it does for tables. A pin is not stored, and ends when the log is orphaned or removed.
func (l *Log) Pin(from int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pinnedFrom = from
	l.isPinned.Store(true)
}

// isLiveState reports whether the log has a bounded amount of records that can be neither drained nor dropped.
func (l *Log) isLiveState() bool { return l.isPinned.Load() || metadata.IsTable(l.Partition().Stream) }

func (l *Log) get(v *int64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return *v
}

// Epoch returns the leader epoch that is stamped on appended batches.
func (l *Log) Epoch() int32 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.epoch
}

// SetEpoch sets the leader epoch that is stamped on appended batches. It never goes back.
func (l *Log) SetEpoch(epoch int32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.epoch = max(l.epoch, epoch)
}

// EndOffsetForEpoch returns the largest epoch up to the given one that has records in
// the log, and the offset after its last record. It returns -1, -1 if the log has no such epoch
// (KIP-101, KIP-279).
func (l *Log) EndOffsetForEpoch(epoch int32) (int32, int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.epochs.endOffset(epoch, l.placedEnd())
}

// Truncations counts truncations and restarts of the log. If it has changed, other records
// may have the offsets of those that were read before.
func (l *Log) Truncations() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.truncations
}

// Release is called when the centre has the records below offset, or a table no longer needs them.
func (l *Log) Release(offset int64) {
	l.mu.Lock()
	moved := offset > l.released
	l.tailFirst = max(l.tailFirst, min(offset, l.tailNext))
	if offset > l.end {
		l.knownEnd = max(l.knownEnd, offset)
	}
	l.released = max(l.released, min(offset, l.end))
	l.mu.Unlock()
	if moved && l.lane.isFullFor(forBacklog) {
		l.store.wake()
	}
}

// Retain undoes Release for the records from offset on. It is called when the centre has lost them.
func (l *Log) Retain(offset int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.released = max(l.start, min(l.released, offset))
}

// SetCursor sets the released offset to the cursor of this gateway's drain, which may be lower. Until ForgetCursor no other
// caller may raise the released offset: retention asserts that.
func (l *Log) SetCursor(offset int64) {
	l.mu.Lock()
	l.cursor, l.released = offset, max(l.start, min(l.released, offset))
	l.mu.Unlock()
	l.Release(offset)
}

// ForgetCursor is called when this gateway's drain does not own the released offset any more.
func (l *Log) ForgetCursor() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cursor = -1
}

// Condition shows whether a log accepts batches. It may change before a batch is submitted.
type Condition int

const (
	Ready   Condition = iota
	Full              // there is no room for its records
	Latched           // after a failed write
)

// Condition returns the condition of the log and its lane.
func (l *Log) Condition() Condition {
	switch {
	case l.lane.isLatched.Load():
		return Latched
	case l.lane.isFullFor(l.demand()):
		return Full
	}
	return Ready
}

// FlushTime returns the typical duration of a commit of the log's lane, 0 if there was none lately.
func (l *Log) FlushTime() time.Duration { return l.lane.flushes.Typical() }

// Watch returns a channel that gets a value after the high watermark has moved or the log was truncated, and a
// function that ends the watch. One value may stand for several moves.
func (l *Log) Watch() (<-chan struct{}, func()) { return l.watchers.Watch() }

// Notify is like Watch for an existing channel. The channel needs a buffer for one value.
func (l *Log) Notify(ch chan struct{}) (end func()) { return l.watchers.Notify(ch) }

// published is called by the lane when a batch or a truncation is on flash. The mutex is
// held.
func (l *Log) published(end, bytes int64) {
	l.end = end
	l.bytes += bytes
	l.growth.appended += max(0, bytes)
	if n := len(l.flight); n > 0 && l.flight[n-1].next <= end {
		l.clearFlight()
	}
	if !l.replicated.Load() {
		l.hw = end
		l.watchers.Wake()
	}
}

// extend records that segment id has the log's records from base on. Records from base
// on in older segments were truncated.
func (l *Log) extend(id uint64, base int64, times segment.Times) {
	if n := len(l.extents); n > 0 && l.extents[n-1].segment != id && l.extents[n-1].base > base {
		l.truncateExtents(id, base)
	}
	if n := len(l.extents); n > 0 && l.extents[n-1].segment == id {
		last := &l.extents[n-1]
		last.base, last.times = min(base, last.base), last.times.Add(times)
		return
	}
	if len(l.extents) >= extentsMax {
		l.thinExtents()
	}
	l.extents = append(l.extents, extent{segment: id, base: base, times: times})
}

// thinExtents removes the extent whose neighbours are closest, unless it is of a truncation. So all extents
// stand for similar numbers of segments.
func (l *Log) thinExtents() {
	at, closest := 0, uint64(math.MaxUint64)
	for i := 1; i < len(l.extents)-1; i++ {
		if distance := l.extents[i+1].segment - l.extents[i-1].segment; distance < closest && !l.extents[i].isTruncation {
			at, closest = i, distance
		}
	}
	if at > 0 {
		l.extents[at-1].times = l.extents[at-1].times.Add(l.extents[at].times)
		l.extents = slices.Delete(l.extents, at, at+1)
	}
}

// truncateTo removes the records from offset on. The log continues in segment id. The mutex is
// held.
func (l *Log) truncateTo(id uint64, offset int64) {
	l.truncateExtents(id, offset)
	l.truncated += l.end - offset
	l.truncations++
	l.end, l.hw, l.released = offset, min(l.hw, offset), min(l.released, offset)
	l.epochs.truncate(offset)
	l.lastEpoch = l.epochs.last()
	l.cutPacks(offset)
	l.storeStart()
	l.freeEmptyPacks()
	l.watchers.Wake()
}

// truncateExtents removes the extents of truncated records. Records from offset on follow in segment id.
func (l *Log) truncateExtents(id uint64, offset int64) {
	keep := len(l.extents)
	for keep > 0 && l.extents[keep-1].base >= offset {
		keep--
	}
	l.extents = l.extents[:keep]
	if keep == 0 || l.extents[keep-1].segment != id { // otherwise the segment's index has the truncation
		l.extents = append(l.extents, extent{segment: id, base: offset, isTruncation: true})
	}
}

// liveEnd returns the end of the records that the log still has in a segment with the
// offsets base to next-1. The others were truncated, and may be replaced in a later
// segment. It returns base if all were truncated.
func (l *Log) liveEnd(id uint64, base, next int64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	next = min(next, l.end)
	for _, x := range l.extents {
		if x.segment > id {
			next = min(next, x.base)
			break
		}
	}
	return max(base, next)
}

// advanceStart moves the log's start to offset, after a segment or a part of a pack has expired. Its records were
// committed by the time the store had that age.
// It returns the number of dropped records: those that were not drained, without those that flash had lost.
func (l *Log) advanceStart(offset, age int64) (dropped int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if offset = min(offset, l.end); offset <= l.start { // the log may have been truncated since the caller looked
		return 0
	}
	if asReleased := min(offset, l.released); l.cursor >= 0 && asReleased > max(l.start, l.cursor) {
		invariant.Freed.Violated("%s: records below offset %d are freed as drained, the centre has confirmed those below %d", l.Partition(), asReleased, l.cursor)
	}
	if from := max(l.start, l.releasedEnd()); from < offset {
		dropped = offset - from - l.store.lostBetween(l.ref, from, offset)
	}
	if dropped > 0 {
		l.dropped, l.droppedAt = l.dropped+dropped, l.store.age()
	}
	l.start, l.released, l.deletedAge = offset, max(l.released, offset), max(l.deletedAge, age)
	for len(l.extents) > 1 && l.extents[1].base <= offset {
		l.extents = l.extents[1:]
	}
	l.epochs.advance(offset)
	l.storeStart()
	l.freeEmptyPacks()
	return dropped
}

// leaveSegment is called when a segment is freed whose records, up to next, are in packs. nextID is the live segment
// behind it.
func (l *Log) leaveSegment(id, nextID uint64, next int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.packs.reliedOn = max(l.packs.reliedOn, next)
	l.storeStart()
	i := slices.IndexFunc(l.extents, func(x extent) bool { return x.segment == id })
	if i < 0 {
		return
	}
	if i+1 < len(l.extents) && l.extents[i+1].segment > nextID && l.extents[i+1].base > next {
		l.extents[i].segment, l.extents[i].base = nextID, next // it stands for more segments: see thinExtents
		return
	}
	l.extents = slices.Delete(l.extents, i, i+1)
}

// storeStart makes the log's start and the counts of dropped and truncated records durable, with one of
// the next commits. They are stored as one value, so that a power cut can't separate them.
func (l *Log) storeStart() {
	l.store.state.Put(startKey(l.Partition()), logStart{l.start, l.restarts, l.dropped, l.truncated, l.droppedAt,
		l.truncations, l.packs.reliedOn, l.packs.cuts, l.deletedAge}.encode())
}

// logStart is the stored start of a log, with its counts. The offset is not valid any more
// if the log has restarted since.
type logStart struct {
	offset                        int64
	restarts                      uint64
	dropped, truncated, droppedAt int64

	// Since format 2: see packSet.
	truncations uint64
	reliedOn    int64
	cuts        []cut

	// A single varint behind the cuts, if it is known. Versions without it take it for an incomplete cut, and ignore it.
	deletedAge int64
}

func (s logStart) encode() (b []byte) {
	for _, v := range []uint64{uint64(s.offset), s.restarts, uint64(s.dropped), uint64(s.truncated), uint64(s.droppedAt), s.truncations, uint64(s.reliedOn)} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	if b = appendCuts(b, s.cuts); s.deletedAge > 0 {
		b = binary.AppendUvarint(b, uint64(s.deletedAge))
	}
	return b
}

// parseLogStart reads a logStart. Without bytes it returns the zero value.
func parseLogStart(b []byte) logStart {
	var v [7]uint64
	for i := range v {
		if len(b) >= 8 {
			v[i], b = binary.BigEndian.Uint64(b), b[8:]
		}
	}
	cuts, rest := parseCuts(b)
	deletedAge, _ := binary.Uvarint(rest)
	return logStart{int64(v[0]), v[1], int64(v[2]), int64(v[3]), int64(v[4]), v[5], int64(v[6]), cuts, int64(deletedAge)}
}

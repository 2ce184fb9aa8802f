package segstore

import (
	"encoding/binary"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/invariant"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
)

// Log holds the records of one partition. They are stored in the lane's journal at first and may later move
// to packed files. Its offsets satisfy
//
//	start ≤ high watermark ≤ end
//
// where end is the synced end offset: records below it survive a power failure. Readers see the records below
// the high watermark, which equals end unless the log is replicated.
type Log struct {
	store *Store
	lane  *lane
	name  atomic.Pointer[metadata.PartitionID] // written under mu; see OrphanStream
	ref   uint32                               // the log's number in this store

	mu          sync.Mutex
	start       int64
	end         int64
	hw          int64
	epoch       int32 // stamped on locally appended batches
	epochs      epochCache
	released    int64 // retention may free the records below this offset; see Release
	maxReleased int64 // see MaxReleased
	pinnedFrom  int64 // see Pin
	cursor      int64 // see SetCursor; -1 if not set
	bytes       int64 // size of the log's batches in segments, excluding those already repacked
	extents     []extent
	packs       packSet
	growth      growth
	inFlight    []inFlight     // batches currently being written, if the log is replicated
	watchers    chans.Watchers // woken when the high watermark moves

	dropped     int64  // total number of records dropped before they were drained
	droppedAt   int64  // store age when a record was last dropped
	deletedAge  int64  // store age by which all records below start had been committed; 0 if unknown
	truncated   int64  // total number of truncated records
	truncations uint64 // truncations plus resets; the generation of packs, also compared before and after a read
	resets      uint64 // total number of resets; reveals whether a stored start offset predates the last reset

	knownEnd   int64 // an offset the log is known to have reached; if end is lower, the disk lost the rest
	damagedEnd int64 // damage below this offset is not counted again, since readers retry

	// The undrained records that Open found missing at the end of the log: offsets tailFirst to tailNext-1,
	// plus an unknown number of later records totaling at most tailUnknown bytes.
	tailFirst, tailNext, tailUnknown int64

	removed      atomic.Bool // the stream was removed, but old segments may still hold its batches
	siteOnly     atomic.Bool // see Released
	pinned       atomic.Bool // see Pin
	local        atomic.Bool // the stream is not drained; see spaceClass
	unclean      atomic.Bool // see Store.Unclean
	replicated   atomic.Bool
	onUnsynced   atomic.Pointer[func()]
	beforeFree   atomic.Pointer[func()]
	oldest       atomic.Pointer[oldestSpan]
	expiredBelow atomic.Int64 // see ExpireReleased

	// The state the log will have after the open commit. Guarded by lane.writeMu.
	next          int64
	lastEpoch     int32 // epoch of the last batch; -1 if there is none
	rejectedEpoch int32 // batches in this leader epoch or an older one are rejected; see undo
	open          int   // what the log has in the open commit: openNone, openBatches, openShared or openTruncation
}

// extent says that the log's records from base onward are in this segment or a later one. Normally every
// segment that holds records of the log has an extent. Beyond maxExtents, some extents are removed and
// readers have to search more segments. An extent that marks a truncation is never removed, because it hides
// the truncated records in older segments.
type extent struct {
	segment      uint64
	base         int64
	times        segment.Times // covers the records up to the next extent
	isTruncation bool
}

const maxExtents = 256

// Partition returns the log's partition.
func (l *Log) Partition() metadata.PartitionID { return *l.name.Load() }

// StartOffset, EndOffset and HighWatermark return the log's bounds. See [Log].
func (l *Log) StartOffset() int64   { return l.get(&l.start) }
func (l *Log) EndOffset() int64     { return l.get(&l.end) }
func (l *Log) HighWatermark() int64 { return l.get(&l.hw) }

// Number returns a number that identifies the log within its store and is stable across restarts. If a stream
// is recreated, its logs get new numbers.
func (l *Log) Number() uint32 { return l.ref }

// Bytes returns the approximate size of the log's batches as readers see them.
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

// KeepsUndrained reports whether retention deletes only records that have been drained, and always has on this disk.
func (l *Log) KeepsUndrained() bool {
	c, _ := l.store.Stream(l.Partition().Stream)
	return !mayDropUndrained(c) && l.Dropped() == 0
}

func mayDropUndrained(c metadata.StreamConfig) bool {
	return c.DropUndrained || c.WhenFull == metadata.DropOldest
}

// SinceDrop returns the time since a record was last dropped, not counting time during which the store was
// closed.
func (l *Log) SinceDrop() time.Duration { return l.store.clock.since(l.get(&l.droppedAt)) }

// DeletedBefore returns a time by which all records below StartOffset had been committed. It may be later
// than the true time, for example by however long the store was closed. ok is false if those records were not
// deleted by local retention, as when the log is a copy that began at its start offset.
func (l *Log) DeletedBefore() (t time.Time, ok bool) {
	age := l.get(&l.deletedAge)
	return l.store.timeOfDay().Add(-l.store.clock.since(age)), age > 0
}

// Released returns the offset below which retention may free records. For a log that is never sent upstream,
// this is the high watermark, or the offset passed to Pin.
func (l *Log) Released() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.releasedEnd()
}

// MaxReleased returns the highest offset that has been released since Open. Nothing may be freed because of it: the upstream
// may have lost the records since.
func (l *Log) MaxReleased() int64 { return l.get(&l.maxReleased) }

// releasedEnd is like Released, but l.mu must be held.
func (l *Log) releasedEnd() int64 {
	switch {
	case !l.siteOnly.Load():
		return l.released
	case l.pinned.Load():
		return max(l.start, min(l.pinnedFrom, l.hw))
	}
	return max(l.released, l.hw)
}

// Pin retains the records at and after from in a log that is not drained, even past their retention time and
// when the disk is full, unless the stream's config allows drops. It replaces any previous pin. The caller
// must bound the size of these records, because the store exceeds its size limit for them as it does for
// tables. A pin is not persisted, and is cleared when the log is orphaned or removed.
func (l *Log) Pin(from int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pinnedFrom = from
	l.pinned.Store(true)
}

// isLiveState reports whether the log holds a bounded set of records that can be neither drained nor dropped.
func (l *Log) isLiveState() bool { return l.pinned.Load() || metadata.IsTable(l.Partition().Stream) }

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

// EndOffsetForEpoch returns the largest epoch in the log that is not greater than the given one, and the
// offset after its last record (KIP-101, KIP-279). It returns -1, -1 if there is no such epoch.
func (l *Log) EndOffsetForEpoch(epoch int32) (int32, int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.epochs.endOffset(epoch, l.unsyncedEnd())
}

// Truncations returns the number of times the log has been truncated or reset. If it has changed, offsets
// that were read earlier may now hold different records.
func (l *Log) Truncations() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.truncations
}

// Release allows retention to free the records below offset. It is called when the upstream has acknowledged
// them or a table no longer needs them.
func (l *Log) Release(offset int64) {
	l.MarkDrained(offset)
	l.mu.Lock()
	moved := offset > l.released
	if offset > l.end {
		l.knownEnd = max(l.knownEnd, offset)
	}
	l.released = max(l.released, min(offset, l.end))
	l.maxReleased = max(l.maxReleased, l.released)
	l.mu.Unlock()
	if moved && l.lane.isFullFor(forBacklog) {
		l.store.wake()
	}
}

// Retain undoes Release for the records at and after offset. It is called when the upstream has lost them.
func (l *Log) Retain(offset int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.released = max(l.start, min(l.released, offset))
}

// SetCursor sets the released offset to the cursor of this gateway's drain, even if that moves it backward.
// Until ForgetCursor is called, no other caller may raise the released offset; retention asserts this.
func (l *Log) SetCursor(offset int64) {
	l.mu.Lock()
	l.cursor = offset
	l.released = max(l.start, min(l.released, offset))
	l.mu.Unlock()
	l.Release(offset)
}

// ForgetCursor is called when this gateway's drain no longer owns the released offset.
func (l *Log) ForgetCursor() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cursor = -1
}

// Condition indicates whether a log is accepting batches. It may change before a batch is submitted.
type Condition int

const (
	Ready  Condition = iota
	Full             // there is no space for the log's records
	Failed           // a write or sync has failed
)

// Condition returns the condition of the log and its lane.
func (l *Log) Condition() Condition {
	switch {
	case l.lane.failed.Load():
		return Failed
	case l.lane.isFullFor(l.spaceClass()):
		return Full
	}
	return Ready
}

// FlushTime returns the typical duration of a commit in the log's lane, or 0 if there have been no recent
// commits.
func (l *Log) FlushTime() time.Duration { return l.lane.flushes.Typical() }

// Watch returns a channel that receives a value whenever the high watermark moves or the log is truncated,
// and a function that cancels the watch. Notifications may be coalesced.
func (l *Log) Watch() (<-chan struct{}, func()) { return l.watchers.Watch() }

// Notify is like Watch, but uses an existing channel, which must have a buffer for one value.
func (l *Log) Notify(ch chan struct{}) (end func()) { return l.watchers.Notify(ch) }

// published is called by the lane once a batch or a truncation is on disk. l.mu must be held.
func (l *Log) published(end, bytes int64) {
	l.end = end
	l.bytes += bytes
	l.growth.appended += max(0, bytes)
	if n := len(l.inFlight); n > 0 && l.inFlight[n-1].next <= end {
		l.clearInFlight()
	}
	if !l.replicated.Load() {
		l.hw = end
		l.watchers.Wake()
	}
}

// extend records that segment id holds the log's records from base onward. Any records at or after base in
// older segments have been truncated.
func (l *Log) extend(id uint64, base int64, times segment.Times) {
	if n := len(l.extents); n > 0 && l.extents[n-1].segment != id && l.extents[n-1].base > base {
		l.truncateExtents(id, base)
	}
	if n := len(l.extents); n > 0 && l.extents[n-1].segment == id {
		last := &l.extents[n-1]
		last.base = min(base, last.base)
		last.times = last.times.Add(times)
		return
	}
	if len(l.extents) >= maxExtents {
		l.thinExtents()
	}
	l.extents = append(l.extents, extent{segment: id, base: base, times: times})
}

// thinExtents removes the extent whose neighbors are closest together, so that all extents span a similar
// number of segments. Extents that mark a truncation are skipped.
func (l *Log) thinExtents() {
	at := 0
	closest := uint64(math.MaxUint64)
	for i := 1; i < len(l.extents)-1; i++ {
		if distance := l.extents[i+1].segment - l.extents[i-1].segment; distance < closest && !l.extents[i].isTruncation {
			at = i
			closest = distance
		}
	}
	if at > 0 {
		l.extents[at-1].times = l.extents[at-1].times.Add(l.extents[at].times)
		l.extents = slices.Delete(l.extents, at, at+1)
	}
}

// truncateTo removes the records at and after offset. The log continues in segment id. l.mu must be held.
func (l *Log) truncateTo(id uint64, offset int64) {
	l.truncateExtents(id, offset)
	l.truncated += l.end - offset
	l.truncations++
	l.end = offset
	l.hw = min(l.hw, offset)
	l.released = min(l.released, offset)
	l.maxReleased = min(l.maxReleased, offset)
	l.epochs.truncate(offset)
	l.lastEpoch = l.epochs.last()
	l.cutPacks(offset)
	l.storeStart()
	l.freeEmptyPacks()
	l.watchers.Wake()
}

// truncateExtents removes the extents of truncated records. The log continues at offset in segment id.
func (l *Log) truncateExtents(id uint64, offset int64) {
	keep := len(l.extents)
	for keep > 0 && l.extents[keep-1].base >= offset {
		keep--
	}
	l.extents = l.extents[:keep]
	if keep == 0 || l.extents[keep-1].segment != id { // otherwise the segment's index records the truncation
		l.extents = append(l.extents, extent{segment: id, base: offset, isTruncation: true})
	}
}

// liveEnd returns the end offset of the records that still belong to the log in a segment holding offsets
// base to next-1. The rest were truncated and may have been replaced in a later segment. It returns base if
// all were truncated.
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

// advanceStart moves the log's start to offset after a segment or part of a pack has expired. age is a store
// age by which the expired records had been committed. It returns the number of records dropped before they
// were drained, excluding those the disk had already lost.
func (l *Log) advanceStart(offset, age int64) (dropped int64) {
	c, _ := l.store.Stream(l.Partition().Stream)
	l.mu.Lock()
	defer l.mu.Unlock()
	if offset = min(offset, l.end); offset <= l.start { // the log may have been truncated since the caller checked
		return 0
	}
	if asReleased := min(offset, l.released); l.cursor >= 0 && asReleased > max(l.start, l.cursor) {
		invariant.Freed.Violated("%s: records below offset %d are being freed as drained, but the upstream has only acknowledged those below %d", l.Partition(), asReleased, l.cursor)
	}
	from := max(l.start, l.releasedEnd())
	if !mayDropUndrained(c) {
		// The caller saw these records released. Since then a new drainer may have started from an older cursor.
		from = max(from, l.maxReleased)
	}
	if from < offset {
		dropped = offset - from - l.store.lostBetween(l.ref, from, offset)
	}
	if dropped > 0 {
		l.dropped += dropped
		l.droppedAt = l.store.clock.age()
	}
	l.start = offset
	l.released = max(l.released, offset)
	l.deletedAge = max(l.deletedAge, age)
	for len(l.extents) > 1 && l.extents[1].base <= offset {
		l.extents = l.extents[1:]
	}
	l.epochs.advance(offset)
	l.storeStart()
	l.freeEmptyPacks()
	return dropped
}

// leaveSegment is called when a segment is freed because its records, up to next, are in packs. nextID is the
// live segment that follows it.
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
		l.extents[i].segment = nextID // the extent spans several segments; see thinExtents
		l.extents[i].base = next
		return
	}
	l.extents = slices.Delete(l.extents, i, i+1)
}

// storeStart saves the log's start offset and its counts of dropped and truncated records with an upcoming
// commit. They are stored as a single value so that a power failure cannot separate them.
func (l *Log) storeStart() {
	l.store.state.Put(startKey(l.Partition()), logStart{l.start, l.resets, l.dropped, l.truncated, l.droppedAt,
		l.truncations, l.packs.reliedOn, l.packs.cuts, l.deletedAge}.encode())
}

// logStart is the stored start offset of a log, along with its counters. The offset is stale if the log has
// been reset since.
type logStart struct {
	offset                        int64
	resets                        uint64
	dropped, truncated, droppedAt int64

	// See packSet.
	truncations uint64
	reliedOn    int64
	cuts        []cut

	// Encoded as a single varint after the cuts, if known.
	deletedAge int64
}

func (s logStart) encode() (b []byte) {
	for _, v := range []uint64{uint64(s.offset), s.resets, uint64(s.dropped), uint64(s.truncated), uint64(s.droppedAt), s.truncations, uint64(s.reliedOn)} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	b = appendCuts(b, s.cuts)
	if s.deletedAge > 0 {
		b = binary.AppendUvarint(b, uint64(s.deletedAge))
	}
	return b
}

// parseLogStart decodes a logStart. Empty input yields the zero value.
func parseLogStart(b []byte) logStart {
	var v [7]uint64
	for i := range v {
		if len(b) >= 8 {
			v[i] = binary.BigEndian.Uint64(b)
			b = b[8:]
		}
	}
	cuts, rest := parseCuts(b)
	deletedAge, _ := binary.Uvarint(rest)
	return logStart{int64(v[0]), v[1], int64(v[2]), int64(v[3]), int64(v[4]), v[5], int64(v[6]), cuts, int64(deletedAge)}
}

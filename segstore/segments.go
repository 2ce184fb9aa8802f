package segstore

import (
	"cmp"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/metadata"
)

// segmentTable lists the live segments of all lanes. No other lock is acquired while mu is held. Open uses the fields
// without it.
type segmentTable struct {
	mu       sync.RWMutex
	byID     map[uint64]*segmentInfo // sealed and active
	byLane   [][]uint64              // segment IDs, oldest first
	begun    map[uint64]uint32       // segment ID → slot, until the first commit is on disk
	newestID uint64                  // highest segment ID
}

func newSegmentTable() *segmentTable {
	return &segmentTable{
		byID:   map[uint64]*segmentInfo{},
		byLane: make([][]uint64, len(metadata.Lanes)),
		begun:  map[uint64]uint32{},
	}
}

// segmentInfo describes a live segment. It is only a few dozen bytes, so that a large backlog needs little
// memory.
type segmentInfo struct {
	id       uint64
	slot     uint32
	lane     uint8
	size     int64 // file size
	firstSeq uint64

	// These describe the last commit. Until sealed is set, only the lane may read them.
	lastSeq uint64
	age     int64 // store age, in ms
	sealed  atomic.Bool

	neededBy atomic.Pointer[neededRecords] // see isNeeded; nil if unknown

	// Guarded by Store.reclaimMu; see markPacked.
	packedLogs  []uint32      // logs whose records in this segment have been repacked
	packedAt    time.Duration // Clock.Mono time when the last of them was added
	isRedundant bool          // each of its records has expired or has a copy in a pack

	hasNewlyExpired bool        // reviewExpired is due; guarded by Store.reclaimMu
	isWasteful      atomic.Bool // see reviewExpired

	repack repackState // used only by the repacker
}

func (t *segmentTable) count() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return len(t.byID)
}

// add adds a live segment.
func (t *segmentTable) add(seg *segmentInfo) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.begun, seg.id)
	t.byID[seg.id] = seg
	t.byLane[seg.lane] = append(t.byLane[seg.lane], seg.id)
}

func (t *segmentTable) remove(seg *segmentInfo) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byID, seg.id)
	ids := t.byLane[seg.lane]
	i, _ := slices.BinarySearch(ids, seg.id)
	t.byLane[seg.lane] = append(ids[:i:i], ids[i+1:]...)
}

func (t *segmentTable) get(id uint64) *segmentInfo {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.byID[id]
}

// from returns the lane's oldest live segment whose ID is at least id, or nil if there is none.
func (t *segmentTable) from(lane uint8, id uint64) *segmentInfo {
	t.mu.RLock()
	defer t.mu.RUnlock()
	ids := t.byLane[lane]
	i, _ := slices.BinarySearch(ids, id)
	if i == len(ids) {
		return nil
	}
	return t.byID[ids[i]]
}

// sealed iterates over the lane's sealed segments, oldest first. The caller may free segments along the way.
func (t *segmentTable) sealed(lane uint8) iter.Seq[*segmentInfo] {
	return func(yield func(*segmentInfo) bool) {
		seg := t.from(lane, 0)
		for seg != nil && seg.sealed.Load() && yield(seg) {
			seg = t.from(lane, seg.id+1)
		}
	}
}

// before returns the live segment before seg in its lane, or nil if seg is the oldest.
func (t *segmentTable) before(seg *segmentInfo) *segmentInfo {
	t.mu.RLock()
	defer t.mu.RUnlock()
	ids := t.byLane[seg.lane]
	i, _ := slices.BinarySearch(ids, seg.id)
	if i == 0 {
		return nil
	}
	return t.byID[ids[i-1]]
}

// live returns the segments of all lanes for use in a snapshot, and the newest segment ID. It includes
// segments that have only been started, since their first commit may reach the disk before the snapshot does.
func (t *segmentTable) live() (out []snapSegment, last uint64) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	out = make([]snapSegment, 0, len(t.byID)+len(t.begun))
	for id, seg := range t.byID {
		out = append(out, snapSegment{ID: id, Slot: seg.slot})
	}
	for id, slot := range t.begun {
		out = append(out, snapSegment{ID: id, Slot: slot, Begun: true})
	}
	slices.SortFunc(out, func(a, b snapSegment) int { return cmp.Compare(a.ID, b.ID) })
	return out, t.newestID
}

// lastID returns the newest segment's ID.
func (t *segmentTable) lastID() uint64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.newestID
}

// begin allocates the ID for a new segment in slot.
func (t *segmentTable) begin(slot uint32) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.newestID++
	t.begun[t.newestID] = slot
	return t.newestID
}

// abandon forgets a segment whose first commit failed.
func (t *segmentTable) abandon(id uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.begun, id)
}

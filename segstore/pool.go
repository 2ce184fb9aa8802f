package segstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"
	"slices"
	"sort"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"cistern/segstore/vfs"
)

// This file manages the files that hold segments, and keeps all files within the store's limit. What to free is decided
// in retention.go and space.go.
//
// # Slots
//
// A slot is a fixed-size file that holds one segment at a time. It is filled with zeros once, or merely allocated while
// commits are large. After that it is only ever overwritten, so a commit costs a single flush on any file system. The ID
// of the segment is in the file's header, so reusing a slot requires neither a rename nor a directory sync.
//
//	create ─▶ spare ─take─▶ live segment ─free─▶ pending ─makeSpare─▶ spare
//
// Run creates slots in advance (refill), so that a commit rarely waits for one. A slot is deleted only if it is surplus,
// if the limit or the segment size has changed, or if repacking needs its space (withdraw).
//
// # Marks
//
// A freed file must stay untouched until a list of the live segments that was made after the free is on disk. To track
// that, frees are numbered. A lane gets the latest number (mark) before it makes the list, and passes it to makeSpare
// after the sync. Everything freed up to that number may then be overwritten or removed.
//
// # Limits
//
//	maxBytes    the configured limit on the size of all files
//	limit()     maxBytes, plus what the local reserve currently needs beyond it (Store.extendLimit)
//	ceiling     above maxBytes only if Open found the files larger; repacking may use that space while they shrink
//	packLimit   the part of maxBytes that packs may use; the rest is for the journal (journalSlots)
//
// Other files may fill the file system before any of these is reached. The pool learns that when it fails to create a
// slot (fsFull), and then makes no new attempt for records until noSpaceRetry has passed or a pack was removed.

// pool owns the files of the segment directory, and accounts for their space. createMu comes before removeMu, and that
// before mu, which is never held during I/O.
type pool struct {
	fs       vfs.FS
	dir      string
	size     int64 // size of a new segment
	maxBytes int64
	sleep    func(time.Duration)

	createMu sync.Mutex   // serializes file creation
	waiters  atomic.Int32 // number of take calls waiting for createMu; refill does not pause while there are any

	largeCommits atomic.Bool // the most recently sealed segment had large commits; see largeCommitBytes
	isBusy       atomic.Bool // the journal should grow to journalSlots; see Store.trackRotation
	hasSurplus   atomic.Bool // see Store.findSurplus
	mayGrow      atomic.Bool // a segment has been sealed since refill last created a slot for wear leveling

	removeMu sync.Mutex // held while removing freed packs

	mu         sync.Mutex
	spare      []uint32          // taken from the front and added at the back, which spreads the wear
	idsAtOpen  map[uint32]uint64 // the segment that Open found in each spare slot; see eraseTornSegment
	pending    []pendingFree     // sorted by seq, as is freedPacks
	freedPacks []freedPack
	freed      uint64 // number of calls to free and freePack
	durable    uint64 // highest mark passed to makeSpare
	total      int64  // total size of all files, in bytes
	ceiling    int64  // maxBytes or, if the limit was lowered, the lowest total since Open, whichever is greater
	extraBytes int64  // how far the files may exceed maxBytes; see Store.extendLimit
	slots      int    // number of segment files
	packs      int    // number of packed files
	packBytes  int64  // included in total
	freedBytes int64  // size of freedPacks; included in packBytes
	nextSlot   uint32
	fsFullAt   time.Time // when the file system was last full
	fsFull     bool      // the file system was full at the last attempt to create a slot
}

// pendingFree is a slot whose segment has expired. The slot must not be overwritten until the expiry is
// durable, or a power failure could bring the segment back half overwritten.
type pendingFree struct {
	slot uint32
	seq  uint64 // pool.freed after the call (later snapshots omit the segment); 0 after putFailed
}

// freedPack is a packed file that is no longer needed. It must not be removed until its log's new start
// offset is durable, or its records would count as lost after a power failure.
type freedPack struct {
	name    fileName
	size    int64
	seq     uint64 // as in pendingFree
	removed func() // called once the removal is durable
}

const (
	slotSuffix    = ".seg"
	tmpSuffix     = ".tmp"
	zeroChunk     = 256 << 10
	noSpaceRetry  = 10 * time.Second // backoff after the file system ran out of space
	zeroPaceSleep = 20 * time.Millisecond
)

// fileName is the name of a file in the segment directory.
type fileName struct {
	number uint32
	suffix string
}

func (n fileName) String() string { return fmt.Sprintf("%08d%s", n.number, n.suffix) }

func slotFile(slot uint32) fileName { return fileName{slot, slotSuffix} }
func slotName(slot uint32) string   { return slotFile(slot).String() }

// parseName returns the number in a file name with the given suffix.
func parseName(name, suffix string) (uint32, bool) {
	base, ok := strings.CutSuffix(name, suffix)
	if !ok || len(base) < 8 {
		return 0, false
	}
	n, err := strconv.ParseUint(base, 10, 32)
	return uint32(n), err == nil
}

func (p *pool) path(slot uint32) string     { return p.pathOf(slotFile(slot)) }
func (p *pool) pathOf(name fileName) string { return filepath.Join(p.dir, name.String()) }

// ---- Taking and freeing slots ----

// take returns a slot for a new segment, using a spare slot if possible and creating a file otherwise. It
// leaves keep slots free, or returns ErrFull. If keep is 0, a new file may exceed the limit.
func (p *pool) take(keep int) (uint32, error) {
	if slot, ok := p.pop(keep); ok {
		return slot, nil
	}
	p.waiters.Add(1)
	p.createMu.Lock()
	p.waiters.Add(-1)
	defer p.createMu.Unlock()
	for { // the slots to keep must exist as files too, so this may create several
		if slot, ok := p.pop(keep); ok { // refill may have created one while this call waited
			return slot, nil
		}
		slot, err := p.create(context.Background(), 0, keep == 0)
		if errors.Is(err, ErrFull) {
			p.makeSpare(0) // let the next call try the failed slots; see putFailed
		}
		if err != nil {
			return 0, err
		}
		p.put(slot)
	}
}

// pop returns a spare slot, provided that keep others remain, counting pending ones.
func (p *pool) pop(keep int) (uint32, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.spare) == 0 || len(p.spare)+len(p.pending)+p.slotsOfFreedPacks() <= keep {
		return 0, false
	}
	slot := p.spare[0]
	p.spare = p.spare[1:]
	return slot, true
}

// put adds an unused slot to the spares.
func (p *pool) put(slot uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spare = append(p.spare, slot)
}

// putFailed takes back a slot whose first commit failed. The slot becomes spare after the next successful
// commit, or when there is no space for another file. This avoids a bad sector for the time being, without
// letting a temporarily failing disk use up the whole store.
func (p *pool) putFailed(slot uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pending = slices.Insert(p.pending, 0, pendingFree{slot: slot})
}

// free takes back the slot of a segment whose file has the given size. The file stays untouched until the expiry of
// the segment is durable.
func (p *pool) free(slot uint32, size int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.freed++
	if size == p.size {
		p.pending = append(p.pending, pendingFree{slot, p.freed})
		return
	}
	// The segment size has changed, so the file can't be reused. Until it is removed, it counts as a freed pack.
	p.slots--
	p.packs++
	p.packBytes += size
	p.freedBytes += size
	p.freedPacks = append(p.freedPacks, freedPack{slotFile(slot), size, p.freed, func() {}})
}

// mark returns a value to pass to makeSpare, and whether doing so would make any slots spare. Call makeSpare
// once a snapshot taken after the call to mark is on disk.
func (p *pool) mark() (mark uint64, useful bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.freed, p.freed > p.durable
}

// makeSpare makes freed slots spare once a snapshot without their segments is on disk.
func (p *pool) makeSpare(mark uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.durable = max(p.durable, mark)
	for len(p.pending) > 0 && p.pending[0].seq <= mark {
		p.spare = append(p.spare, p.pending[0].slot)
		p.pending = p.pending[1:]
	}
}

// durableMark returns the highest mark that makeSpare was called with.
func (p *pool) durableMark() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.durable
}

// needsLiveList reports whether freed space is needed but cannot be used until a list of the live segments is on
// disk. It is needed if no slot is spare, the files exceed maxBytes, or a file is due for removal.
func (p *pool) needsLiveList() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	hasPack := len(p.freedPacks) > 0 && p.freedPacks[len(p.freedPacks)-1].seq > p.durable
	slotsDue := len(p.spare) == 0 || p.total > p.limit() || p.hasSurplus.Load()
	return hasPack || (slotsDue && p.freed > p.durable)
}

// canTradeSlot reports whether starting a new segment would not reduce the number of spare slots, because its
// snapshot would make a freed slot spare, or let packs of that size be removed.
func (p *pool) canTradeSlot() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.spare) > 0 && (len(p.pending) > 0 || p.freedBytes >= p.size)
}

// idAtOpen returns the ID of the segment that Open found in a slot that has not been checked since. For any other
// slot it returns 0.
func (p *pool) idAtOpen(slot uint32) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.idsAtOpen[slot]
}

// forgetID is called once a slot has been checked.
func (p *pool) forgetID(slot uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.idsAtOpen, slot)
}

// ---- Counting space ----

// limit returns the maximum total size of the files. p.mu must be held.
func (p *pool) limit() int64 { return p.maxBytes + p.extraBytes }

// setLimit raises the limit to least or lowers it to most, but never sets it below least or maxBytes. It
// reports whether the limit was raised.
func (p *pool) setLimit(least, most int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	before := p.extraBytes
	current := max(p.limit(), p.ceiling) // the previous process may have had a higher limit
	p.extraBytes = max(0, max(least, min(current, most))-p.maxBytes)
	return p.extraBytes > before
}

// extraSlots returns the number of slots by which the limit exceeds maxBytes, rounded up.
func (p *pool) extraSlots() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return int((p.extraBytes + p.size - 1) / p.size)
}

// exceedsMaxBytes reports whether the files exceed maxBytes.
func (p *pool) exceedsMaxBytes() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.total > p.maxBytes
}

// exceedsLimit is like exceedsMaxBytes, but allows for extraBytes.
func (p *pool) exceedsLimit() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.total > p.limit()
}

// isExhausted reports whether, as far as is known, no slot is spare and no new file can be created.
func (p *pool) isExhausted() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.spare) == 0 && (p.total+p.size > p.limit() || !p.fsFullAt.IsZero())
}

// freeSlots returns the number of slots that are free, will become free, or can be created within the limit. Slots
// created beyond the limit for state entries are subtracted.
func (p *pool) freeSlots() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := len(p.spare) + len(p.pending)
	// Rounded down also if it is negative: any excess over the limit costs a whole slot.
	more := int(math.Floor(float64(p.limit()-p.total+p.freedBytes) / float64(p.size)))
	if time.Since(p.fsFullAt) < noSpaceRetry { // the file system has only the space that the freed packs will give back
		more = min(more, int(p.freedBytes/p.size))
	}
	return n + more
}

// freeSlotsOnDisk is like freeSlots, but excludes slots for which the file system has no space.
func (p *pool) freeSlotsOnDisk() int {
	free, err := p.fs.Free(p.dir)
	if err != nil {
		return p.freeSlots()
	}
	p.mu.Lock()
	slots := int64(len(p.spare)+len(p.pending)) + (free+p.freedBytes)/p.size
	p.mu.Unlock()
	return int(min(int64(p.freeSlots()), slots))
}

// usableSlots returns the size of the store in slots, based on maxBytes or on the file system's capacity if
// that is smaller.
func (p *pool) usableSlots() int {
	free, err := p.fs.Free(p.dir)
	p.mu.Lock()
	defer p.mu.Unlock()
	bytes := p.maxBytes
	switch {
	case p.fsFull:
		bytes = min(bytes, p.total)
	case err == nil && free < bytes:
		bytes = min(bytes, p.total+free)
	}
	return int(bytes / p.size)
}

// slotsOfFreedPacks returns how many more slots can be created once the freed packs are removed. p.mu must be
// held.
func (p *pool) slotsOfFreedPacks() int {
	free := max(0, p.limit()-p.total)
	return int((free+p.freedBytes)/p.size - free/p.size)
}

// usage returns the size of all files, the size of the spare and pending slots, and the number of spare ones.
func (p *pool) usage() (total, unusedBytes int64, spare int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.total, int64(len(p.spare)+len(p.pending)) * p.size, len(p.spare)
}

// slotFiles returns the number of segment files and the next slot number.
func (p *pool) slotFiles() (slots int, next uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.slots, p.nextSlot
}

// The journal keeps 1/journalDivisor of the store, clamped to these numbers of slots.
const (
	journalDivisor  = 16
	minJournalSlots = 4
	maxJournalSlots = 32
)

// journalSlots returns the number of slots that packs must leave to the journal. The journal rotates through
// all of them, even though repacking would let it manage with fewer, because cheap SD cards have poor wear
// leveling.
func (p *pool) journalSlots() int {
	all := p.maxBytes / p.size
	return int(min(max(all/journalDivisor, minJournalSlots), maxJournalSlots, all-1))
}

// canReserveForRepacking reports whether the store is large enough to reserve a slot's worth of space for
// repacking.
func (p *pool) canReserveForRepacking() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.fsFull {
		return p.slots >= minJournalSlots
	}
	return p.maxBytes/p.size >= 2*minJournalSlots
}

// ---- Creating and deleting slots ----

// refill creates slots until want of them are spare. It works slowly, because zeroing at full speed stalls
// cheap SD cards.
func (p *pool) refill(ctx context.Context, want int) {
	p.createMu.Lock()
	defer p.createMu.Unlock()
	for ctx.Err() == nil {
		if _, _, spare := p.usage(); spare >= want && !p.needsMoreSlots() {
			return
		}
		if p.exceedsMaxBytes() || p.isFSStillFull() {
			return
		}
		slot, err := p.create(ctx, zeroPaceSleep, false)
		if err != nil {
			return // take will retry and return the error
		}
		p.put(slot)
	}
}

// needsMoreSlots reports whether repacking is keeping the journal below journalSlots. It returns true at most
// once per sealed segment, so that zeroing is spread out just as it is without repacking.
func (p *pool) needsMoreSlots() bool {
	slots, _ := p.slotFiles()
	return slots < p.journalSlots() && p.isBusy.Load() && p.mayGrow.Swap(false)
}

// isFSStillFull reports whether the file system was full and still has less than a slot's worth of free space.
// Trying to create a slot would temporarily take that space away from the packs.
func (p *pool) isFSStillFull() bool {
	free, _ := p.fs.Free(p.dir) // 0 on error
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.fsFull || free == 0 || free >= p.size {
		return false
	}
	p.fsFullAt = time.Now()
	return true
}

// create creates a file that reads as zeros, and syncs the file and its directory entry. It returns ErrFull if
// the limit or the file system leaves no space. createMu must be held.
func (p *pool) create(ctx context.Context, pause time.Duration, ignoreLimit bool) (uint32, error) {
	p.removeFreedPacks() // freeSlots has counted on their space
	p.mu.Lock()
	full := !ignoreLimit && (p.total+p.size > p.limit() || time.Since(p.fsFullAt) < noSpaceRetry)
	slot := p.nextSlot
	if !full {
		p.total += p.size // before the file is written, so that the repacker can't claim the same space
	}
	p.mu.Unlock()
	if full {
		return 0, ErrFull
	}
	err := p.write(ctx, slot, pause)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.fsFull = noSpace(err)
	if err == nil {
		p.slots++
		p.nextSlot++ // only now, because lostFiles takes a skipped number for a lost file
		return slot, nil
	}
	p.total -= p.size
	if p.fsFull {
		p.fsFullAt = time.Now()
		return 0, fmt.Errorf("%w (%v)", ErrFull, err)
	}
	return 0, fmt.Errorf("create segment %s: %w", slotName(slot), err)
}

// noSpace reports whether err means that the file system or the user's quota is full.
func noSpace(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// largeCommitBytes is the average commit size at which new files are allocated instead of zero-filled.
// Allocated files also read as zeros. The first write to their blocks costs a second flush and 12 KiB, which
// for commits this large is cheaper than writing the zeros.
const largeCommitBytes = 64 << 10

// write creates a slot's file under a temporary name, so that a power failure can't leave a short file, which Open
// would take for a damaged segment.
func (p *pool) write(ctx context.Context, slot uint32, pause time.Duration) (err error) {
	tmp := p.path(slot) + tmpSuffix
	f, err := createTemp(p.fs, tmp)
	if err != nil {
		return err
	}
	defer func() {
		err = cmp.Or(err, f.Close())
		if err == nil {
			err = p.fs.Rename(tmp, p.path(slot))
		}
		if err == nil {
			tmp = p.path(slot) // the file to remove if the sync fails
			err = p.fs.SyncDir(p.dir)
		}
		if err != nil {
			_ = p.fs.Remove(tmp)
		}
	}()
	if a, ok := f.(vfs.Allocator); ok && p.largeCommits.Load() && a.Allocate(p.size) == nil {
		return f.Sync()
	}
	zeros := make([]byte, min(zeroChunk, p.size))
	for pos := int64(0); pos < p.size; pos += int64(len(zeros)) {
		if err := ctx.Err(); err != nil {
			return err
		}
		if _, err := f.WriteAt(zeros[:min(int64(len(zeros)), p.size-pos)], pos); err != nil {
			return err
		}
		if pause > 0 && p.waiters.Load() == 0 {
			// Syncing chunk by chunk keeps each stall short, and the pause gives commits time on the disk.
			if err := f.Sync(); err != nil {
				return err
			}
			p.sleep(pause)
		}
	}
	return f.Sync()
}

// withdraw takes a spare slot for deletion if there are more than keep of them. The caller must follow up
// with deleteWithdrawn or restore.
func (p *pool) withdraw(keep int) (slot uint32, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := len(p.spare) - 1
	if n < keep {
		return 0, false
	}
	slot = p.spare[n]
	p.spare = p.spare[:n]
	p.slots--
	return slot, true
}

// deleteWithdrawn deletes the file of a withdrawn slot, and reports whether that worked.
func (p *pool) deleteWithdrawn(slot uint32) bool {
	if p.fs.Remove(p.path(slot)) != nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.idsAtOpen, slot)
	p.total -= p.size
	p.ceiling = max(p.maxBytes, min(p.ceiling, p.total)) // a store above its limit must not grow back
	return true
}

// restore undoes withdraw.
func (p *pool) restore(slot uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spare = append(p.spare, slot)
	p.slots++
}

// ---- Packed files ----

// packLimit returns the maximum total size of packs.
func (p *pool) packLimit() int64 { return p.maxBytes - int64(p.journalSlots())*p.size }

// packSpace returns how many bytes are available for new packs; see repacker.allocate. beyondLimit is the same
// amount when packLimit is ignored.
func (p *pool) packSpace() (space, beyondLimit int64) {
	p.mu.Lock()
	ofSlots := int64(max(0, len(p.spare)-minSpareSlots)) * p.size // the repacker may delete these
	isTight := p.fsFull
	belowLimit := p.packLimit() - p.packBytes + p.freedBytes
	overdraft := p.size - max(0, p.total-max(p.ceiling, p.limit())) // what is left of the one segment that it may overdraw
	beyondLimit = max(p.limit()-p.total+ofSlots, overdraft)
	p.mu.Unlock()
	if isTight {
		free, _ := p.fs.Free(p.dir) // 0 on error
		beyondLimit = min(beyondLimit, free+ofSlots)
	}
	return min(belowLimit, beyondLimit), beyondLimit
}

// packUsage returns the number and total size of the packed files.
func (p *pool) packUsage() (files int, bytes int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.packs, p.packBytes
}

// allocate claims n bytes for a pack that is being written, unless that would take the files over the limit.
// With a nonzero overdraft, they may exceed the ceiling by that much.
func (p *pool) allocate(n, overdraft int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.total+n > p.limit() && (overdraft == 0 || p.total+n > max(p.ceiling, p.limit())+overdraft) {
		return false
	}
	p.total += n
	p.packBytes += n
	return true
}

// countPacks adjusts the number and total size of the packed files.
func (p *pool) countPacks(files int, bytes int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.packs += files
	p.packBytes += bytes
	p.total += bytes
}

// freePack is like free, but for a packed file; see freedPack.
func (p *pool) freePack(name fileName, size int64, removed func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.freed++
	p.freedPacks = append(p.freedPacks, freedPack{name, size, p.freed, removed})
	p.freedBytes += size
}

// removeFreedPacks removes the freed packs that are now safe to remove, and reports whether there were any. A
// file that cannot be removed remains, and counts toward the total, until the next Open.
func (p *pool) removeFreedPacks() bool {
	p.removeMu.Lock()
	defer p.removeMu.Unlock()
	p.mu.Lock()
	n := sort.Search(len(p.freedPacks), func(i int) bool { return p.freedPacks[i].seq > p.durable })
	due := p.freedPacks[:n:n]
	p.freedPacks = p.freedPacks[n:]
	p.mu.Unlock()
	var removed []func()
	for _, f := range due {
		err := p.fs.Remove(p.pathOf(f.name))
		p.mu.Lock()
		p.freedBytes -= f.size
		if err == nil || errors.Is(err, fs.ErrNotExist) {
			p.packs--
			p.packBytes -= f.size
			p.total -= f.size
			removed = append(removed, f.removed)
			if !p.fsFullAt.IsZero() {
				p.fsFullAt = time.Now().Add(-noSpaceRetry) // the next slot may fit now
			}
		}
		p.mu.Unlock()
	}
	// A log may forget the cuts that hide a file's records only once a power failure can't bring the file back.
	if len(removed) > 0 && p.fs.SyncDir(p.dir) == nil {
		for _, done := range removed {
			done()
		}
	}
	return len(removed) > 0
}

package segstore

import (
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

// pool manages the segment files. A new file is filled with zeros, or only allocated while commits are large.
// From then on it is only overwritten, so that a commit costs one flush on every file system. A file is
// deleted only if the configured segment size has changed, or if repacking has made it redundant or needs its space.
// The pool also accounts for the space of packed files, and removes them.
//
// A file's number is its slot. Its header has the ID of the segment in it, so that
// recycling needs no rename, and no sync of the folder.
type pool struct {
	fs       vfs.FS
	dir      string
	size     int64 // of a new segment
	maxBytes int64
	sleep    func(time.Duration)

	makeMu  sync.Mutex   // one file is made at a time
	waiting atomic.Int32 // calls of take that wait for makeMu: refill then makes no pauses

	largeCommits atomic.Bool // the segment that was sealed last had them, see largeCommitBytes
	hasRepacked  atomic.Bool // the segment that was freed last was repacked, so its slot is used again soon
	mayGrow      atomic.Bool // a segment was sealed since refill last made a slot for wear leveling

	removeMu sync.Mutex // held while freed packs are removed

	mu         sync.Mutex
	spare      []uint32
	footers    map[uint32]uint64 // spare slots that Open knows only by a footer, with its segment ID: see eraseTornSegment
	pending    []pendingFree
	freedPacks []freedPack
	freed      uint64 // number of calls of free and freePack
	durable    uint64 // the highest mark of makeSpare
	total      int64  // bytes of all files
	ceiling    int64  // maxBytes, or the lowest total since Open if that is more: the limit was lowered
	extraBytes int64  // by which the files may exceed maxBytes: see Store.extendLimit
	slots      int    // segment files
	packs      int    // packed files
	packBytes  int64  // a part of total
	freedBytes int64  // of freedPacks: a part of packBytes
	nextSlot   uint32
	noSpace    time.Time // when the file system was last full
	isTight    bool      // it was full when a slot was last to be made
}

// pendingFree is a slot whose segment has expired. The slot may be overwritten only when the
// expiry is durable. Otherwise the segment would be live again after a power cut, and
// half overwritten.
type pendingFree struct {
	slot uint32
	seq  uint64 // pool.freed after the call; later snapshots don't list the segment. 0 after putFailed.
}

// freedPack is a packed file that is not needed any more. It may be removed only when the new start of its log is
// durable. Otherwise its records would count as lost after a power cut.
type freedPack struct {
	name    fileName
	size    int64
	seq     uint64 // as in pendingFree
	removed func() // called when the removal is durable
}

const (
	slotSuffix    = ".seg"
	tmpSuffix     = ".tmp"
	zeroChunk     = 256 << 10
	noSpaceRetry  = 10 * time.Second // pause after the file system had no room
	zeroPaceSleep = 20 * time.Millisecond
)

// largeCommitBytes is the average size of commits from which new files are only allocated. They read as zeros too. The first
// write to their blocks costs a second flush and 12 KiB, which is less than zeros for a commit of this size.
const largeCommitBytes = 64 << 10

// fileName is the name of a file in the directory of the segments.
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

// limit returns the most bytes that the files may take. The mutex is held.
func (p *pool) limit() int64 { return p.maxBytes + p.extraBytes }

// setLimit raises the limit to least, or lowers it to most, but never below least or maxBytes. It reports whether it has raised it.
func (p *pool) setLimit(least, most int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	before, current := p.extraBytes, max(p.limit(), p.ceiling) // the last process may have had a higher limit
	p.extraBytes = max(0, max(least, min(current, most))-p.maxBytes)
	return p.extraBytes > before
}

// extraSlots returns the number of slots by which the limit exceeds maxBytes, rounded up.
func (p *pool) extraSlots() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return int((p.extraBytes + p.size - 1) / p.size)
}

// take returns a slot for a new segment: a spare one, or else a new file. It leaves
// keep slots free. If keep is 0, the new file may exceed maxBytes.
func (p *pool) take(keep int) (uint32, error) {
	if slot, ok := p.pop(keep); ok {
		return slot, nil
	}
	p.waiting.Add(1)
	p.makeMu.Lock()
	p.waiting.Add(-1)
	defer p.makeMu.Unlock()
	for {
		if slot, ok := p.pop(keep); ok {
			return slot, nil
		}
		slot, err := p.make(context.Background(), 0, keep == 0)
		if errors.Is(err, ErrFull) {
			p.makeSpare(0) // the next call tries the failed slots: see putFailed
		}
		if err != nil {
			return 0, err
		}
		p.put(slot)
	}
}

// pop returns a spare slot, if keep others are left, pending ones included.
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

// free adds a slot that may be used when the expiry of its segment is durable.
func (p *pool) free(slot uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.freed++
	p.pending = append(p.pending, pendingFree{slot, p.freed})
}

// mark returns the argument for makeSpare, and whether makeSpare will find slots to make spare.
// Call makeSpare when a snapshot that was taken after mark is on flash.
func (p *pool) mark() (mark uint64, useful bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.freed, p.freed > p.durable
}

// durableMark returns the highest mark that makeSpare was called with.
func (p *pool) durableMark() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.durable
}

// isWaiting reports whether freed space is needed, and waits for a list of the live segments to be on flash: no slot is
// spare, the files exceed maxBytes, or a pack is to be removed.
func (p *pool) isWaiting() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	hasPack := len(p.freedPacks) > 0 && p.freedPacks[len(p.freedPacks)-1].seq > p.durable
	isShort := len(p.spare) == 0 || p.total > p.limit()
	return hasPack || isShort && p.freed > p.durable
}

// canTradeSlot reports whether a new segment would cost no spare slot, since its snapshot makes a freed one spare.
func (p *pool) canTradeSlot() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.spare) > 0 && len(p.pending) > 0
}

// isExhausted reports whether no slot is spare and no file can be made, as far as is known.
func (p *pool) isExhausted() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.spare) == 0 && (p.total+p.size > p.limit() || !p.noSpace.IsZero())
}

// makeSpare makes slots spare when a snapshot without their segments is on flash.
func (p *pool) makeSpare(mark uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.durable = max(p.durable, mark)
	for len(p.pending) > 0 && p.pending[0].seq <= mark {
		p.spare = append(p.spare, p.pending[0].slot)
		p.pending = p.pending[1:]
	}
}

// room returns how many slots are free, will be free, or can be made below the limit. Slots
// made for facts beyond that are subtracted.
func (p *pool) room() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	n, more := len(p.spare)+len(p.pending), int(math.Floor(float64(p.limit()-p.total+p.freedBytes)/float64(p.size)))
	if time.Since(p.noSpace) < noSpaceRetry {
		more = min(more, int(p.freedBytes/p.size))
	}
	return n + more
}

// roomOnDisk is like room, but leaves out the slots for which the file system has no space.
func (p *pool) roomOnDisk() int {
	free, err := p.fs.Free(p.dir)
	if err != nil {
		return p.room()
	}
	p.mu.Lock()
	slots := int64(len(p.spare)+len(p.pending)) + (free+p.freedBytes)/p.size
	p.mu.Unlock()
	return int(min(int64(p.room()), slots))
}

// usableSlots returns the size of the store in slots: maxBytes, or less if the file system is the limit.
func (p *pool) usableSlots() int {
	free, err := p.fs.Free(p.dir)
	p.mu.Lock()
	defer p.mu.Unlock()
	bytes := p.maxBytes
	switch {
	case p.isTight:
		bytes = min(bytes, p.total)
	case err == nil && free < bytes:
		bytes = min(bytes, p.total+free)
	}
	return int(bytes / p.size)
}

// slotsOfFreedPacks returns how many more slots can be made when the freed packs are removed. The mutex is held.
func (p *pool) slotsOfFreedPacks() int {
	free := max(0, p.limit()-p.total)
	return int((free+p.freedBytes)/p.size - free/p.size)
}

// put adds an unused slot to the spare ones.
func (p *pool) put(slot uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spare = append(p.spare, slot)
}

// putFailed returns a slot whose first commit has failed. It becomes spare after the next successful commit, or when there is no
// space for another file. So a bad sector is avoided for now, and a disk that fails for a while doesn't use up the store.
func (p *pool) putFailed(slot uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pending = slices.Insert(p.pending, 0, pendingFree{slot: slot})
}

// footerID returns the segment ID in the footer of a slot whose header was not checked since Open. For other slots it returns 0.
func (p *pool) footerID(slot uint32) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.footers[slot]
}

// forgetFooter is called when the header of a slot was checked.
func (p *pool) forgetFooter(slot uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.footers, slot)
}

// discard removes a slot's file for good.
func (p *pool) discard(slot uint32, size int64) {
	if err := p.fs.Remove(p.path(slot)); err != nil {
		return // the file stays, and its size counts, until the next start
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.total, p.slots = p.total-size, p.slots-1
}

func (p *pool) usage() (total, spareBytes int64, spare int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.total, int64(len(p.spare)+len(p.pending)) * p.size, len(p.spare)
}

// refill makes slots until want are spare, slowly: zeroing at full speed stalls cheap cards.
func (p *pool) refill(ctx context.Context, want int) {
	p.makeMu.Lock()
	defer p.makeMu.Unlock()
	for ctx.Err() == nil {
		if _, _, spare := p.usage(); spare >= want && !p.needsMoreSlots() {
			return
		}
		if p.isOverdrawn() || p.isStillTight() {
			return
		}
		slot, err := p.make(ctx, zeroPaceSleep, false)
		if err != nil {
			return // take tries again, and returns the error
		}
		p.put(slot)
	}
}

// isStillTight reports whether the file system was full, and has only a part of a slot free now. An attempt to make a slot would
// take that space from the packs for a while.
func (p *pool) isStillTight() bool {
	free, _ := p.fs.Free(p.dir) // 0 after an error
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isTight || free == 0 || free >= p.size {
		return false
	}
	p.noSpace = time.Now()
	return true
}

// make creates a file that reads as zeros, and syncs it and its name. If must is set, it may
// exceed maxBytes. Callers hold makeMu.
func (p *pool) make(ctx context.Context, pause time.Duration, must bool) (uint32, error) {
	p.removeFreedPacks()
	p.mu.Lock()
	full := !must && (p.total+p.size > p.limit() || time.Since(p.noSpace) < noSpaceRetry)
	slot := p.nextSlot
	if !full {
		p.nextSlot++
		p.total += p.size
	}
	p.mu.Unlock()
	if full {
		return 0, ErrFull
	}
	err := p.write(ctx, slot, pause)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isTight = noSpace(err); err == nil {
		p.slots++
		return slot, nil
	}
	p.total -= p.size
	if noSpace(err) {
		p.noSpace = time.Now()
		return 0, fmt.Errorf("%w (%v)", ErrFull, err)
	}
	return 0, fmt.Errorf("make segment %s: %w", slotName(slot), err)
}

// noSpace reports whether err means that the file system or the user's quota is full.
func noSpace(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

func (p *pool) write(ctx context.Context, slot uint32, pause time.Duration) (err error) {
	tmp := p.path(slot) + tmpSuffix
	f, err := p.fs.Create(tmp)
	if err != nil {
		return err
	}
	defer func() {
		if cerr := f.Close(); err == nil {
			err = cerr
		}
		if err == nil {
			err = p.fs.Rename(tmp, p.path(slot))
		}
		if err == nil {
			tmp, err = p.path(slot), p.fs.SyncDir(p.dir)
		}
		if err != nil {
			p.fs.Remove(tmp)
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
		if pause > 0 && p.waiting.Load() == 0 {
			// Syncing piece by piece keeps each stall short. The pause leaves
			// the card time for commits.
			if err := f.Sync(); err != nil {
				return err
			}
			p.sleep(pause)
		}
	}
	return f.Sync()
}

// The journal keeps 1/journalShare of the store, within these numbers of slots.
const (
	journalShare    = 16
	minJournalSlots = 4
	maxJournalSlots = 32
)

// journalSlots returns the number of slots that packs leave to the journal. It uses them in turn, although repacking
// would get along with fewer: cheap SD cards level wear poorly.
func (p *pool) journalSlots() int {
	all := p.maxBytes / p.size
	return int(min(max(all/journalShare, minJournalSlots), maxJournalSlots, all-1))
}

// needsMoreSlots reports whether repacking keeps the journal below journalSlots. It returns true at most once for each
// sealed segment, so that zeroing is spread out as it is without repacking.
func (p *pool) needsMoreSlots() bool {
	slots, _ := p.slotFiles()
	return slots < p.journalSlots() && p.hasRepacked.Load() && p.mayGrow.Swap(false)
}

// slotFiles returns the number of segment files, and the number that the next one gets.
func (p *pool) slotFiles() (slots int, next uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.slots, p.nextSlot
}

// canReserveForRepacking reports whether the store is large enough to keep a slot whose space repacking may take.
func (p *pool) canReserveForRepacking() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isTight {
		return p.slots >= minJournalSlots
	}
	return p.maxBytes/p.size >= 2*minJournalSlots
}

// isOverdrawn reports whether the files exceed maxBytes.
func (p *pool) isOverdrawn() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.total > p.maxBytes
}

// exceedsLimit is like isOverdrawn, but allows for extraBytes.
func (p *pool) exceedsLimit() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.total > p.limit()
}

// withdraw takes a spare slot that is to be deleted, if more than keep are spare. Call deleteWithdrawn or restore next.
func (p *pool) withdraw(keep int) (slot uint32, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := len(p.spare) - 1
	if n < keep {
		return 0, false
	}
	slot, p.spare = p.spare[n], p.spare[:n]
	p.slots--
	return slot, true
}

func (p *pool) deleteWithdrawn(slot uint32) bool {
	if p.fs.Remove(p.path(slot)) != nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.footers, slot)
	p.total -= p.size
	p.ceiling = max(p.maxBytes, min(p.ceiling, p.total))
	return true
}

func (p *pool) restore(slot uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spare = append(p.spare, slot)
	p.slots++
}

// packLimit returns the most bytes that packs may take.
func (p *pool) packLimit() int64 { return p.maxBytes - int64(p.journalSlots())*p.size }

// packRoom returns how many bytes new packs can get: see Store.allocate. beyondLimit ignores packLimit.
func (p *pool) packRoom() (room, beyondLimit int64) {
	p.mu.Lock()
	ofSlots, isTight := int64(max(0, len(p.spare)-1))*p.size, p.isTight
	belowLimit := p.packLimit() - p.packBytes + p.freedBytes
	beyondLimit = max(p.limit()-p.total+ofSlots, min(max(p.ceiling, p.limit())-p.total, 0)+p.size)
	p.mu.Unlock()
	if isTight {
		free, _ := p.fs.Free(p.dir) // 0 after an error
		beyondLimit = min(beyondLimit, free+ofSlots)
	}
	return min(belowLimit, beyondLimit), beyondLimit
}

// packUsage returns the number of packed files, and their bytes.
func (p *pool) packUsage() (files int, bytes int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.packs, p.packBytes
}

// allocate takes n bytes for a pack that is being written, unless all files would then exceed the limit. With an overdraft
// they may exceed the ceiling by that much.
func (p *pool) allocate(n, overdraft int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.total+n > p.limit() && (overdraft == 0 || p.total+n > max(p.ceiling, p.limit())+overdraft) {
		return false
	}
	p.total, p.packBytes = p.total+n, p.packBytes+n
	return true
}

// countPacks changes the number and the bytes of packed files.
func (p *pool) countPacks(files int, bytes int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.packs, p.packBytes, p.total = p.packs+files, p.packBytes+bytes, p.total+bytes
}

// freePack is like free, for a packed file: see freedPack.
func (p *pool) freePack(name fileName, size int64, removed func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.freed++
	p.freedPacks, p.freedBytes = append(p.freedPacks, freedPack{name, size, p.freed, removed}), p.freedBytes+size
}

// removeFreedPacks removes the freed packs that may be removed by now, and reports whether there were some. A file that
// can't be removed stays, and its size counts, until the next start.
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
		if p.freedBytes -= f.size; err == nil || errors.Is(err, fs.ErrNotExist) {
			p.packs, p.packBytes, p.total = p.packs-1, p.packBytes-f.size, p.total-f.size
			removed = append(removed, f.removed)
			if !p.noSpace.IsZero() {
				p.noSpace = time.Now().Add(-noSpaceRetry) // the next slot may fit
			}
		}
		p.mu.Unlock()
	}
	if len(removed) > 0 && p.fs.SyncDir(p.dir) == nil {
		for _, done := range removed {
			done()
		}
	}
	return len(removed) > 0
}

package segstore

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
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
// deleted only if the configured segment size has changed.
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

	mu       sync.Mutex
	spare    []uint32
	footers  map[uint32]uint64 // spare slots that Open knows only by a footer, with its segment ID: see eraseTornSegment
	pending  []pendingFree
	freed    uint64 // number of calls of free
	total    int64  // bytes of all files
	nextSlot uint32
	noSpace  time.Time // when the file system was last full
}

// pendingFree is a slot whose segment has expired. The slot may be overwritten only when the
// expiry is durable. Otherwise the segment would be live again after a power cut, and
// half overwritten.
type pendingFree struct {
	slot uint32
	seq  uint64 // pool.freed after the call; later snapshots don't list the segment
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

func slotName(slot uint32) string { return fmt.Sprintf("%08d%s", slot, slotSuffix) }

// parseName returns the number in a file name with the given suffix.
func parseName(name, suffix string) (uint32, bool) {
	base, ok := strings.CutSuffix(name, suffix)
	if !ok || len(base) != 8 {
		return 0, false
	}
	n, err := strconv.ParseUint(base, 10, 32)
	return uint32(n), err == nil
}

func (p *pool) path(slot uint32) string { return filepath.Join(p.dir, slotName(slot)) }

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
	if len(p.spare) == 0 || len(p.spare)+len(p.pending) <= keep {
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
	return p.freed, len(p.pending) > 0
}

// isWaiting reports whether no slot is spare, but some will be when a list of the live segments is on
// flash.
func (p *pool) isWaiting() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.spare) == 0 && len(p.pending) > 0
}

// isExhausted reports whether no slot is spare and no file can be made, as far as is known.
func (p *pool) isExhausted() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.spare) == 0 && (p.total+p.size > p.maxBytes || !p.noSpace.IsZero())
}

// makeSpare makes slots spare when a snapshot without their segments is on flash.
func (p *pool) makeSpare(mark uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.pending) > 0 && p.pending[0].seq <= mark {
		p.spare = append(p.spare, p.pending[0].slot)
		p.pending = p.pending[1:]
	}
}

// room returns how many slots are free, will be free, or can be made below maxBytes. Slots
// made for facts beyond that are subtracted.
func (p *pool) room() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	n, more := len(p.spare)+len(p.pending), int((p.maxBytes-p.total)/p.size)
	if time.Since(p.noSpace) < noSpaceRetry {
		more = min(more, 0)
	}
	return n + more
}

// put adds an unused slot to the spare ones.
func (p *pool) put(slot uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spare = append(p.spare, slot)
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
	p.total -= size
}

func (p *pool) usage() (total, spareBytes int64, spare int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.total, int64(len(p.spare)+len(p.pending)) * p.size, len(p.spare)
}

// refill makes spare slots, slowly: zeroing at full speed stalls cheap cards.
func (p *pool) refill(ctx context.Context) {
	p.makeMu.Lock()
	defer p.makeMu.Unlock()
	for ctx.Err() == nil {
		if _, _, spare := p.usage(); spare >= SpareSegments {
			return
		}
		slot, err := p.make(ctx, zeroPaceSleep, false)
		if err != nil {
			return // take tries again, and returns the error
		}
		p.put(slot)
	}
}

// make creates a file that reads as zeros, and syncs it and its name. If must is set, it may
// exceed maxBytes. Callers hold makeMu.
func (p *pool) make(ctx context.Context, pause time.Duration, must bool) (uint32, error) {
	p.mu.Lock()
	full := !must && (p.total+p.size > p.maxBytes || time.Since(p.noSpace) < noSpaceRetry)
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
	if err == nil {
		return slot, nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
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
			err = p.fs.SyncDir(p.dir)
		} else {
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

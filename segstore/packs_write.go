package segstore

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"cistern/gossip/base/sched"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/packed"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// maxBlockBytes is the usual size of a block before compression. With 16 KiB blocks, sensor readings take a
// tenth more space. Larger blocks save very little and make a damaged page or a seek more expensive.
const maxBlockBytes = 64 << 10

// blockBytes returns the size of a block before compression. It is less than maxBlockBytes only for the tiny
// segments used in tests.
func blockBytes(segmentBytes int64) int { return int(min(maxBlockBytes, segmentBytes/8)) }

// agedRange is a range of a log's records and the store age, in ms, at which they were committed.
type agedRange struct {
	offsets
	age int64
}

// packWriter writes records of one log to new packs. The repacker's lock must be held while it is in use.
type packWriter struct {
	repacker      *repacker
	ctx           context.Context
	log           *Log
	isPatch       bool
	isUrgent      bool // a lane or a reader is waiting for the result
	mergesPatches bool // the new packs replace the patches they cover; see repacker.overlaps
	yielder       sched.Yielder
}

// writePatch stores a patch in one or more packs. The repacker's lock must be held.
func (r *repacker) writePatch(p *patch) error {
	w := packWriter{repacker: r, ctx: context.Background(), log: p.log, isPatch: true, isUrgent: true}
	return w.write(p.offsets, p.source())
}

// source returns one or more batches starting at offset, and their age. The batches are valid until the next
// call.
type source func(offset int64) (batches []byte, age int64, err error)

// logSource returns a source that reads the given ranges from the log. The ranges must be sorted by first
// offset and have no gaps.
func (w *packWriter) logSource(ranges []agedRange) source {
	var buf []byte
	return func(offset int64) (_ []byte, age int64, err error) {
		span := ranges[slices.IndexFunc(ranges, func(r agedRange) bool { return r.next > offset })]
		if err := w.throttle(len(buf) + segment.PageSize); err != nil {
			return nil, 0, err
		}
		buf, err = w.log.readTo(func() bounds {
			b := w.log.synced()
			b.paced = !w.isAwaited()
			return b
		}, offset, buf[:0], blockBytes(w.repacker.pool.size))
		switch size := sizeBelow(buf, span.next, math.MaxInt); {
		case err != nil:
			return nil, 0, &sourceError{offset, err}
		case size == 0:
			return nil, 0, errLogChanged
		default:
			return buf[:size], span.age, nil
		}
	}
}

// sourceError means that records cannot be repacked because they are unreadable.
type sourceError struct {
	offset int64
	error
}

func (e *sourceError) Unwrap() error { return e.error }

var errLogChanged = errors.New("the log was truncated concurrently")

func (w *packWriter) isAwaited() bool { return w.isUrgent || w.repacker.waiters.Load() > 0 }

// throttle is called between steps with the number of bytes processed in the last one. After each block's worth
// of work it pauses to leave the CPU and the disk to commits, unless they are waiting for this writer. It
// returns an error if the writer must stop.
func (w *packWriter) throttle(work int) error {
	r := w.repacker
	if r.work += work; r.work >= maxBlockBytes {
		r.work = 0
		if !w.isAwaited() {
			r.clock.Sleep(repackPause)
		}
	}
	w.yielder.Yield()
	if r.journal.isClosing() {
		return ErrClosed
	}
	return w.ctx.Err()
}

// write writes a range of records to as many packs as needed. Each pack is durable, verified and readable
// before the next is started, so the earlier ones survive an error.
func (w *packWriter) write(span offsets, read source) error {
	r := w.repacker
	for span.first < span.next {
		p, err := w.writePack(span, read)
		if noSpace(err) && !r.deleteDidNotHelp && r.journal.deleteUnusedFiles() {
			p, err = w.writePack(span, read)
			r.deleteDidNotHelp = noSpace(err)
		}
		if err != nil {
			return err
		}
		r.deleteDidNotHelp = false
		span.first = p.Next
	}
	return nil
}

// writePack writes the first records of a range to one pack and adds it to the log.
func (w *packWriter) writePack(span offsets, read source) (*pack, error) {
	l := w.log
	r := w.repacker
	p := &pack{name: fileName{r.nextNumber, packSuffix}}
	r.nextNumber++
	p.Identity = packed.Identity{Store: r.storeID, Partition: l.ref, Lane: l.lane.index, IsPatch: w.isPatch, CreatedAge: r.clock.age()}
	l.mu.Lock()
	p.Generation = l.truncations
	l.packs.writing = true
	l.mu.Unlock()

	out := &packFile{writer: w}
	named, err := w.writeFile(p, out, span, read)
	r.lastFileBytes = out.allocated

	l.mu.Lock()
	defer l.mu.Unlock()
	l.packs.writing = false
	switch {
	case err == nil:
		r.pool.countPacks(1, 0)
		r.progress.Add(1)
		l.packs.add(p)
		l.retireCovered(p, w.isPatch || w.mergesPatches)
		l.freeEmptyPacks() // the log may have been truncated in the meantime
	case named: // Open could find the file, so keep the cuts that hide its records until it is removed
		r.pool.countPacks(1, 0)
		l.packs.retired = append(l.packs.retired, p)
		l.freePack(p)
	default:
		r.pool.countPacks(0, -out.allocated)
		if l.truncations != p.Generation {
			err = errLogChanged
		}
	}
	return p, err
}

// writeFile writes a pack under a temporary name, syncs it, reads it back from the disk, and renames it into
// place.
func (w *packWriter) writeFile(p *pack, out *packFile, span offsets, read source) (named bool, err error) {
	r := w.repacker
	path := r.pool.pathOf(p.name)
	if out.File, err = r.pool.fs.Create(path + tmpSuffix); err != nil {
		return false, err
	}
	err = w.fill(p, out, span, read)
	if err == nil {
		err = out.Sync()
	}
	if err == nil {
		err = w.verify(p, out.File)
	}
	if err = errors.Join(err, out.Close()); err == nil {
		err = r.pool.fs.Rename(path+tmpSuffix, path)
	}
	if err != nil {
		_ = r.pool.fs.Remove(path + tmpSuffix) // if this fails, the next Open removes it
		return false, err
	}
	return true, r.pool.fs.SyncDir(r.pool.dir)
}

// fill writes records from the start of a range until the file is full, then completes the pack's header.
func (w *packWriter) fill(p *pack, out *packFile, span offsets, read source) (err error) {
	r := w.repacker
	limits := packed.Limits{FileBytes: r.pool.size, BlockBytes: blockBytes(r.pool.size), BlockAge: math.MaxInt64}
	if stream := w.log.Partition().Stream; metadata.IsTable(stream) && !metadata.IsKept(stream) {
		limits.BlockAge = 0 // superseded values are deleted by whole blocks
	}
	arrivals := w.log.newArrivalReader()
	file := packed.NewWriter(out, &r.packReader.codec, p.Identity, limits)
	for at := span.first; at < span.next && err == nil; {
		var raw []byte
		var age int64
		if raw, age, err = read(at); err != nil {
			return err
		}
		for h, one := range batch.All(raw) {
			if err = file.Add(one, age, arrivals.at(h.BaseOffset, age)); err != nil {
				break
			}
			at = h.NextOffset()
		}
	}
	if err == nil || errors.Is(err, packed.ErrFileFull) {
		p.Header, err = file.Finish()
	}
	return err
}

// verify reads a pack back from the disk and records whether it is intact.
func (w *packWriter) verify(p *pack, f vfs.File) error {
	if err := f.DropCache(); err != nil {
		return err
	}
	size, err := f.Size()
	if err != nil {
		return err
	}
	if h, err := packed.ReadHeader(f, size); err != nil || h != p.Header {
		p.damaged.Store(true)
		return fmt.Errorf("%s can't be read back: %w", p.name, errors.Join(err, packed.ErrDamaged))
	}
	damage, err := checkPack(&p.Header, f, &w.repacker.packReader.codec, func(_ packed.Block, raw []byte) error {
		return w.throttle(len(raw) / 4) // decompressing is about four times as fast as repacking
	})
	if len(damage) > 0 {
		p.damaged.Store(true)
		return fmt.Errorf("%s can't be read back: %w", p.name, damage[0].cause)
	}
	p.verified.Store(err == nil)
	return err
}

// verifyOld verifies a pack written before the store was opened, unless its state is already known. If
// verification fails, the pack remains unreliable.
func (w *packWriter) verifyOld(p *pack) {
	r := w.repacker
	if !p.verified.Load() && !p.damaged.Load() && r.packReader.withPack(p, false, func(f vfs.File) error { return w.verify(p, f) }) == nil {
		r.progress.Add(1)
	}
}

// retireCovered retires the older packs that p makes redundant, and reports whether there were any. l.mu must
// be held.
func (l *Log) retireCovered(p *pack, replacesPatches bool) bool {
	now := l.store.clock.Mono()
	redundant := map[*pack]bool{}
	for _, old := range l.packs.live {
		overlaps := old != p && old.First < p.next && p.First < old.next
		if !overlaps || (old.IsPatch && !replacesPatches) {
			continue
		}
		isNewer := func(q *pack) bool {
			mayReplace := old.IsPatch || !q.IsPatch // a patch replaces only patches
			return mayReplace && q.name.number > old.name.number && q.isReliable()
		}
		redundant[old] = l.packs.coveredTo(max(old.First, l.start), isNewer) >= old.next
	}
	retired := l.packs.retire(func(old *pack) bool { return redundant[old] })
	for _, old := range retired {
		old.keepUntil = now + settleTime
	}
	return len(retired) > 0
}

// packFile is a pack that is being written. It allocates space from the pool as it grows, and syncs in small
// chunks so that no commit has to wait long for the disk.
type packFile struct {
	vfs.File
	writer    *packWriter
	allocated int64
	unsynced  int
}

func (f *packFile) WriteAt(b []byte, pos int64) (int, error) {
	r := f.writer.repacker
	if more := segment.PageAlign(pos+int64(len(b))) - f.allocated; more > 0 {
		if err := r.allocate(more, f.writer.isPatch); err != nil {
			return 0, err
		}
		f.allocated += more
		r.stats.bytesWritten.Add(more)
		r.stats.repackWritten.Add(more)
	}
	if f.unsynced += len(b); f.unsynced > zeroChunk && !f.writer.isAwaited() {
		f.unsynced = len(b)
		if err := f.Sync(); err != nil {
			return 0, err
		}
	}
	return f.File.WriteAt(b, pos)
}

// maxPatchOverdraft is how far patches may exceed MaxBytes. Lost records must be repairable even on a full
// disk.
const maxPatchOverdraft = 64 << 20

// allocate claims n bytes of MaxBytes for a pack, deleting spare slots to make space. One slot is reserved
// for this purpose. A store whose limit was lowered lacks that slot, and instead grows by up to one segment
// until trimJournal runs.
func (r *repacker) allocate(n int64, isPatch bool) error {
	if isPatch { // a patch does not free a slot in return
		if !r.pool.allocate(n, maxPatchOverdraft) {
			return ErrPatchesFull
		}
		return nil
	}
	for !r.pool.allocate(n, 0) {
		if r.journal.deleteUnusedFiles() {
			continue
		}
		if !r.pool.allocate(n, r.pool.size) {
			return ErrFull
		}
		break
	}
	return nil
}

package segstore

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"
	"slices"
	"sync"

	"cistern/segstore/batch"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// Limits of patches. A card that lost more needs to be replaced.
const (
	patchBytesMax  = 64 << 20  // of a store
	patchesMax     = 8192      // files of a store; Open reads the header of each
	patchFileBytes = 256 << 10 // of one file, unless a single batch is larger; each read verifies the whole file
	inMemoryMax    = 4         // patches in memory, at most one for each log, if flash has no room
)

// patch has records of a log that flash lost, and that were fetched from another replica. It is a file
// beside the segments, since the journal's pages are never written again. It does not change.
type patch struct {
	number      uint32 // of the file
	log         *Log
	epoch       int32
	first, next int64
	bytes       int64  // of the file
	batches     []byte // in memory, if there is no file
}

// isCurrent reports whether these records are still part of the log. They may have expired, or been
// truncated.
func (p *patch) isCurrent() bool {
	b := p.log.synced()
	return !p.log.removed.Load() && b.start < p.next && p.next <= b.limit && p.log.ofEpoch(p.first, p.next, p.epoch)
}

// patchSet has the patches of a store.
type patchSet struct {
	making sync.Mutex // one Patch at a time
	number uint32     // of the next file; making guards it

	mu       sync.Mutex // taken before a log's
	files    []*patch   // oldest first
	inMemory []*patch   // likewise: flash has no room for them
	found    []uint32   // files, while the store is opened
}

// usage returns the number of patch files, and of the records and bytes in them.
func (s *patchSet) usage() (files int, records, bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.files {
		records, bytes = records+p.next-p.first, bytes+p.bytes
	}
	return len(s.files), records, bytes
}

// loadPatches loads the headers of the patch files. Files that can't be used are logged.
func (s *Store) loadPatches() {
	t := &s.patches
	slices.Sort(t.found)
	for _, number := range t.found {
		t.number = max(t.number, number+1)
		h, size, _, err := s.readPatch(number, false)
		log := s.refs[h.Ref]
		files, _, bytes := t.usage()
		switch {
		case errors.Is(err, segment.ErrChecksum):
			s.log.Error("flash has lost a patch", "file", patchName(number), "error", err)
			s.removePatch(number)
		case err != nil || h.Store != s.id || log == nil || files >= patchesMax || bytes >= patchBytesMax:
			s.log.Error("a patch is ignored: it can't be read, is of another store, or exceeds the limits", "file", patchName(number), "error", err)
		default:
			t.files = append(t.files, &patch{number: number, log: log, epoch: h.Epoch, first: h.First, next: h.Next, bytes: size})
		}
	}
	s.sweepPatches()
}

// readPatch reads the header of a patch file, or verifies the whole of it and returns the batches.
func (s *Store) readPatch(number uint32, whole bool) (h patchHeader, size int64, batches []byte, err error) {
	err = readSlot(s.fs, s.patchPath(number), func(f vfs.File, bytes int64) (err error) {
		if size = bytes; size > SegmentBytesMax {
			return fmt.Errorf("patch: the file has %d bytes, at most %d are expected", size, int64(SegmentBytesMax))
		}
		b := make([]byte, patchHeaderLen)
		if whole {
			b = make([]byte, size)
		}
		if _, err = f.ReadAt(b, 0); err != nil {
			return err
		}
		h, batches, err = parsePatch(b, size)
		return err
	})
	return h, size, batches, err
}

func (s *Store) patchPath(number uint32) string {
	return filepath.Join(s.cfg.segmentDir(), patchName(number))
}

func (s *Store) removePatch(number uint32) {
	if err := s.fs.Remove(s.patchPath(number)); err != nil {
		s.log.Warn("a patch is not removed; the next start tries again", "file", patchName(number), "error", err)
	}
}

// sweepPatches removes patches of records that have expired or were truncated.
func (s *Store) sweepPatches() { s.dropPatches(func(p *patch) bool { return !p.isCurrent() }) }

func (s *Store) dropPatches(gone func(*patch) bool) (dropped bool) {
	s.patches.mu.Lock()
	defer s.patches.mu.Unlock()
	s.patches.files = slices.DeleteFunc(s.patches.files, func(p *patch) bool {
		if !gone(p) {
			return false
		}
		dropped = true
		s.removePatch(p.number)
		return true
	})
	return dropped
}

// makeRoom removes patches of drained records, the oldest first, until there is room for others. If
// those records are read again, they have to be fetched again.
func (s *Store) makeRoom(lost []*patch) bool {
	files, bytes := len(lost), sizeOf(lost)
	return s.dropPatches(func(p *patch) bool {
		if files <= 0 && bytes <= 0 || p.next > p.log.Released() {
			return false
		}
		files, bytes = files-1, bytes-p.bytes
		return true
	})
}

func sizeOf(patches []*patch) (bytes int64) {
	for _, p := range patches {
		bytes += p.bytes
	}
	return bytes
}

// writePatches writes patches to files. They are durable on return. After an error none of the files is
// left.
func (s *Store) writePatches(lost []*patch) error {
	t := &s.patches
	if files, _, bytes := t.usage(); files+len(lost) > patchesMax || bytes+sizeOf(lost) > patchBytesMax {
		return ErrPatchesFull
	}
	var made []*patch
	var err error
	for _, p := range lost {
		file := *p
		file.number, file.batches = t.number, nil
		made = append(made, &file)
		t.number++
		h := patchHeader{Store: s.id, Ref: p.log.ref, Epoch: p.epoch, First: p.first, Next: p.next}
		if err = s.writeFile(s.patchPath(file.number), h.encode(p.batches)); err != nil {
			break
		}
	}
	if err == nil {
		err = s.fs.SyncDir(s.cfg.segmentDir())
	}
	if err != nil {
		for _, p := range made {
			_ = s.fs.Remove(s.patchPath(p.number)) // a file that stays is a valid patch
		}
		return err
	}
	s.dropPatches(func(old *patch) bool { // patches that these replace: they can't be read any more
		return slices.ContainsFunc(made, func(p *patch) bool { return p.log == old.log && p.first <= old.first && old.next <= p.next })
	})
	t.mu.Lock()
	defer t.mu.Unlock()
	t.files = append(t.files, made...)
	return nil
}

// patchesOf returns the current patches of a log, those in memory first, then the newest first.
func (s *patchSet) patchesOf(g *Log) (all []*patch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range slices.Backward(slices.Concat(s.files, s.inMemory)) {
		if p.log == g && p.isCurrent() {
			all = append(all, p)
		}
	}
	return all
}

// Patched returns the first range of offsets from `from` on that a patch file holds.
func (l *Log) Patched(from int64) (first, last int64, ok bool) {
	for _, p := range l.store.patches.patchesOf(l) {
		if p.batches == nil && p.next > from && (!ok || p.first < first) {
			first, last, ok = max(p.first, from), p.next-1, true
		}
	}
	return first, last, ok
}

// IsInMemory reports whether the record at offset is read from memory, since flash had no room for a patch.
func (l *Log) IsInMemory(offset int64) bool {
	return slices.ContainsFunc(l.store.patches.patchesOf(l), func(p *patch) bool {
		return p.batches != nil && p.first <= offset && offset < p.next
	})
}

// patched returns the batches of a patch, from the one that holds offset on. It returns nil if no patch
// holds offset, or if that patch is damaged. An error means that the patch can't be read now.
func (l *Log) patched(offset int64) (batches []byte, err error) {
	for _, p := range l.store.patches.patchesOf(l) {
		if offset < p.first || offset >= p.next {
			continue
		}
		if p.batches != nil {
			return p.batches[sizeBelow(p.batches, offset, math.MaxInt):], nil
		}
		_, _, batches, failure := l.store.readPatch(p.number, true)
		if failure == nil {
			return batches[sizeBelow(batches, offset, math.MaxInt):], nil
		}
		if !isFlashDamage(failure) && !errors.Is(failure, fs.ErrNotExist) {
			err = failure
		}
	}
	return nil, err
}

// sizeBelow returns the bytes of the first batches whose records are all below limit. Only a single batch
// may exceed sizeMax.
func sizeBelow(batches []byte, limit int64, sizeMax int) (size int) {
	for {
		h, _, _, err := batch.Cut(batches[size:])
		if err != nil || h.NextOffset() > limit || size > 0 && size+h.Size() > sizeMax {
			return size
		}
		size += h.Size()
	}
}

// readPatched reads records that the journal has lost from a patch. Without a patch for offset it returns
// c, shortened by the patches on both sides.
func (l *Log) readPatched(offset, limit int64, c *CorruptError, buf []byte, sizeMax int) ([]byte, error) {
	rest, err := l.patched(offset)
	if err != nil {
		return buf, err
	}
	if rest != nil {
		return append(buf, rest[:sizeBelow(rest, limit, sizeMax)]...), nil
	}
	for _, p := range l.store.patches.patchesOf(l) {
		if p.next <= offset {
			c.FirstOffset = max(c.FirstOffset, p.next)
		} else if p.first > offset {
			c.LastOffset = min(c.LastOffset, p.first-1)
		}
	}
	return buf, c
}

package segstore

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"sort"

	"cistern/segstore/batch"
	"cistern/segstore/packed"
	"cistern/segstore/vfs"
)

// Size limits, in bytes, of the caches for pack indexes and decompressed blocks.
const (
	packIndexCacheBytes = 256 << 10
	blockCacheBytes     = 256 << 10
)

// blockKey identifies a block of a pack.
type blockKey struct {
	pack *pack
	pos  uint32
}

// readPacked appends batches starting at offset to buf, using the first pack that can read them. If none can,
// it returns buf and the least severe of their errors. The error is nil if no pack contains the offset.
func (l *Log) readPacked(offset int64, b bounds, buf []byte, maxSize int) (out []byte, ok bool, err error) {
	for _, p := range slices.Backward(l.packsIn(offsets{offset, offset + 1})) { // try a patch before the pack it repairs
		out, failure := l.readPack(p, offset, b, buf, maxSize)
		if failure == nil {
			return out, true, nil
		}
		err = joinLost(err, failure)
	}
	return buf, false, err
}

// joinLost combines the errors from reading the same offset in two different copies. Records count as lost
// only if both copies have lost them. first may be nil.
func joinLost(first, second error) error {
	a, firstLost := errors.AsType[*CorruptError](first)
	b, isSecondLost := errors.AsType[*CorruptError](second)
	switch {
	case first == nil || !isSecondLost:
		return second
	case !firstLost:
		return first
	}
	both := *a
	if isDeviceError(b) {
		both = *b // that copy may become readable again
	}
	both.FirstOffset = max(a.FirstOffset, b.FirstOffset)
	both.LastOffset = min(a.LastOffset, b.LastOffset)
	return &both
}

// readPack is like Read, but reads from a single pack.
func (l *Log) readPack(p packView, offset int64, b bounds, buf []byte, maxSize int) ([]byte, error) {
	start := len(buf)
	err := l.store.packReader.withPack(p.pack, b.paced, func(f vfs.File) error {
		index, searchErr := l.store.packReader.packIndex(p.pack, f)
		for at := offset; at < min(b.limit, p.offsets.next); {
			block, ok := blockAt(index, at, p.Next)
			if !ok {
				return l.packError(p, block, cmp.Or(searchErr, errNoBlock))
			}
			raw, err := l.store.packReader.readBlock(p.pack, f, block)
			if err != nil {
				return l.packError(p, block, err)
			}
			for h, one := range batch.All(raw) {
				switch {
				case h.NextOffset() <= at:
					continue
				case h.NextOffset() > p.offsets.next: // the log was truncated inside this batch while it was unreadable
					return l.packError(p, packed.Block{First: h.BaseOffset, Next: p.offsets.next, Pos: block.Pos}, errNoBlock)
				case h.NextOffset() > b.limit, len(buf) > start && len(buf)-start+len(one) > maxSize:
					return nil
				}
				buf = append(buf, one...)
				at = h.NextOffset()
			}
			if len(buf)-start >= maxSize {
				return nil
			}
		}
		return nil
	})
	if len(buf) > start {
		return buf, nil // the next read returns the error
	}
	if _, described := errors.AsType[*CorruptError](err); err != nil && !described {
		err = l.packError(p, packed.Block{First: p.First, Next: p.Next}, err)
	}
	return buf, err
}

var errNoBlock = errors.New("the file has no intact block with these offsets")

// blockAt returns the block that contains offset. If there is none, only the offsets in the result are set,
// and they describe the gap. next is the file's end offset.
func blockAt(index []packed.Block, offset, next int64) (b packed.Block, ok bool) {
	i := sort.Search(len(index), func(i int) bool { return index[i].Next > offset })
	if i < len(index) && index[i].First <= offset {
		return index[i], true
	}
	gap := packed.Block{First: offset, Next: next}
	if i > 0 {
		gap.First = index[i-1].Next
	}
	if i < len(index) {
		gap.Next = index[i].First
	}
	return gap, false
}

// packError returns a *CorruptError for an unreadable block, unless the failure is due to this process rather
// than the disk.
func (l *Log) packError(p packView, b packed.Block, cause error) error {
	if !isDiskDamage(cause) && !errors.Is(cause, fs.ErrNotExist) && !errors.Is(cause, errNoBlock) {
		return cause
	}
	p.damaged.Store(true)
	id := l.Partition()
	return &CorruptError{Stream: id.Stream, Partition: id.Partition, FirstOffset: max(b.First, p.offsets.first), LastOffset: min(b.Next, p.offsets.next) - 1,
		File: p.name.String(), Position: int64(b.Pos), Cause: cause}
}

// packReader reads the packs of all logs, and caches their indexes and blocks. It is safe for concurrent use.
type packReader struct {
	files   *fileCache
	pacer   *pacer
	codec   packed.Codec // also used to write packs
	indexes *lruCache[*pack, []packed.Block]
	blocks  *lruCache[blockKey, []byte] // decompressed
}

func newPackReader(files *fileCache, pacer *pacer) *packReader {
	return &packReader{
		files:   files,
		pacer:   pacer,
		indexes: newLRUCache[*pack, []packed.Block](packIndexCacheBytes),
		blocks:  newLRUCache[blockKey, []byte](blockCacheBytes),
	}
}

// withPack calls fn with the pack's open file. See ReadPaced for the meaning of pacing.
func (r *packReader) withPack(p *pack, paced bool, fn func(vfs.File) error) error {
	return r.files.with(p.name, func(f vfs.File) error {
		if paced {
			f = pacedFile{f, r.pacer}
		}
		return fn(f)
	})
}

// pacedFile is a file whose reads give priority to commits.
type pacedFile struct {
	vfs.File
	pacer *pacer
}

func (f pacedFile) ReadAt(b []byte, off int64) (int, error) {
	if err := f.pacer.readAt(f.File, b, off, true); err != nil {
		return f.File.ReadAt(b, off) // reread to get the number of bytes before the error
	}
	return len(b), nil
}

// packIndex returns the blocks of a pack, which the caller must not modify. If the index is damaged, it scans
// the file for blocks. An error means that some reads failed, so the result may be incomplete.
func (r *packReader) packIndex(p *pack, f vfs.File) ([]packed.Block, error) {
	if index, ok := r.indexes.get(p); ok {
		return index, nil
	}
	index, err := p.ReadIndex(f)
	if err != nil {
		if isDiskDamage(err) {
			p.damaged.Store(true)
		}
		if index, err = p.FindBlocks(f); err != nil {
			return index, err
		}
	}
	const entryBytes = 40
	r.indexes.put(p, index, 256+len(index)*entryBytes)
	return index, nil
}

// blocksOf is like packIndex, but opens the file itself.
func (r *packReader) blocksOf(p *pack) (index []packed.Block, err error) {
	err = r.withPack(p, false, func(f vfs.File) (err error) {
		index, err = r.packIndex(p, f)
		return err
	})
	return index, err
}

// readBlock returns the batches in a block. The caller must not modify them.
func (r *packReader) readBlock(p *pack, f vfs.File, b packed.Block) ([]byte, error) {
	key := blockKey{p, b.Pos}
	if raw, ok := r.blocks.get(key); ok {
		return raw, nil
	}
	raw, err := p.ReadBlock(f, &r.codec, b)
	if err == nil && len(raw) <= blockCacheBytes/2 { // a larger block is a single batch and is only read once
		r.blocks.put(key, raw, 256+len(raw))
	}
	return raw, err
}

// packDamage is a part of a packed file that can't be read.
type packDamage struct {
	offsets offsets // empty if only the index is damaged
	pos     int64   // position in the file; 0 if unknown
	cause   error
}

func (d packDamage) Error() string {
	if d.offsets.first == d.offsets.next {
		return fmt.Sprintf("%v; readers search for the blocks instead", d.cause)
	}
	return fmt.Sprintf("records %d to %d can't be read: %v", d.offsets.first, d.offsets.next-1, d.cause)
}

// checkPack reads an entire packed file, bypassing this process's caches. It calls intact with the batches of
// each readable block and returns the unreadable parts. It stops at the first error from intact.
func checkPack(h *packed.Header, f vfs.File, c *packed.Codec, intact func(packed.Block, []byte) error) (damage []packDamage, err error) {
	index, cause := h.ReadIndex(f)
	if cause != nil {
		damage = append(damage, packDamage{pos: int64(h.IndexPos), cause: cause})
		index, cause = h.FindBlocks(f)
	}
	for at := h.First; at < h.Next; {
		b, ok := blockAt(index, at, h.Next)
		raw := []byte(nil)
		failure := cmp.Or(cause, errNoBlock)
		if ok {
			raw, failure = h.ReadBlock(f, c, b)
		}
		if failure != nil {
			damage = append(damage, packDamage{offsets{at, b.Next}, int64(b.Pos), failure})
		} else if err := intact(b, raw); err != nil {
			return damage, err
		}
		at = b.Next
	}
	return damage, nil
}

// offsetForTimeInPacks is like OffsetForTime, but searches the log's packs. It returns limit if no record
// below limit can match.
func (l *Log) offsetForTimeInPacks(from, limit, time int64) int64 {
	for _, p := range l.packsIn(offsets{from, limit}) {
		at := max(from, p.offsets.first)
		next := min(limit, p.offsets.next)
		if at >= next || !l.store.mayHave(p.NewestAge, p.Times, time) {
			continue
		}
		index, _ := l.store.packReader.blocksOf(p.pack) // the search stops at a block that is missing, and the reader gets the error
		for at < next {
			b, ok := blockAt(index, at, p.Next)
			if !ok || l.store.mayHave(b.Age, b.Times, time) {
				limit = at
				break
			}
			at = b.Next
		}
	}
	return limit
}

// allOffsets is a range that includes every record.
var allOffsets = offsets{0, math.MaxInt64}

package segstore

import (
	"cmp"
	"encoding/binary"
	"slices"
	"sync/atomic"
	"time"

	"cistern/segstore/packed"
	"cistern/segstore/segment"
)

// pack is a packed file belonging to a log. Packs may overlap each other and the journal, since all copies of
// a batch are identical.
type pack struct {
	packed.Header
	name fileName

	// next is the offset up to which the file's records belong to the log. It is lower than Header.Next if
	// the log was truncated after the file was written. Guarded by Log.mu.
	next int64

	verified atomic.Bool // this process has read the whole file back from the disk
	damaged  atomic.Bool // a read failed; the file replaces no other copy, and is rewritten once all its records are readable

	keepUntil time.Duration // Clock.Mono time until which a replaced pack is kept (see settleTime); guarded by Log.mu
	retryAt   atomic.Int64  // Clock.Mono time; see mergeOverlaps
}

const packSuffix = ".pack"

// diskBytes returns the file's size on disk, rounded up to whole pages.
func (p *pack) diskBytes() int64 { return segment.PageAlign(p.Size()) }

// packSet holds the packed files of one log. It is guarded by Log.mu.
type packSet struct {
	live    []*pack // sorted by First
	end     int64   // all offsets in live packs are below this
	retired []*pack // no longer read, but still on disk
	writing bool    // a file is being written

	// changes counts modifications of live. Records move from the journal to packs and between packs, so a
	// failed read is retried if the counter changed while it ran.
	changes uint64

	// A packed file can outlive the segment that holds a truncation frame, so cuts that still hide records in
	// some file are saved in the log's start entry. They are sorted by both generation and offset.
	cuts []cut
	// The journal has freed the records below this offset because they are in packs. If Open cannot find such
	// records above the log's stored start offset, they are lost rather than expired.
	reliedOn int64

	missing        []offsets   // ranges that Open could not find or read; immutable afterward
	segmentsAtOpen []heldRange // ranges held by the journal; only used by Open
}

// offsets is the range of offsets from first to next-1.
type offsets struct{ first, next int64 }

// cut is a truncation or reset of a log. It hides the records at and after offset in the files of all older
// generations.
type cut struct {
	generation uint64 // value of Log.truncations after the cut
	offset     int64
}

func (c cut) hides(p *pack) bool { return p.Generation < c.generation && p.Next > c.offset }

// addCut records a cut. It may already be known, since Open finds cuts both in frames and in the start entry.
func (ps *packSet) addCut(c cut) {
	covers := func(a, b cut) bool { return a.generation >= b.generation && a.offset <= b.offset }
	if slices.ContainsFunc(ps.cuts, func(known cut) bool { return covers(known, c) }) {
		return
	}
	ps.cuts = append(slices.DeleteFunc(ps.cuts, func(known cut) bool { return covers(c, known) }), c)
	slices.SortFunc(ps.cuts, func(a, b cut) int { return cmp.Compare(a.generation, b.generation) })
}

func appendCuts(b []byte, cuts []cut) []byte {
	for _, c := range cuts {
		b = binary.AppendUvarint(binary.AppendUvarint(b, c.generation), uint64(c.offset))
	}
	return b
}

func parseCuts(b []byte) (cuts []cut, rest []byte) {
	for {
		generation, n := binary.Uvarint(b)
		offset, m := binary.Uvarint(b[max(n, 0):])
		if n <= 0 || m <= 0 {
			return cuts, b
		}
		cuts = append(cuts, cut{generation, int64(offset)})
		b = b[n+m:]
	}
}

// validEnd returns the offset up to which no cut hides the records of a pack.
func (ps *packSet) validEnd(p *pack) int64 {
	next := p.Next
	for _, c := range ps.cuts {
		if c.hides(p) {
			next = min(next, c.offset)
		}
	}
	return next
}

// add makes a pack available to readers, subject to any cuts made since writing it began.
func (ps *packSet) add(p *pack) {
	p.next = ps.validEnd(p)
	i, _ := slices.BinarySearchFunc(ps.live, p.First+1, func(q *pack, first int64) int { return cmp.Compare(q.First, first) })
	ps.live = slices.Insert(ps.live, i, p)
	ps.end = max(ps.end, p.next)
	ps.changes++
}

// retire withdraws the packs for which gone returns true from readers, and returns them.
func (ps *packSet) retire(gone func(*pack) bool) []*pack {
	before := len(ps.retired)
	ps.end = 0
	ps.live = slices.DeleteFunc(ps.live, func(p *pack) bool {
		if gone(p) {
			ps.retired = append(ps.retired, p)
			return true
		}
		ps.end = max(ps.end, p.next)
		return false
	})
	if len(ps.retired) > before {
		ps.changes++
	}
	return ps.retired[before:]
}

// coveredTo returns the end of the contiguous range starting at first that is covered by packs for which ok
// returns true.
func (ps *packSet) coveredTo(first int64, ok func(*pack) bool) int64 {
	if first >= ps.end {
		return first
	}
	for _, p := range ps.live {
		if p.First > first {
			break
		}
		if p.next > first && ok(p) {
			first = p.next
		}
	}
	return first
}

// isReliable reports whether other copies of a pack's records may be deleted.
func (p *pack) isReliable() bool { return p.verified.Load() && !p.damaged.Load() }

// isPacked reports whether all unexpired records in r are in reliable packs.
func (l *Log) isPacked(r offsets) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.packs.coveredTo(max(r.first, l.start), (*pack).isReliable) >= r.next
}

// packView is a live pack together with a point-in-time view of which of its offsets belong to the log.
type packView struct {
	*pack
	offsets offsets
}

// packsIn returns the live packs that overlap r, sorted by first offset.
func (l *Log) packsIn(r offsets) (found []packView) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if r.first >= l.packs.end {
		return nil
	}
	for _, p := range l.packs.live {
		if p.First >= r.next {
			break
		}
		if p.next > r.first {
			found = append(found, packView{p, offsets{max(p.First, l.start), p.next}})
		}
	}
	return found
}

// cutPacks removes the records at and after offset from the log's packs. l.mu must be held, and l.truncations
// must already have been incremented.
func (l *Log) cutPacks(offset int64) {
	l.packs.addCut(cut{l.truncations, offset})
	l.packs.reliedOn = min(l.packs.reliedOn, offset)
	for _, p := range l.packs.live {
		p.next = min(p.next, offset)
	}
	l.forgetCuts()
}

// forgetCuts removes the cuts that no longer hide records in any file, and reports whether there were any.
// l.mu must be held.
func (l *Log) forgetCuts() bool {
	ps := &l.packs
	if ps.writing || l.store.hasUnreadablePacks {
		return false
	}
	before := len(ps.cuts)
	ps.cuts = slices.DeleteFunc(ps.cuts, func(c cut) bool {
		return !slices.ContainsFunc(ps.live, c.hides) && !slices.ContainsFunc(ps.retired, c.hides)
	})
	return len(ps.cuts) < before
}

// freeEmptyPacks frees the packs whose records have all expired or been truncated. Call it after storeStart,
// because the files are removed once the new start offset is durable. l.mu must be held.
func (l *Log) freeEmptyPacks() {
	for _, p := range l.packs.retire(func(p *pack) bool { return p.next <= max(p.First, l.start) }) {
		l.freePack(p)
	}
}

// freePack hands a retired pack to the pool, which removes its file.
func (l *Log) freePack(p *pack) {
	l.store.files.forget(p.name)
	l.store.pool.freePack(p.name, p.diskBytes(), func() {
		l.store.files.forget(p.name) // a late reader may have reopened it
		l.mu.Lock()
		defer l.mu.Unlock()
		l.packs.retired = slices.DeleteFunc(l.packs.retired, func(q *pack) bool { return q == p })
		if l.forgetCuts() && !l.removed.Load() {
			l.storeStart()
		}
	})
}

// packedSize is the approximate size of a set of packed records.
type packedSize struct {
	records    int64
	raw        int64 // uncompressed bytes
	compressed int64 // bytes in the files
	disk       int64 // like compressed, but with files rounded up to whole pages
}

// packedFrom returns the size of the log's packed records at and after offset. Records with several copies
// are counted once. l.mu must be held.
func (l *Log) packedFrom(offset int64) (size packedSize) {
	for _, p := range l.packs.live {
		records := max(0, p.next-max(offset, p.First))
		prorate := func(bytes int64) int64 { return int64(float64(bytes) * float64(records) / float64(p.Next-p.First)) }
		size.records += records
		size.raw += prorate(p.RawBytes)
		size.compressed += prorate(p.Size())
		size.disk += prorate(p.diskBytes())
		offset = max(offset, p.next)
	}
	return size
}

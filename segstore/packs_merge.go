package segstore

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"
)

// Packs are merged in two ways, both by reading the log and writing a new pack. A pass takes in the small packs before
// its records, which bounds the number of files. And groups of damaged or overlapping packs are rewritten as one.

// largePackBytes returns the size from which on a pack is not merged any more. Merging costs writes, and each file costs a
// read at the start. So a store may have about a thousand files, or one for each half of a segment if that is more.
func (s *Store) largePackBytes() int64 {
	const files, least = 1024, 256 << 10
	return min(max(s.pool.maxBytes/files, least), s.cfg.SegmentBytes/2)
}

// smallPacksBefore returns the records of the packs that a new one should replace. The new one begins at first, and will
// have about size bytes of its own. room is the space that merging may take; it is reduced.
//
// A pack is merged if it has at most twice the bytes of all behind it. So the sizes of a log's small packs fall
// geometrically: there are only a few, and a record is copied only a few times before it rests in a large one.
func (l *Log) smallPacksBefore(first, size int64, room *int64) (ranges []agedRange) {
	fileBytes := l.store.cfg.SegmentBytes
	for _, p := range slices.Backward(l.packsIn(offsets{0, first})) {
		isSmall := p.Size() <= max(2*size, int64(l.store.blockBytes()/4)) && p.Size() < l.store.largePackBytes()
		fits := p.Size()+size <= fileBytes && p.Size() <= *room
		isAdjacent := p.offsets.next == first
		isOrdinary := !p.IsPatch && !p.damaged.Load() // the others are left to mergeOverlaps
		isWorthMerging := isSmall && fits
		if !isAdjacent || !isOrdinary || !isWorthMerging {
			break
		}
		ranges = append(l.agedRanges(p), ranges...)
		first, size, *room = p.offsets.first, size+p.Size(), *room-p.Size()
	}
	return ranges
}

// agedRanges returns the live records of a pack, block by block.
func (l *Log) agedRanges(p packView) (ranges []agedRange) {
	index, _ := l.store.blocksOf(p.pack) // reading the records fails too, unless they have another copy
	for at := p.offsets.first; at < p.offsets.next; {
		b, ok := blockAt(index, at, p.Next)
		if !ok || p.IsVersion1() {
			b.Age = l.ageOf(at)
		}
		ranges = append(ranges, agedRange{offsets{at, min(b.Next, p.offsets.next)}, b.Age})
		at = b.Next
	}
	return ranges
}

// overlaps returns the first group of a log's packs that should be rewritten as one: a damaged pack and its patches, patches that
// follow each other, or packs that a crash has left together with their replacement.
func (l *Log) overlaps() []packView {
	s, now := l.store, l.store.cfg.Clock.Mono()
	isDue := func(p packView) bool {
		// Until a checkpoint has the producers of its batches, a start must be able to tell that it is a patch: see Patched.
		isNewPatch := p.IsPatch && s.since(max(p.CreatedAge, s.ageBase)) < settleTime
		return !isNewPatch && now >= time.Duration(p.retryAt.Load())
	}
	packs := l.packsIn(allOffsets)
	for len(packs) > 0 {
		n, next, size := 1, packs[0].offsets.next, packs[0].Size()
		for ; n < len(packs); n++ {
			p := packs[n]
			arePatches := p.IsPatch && packs[n-1].IsPatch
			continuesPatch := arePatches && p.offsets.first == next && size < s.cfg.SegmentBytes/2
			if p.offsets.first >= next && !continuesPatch {
				break
			}
			next, size = max(next, p.offsets.next), size+p.Size()
		}
		isDamaged := packs[0].damaged.Load() && !packs[0].IsPatch
		if (n > 1 || isDamaged) && !slices.ContainsFunc(packs[:n], func(p packView) bool { return !isDue(p) }) {
			return packs[:n]
		}
		packs = packs[n:]
	}
	return nil
}

func (s *Store) hasOverlaps() bool {
	return slices.ContainsFunc(s.Logs(), func(g *Log) bool { return g.overlaps() != nil })
}

// mergeOverlaps rewrites one group of overlapping packs, and reports whether it found one. That repairs a damaged pack for good.
func (s *Store) mergeOverlaps(ctx context.Context) bool {
	s.repacker.lock <- struct{}{}
	defer s.repacker.release()
	for _, g := range s.Logs() {
		group := g.overlaps()
		if group == nil {
			continue
		}
		w := packWriter{ctx: ctx, log: g, mergesPatches: true}
		if w.retireCopies(group) {
			return true
		}
		var ranges []agedRange
		all, size := offsets{math.MaxInt64, 0}, int64(0)
		for _, p := range group {
			ranges, size = append(ranges, g.agedRanges(p)...), size+p.Size()
			all = offsets{min(all.first, p.offsets.first), max(all.next, p.offsets.next)}
			p.retryAt.Store(int64(s.cfg.Clock.Mono() + repackDelay))
		}
		slices.SortFunc(ranges, func(a, b agedRange) int { return cmp.Compare(a.first, b.first) })
		if room, _ := s.pool.packRoom(); size > room || !s.isReadable(ctx, []segmentPart{{log: g, offsets: all}}, false) {
			return ctx.Err() == nil
		}
		err := w.write(all, w.logSource(ranges))
		if _, isUnreadable := errors.AsType[*sourceError](err); !isUnreadable && !errors.Is(err, errLogChanged) {
			s.noteRepackResult(ctx, err)
		}
		return err == nil
	}
	return false
}

// retireCopies retires the packs of a group that newer ones cover, and reports whether there were some. That writes nothing.
func (w *packWriter) retireCopies(group []packView) (retired bool) {
	for _, p := range group {
		w.verifyOld(p.pack)
	}
	w.log.mu.Lock()
	defer w.log.mu.Unlock()
	for _, p := range group {
		retired = w.log.retireCovered(p.pack, true) || retired
	}
	return retired
}

package segstore

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"
)

// Packs are merged in two ways, both of which read the log and write a new pack. A repacking pass absorbs the
// small packs that precede its records, which bounds the number of files. In addition, each group of damaged
// or overlapping packs is rewritten as a single pack.

// largePackBytes returns the size at which a pack is no longer merged. Merging costs writes, while every file
// costs a read at startup. As a compromise, a store may have about a thousand files, or one per half segment
// if that is more.
func (r *repacker) largePackBytes() int64 {
	const files, least = 1024, 256 << 10
	return min(max(r.pool.maxBytes/files, least), r.pool.size/2)
}

// smallPacksBefore returns the record ranges of the packs that a new pack should absorb. The new pack starts
// at first and will have about size bytes of its own. *space is the space available for merging, and is
// reduced by the amount used.
//
// A pack is merged if it is at most twice as large as everything after it. The sizes of a log's small packs
// therefore decrease geometrically, so there are only a few of them, and a record is copied only a few times
// before it ends up in a large pack.
func (r *repacker) smallPacksBefore(l *Log, first, size int64, space *int64) (ranges []agedRange) {
	fileBytes := r.pool.size
	for _, p := range slices.Backward(l.packsIn(offsets{0, first})) {
		small := p.Size() <= max(2*size, int64(blockBytes(r.pool.size)/4)) && p.Size() < r.largePackBytes()
		fits := p.Size()+size <= fileBytes && p.Size() <= *space
		isAdjacent := p.offsets.next == first
		isOrdinary := !p.IsPatch && !p.damaged.Load() // the others are left to mergeOverlaps
		isWorthMerging := small && fits
		if !isAdjacent || !isOrdinary || !isWorthMerging {
			break
		}
		ranges = append(l.agedRanges(p), ranges...)
		first = p.offsets.first
		size += p.Size()
		*space -= p.Size()
	}
	return ranges
}

// agedRanges returns the live records of a pack, block by block.
func (l *Log) agedRanges(p packView) (ranges []agedRange) {
	index, _ := l.store.packReader.blocksOf(p.pack) // on error, reading the records fails too, unless there is another copy
	for at := p.offsets.first; at < p.offsets.next; {
		b, ok := blockAt(index, at, p.Next)
		if !ok {
			b.Age = l.ageOf(at)
		}
		ranges = append(ranges, agedRange{offsets{at, min(b.Next, p.offsets.next)}, b.Age})
		at = b.Next
	}
	return ranges
}

// overlaps returns the log's first group of packs that should be rewritten as one: a damaged pack and its
// patches, consecutive patches, or packs that a crash left next to their replacement.
func (r *repacker) overlaps(l *Log) []packView {
	now := r.clock.Mono()
	due := func(p packView) bool {
		// Until a checkpoint covers the producers of its batches, a patch must remain recognizable after a
		// restart; see Patched.
		newPatch := p.IsPatch && r.clock.since(max(p.CreatedAge, r.clock.ageBase)) < settleTime
		return !newPatch && now >= time.Duration(p.retryAt.Load())
	}
	packs := l.packsIn(allOffsets)
	for len(packs) > 0 {
		n := 1
		next := packs[0].offsets.next
		size := packs[0].Size()
		for ; n < len(packs); n++ {
			p := packs[n]
			arePatches := p.IsPatch && packs[n-1].IsPatch
			continuesPatch := arePatches && p.offsets.first == next && size < r.pool.size/2
			if p.offsets.first >= next && !continuesPatch {
				break
			}
			next = max(next, p.offsets.next)
			size += p.Size()
		}
		damaged := packs[0].damaged.Load() && !packs[0].IsPatch
		if (n > 1 || damaged) && !slices.ContainsFunc(packs[:n], func(p packView) bool { return !due(p) }) {
			return packs[:n]
		}
		packs = packs[n:]
	}
	return nil
}

func (r *repacker) hasOverlaps() bool {
	return slices.ContainsFunc(r.journal.Logs(), func(l *Log) bool { return r.overlaps(l) != nil })
}

// mergeOverlaps rewrites one group of overlapping packs and reports whether it found one. This permanently
// repairs a damaged pack.
func (r *repacker) mergeOverlaps(ctx context.Context) bool {
	r.lock <- struct{}{}
	defer r.release()
	for _, l := range r.journal.Logs() {
		group := r.overlaps(l)
		if group == nil {
			continue
		}
		w := packWriter{repacker: r, ctx: ctx, log: l, mergesPatches: true}
		if w.retireCopies(group) {
			return true
		}
		var ranges []agedRange
		all := offsets{math.MaxInt64, 0}
		size := int64(0)
		for _, p := range group {
			ranges = append(ranges, l.agedRanges(p)...)
			size += p.Size()
			all = offsets{min(all.first, p.offsets.first), max(all.next, p.offsets.next)}
			p.retryAt.Store(int64(r.clock.Mono() + repackDelay))
		}
		slices.SortFunc(ranges, func(a, b agedRange) int { return cmp.Compare(a.first, b.first) })
		if space, _ := r.pool.packSpace(); size > space || !r.isReadable(ctx, []segmentPart{{log: l, offsets: all}}, false) {
			return ctx.Err() == nil
		}
		err := w.write(all, w.logSource(ranges))
		if _, unreadable := errors.AsType[*sourceError](err); !unreadable && !errors.Is(err, errLogChanged) {
			r.recordResult(ctx, err)
		}
		return err == nil
	}
	return false
}

// retireCopies retires the packs in a group that are covered by newer ones, and reports whether there were
// any. It writes nothing.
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

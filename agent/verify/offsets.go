package verify

import (
	"math"
	"slices"
	"sort"
)

// maxSpans limits each list of spans. Beyond it spans are merged, which keeps their counts exact.
const maxSpans = 256

// span stands for some or all of the records at the offsets [from, to) of a log.
type span struct {
	from, to      int64
	records       int64
	before, after edge
	// isUncertain marks a gap of which some records may have been found after all.
	isUncertain bool
}

// edge describes the record that bounds a span.
type edge struct {
	time  int64  // in Unix milliseconds
	topic *topic // where it was read; nil if it was out of order there
}

// The edges of a gap that has no record next to it.
var (
	noneBefore = edge{time: math.MinInt64}
	noneAfter  = edge{time: math.MaxInt64}
)

// isWhole reports whether s stands for all of its offsets.
func (s *span) isWhole() bool { return s.records == s.to-s.from }

// within returns the part of a whole span in [from, to), which may be empty.
func (s span) within(from, to int64) span {
	s.from, s.to = max(s.from, from), min(s.to, to)
	s.records = max(0, s.to-s.from)
	return s
}

// absorb extends s by a later span.
func (s *span) absorb(next span) {
	s.from = min(s.from, next.from)
	s.to = max(s.to, next.to)
	s.after = next.after
	s.records = sum(s.records, next.records)
	s.isUncertain = s.isUncertain || next.isUncertain
}

// sum adds two counts. It saturates, because forged offsets can add up to any number.
func sum(a, b int64) int64 { return a + min(b, math.MaxInt64-a) }

// countWithin returns how many records of the spans may have the offsets [from, to).
func countWithin(spans []span, from, to int64) (records int64) {
	for _, s := range spans {
		records += min(s.records, s.within(from, to).records)
	}
	return records
}

// ranges is a set of offset ranges, which may overlap.
type ranges struct {
	starts, ends []int64
	isSorted     bool
}

// add adds [from, to), unless it is empty.
func (r *ranges) add(from, to int64) {
	if from < to {
		*r = ranges{starts: append(r.starts, from), ends: append(r.ends, to)}
	}
}

// overlapping returns the number of ranges that have any of the offsets [from, to), which must not be empty.
func (r *ranges) overlapping(from, to int64) int {
	if !r.isSorted {
		slices.Sort(r.starts)
		slices.Sort(r.ends)
		r.isSorted = true
	}
	started, _ := slices.BinarySearch(r.starts, to)
	ended, _ := slices.BinarySearch(r.ends, from+1)
	return started - ended
}

// tally is a list of records, in the order in which they were read.
type tally []span

func (t *tally) add(offset int64, e edge) {
	one := span{from: offset, to: offset + 1, records: 1, before: e, after: e}
	if n := len(*t); n == maxSpans || (n > 0 && (*t)[n-1].to == offset) {
		(*t)[n-1].absorb(one)
		return
	}
	*t = append(*t, one)
}

// offsetSet is a set of offsets, stored as the sorted gaps between them. The first gap starts at -1 and the last one
// is unbounded, so both always exist, and are whole.
type offsetSet []span

func newOffsetSet() offsetSet {
	const end = math.MaxInt64 - 1
	return offsetSet{{from: -1, to: end, records: end + 1, before: noneBefore, after: noneAfter}}
}

// add adds an offset, and returns false if the set is known to have had it.
func (s *offsetSet) add(offset int64, e edge) bool {
	gaps := *s
	i := len(gaps) - 1
	if offset < gaps[i].from {
		i = sort.Search(i, func(i int) bool { return offset < gaps[i].to })
	}
	switch g := &gaps[i]; {
	case offset < g.from:
		return false
	case !g.isWhole():
		g.isUncertain = true
	case offset == g.from && g.records > 1: // the usual case
		g.from = offset + 1
		g.records--
		g.before = e
	default:
		below := g.within(g.from, offset)
		above := g.within(offset+1, g.to)
		below.after, above.before = e, e
		parts := slices.DeleteFunc([]span{below, above}, func(part span) bool { return part.records == 0 })
		*s = slices.Replace(gaps, i, i+1, parts...)
		s.limit(i)
	}
	return true
}

// limit merges the closest two gaps if there are too many. It spares those at the indexes split and split+1, which may be
// about to be filled.
func (s *offsetSet) limit(split int) {
	gaps := *s
	if len(gaps) <= maxSpans {
		return
	}
	best := 0
	shortest := int64(math.MaxInt64)
	for i := 1; i < len(gaps)-2; i++ {
		isSpared := split-1 <= i && i <= split+1
		if length := gaps[i+1].to - gaps[i].from; length < shortest && !isSpared {
			best = i
			shortest = length
		}
	}
	gaps[best].absorb(gaps[best+1])
	*s = slices.Delete(gaps, best+1, best+2)
}

// removeFrom returns what is left of a gap without the offsets in s.
func (s offsetSet) removeFrom(g span) (left []span) {
	if g.records == 0 { // it marks a fork
		return []span{g}
	}
	for _, absent := range s {
		common := g.within(absent.from, absent.to)
		if common.records == 0 {
			continue
		}
		if !g.isWhole() { // it can't be divided
			isUntouched := absent.isWhole() && common.records == g.to-g.from
			g.isUncertain = g.isUncertain || !isUntouched
			return []span{g}
		}
		common.isUncertain = g.isUncertain || !absent.isWhole()
		left = append(left, common)
	}
	return left
}

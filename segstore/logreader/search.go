package logreader

import (
	"cmp"
	"context"
)

// Search describes a search by time. Batches count as early or late, and it finds the first late one.
type Search struct {
	Log Log
	// IsLate reports whether a batch is at or after the time, usually by its MaxTimestamp.
	IsLate func(*Batch) bool
	// IsUndated, if set, reports whether a batch's timestamps mean nothing. It then counts like a gap.
	IsUndated func(*Batch) bool
	// Index, if set, returns the first offset at or after from that may be late; see [segstore.Log.OffsetForTime].
	// The result then holds for any order of timestamps. Without it the search is binary, which takes few reads
	// of a log on another gateway, but assumes that all early batches precede the late ones.
	Index func(from int64) (int64, error)
}

// indexedBytes is the size of a read at an offset from the index, which only knows the segment or the block.
const indexedBytes = 64 << 10

// First returns the offset in [from, end] below which all batches are early. end must not exceed the high
// watermark. The times of lost records are unknown, so a gap counts as late unless an early batch follows it.
//
// The error is ctx's, or comes from Index or [Read]. The offset is then as far as the search has come.
func (s Search) First(ctx context.Context, from, end int64) (offset int64, err error) {
	r := Reader{Log: s.Log, MaxBytes: 1}
	low, high := from, end
	for low < high {
		probe := low + (high-low)/2
		if s.Index != nil {
			if probe, err = s.Index(low); err != nil {
				return low, err
			}
			low = probe
			r.MaxBytes = indexedBytes
		}
		// Read on until a batch has moved one of the bounds past the probe. Only gaps and undated batches make that take several reads.
		for r.Next = probe; low <= probe && r.Next < high; {
			for b, gap := range r.Batches() {
				if gap != nil {
					continue
				}
				if s.IsUndated != nil && s.IsUndated(b) {
					r.MaxBytes = indexedBytes // more of them are likely to follow
					continue
				}
				if s.IsLate(b) {
					high = max(low, min(probe, b.BaseOffset))
					break
				}
				low = b.NextOffset()
			}
			if err := cmp.Or(r.Err, ctx.Err()); err != nil {
				return min(low, end), err
			}
		}
		if low <= probe { // no early batch follows the probe
			high = min(high, probe)
		}
	}
	return min(low, end), nil
}

package segment

import "sort"

// BatchRef is the location of one batch in a segment.
type BatchRef struct {
	Offset  int64  // base offset
	Pos     uint32 // position of the batch's frame
	Len     uint32 // length of the batch's frame, including the frame header
	Arrival Arrival
}

// PartitionIndex lists the batches of one partition in one segment.
type PartitionIndex struct {
	Base  int64 // first offset in the segment
	Next  int64 // offset after the last one in the segment
	Bytes int64 // total size of the batches in the segment
	Refs  []BatchRef
	Times Times // covers the batches, possibly including truncated ones

	// TruncatedTo is the lowest offset to which the log was truncated while this segment was being written,
	// or -1. Batches in older segments are valid only below it.
	TruncatedTo int64
}

// Index lists the batches in one segment, keyed by the store's partition numbers.
type Index map[uint32]*PartitionIndex

// Partition returns the entry for p, creating it if necessary.
func (ix Index) Partition(p uint32) *PartitionIndex {
	e := ix[p]
	if e == nil {
		e = &PartitionIndex{TruncatedTo: -1}
		ix[p] = e
	}
	return e
}

// Append adds a batch of partition p that covers the offsets base through next-1.
func (ix Index) Append(p uint32, base, next int64, times Times, arrival Arrival, pos int64, frameLen int) {
	e := ix.Partition(p)
	if len(e.Refs) == 0 {
		e.Base = base
	}
	e.Next = next
	e.Bytes += int64(frameLen)
	e.Times = e.Times.Add(times)
	e.Refs = append(e.Refs, BatchRef{Offset: base, Pos: uint32(pos), Len: uint32(frameLen), Arrival: arrival})
}

// Truncate removes the batches of p at and after offset. Logs are only ever truncated at batch boundaries.
func (ix Index) Truncate(p uint32, offset int64) {
	e := ix.Partition(p)
	if e.TruncatedTo < 0 || offset < e.TruncatedTo {
		e.TruncatedTo = offset
	}
	keep := sort.Search(len(e.Refs), func(i int) bool { return e.Refs[i].Offset >= offset })
	for _, r := range e.Refs[keep:] {
		e.Bytes -= int64(r.Len)
	}
	e.Refs = e.Refs[:keep]
	e.Base = min(e.Base, offset)
	e.Next = min(e.Next, offset)
}

// Reset removes all batches of p, including those in older segments. The log continues at offset, which may
// be lower or higher than before.
func (ix Index) Reset(p uint32, offset int64) {
	ix[p] = &PartitionIndex{Base: offset, Next: offset, TruncatedTo: 0}
}

// Find returns the index in Refs of the last batch that starts at or before offset, or 0 if there is none.
func (p *PartitionIndex) Find(offset int64) int {
	i := sort.Search(len(p.Refs), func(i int) bool { return p.Refs[i].Offset > offset })
	return max(i-1, 0)
}

// Counts returns the numbers of partitions and batches, for MaxFooter.
func (ix Index) Counts() (partitions, batches int) {
	for _, e := range ix {
		batches += len(e.Refs)
	}
	return len(ix), batches
}

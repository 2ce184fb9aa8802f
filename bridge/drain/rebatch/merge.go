package rebatch

import (
	"cmp"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Limits of a merged batch.
const (
	// MergedBytesMax is the largest size before compression. A topic with Kafka's default limit accepts it even if
	// the broker stores it uncompressed.
	MergedBytesMax = metadata.BatchBytesMax
	// RecordsMax is the largest number of records.
	RecordsMax = 32 << 10

	// mergeLevel is the gzip level, the usual default. For sensor data, level 3 needed 16 % more bytes, and 9 saved 8 %.
	mergeLevel = 6
)

// Merge says which stored batches are merged. Sizes are in bytes before compression. The zero value merges none.
type Merge struct {
	// Bytes limits the merged batch. Values above MergedBytesMax count as that.
	Bytes int
	// LargeBytes is the size from which a stored batch is sent by itself, because merging it would cost CPU and save
	// little. It is at most half of Bytes, which is also the default.
	LargeBytes int
}

func (m Merge) maxBytes() int { return min(m.Bytes, MergedBytesMax) }

func (m Merge) largeBytes() int {
	half := m.maxBytes() / 2
	return min(cmp.Or(m.LargeBytes, half), half)
}

// Span describes the stored batches at the start of a run that can become one piece.
type Span struct {
	Batches int   // at least 1
	Records int32 // from Options.From on
	Bytes   int   // before compression, without the headers that Options add
	Full    bool  // no later batch can be added
}

// Span returns the batches at the start of run that Next would merge. It reads only their headers, so the piece may
// turn out shorter. A batch with an invalid header ends the span; Next reports it when it is the first one.
func (o *Options) Span(run []byte) Span {
	maxRecords := min(cmp.Or(o.RecordsMax, RecordsMax), RecordsMax)
	s := Span{Bytes: batch.HeaderLen}
	var last batch.Header
	for len(run) > 0 {
		h, b, rest, err := batch.Cut(run)
		if err != nil || h.CheckProduced() != nil {
			return s.closed()
		}
		size, records := batch.SectionSize(b), h.Count
		large := size >= o.Merge.largeBytes()
		if s.Batches == 0 {
			records -= int32(min(max(o.From-h.BaseOffset, 0), int64(h.Count)))
		} else {
			fits := size <= o.Merge.maxBytes()-s.Bytes && records <= maxRecords-s.Records
			if large || !fits || !continues(&last, &h) {
				return s.closed()
			}
		}
		s.Batches, s.Records, s.Bytes = s.Batches+1, s.Records+records, s.Bytes+size
		if large || s.Records >= maxRecords {
			return s.closed()
		}
		last, run = h, rest
	}
	if s.Batches == 0 || s.Bytes+s.Bytes/s.Batches > o.Merge.maxBytes() { // a batch of average size would not fit
		return s.closed()
	}
	return s
}

func (s Span) closed() Span {
	s.Batches, s.Full = max(s.Batches, 1), true
	return s
}

// continues reports whether the batch next may be in one piece with the batch before it. A piece has only one leader
// epoch. Records with correct and with wrong times stay apart, since upstream may reject the wrong ones.
func continues(before, next *batch.Header) bool {
	return next.BaseOffset == before.NextOffset() && next.LeaderEpoch == before.LeaderEpoch && next.ClockUnset() == before.ClockUnset()
}

package rebatch

import (
	"cmp"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Limits of a merged batch.
const (
	// MaxMergedBytes is the maximum size before compression. A topic with Kafka's default limit accepts that
	// even if the broker stores the batch uncompressed.
	MaxMergedBytes = metadata.MaxBatchBytes
	// MaxRecords is the maximum number of records.
	MaxRecords = 32 << 10

	// mergeLevel is the gzip level for merged batches. On sensor data, level 3 produced 14% more bytes. Level 6
	// saved 2%, and took 10% more CPU time.
	mergeLevel = 5
	// thoroughLevel is the one for Merge.Thorough. It saved 6 to 13%, and compressing took 1.5 to 3 times as long.
	thoroughLevel = 8
)

// Merge determines which stored batches are merged. Sizes are in bytes before compression. The zero value
// merges nothing.
type Merge struct {
	// Bytes limits the size of a merged batch. It is capped at MaxMergedBytes.
	Bytes int
	// LargeBytes is the size at which a stored batch is sent on its own, because merging it would cost CPU
	// and save little. It is capped at half of Bytes, which is also the default.
	LargeBytes int
	// Thorough spends more CPU time on compression.
	Thorough bool
}

func (m Merge) maxBytes() int { return min(m.Bytes, MaxMergedBytes) }

func (m Merge) largeBytes() int {
	half := m.maxBytes() / 2
	return min(cmp.Or(m.LargeBytes, half), half)
}

// Span describes the stored batches at the start of a run that can be combined into one outgoing batch.
type Span struct {
	Batches int   // at least 1
	Records int32 // counted from Options.From
	Bytes   int   // before compression, excluding any headers that Options add
	Full    bool  // no later batch can be added
}

// Span returns the batches at the start of run that Next would merge. It only reads their headers, so the
// outgoing batch may turn out shorter. A batch with an invalid header ends the span, and Next reports it once
// it comes first.
func (o *Options) Span(run []byte) Span {
	maxRecords := min(cmp.Or(o.MaxRecords, MaxRecords), MaxRecords)
	s := Span{Bytes: batch.HeaderLen}
	var last batch.Header
	for len(run) > 0 {
		h, b, rest, err := batch.Cut(run)
		if err != nil || h.CheckProduced() != nil {
			return s.closed()
		}
		size := batch.SectionSize(b)
		records := h.Count
		large := size >= o.Merge.largeBytes()
		if s.Batches == 0 {
			records -= int32(min(max(o.From-h.BaseOffset, 0), int64(h.Count)))
		} else {
			fits := size <= o.Merge.maxBytes()-s.Bytes && records <= maxRecords-s.Records
			if large || !fits || !canFollow(&last, &h) {
				return s.closed()
			}
		}
		s.Batches++
		s.Records += records
		s.Bytes += size
		if large || s.Records >= maxRecords {
			return s.closed()
		}
		last = h
		run = rest
	}
	if s.Batches == 0 || s.Bytes+s.Bytes/s.Batches > o.Merge.maxBytes() { // a batch of average size would not fit
		return s.closed()
	}
	return s
}

func (s Span) closed() Span {
	s.Batches = max(s.Batches, 1)
	s.Full = true
	return s
}

// canFollow reports whether batch next may be merged with the batch before it. An outgoing batch has a single
// leader epoch. Records with correct and incorrect timestamps are kept separate, because the upstream may
// reject the incorrect ones.
func canFollow(before, next *batch.Header) bool {
	return next.BaseOffset == before.NextOffset() && next.LeaderEpoch == before.LeaderEpoch && next.ClockUnset() == before.ClockUnset()
}

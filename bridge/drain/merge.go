package drain

import (
	"cmp"
	"slices"
	"time"

	"cistern/bridge/drain/rebatch"
	"cistern/segstore/batch"
)

// This file decides how many stored batches are merged into one outgoing batch, and when to send a batch that
// is not yet full. See "Merging" in DESIGN.md for the reasoning.

const (
	// LargeBytes is the uncompressed size at or above which a stored batch is not merged.
	LargeBytes = 128 << 10
	// MaxPartialInFlight is the number of batches in flight beyond which only full batches are sent. More
	// small batches would each cost a request while barely improving worst-case latency, which is the wait
	// for one acknowledgment.
	MaxPartialInFlight = 2

	// cappedRoundTrip is the longest round trip at which a flow can still reach a rate limit. The batches in
	// flight share the bytes that the limit allows in that time. Each batch is sent as one burst, so a longer
	// time would make the rate less even.
	cappedRoundTrip = time.Second

	// assumedRatio is the compression ratio that a flow assumes until it has measured one.
	assumedRatio = 4
	// minSampleBytes is the minimum uncompressed size at which an unmerged batch is used to measure the
	// compression ratio.
	minSampleBytes = 4 << 10
	// slowStartBytes is the uncompressed size of the first batch after a rejected record.
	slowStartBytes = 4 << 10
	// marginDivisor keeps batches 1/marginDivisor below a size limit, because the compression ratio varies.
	marginDivisor = 8
)

// sizing holds what a flow has learned about how to size its batches.
type sizing struct {
	ratio    float64 // uncompressed size divided by compressed size; 0 until measured
	ramp     int     // uncompressed size limit while ramping up after a rejected record; 0 means none
	unmerged int     // number of upcoming batches that must not be merged
}

// measure records the compression ratio of an outgoing batch. It ignores small unmerged batches, because
// merged ones compress far better.
func (s *sizing) measure(out []byte, merged bool) {
	if size := batch.HeaderLen + batch.SectionSize(out); merged || size >= minSampleBytes {
		s.ratio = float64(size) / float64(len(out))
	}
}

// slowStart makes the next batches small. Rejected records often come in groups, and each one wastes the upload
// of a whole batch.
func (s *sizing) slowStart() { s.ramp = slowStartBytes }

// onAck doubles the limit set by sizing.slowStart.
func (s *sizing) onAck() {
	if s.ramp *= 2; s.ramp >= rebatch.MaxMergedBytes {
		s.ramp = 0
	}
}

// merge returns the limits for merging the next batch. maxBytes is the upstream's batch size limit, or 0.
func (a *attempt) merge(maxBytes int) rebatch.Merge {
	m := rebatch.Merge{Bytes: rebatch.MaxMergedBytes, LargeBytes: LargeBytes}
	m.Thorough = len(a.inFlight)-len(a.responses) > MaxPartialInFlight // the link is the bottleneck, not the CPU
	perRoundTrip := time.Duration(MaxInFlight)
	if a.traits.Serial {
		perRoundTrip = 1
		m.LargeBytes = 0 // at one batch per round trip, LargeBytes is too small to saturate a link
	}
	ratio := cmp.Or(a.sizing.ratio, assumedRatio)
	if a.traits.Unbatched {
		ratio = 1
	}
	preferred := minLimit(a.traits.PreferredBytes, a.d.cfg.Limiter.PreferredBytes(cappedRoundTrip/perRoundTrip))
	if sent := minLimit(preferred, maxBytes-maxBytes/marginDivisor); sent > 0 {
		m.Bytes = int(min(float64(sent)*ratio, rebatch.MaxMergedBytes))
	}
	m.Bytes = minLimit(m.Bytes, a.sizing.ramp)
	if a.sizing.unmerged > 0 {
		m.Bytes = 1
	}
	return m
}

// maySendPartial reports whether a batch that is not full may be sent now.
func (a *attempt) maySendPartial() bool {
	switch {
	case time.Now().Before(a.lingerUntil):
		return false
	case a.traits.Unbatched:
		return true
	case a.traits.Serial:
		return len(a.inFlight) == 0
	}
	return len(a.inFlight) < MaxPartialInFlight
}

// accumulate reports whether a batch that is not full must wait for more records, and if so starts the wait.
// span describes its stored batches, which extend to the end of the log. No memory is held while waiting, so
// the log is read again afterward.
func (a *attempt) accumulate(span rebatch.Span, m rebatch.Merge) bool {
	a.linger(span.Bytes)
	if a.maySendPartial() {
		return false
	}
	records := int64(span.Records)
	enough := records * int64(m.Bytes) / int64(span.Bytes)
	if rest := time.Until(a.lingerUntil); rest > 0 {
		a.wake.Reset(rest)
		enough = min(enough, records+records/8) // look again soon: a single large record may be worth a request
	}
	a.fullAt = a.next + max(records+1, enough)
	a.drop()
	return true
}

// isAccumulating reports whether the wait started by accumulate is still in progress.
func (a *attempt) isAccumulating() bool {
	return a.highWatermark() < a.fullAt && !a.maySendPartial()
}

// onSent ends the wait for more records once p has been sent. If p was full, the records after it may have
// been lingering too, so they keep their deadline.
func (a *attempt) onSent(p *outBatch) {
	a.fullAt = 0
	a.sentAt = time.Now()
	a.sentFull = p.full
	a.d.beat.count(p.header.Count)
	a.sizing.unmerged = max(0, a.sizing.unmerged-1)
	if !p.full || a.next >= a.highWatermark() {
		a.lingerUntil = time.Time{}
	}
}

// batchBoundaries holds the boundaries of a flow's unacknowledged batches, oldest first. The next attempt reuses them,
// because a broker recognizes a resent batch only if its first and last sequence numbers match. This matters
// when the gateway is not permitted to look up its position.
type batchBoundaries []batchBoundary

type batchBoundary struct {
	end   int64 // offset after the batch's last record
	merge rebatch.Merge
	// hasTimes is rebatch.Options.OriginalTime. The header counts toward the limits in merge.
	hasTimes bool
	// uncorrected is true if its timestamps could not be corrected; see attempt.correctTimes.
	uncorrected bool
}

// containing returns the batch that contains offset. Offsets before the first batch count as part of it.
func (bb batchBoundaries) containing(offset int64) (batchBoundary, bool) {
	for _, b := range bb {
		if b.end > offset {
			return b, true
		}
	}
	return batchBoundary{}, false
}

// add records a batch, unless its records have been sent before.
func (bb *batchBoundaries) add(b batchBoundary) {
	if _, sent := bb.containing(b.end - 1); !sent {
		*bb = append(*bb, b)
	}
}

// dropBelow removes the batches that end at or before offset.
func (bb *batchBoundaries) dropBelow(offset int64) {
	*bb = slices.DeleteFunc(*bb, func(b batchBoundary) bool { return b.end <= offset })
}

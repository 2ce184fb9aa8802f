package drain

import (
	"cmp"
	"slices"
	"time"

	"cistern/bridge/drain/rebatch"
	"cistern/segstore/batch"
)

// This file decides how many stored batches become one piece, and when a piece leaves that could take more.
// "Merging" in DESIGN.md has the reasons.

const (
	// LargeBytes is the size before compression from which a stored batch is sent unchanged.
	LargeBytes = 128 << 10
	// MaxPartialInFlight is the number of pieces in flight from which only full ones follow. More small pieces would
	// cost a request each, and hardly lower the worst latency: that is the wait for one acknowledgement.
	MaxPartialInFlight = 2

	// cappedRoundTrip is the longest round trip at which a flow still reaches a rate cap. The pieces in flight share the
	// bytes that the cap allows in that time. Each leaves as one burst, so a longer time would make the rate less even.
	cappedRoundTrip = time.Second

	// assumedRatio is the compression ratio until a flow has measured one.
	assumedRatio = 4
	// minSampleBytes is the size before compression from which an unmerged batch shows the compression ratio.
	minSampleBytes = 4 << 10
	// restartBytes is the size before compression of the first piece behind a rejected record.
	restartBytes = 4 << 10
	// marginShare: pieces stay 1/marginShare below a size limit, since the compression ratio varies.
	marginShare = 8
)

// sizing is what a flow has learned about the size of its pieces.
type sizing struct {
	ratio    float64 // size before compression divided by the size after it; 0: not measured
	ramp     int     // limit before compression since a record was rejected; 0: none
	unmerged int     // the number of next pieces that have only one stored batch
}

// measure takes the compression ratio of a piece, unless it is a small stored batch: merged ones compress far better.
func (s *sizing) measure(piece []byte, merged bool) {
	if size := batch.HeaderLen + batch.SectionSize(piece); merged || size >= minSampleBytes {
		s.ratio = float64(size) / float64(len(piece))
	}
}

// restart makes the next pieces small. Rejected records often come in groups, and each costs the upload of its piece.
func (s *sizing) restart() { s.ramp = restartBytes }

// noteAcked doubles the limit that restart has set.
func (s *sizing) noteAcked() {
	if s.ramp *= 2; s.ramp >= rebatch.MaxMergedBytes {
		s.ramp = 0
	}
}

// merge returns the limits for merging the next piece. maxBytes is upstream's limit for a batch, or 0.
func (a *attempt) merge(maxBytes int) rebatch.Merge {
	m := rebatch.Merge{Bytes: rebatch.MaxMergedBytes, LargeBytes: LargeBytes}
	perRoundTrip := time.Duration(MaxInFlight)
	if a.traits.Serial {
		perRoundTrip = 1
		m.LargeBytes = 0 // with one batch per round trip, LargeBytes is not enough to fill a link
	}
	ratio := cmp.Or(a.sizing.ratio, assumedRatio)
	if a.traits.Unbatched {
		ratio = 1
	}
	preferred := lower(a.traits.PreferredBytes, a.d.cfg.Limiter.PreferredBytes(cappedRoundTrip/perRoundTrip))
	if sent := lower(preferred, maxBytes-maxBytes/marginShare); sent > 0 {
		m.Bytes = int(min(float64(sent)*ratio, rebatch.MaxMergedBytes))
	}
	m.Bytes = lower(m.Bytes, a.sizing.ramp)
	if a.sizing.unmerged > 0 {
		m.Bytes = 1
	}
	return m
}

// mayLeavePartial reports whether a piece may leave now that could take more records.
func (a *attempt) mayLeavePartial() bool {
	switch {
	case time.Now().Before(a.lingerUntil):
		return false
	case a.traits.Unbatched:
		return true
	case a.traits.Serial:
		return len(a.flights) == 0
	}
	return len(a.flights) < MaxPartialInFlight
}

// accumulate reports whether a piece that is not full has to wait for more records, and begins that wait. span has its
// batches, which reach the end of the log. The wait holds no memory: the log is read again.
func (a *attempt) accumulate(span rebatch.Span, m rebatch.Merge) bool {
	if linger := a.d.cfg.Linger; linger > 0 && a.lingerUntil.IsZero() {
		a.lingerUntil = time.Now().Add(linger)
	}
	if a.mayLeavePartial() {
		return false
	}
	if rest := time.Until(a.lingerUntil); rest > 0 {
		a.wake.Reset(rest)
	}
	records := int64(span.Records)
	a.fullAt = a.next + max(records+1, records*int64(m.Bytes)/int64(span.Bytes))
	a.drop()
	return true
}

// isAccumulating reports whether the wait that accumulate has begun goes on.
func (a *attempt) isAccumulating() bool {
	return a.highWatermark() < a.fullAt && !a.mayLeavePartial()
}

// noteSent ends the wait for p. If p is full, the records behind it may have waited as well, and keep their deadline.
func (a *attempt) noteSent(p *readyPiece) {
	a.fullAt = 0
	a.sizing.unmerged = max(0, a.sizing.unmerged-1)
	if !p.full || a.next >= a.highWatermark() {
		a.lingerUntil = time.Time{}
	}
}

// cuts has the pieces of a flow that were sent and not acknowledged, oldest first. The next attempt cuts them in the
// same places, because a broker recognizes a repeated batch only if it has the same first and last sequence number.
// That matters if the gateway may not look up its position.
type cuts []cut

type cut struct {
	end   int64 // the offset behind the piece
	merge rebatch.Merge
}

// containing returns the piece that has an offset. Earlier offsets count as part of the first one.
func (c cuts) containing(offset int64) (cut, bool) {
	for _, piece := range c {
		if piece.end > offset {
			return piece, true
		}
	}
	return cut{}, false
}

// add adds a piece, unless its records were sent before.
func (c *cuts) add(end int64, m rebatch.Merge) {
	if _, sent := c.containing(end - 1); !sent {
		*c = append(*c, cut{end, m})
	}
}

// dropBelow removes the pieces that end at offset or before.
func (c *cuts) dropBelow(offset int64) {
	*c = slices.DeleteFunc(*c, func(piece cut) bool { return piece.end <= offset })
}

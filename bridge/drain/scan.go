package drain

import (
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"cistern/segstore/batch"
)

// A scan fetches the batches of every producer in the upstream partition over the uplink. These limits apply
// to all of a partition's scans combined, and count only other producers' batches. Records that a scan can't
// reach within them are unknown.
const (
	// MaxScanBytes and MaxScanTime are the budget per ScanPeriod. On slow links, time runs out first.
	MaxScanBytes = 32 << 20
	MaxScanTime  = time.Minute
	ScanPeriod   = time.Hour
	// maxFailedScanTime is a separate budget for fetches that fail. It is large, because a link that is down for
	// a while is no reason for duplicates. It is finite, because a slow link may never deliver another
	// producer's large batch in time, and still carry our small ones.
	maxFailedScanTime = 20 * time.Minute
	// dailyDivisor stops scans once they have read 1/dailyDivisor of the uplink's remaining daily budget.
	dailyDivisor = 4
	// shortScanBytes is how far a scan reads past the flow's last batch if nothing suggests that there are more.
	// See lookup.scanInDoubt.
	shortScanBytes = 512 << 10
	// minScanBytes is how far it reads even after MaxScanTime. A link that keeps failing leaves a batch in doubt
	// each time, and if that has arrived, it is close behind the previous one.
	minScanBytes = 64 << 10
)

// Fetch sizes for a scan.
const (
	// The fetch size doubles from minFetchBytes up to maxFetchBytes as long as each fetch takes less than
	// fastFetch.
	minFetchBytes = 16 << 10
	maxFetchBytes = 1 << 20
	fastFetch     = 2 * time.Second
	// minBackwardSpan is the number of offsets covered by the second step of a backward scan. The first step
	// covers one offset, and later steps double in size.
	minBackwardSpan = 1024
)

// scanBudget tracks what a partition's scans have used in the current period. It outlives attempts, so that a
// scan that a flaky link keeps interrupting still comes to an end.
type scanBudget struct {
	mu     sync.Mutex
	since  time.Time
	bytes  int64
	time   time.Duration
	failed time.Duration

	// fruitless is the number of bytes that scans have read since one last found a batch or reached a result, or
	// a batch failed. It keeps the next attempts and flows from repeating a search that was abandoned.
	fruitless atomic.Int64
}

// isSpent reports whether scans have used up MaxScanTime, maxFailedScanTime or maxBytes.
func (b *scanBudget) isSpent(maxBytes int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Since(b.since) >= ScanPeriod {
		b.since = time.Now()
		b.bytes = 0
		b.time = 0
		b.failed = 0
		b.fruitless.Store(0)
	}
	isLate := b.time >= MaxScanTime && b.fruitless.Load() >= minScanBytes
	return b.bytes >= maxBytes || isLate || b.failed >= maxFailedScanTime
}

// errPaced ends an attempt whose lookup needs a scan while the limiter is closed.
var errPaced = errors.New("a scan is waiting for the limiter")

// mayScan reports whether the budget allows another fetch. It returns errPaced if the limiter is closed
// before the lookup's first fetch.
func (l *lookup) mayScan(offset int64) (bool, error) {
	limiter := l.d.cfg.Limiter.Status()
	maxBytes := int64(MaxScanBytes)
	if !limiter.Open && l.read == 0 {
		return false, errPaced
	}
	if limiter.DailyBytes > 0 {
		maxBytes = min(maxBytes, (limiter.DailyBytes-limiter.BytesToday)/dailyDivisor)
	}
	return !l.scanned.isSpent(maxBytes) && l.fetchLimit(offset) > 0, nil
}

// fetchLimit returns how many bytes a fetch at an upstream offset may read within l.maxFruitless.
func (l *lookup) fetchLimit(offset int64) int {
	if l.maxFruitless == 0 || offset < l.mustReach {
		return maxFetchBytes
	}
	return int(max(0, l.maxFruitless-l.scanned.fruitless.Load()))
}

// spend charges a fetch to the budget. The batches of the flow with cursor c are exempt, because reading them
// costs no more than resending them.
func (b *scanBudget) spend(c *Cursor, headers []batch.Header, all int, took time.Duration) {
	own := 0
	for i := range headers {
		if c != nil && c.hasSent(&headers[i]) {
			own += headers[i].Size()
		}
	}
	if own > 0 {
		b.fruitless.Store(0)
	} else {
		b.fruitless.Add(int64(min(all, shortScanBytes))) // one large batch must not use up two short scans
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.bytes += int64(all - own)
	b.time += took - time.Duration(float64(took)*float64(own)/float64(max(all, 1)))
}

// spendFailed charges a fetch that has failed to the budget.
func (b *scanBudget) spendFailed(took time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.failed += took
}

// hasSent reports whether an upstream batch was written by the cursor's producer.
func (c *Cursor) hasSent(h *batch.Header) bool {
	return h.Producer.ID == c.Producer && h.Producer.Epoch == c.ProducerEpoch
}

// scanResult describes which of a flow's records were found in a section of the upstream partition. The zero value
// describes an empty section.
type scanResult struct {
	first, next int64 // local offsets of the first record found and after the last one; next is 0 if none was found
	end         int64 // upstream offset after the last record found
	// The remaining fields describe the part of the section after the last batch found.
	hasGaps      bool  // some of it was not read
	hasAnonymous bool  // it contains a batch without a producer ID
	stoppedAt    int64 // upstream offset at which the scan was abandoned, or 0
	wasPartial   bool  // the scan was partial even before that
}

func (s scanResult) isFound() bool { return s.next > 0 }

// isPartial reports whether a scan may have missed later batches of its flow. A batch without a producer ID
// could be one of them, unless the upstream is known to preserve producer IDs.
func (l *lookup) isPartial(s scanResult) bool {
	keepsIDs := l.canList || l.servesIDs
	return s.hasGaps || (s.hasAnonymous && !keepsIDs)
}

// followedBy combines s with the result for the section that immediately follows it.
func (s scanResult) followedBy(later scanResult) scanResult {
	if later.next >= max(s.next, 1) {
		return later
	}
	s.hasGaps = s.hasGaps || later.hasGaps
	s.hasAnonymous = s.hasAnonymous || later.hasAnonymous
	return s
}

// moveCursor moves c past the last record found.
func (s scanResult) moveCursor(c *Cursor) {
	c.Position = s.next
	c.UpstreamOffset = s.end
	c.Anchored = true
	c.Horizon = 0
}

// add records a batch of the flow with cursor c. If c is nil, it only records that a batch was found.
func (s *scanResult) add(c *Cursor, h *batch.Header) {
	if c == nil {
		s.next = math.MaxInt64
		return
	}
	first := c.OffsetOf(h.Producer.Sequence)
	if !s.isFound() {
		s.first = first
	}
	if next := c.OffsetOf(h.Producer.Sequence + h.LastOffsetDelta + 1); next >= s.next { // compaction lowers the record count, but not the offset delta
		s.next = next
		s.end = h.NextOffset()
		s.hasGaps = false
		s.hasAnonymous = false
	}
}

// scan reads the batches at upstream offsets [from, to), stopping early once it has found the flow's records
// up to the local offset until. If c is nil, it stops at the first batch that has any producer ID. A scan of
// a single offset runs even if the budget is exhausted. The caller must have called readBounds.
func (l *lookup) scan(ctx context.Context, c *Cursor, from, to, until int64) (s scanResult, err error) {
	single := to-from == 1
	if to == unknownOffset {
		return scanResult{hasGaps: true}, nil
	}
	s.hasGaps = from < min(l.start, to)
	for from = max(from, l.start); from < to && !(s.isFound() && s.next >= until); {
		headers, err := l.fetch(ctx, c, from, single)
		if err != nil {
			return s, err
		}
		if len(headers) == 0 {
			s.wasPartial = l.isPartial(s)
			s.hasGaps = true
			s.stoppedAt = from
			break
		}
		for i := 0; i < len(headers) && from < to; i++ {
			h := &headers[i]
			s.hasGaps = s.hasGaps || h.BaseOffset > from // compaction has removed batches
			from = h.NextOffset()
			l.servesIDs = l.servesIDs || h.Producer.ID >= 0
			switch {
			case h.BaseOffset >= to:
			case h.Producer.ID < 0:
				l.hasAnonymous = true
				s.hasAnonymous = true
			case c == nil || c.hasSent(h):
				s.add(c, h)
				l.maxFruitless = min(l.maxFruitless, shortScanBytes) // leave enough for scanInDoubt to skip ahead again
				l.mustReach = 0
			}
		}
	}
	return s, nil
}

// scanInDoubt scans from an upstream offset for the records in d, and moves c past those that it finds. It reports
// whether it may have missed some. If thorough is true, they may well be there, and would arrive twice if missed.
//
// Only the whole rest of the partition can prove that records are absent, which is too much to read after every long
// outage. Unless someone is known to have sent them, it looks only where a batch in flight would be: after the
// previous batch, and among the records of its own time. Timestamps may be wrong, so the rest stays unknown.
func (l *lookup) scanInDoubt(ctx context.Context, c *Cursor, from int64, d doubtScope, thorough bool) (partial bool, err error) {
	defer func() {
		l.maxFruitless = 0
		l.mustReach = 0
	}()
	if !d.knownSent {
		l.maxFruitless = shortScanBytes
	}
	skipped := false // since the last batch that was found
	for {
		s, err := l.scan(ctx, c, from, l.end, d.end)
		if err != nil {
			return false, err
		}
		if s.next > c.Position {
			s.moveCursor(c)
			skipped = false
		}
		if (!skipped && !l.isPartial(s)) || c.Position >= d.end {
			l.scanned.fruitless.Store(0)
			return false, nil
		}
		if s.stoppedAt == 0 || s.stoppedAt < l.mustReach { // the partition or the budget is at its end
			return true, nil
		}
		next := max(c.Position, l.log.StartOffset())
		floor, _, err := l.scanFloor(ctx, next)
		if err != nil {
			return true, err
		}
		if floor > s.stoppedAt {
			from = floor
			skipped = true
			l.maxFruitless = 2 * shortScanBytes
			continue
		}
		if !thorough {
			return true, nil
		}
		if l.mustReach, err = l.scanCeiling(ctx, c, next); err != nil || l.mustReach <= s.stoppedAt {
			return true, err
		}
		from = s.stoppedAt
		skipped = skipped || s.wasPartial
	}
}

// scanCeiling returns the upstream offset below which the stored record at offset would be, had it been sent
// promptly. That is the end of the partition if its timestamps were ahead of the record's even at the cursor: then
// some clock is wrong, or the record was in a backlog.
func (l *lookup) scanCeiling(ctx context.Context, c *Cursor, offset int64) (int64, error) {
	r, ok := l.recordAt(ctx, offset)
	if !ok || r.Timestamp <= 0 {
		return l.end, ctx.Err()
	}
	at, err := l.up.Reader.OffsetForTime(ctx, r.Timestamp+maxClockSkew.Milliseconds())
	if errors.Is(err, ErrUnavailable) || (err == nil && at <= c.UpstreamOffset) {
		return l.end, nil
	}
	return min(at, l.end), err
}

// fetch returns the headers of the upstream's batches starting at offset, and charges them to the budget. If
// single is true, only the first header is needed. The result is empty if the upstream serves nothing or the
// budget is exhausted.
func (l *lookup) fetch(ctx context.Context, c *Cursor, offset int64, single bool) (headers []batch.Header, err error) {
	size := max(min(l.fetchBytes, l.fetchLimit(offset)), minFetchBytes)
	mayRead := !l.cannotScan
	if single {
		size = 1
	} else if mayRead {
		mayRead, err = l.mayScan(offset)
	}
	if !mayRead {
		return nil, err
	}
	start := time.Now()
	headers, bytes, err := l.up.Reader.Headers(ctx, offset, size)
	switch took := time.Since(start); {
	case errors.Is(err, ErrUnavailable):
		l.cannotRead = true
		l.cannotScan = true
		return nil, nil
	case single:
	case err != nil:
		l.scanned.spendFailed(took)
	default:
		l.scanned.spend(c, headers, bytes, took)
		l.read += int64(bytes)
		if took < fastFetch {
			l.fetchBytes = min(2*size, maxFetchBytes)
		}
	}
	return headers, err
}

// scanBackward finds a flow's last batches before the upstream offset to. It reads backward as far as the
// earliest offset at which the flow's first stored record could be.
func (l *lookup) scanBackward(ctx context.Context, r *flowState, to int64) (s scanResult, err error) {
	floor, truncated, err := l.scanFloor(ctx, max(r.firstSent(), l.log.StartOffset()))
	for span := int64(1); err == nil && to > floor && !s.isFound(); span = min(max(2*span, minBackwardSpan), to) {
		var before scanResult
		from := max(floor, to-span)
		before, err = l.scan(ctx, &r.Cursor, from, to, math.MaxInt64)
		s = before.followedBy(s)
		to = from
	}
	s.hasGaps = s.hasGaps || (truncated && !s.isFound())
	return s, err
}

// maxClockSkew is the clock difference that is considered normal between the gateways of a site.
const maxClockSkew = time.Minute

// scanFloor uses the timestamp of the stored record at offset to find a lower bound on the upstream offset of
// that record and of any sent after it. truncated reports whether the record could have been in the part of
// the log that upstream retention has deleted.
func (l *lookup) scanFloor(ctx context.Context, offset int64) (floor int64, truncated bool, err error) {
	if offset >= l.log.EndOffset() {
		return l.end, false, nil
	}
	var earliest int64
	if r, ok := l.recordAt(ctx, offset); ok && !l.isInFuture(r.earliest) {
		earliest = l.earliestSent(&r)
	}
	return l.floorAt(ctx, earliest)
}

// floorAt is like scanFloor, for a record with the given timestamp, or 0 if that is unknown.
func (l *lookup) floorAt(ctx context.Context, timestamp int64) (floor int64, truncated bool, err error) {
	floor = l.start
	if timestamp > 0 && !l.isInFuture(timestamp) {
		switch at, err := l.up.Reader.OffsetForTime(ctx, timestamp); {
		case err == nil:
			floor = max(floor, min(at, l.end))
		case !errors.Is(err, ErrUnavailable):
			return 0, false, err
		}
	}
	return floor, floor == l.start && l.start > 0, ctx.Err()
}

// isInFuture reports whether a timestamp is ahead of the upstream's clock. Its record may have been sent with an earlier one.
func (l *lookup) isInFuture(timestamp int64) bool {
	return timestamp > l.upstreamTime().Add(maxClockSkew).UnixMilli()
}

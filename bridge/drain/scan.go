package drain

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"cistern/gossip/base/retry"
	"cistern/segstore/batch"
)

// A scan reads the batches of all producers of the upstream partition, over the uplink. These limits hold for all scans of a
// partition together, and count only the batches of others. What lies beyond them is unknown.
const (
	// MaxScanBytes and MaxScanTime are the budget for each ScanPeriod. The time is the limit on slow links.
	MaxScanBytes = 32 << 20
	MaxScanTime  = time.Minute
	ScanPeriod   = time.Hour
	// dailyShare: scans stop when they have read 1/dailyShare of what is left of the uplink's daily budget.
	dailyShare = 4
	// shortScanBytes limits a scan that only saves sending records again: see lookup.short.
	shortScanBytes = 1 << 20
)

// Sizes of the reads of a scan.
const (
	// The size doubles from minFetchBytes to maxFetchBytes while a read takes less than fetchQuick.
	minFetchBytes = 16 << 10
	maxFetchBytes = 1 << 20
	fetchQuick    = 2 * time.Second
	// An empty read is repeated maxEmptyFetches times, since a broker responds so to a client that is over its quota.
	maxEmptyFetches = 3
	emptyFetchPause = time.Second
	// minBackwardSpan is the number of offsets in the second step of a backward scan. The first has one, and later ones double.
	minBackwardSpan = 1024
)

// scanBudget is what a partition's scans have spent in the current period. It outlasts attempts: a scan that a flaky link
// keeps interrupting has to end, too.
type scanBudget struct {
	mu    sync.Mutex
	since time.Time
	bytes int64
	time  time.Duration
}

// isSpent reports whether scans have used their time, or maxBytes.
func (b *scanBudget) isSpent(maxBytes int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Since(b.since) >= ScanPeriod {
		b.since, b.bytes, b.time = time.Now(), 0, 0
	}
	return b.bytes >= maxBytes || b.time >= MaxScanTime
}

// errPaced ends an attempt whose lookup needs a scan while the limiter is closed.
var errPaced = errors.New("a scan waits for the limiter")

// mayScan reports whether the budget allows another read. It returns errPaced if the limiter is closed before a lookup's first one.
func (l *lookup) mayScan() (bool, error) {
	limiter, maxBytes := l.d.cfg.Limiter.Status(), int64(MaxScanBytes)
	if !limiter.Open && l.read == 0 {
		return false, errPaced
	}
	if limiter.DailyBytes > 0 {
		maxBytes = min(maxBytes, (limiter.DailyBytes-limiter.BytesToday)/dailyShare)
	}
	shortDone := l.short && l.read >= shortScanBytes
	return !shortDone && !l.scanned.isSpent(maxBytes), nil
}

// spend charges a read, except for the batches of the flow with cursor c. To read those costs no more than to send them again.
func (b *scanBudget) spend(c *Cursor, headers []batch.Header, all int, took time.Duration) {
	own := 0
	for i := range headers {
		if c != nil && c.hasSent(&headers[i]) {
			own += headers[i].Size()
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.bytes += int64(all - own)
	b.time += took - time.Duration(float64(took)*float64(own)/float64(max(all, 1)))
}

// hasSent reports whether a batch upstream has the cursor's producer.
func (c *Cursor) hasSent(h *batch.Header) bool {
	return h.Producer.ID == c.Producer && h.Producer.Epoch == c.ProducerEpoch
}

// scan is what a part of the upstream partition has of a flow. The zero value is that of an empty part.
type scan struct {
	first, next int64 // offsets in the local log: of the first record that was found, and behind the last one; next is 0 if none was
	end         int64 // the upstream offset behind the last one
	// These are about the part behind the last batch that was found.
	hasGaps      bool // some of it was not read
	hasAnonymous bool // it has a batch without a producer id
}

func (s scan) isFound() bool { return s.next > 0 }

// isPartial reports whether a scan may have missed later batches of its flow. A batch without a producer id may be one of them,
// unless upstream has shown that it keeps these ids.
func (l *lookup) isPartial(s scan) bool {
	keepsIDs := l.canList || l.servesIDs
	return s.hasGaps || s.hasAnonymous && !keepsIDs
}

// followedBy returns the scan of two neighboring parts.
func (s scan) followedBy(later scan) scan {
	if later.next >= max(s.next, 1) {
		return later
	}
	s.hasGaps, s.hasAnonymous = s.hasGaps || later.hasGaps, s.hasAnonymous || later.hasAnonymous
	return s
}

// moveCursor sets a cursor behind the last record that was found.
func (s scan) moveCursor(c *Cursor) {
	c.Position, c.UpstreamOffset, c.Anchored, c.Horizon = s.next, s.end, true, 0
}

// add notes a batch of the flow with cursor c. With nil it only notes that there is one.
func (s *scan) add(c *Cursor, h *batch.Header) {
	if c == nil {
		s.next = math.MaxInt64
		return
	}
	first := c.OffsetOf(h.Producer.Sequence)
	if !s.isFound() {
		s.first = first
	}
	if next := first + int64(h.LastOffsetDelta) + 1; next >= s.next { // compaction lowers the count, but not the delta
		s.next, s.end, s.hasGaps, s.hasAnonymous = next, h.NextOffset(), false, false
	}
}

// scan reads the batches at the upstream offsets [from, to), until it has found a flow's records up to the local offset until. If c
// is nil, it stops at the first batch that has any producer id. A single offset is read even if the budget is spent. The caller
// has called readBounds.
func (l *lookup) scan(ctx context.Context, c *Cursor, from, to, until int64) (s scan, err error) {
	isSingle := to-from == 1
	if to == unknownOffset {
		return scan{hasGaps: true}, nil
	}
	s.hasGaps = from < min(l.start, to)
	for from = max(from, l.start); from < to && !(s.isFound() && s.next >= until); {
		headers, err := l.fetch(ctx, c, from, isSingle)
		if err != nil {
			return s, err
		}
		if len(headers) == 0 {
			s.hasGaps = true
			break
		}
		for i := 0; i < len(headers) && from < to; i++ {
			h := &headers[i]
			s.hasGaps = s.hasGaps || h.BaseOffset > from // compaction has removed batches
			from, l.servesIDs = h.NextOffset(), l.servesIDs || h.Producer.ID >= 0
			switch {
			case h.BaseOffset >= to:
			case h.Producer.ID < 0:
				l.hasAnonymous, s.hasAnonymous = true, true
			case c == nil || c.hasSent(h):
				s.add(c, h)
			}
		}
	}
	return s, nil
}

// fetch returns the headers of upstream's batches from an offset on, and charges the budget. With isSingle it needs only the first
// one. It returns none if upstream serves none, or the budget is spent.
func (l *lookup) fetch(ctx context.Context, c *Cursor, offset int64, isSingle bool) (headers []batch.Header, err error) {
	size := max(l.fetchBytes, minFetchBytes)
	mayRead := !l.cannotScan
	if isSingle {
		size = 1
	} else if mayRead {
		mayRead, err = l.mayScan()
	}
	if !mayRead {
		return nil, err
	}
	var bytes int
	began := time.Now()
	for tries := 1; ; tries++ {
		headers, bytes, err = l.up.Reader.Headers(ctx, offset, size)
		if err != nil || len(headers) > 0 || tries == maxEmptyFetches {
			break
		}
		if err = retry.Sleep(ctx, emptyFetchPause); err != nil {
			break
		}
	}
	if errors.Is(err, ErrUnavailable) {
		l.cannotRead, l.cannotScan = true, true
		return nil, nil
	}
	if !isSingle {
		took := time.Since(began)
		l.scanned.spend(c, headers, bytes, took)
		l.read += int64(bytes)
		if took < fetchQuick {
			l.fetchBytes = min(2*size, maxFetchBytes)
		}
	}
	return headers, err
}

// scanBackward returns the last batches of a flow before an upstream offset. It reads back to where the first of its stored records
// could be.
func (l *lookup) scanBackward(ctx context.Context, r *flowRecord, to int64) (s scan, err error) {
	floor, cut, err := l.floorOf(ctx, max(r.firstSent(), l.log.StartOffset()))
	for span := int64(1); err == nil && to > floor && !s.isFound(); span = min(max(2*span, minBackwardSpan), to) {
		var before scan
		from := max(floor, to-span)
		before, err = l.scan(ctx, &r.Cursor, from, to, math.MaxInt64)
		s, to = before.followedBy(s), from
	}
	s.hasGaps = s.hasGaps || cut && !s.isFound()
	return s, err
}

// maxClockSkew is the difference between the clocks of a site's gateways that is normal.
const maxClockSkew = time.Minute

// floorOf returns an upstream offset before which a stored record can't be, nor any that was sent after it. That follows from the
// record's timestamp. cut reports that it could have been in the part that upstream's retention has deleted.
func (l *lookup) floorOf(ctx context.Context, offset int64) (floor int64, cut bool, err error) {
	if offset >= l.log.EndOffset() {
		return l.end, false, nil
	}
	floor = l.start
	r, ok := l.recordAt(ctx, offset)
	isInFuture := r.Timestamp > l.upstreamTime().Add(maxClockSkew).UnixMilli() // it may have been sent with an earlier timestamp
	if ok && r.Timestamp > 0 && !isInFuture {
		switch at, err := l.up.Reader.OffsetForTime(ctx, r.Timestamp); {
		case err == nil:
			floor = max(floor, min(at, l.end))
		case !errors.Is(err, ErrUnavailable):
			return 0, false, err
		}
	}
	return floor, floor == l.start && l.start > 0, ctx.Err()
}

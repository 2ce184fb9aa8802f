package segstore

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/segment"
)

// Repacking copies the records in sparse segments to packs. Retention can then free those segments without
// advancing the start offsets of their logs. A pass consists of these steps:
//
//  1. planSegment decides which logs in a sealed segment are worth copying.
//  2. nextPass collects consecutive segments until their records would fill reasonably large files.
//  3. runPass writes each log's records to packs, merging in the small packs that precede them.
//  4. markPacked records which of a segment's records now have a reliable copy.
//
// None of this state is persisted. After a crash, the next pass finds the existing packs and verifies them.

// Records are repacked if their packed size is at most this fraction of their segment.
const (
	cheapFraction  = 0.05  // cheap enough to also keep drained records for their retention time
	sparseFraction = 0.5   // for the backlog
	urgentFraction = 0.875 // for a backlog that may not be dropped, if the disk would otherwise be full
)

const (
	repackInterval = 30 * time.Second      // how often to look for work, in addition to whenever a segment is sealed
	repackPause    = 20 * time.Millisecond // after each block; limits background repacking to about 12,000 readings per second
	repackDelay    = 10 * time.Minute      // how long a segment waits for others, so that a short outage causes no rewriting
	replanDelay    = time.Hour             // before a dense segment is reconsidered

	// Only a retry shows that a disk works again, and ends the warning. So it follows within seconds, unless the failed attempt has
	// written so much that this would wear the disk.
	maxRepackRetry      = time.Minute
	retryBytesPerSecond = 16 << 10

	// settleTime is how long the old copies of repacked records are kept, space permitting. A disk that does
	// not honor fsync loses its last seconds of writes in a power failure, and a new pack may hold hours of
	// records.
	settleTime = time.Minute

	// A pass writes one file per log, and each file costs a few file system transactions. A pass therefore
	// covers at least one segment for every filesPerSegment logs, which keeps that cost near 2% of the
	// journal's writes.
	filesPerSegment = 2.5
	maxPassSegments = 256

	sampleBytes = 16 << 10 // how much to compress in order to estimate the packed size of the rest
)

// repackedJournal is what the repacker needs from the [Store].
//
// Which records of a segment have a copy is the store's state, not the repacker's. It has to change atomically with
// freeing the segment, or the records would be subtracted from their log's size twice.
type repackedJournal interface {
	repackableFrom(lane uint8, id uint64, isUrgent bool) *segmentInfo
	liveParts(seg *segmentInfo) []segmentPart
	isNeeded(seg *segmentInfo) bool
	markPacked(seg *segmentInfo, isNewCopy bool)
	deleteUnusedFiles() bool

	Logs() []*Log
	SaveState() error

	// isClosing makes a pass give up. The store has to see the same flag, or it would conclude that repacking
	// cannot help, and drop records.
	isClosing() bool
}

// repacker writes all packs, one at a time, on its caller's goroutine. The store calls repack in the background,
// repackForSpace and repackReserve when a lane needs a slot, and writePatch to repair a log.
//
// The lock order is lane.writeMu, repacker.lock, Store.reclaimMu, Log.mu. The holder of lock must therefore never wait
// for a commit. A log's packs are guarded by Log.mu, because a truncation cuts them and the log in one step.
type repacker struct {
	journal    repackedJournal
	storeID    segment.StoreID
	pool       *pool
	packReader *packReader
	clock      *storeClock
	stats      *counters
	log        *slog.Logger

	lock     chan struct{} // semaphore
	waiters  atomic.Int32  // number of lanes and patches waiting for lock; the holder does not pause while there are any
	progress atomic.Uint64 // counts events that may allow more freeing or repacking: a reliable pack, an unreadable segment
	failure  atomic.Pointer[string]

	// The following fields are guarded by lock.
	nextNumber    uint32
	lastFileBytes int64         // written to the last pack, and wasted if that failed
	retryAt       time.Duration // Clock.Mono
	urgentRetryAt time.Duration // like retryAt, but for a full disk, which rejects records until then
	// deleteDidNotHelp is set if the file system was still full after a slot was deleted, which means that root
	// has filled it beyond what this user can reclaim. Further attempts would only shrink the journal.
	deleteDidNotHelp bool
	work             int // bytes processed since the last pause
}

// acquire takes the lock for a caller that is in a hurry: the current holder stops pausing.
func (r *repacker) acquire() {
	r.waiters.Add(1)
	r.lock <- struct{}{}
	r.waiters.Add(-1)
}

func (r *repacker) release() { <-r.lock }

// awaitIdle waits until the pack that is being written, if any, is complete or abandoned.
func (r *repacker) awaitIdle() {
	r.acquire()
	r.release()
}

// lastFailure returns why repacking is failing, or "" if it works.
func (r *repacker) lastFailure() string {
	if text := r.failure.Load(); text != nil {
		return *text
	}
	return ""
}

func (r *repacker) backOff(now, delay time.Duration) {
	r.retryAt = now + delay
	r.urgentRetryAt = now + retentionInterval
}

// repackState is the repacker's state for one sealed segment. It is guarded by the repacker's lock.
type repackState struct {
	ratios      []logRatio
	skipUntil   time.Duration // Clock.Mono time until which background passes skip the segment
	readRetry   time.Duration // nonzero if the last pass could not read it; urgent passes then honor skipUntil too
	wasWasteful bool          // segmentInfo.isWasteful when it was last found not worth repacking
}

// backOffUnreadable skips a segment with exponential backoff, since the disk may recover or a patch may
// arrive.
func (r *repackState) backOffUnreadable(now time.Duration) {
	r.readRetry = min(max(2*r.readRetry, retentionInterval), replanDelay)
	r.skipUntil = now + r.readRetry
}

// logRatio is the measured size of a log's batches in a pack, relative to their size in a segment.
type logRatio struct {
	ref   uint32
	ratio float32
}

// segmentPart describes the live records of one log in one segment.
type segmentPart struct {
	log *Log
	offsets
	bytes       int64
	packedBytes int64 // see estimate
}

// segmentPlan lists the parts of a segment to repack and their estimated packed size.
type segmentPlan struct {
	seg   *segmentInfo
	parts []segmentPart
	bytes int64
}

// repack runs one pass or merge that is due, and reports whether more may be due.
func (r *repacker) repack(ctx context.Context) bool {
	if r.hasOverlaps() && r.journal.SaveState() == nil && r.mergeOverlaps(ctx) {
		return true
	}
	r.lock <- struct{}{}
	defer r.release()
	return r.repackOnce(ctx, false)
}

// repackForSpace runs an urgent pass when no slot is free. It reports whether more segments can now be freed.
func (r *repacker) repackForSpace() bool {
	before := r.progress.Load()
	r.acquire()
	defer r.release()
	if r.progress.Load() == before { // otherwise a background pass made progress while we waited
		r.repackOnce(context.Background(), true)
	}
	return r.progress.Load() != before
}

// repackReserve repacks one segment that could be freed but for live table values, and reports whether it
// did. Unlike other passes, it ignores packLimit and the backoff after a failure, since an oversized backlog
// triggers both.
func (r *repacker) repackReserve() bool {
	r.acquire()
	defer r.release()
	ctx := context.Background()
	before := r.progress.Load()
	_, space := r.pool.packSpace()
	for lane := range uint8(len(metadata.Lanes)) {
		for seg := r.journal.repackableFrom(lane, 0, true); seg != nil; seg = r.journal.repackableFrom(lane, seg.id+1, true) {
			if r.journal.isNeeded(seg) {
				continue
			}
			if plan, ok := r.planSegment(ctx, seg, true); ok && plan.bytes <= space {
				// Small packs must be merged, or one pack per recycled segment would use up the reserve. The
				// old and new copies have to fit in the space of one slot together.
				r.recordResult(ctx, r.runPass(ctx, []segmentPlan{plan}, min(space, r.pool.size/4), true))
				return r.progress.Load() != before
			}
		}
	}
	return false
}

// repackOnce runs the first pass that is due and reports whether it made progress. The repacker's lock must
// be held.
func (r *repacker) repackOnce(ctx context.Context, isUrgent bool) bool {
	retryAt := r.retryAt
	if isUrgent {
		retryAt = r.urgentRetryAt
	}
	if r.clock.Mono() < retryAt {
		return false
	}
	for lane := range uint8(len(metadata.Lanes)) {
		for from := uint64(0); ctx.Err() == nil && !r.journal.isClosing(); {
			pass := r.nextPass(ctx, lane, from, isUrgent)
			if len(pass) == 0 {
				break
			}
			before := r.progress.Load()
			space, _ := r.pool.packSpace()
			err := r.runPass(ctx, pass, space, isUrgent)
			r.recordResult(ctx, err)
			if progress := r.progress.Load() != before; progress || err != nil {
				return progress
			}
			from = pass[len(pass)-1].seg.id + 1
		}
	}
	if !isUrgent { // nothing is left to retry, for example because the backlog was drained
		r.failure.Store(nil)
	}
	return false
}

// recordResult saves the error from a pass for Stats and delays the next attempt. The repacker's lock
// must be held.
func (r *repacker) recordResult(ctx context.Context, err error) {
	switch {
	case err == nil:
		r.failure.Store(nil)
	case ctx.Err() != nil, errors.Is(err, ErrClosed):
	case errors.Is(err, ErrFull), noSpace(err): // the estimate was too low, or a lane took the space; a full store is reported elsewhere
		r.backOff(r.clock.Mono(), retentionInterval)
	default:
		delay := time.Duration(r.lastFileBytes/retryBytesPerSecond) * time.Second
		r.backOff(r.clock.Mono(), min(max(delay, retentionInterval), maxRepackRetry))
		text := err.Error()
		if r.failure.Swap(&text) == nil {
			r.log.Warn("repacking failed and will be retried; until it works, the backlog takes much more disk space", "error", err)
		}
	}
}

// nextPass returns the oldest run of consecutive segments in a lane that is due for repacking, starting at
// segment ID from.
func (r *repacker) nextPass(ctx context.Context, lane uint8, from uint64, isUrgent bool) []segmentPlan {
	var pass []segmentPlan
	logs := map[*Log]bool{}
	bytes := int64(0)
	space, _ := r.pool.packSpace()
	fillsFiles := func() bool { return float64(len(logs)) <= filesPerSegment*float64(len(pass)) }
	// isDue reports whether a pass that cannot currently grow any further should run.
	due := func() bool {
		gainsSpace := float64(bytes) <= urgentFraction*float64(len(pass))*float64(r.pool.size)
		if len(pass) == 0 || !gainsSpace {
			return false
		}
		oldest := pass[0].seg
		hasWaited := r.clock.since(oldest.age) >= repackDelay || oldest.age <= r.clock.ageBase
		// Further segments would use up the space that the pass needs for its own records and the small packs
		// it merges.
		lastChance := len(pass) >= r.pool.journalSlots()/2 && space < 2*bytes+2*r.pool.size
		isOverdue := hasWaited && fillsFiles()
		freesExpired := slices.ContainsFunc(pass, func(p segmentPlan) bool { return p.seg.isWasteful.Load() })
		cannotWait := isUrgent || lastChance
		return cannotWait || isOverdue || freesExpired
	}
	for seg := r.journal.repackableFrom(lane, from, isUrgent); seg != nil && ctx.Err() == nil; seg = r.journal.repackableFrom(lane, seg.id+1, isUrgent) {
		plan, ok := r.planSegment(ctx, seg, isUrgent)
		more := plan.bytes
		for _, part := range plan.parts {
			if !logs[part.log] {
				more += segment.PageSize // its file ends with a partial page
			}
		}
		if !ok || bytes+more > space {
			if due() {
				return pass
			}
			pass = nil
			bytes = 0
			clear(logs)
			continue
		}
		pass = append(pass, plan)
		bytes += more
		for _, part := range plan.parts {
			logs[part.log] = true
		}
		if (len(pass) >= r.pool.journalSlots()/2 && fillsFiles()) || len(pass) == maxPassSegments {
			return pass
		}
	}
	if !due() {
		return nil
	}
	return pass
}

// planSegment decides which parts of a segment to repack. ok is false if repacking is not worthwhile or has
// already been done.
func (r *repacker) planSegment(ctx context.Context, seg *segmentInfo, isUrgent bool) (plan segmentPlan, ok bool) {
	state := &seg.repack
	now := r.clock.Mono()
	isWasteful := seg.isWasteful.Load()
	isPressing := isUrgent || isWasteful != state.wasWasteful
	if now < state.skipUntil && (!isPressing || state.readRetry > 0) {
		return segmentPlan{}, false
	}
	parts := r.unpackedParts(ctx, seg, isUrgent)
	state.estimate(parts, isUrgent)
	// planFor selects the parts that the rule does not allow dropping, and reports whether they fit in the
	// given fraction of the segment.
	planFor := func(rule deleteRule, fraction float64) bool {
		plan = segmentPlan{seg: seg}
		for _, part := range parts {
			if part.log.needs(part.next, rule) {
				plan.parts = append(plan.parts, part)
				plan.bytes += part.packedBytes
			}
		}
		return len(plan.parts) > 0 && float64(plan.bytes) <= fraction*float64(seg.size)
	}
	switch {
	case !isUrgent && planFor(allowNothing, cheapFraction):
	case !isUrgent && isWasteful && planFor(allowNothing, urgentFraction):
	case planFor(allowReleased, sparseFraction):
	case planFor(allowDroppable, sparseFraction):
	case isUrgent && planFor(allowDroppable, urgentFraction):
	default:
		state.skipUntil = now + replanDelay
		state.readRetry = 0
		state.wasWasteful = isWasteful
		return segmentPlan{}, false
	}
	if state.readRetry > 0 && !r.isReadable(ctx, plan.parts, isUrgent) {
		state.backOffUnreadable(now)
		return segmentPlan{}, false
	}
	state.readRetry = 0
	return plan, true
}

// unpackedParts returns the live parts of a segment that have no reliable copy. Packs written before the
// store was opened are verified first, which makes them reliable.
func (r *repacker) unpackedParts(ctx context.Context, seg *segmentInfo, isUrgent bool) []segmentPart {
	parts := r.journal.liveParts(seg)
	all := len(parts)
	parts = slices.DeleteFunc(parts, func(part segmentPart) bool {
		w := packWriter{repacker: r, ctx: ctx, log: part.log, isUrgent: isUrgent}
		for _, p := range part.log.packsIn(part.offsets) {
			w.verifyOld(p.pack)
		}
		return part.log.isPacked(part.offsets)
	})
	if len(parts) < all {
		r.journal.markPacked(seg, false)
	}
	return parts
}

// estimate sets the packed size of each part of a segment. For every part that accounts for at least an
// eighth of the bytes, it compresses a sample once. Smaller parts are assumed to compress like the largest
// one.
func (r *repackState) estimate(parts []segmentPart, isUrgent bool) {
	var largest segmentPart
	total := int64(0)
	for _, part := range parts {
		total += part.bytes
		if part.bytes >= largest.bytes {
			largest = part
		}
	}
	for i, sample := range parts {
		if sample.bytes < total/8 {
			sample = largest
		}
		k := slices.IndexFunc(r.ratios, func(known logRatio) bool { return known.ref == sample.log.ref })
		if k < 0 {
			ratio := sample.log.sampleRatio(sample.offsets, sampleBytes, !isUrgent)
			k = len(r.ratios)
			r.ratios = append(r.ratios, logRatio{sample.log.ref, float32(ratio)})
		}
		parts[i].packedBytes = int64(float64(parts[i].bytes) * float64(r.ratios[k].ratio))
	}
}

// sampleRatio compresses up to size bytes of batches from the start of a range and returns the ratio of their
// packed size to the size of their frames in the journal. It returns 1 if none can be read.
func (l *Log) sampleRatio(r offsets, size int, paced bool) float64 {
	b := l.synced()
	b.limit = min(b.limit, r.next)
	b.paced = paced
	var raw []byte
	batches := 0
	at := max(r.first, b.start)
	for at < b.limit && len(raw) < size/2 {
		before := len(raw)
		raw, _ = l.read(at, b, raw, size-before) // readers that need these records will report the error
		if len(raw) == before {
			break
		}
		for h := range batch.All(raw[before:]) {
			batches++
			at = h.NextOffset()
		}
	}
	if batches == 0 {
		return 1
	}
	frames := float64(len(raw) + batches*segment.FrameHeaderLen)
	sample := raw[:min(len(raw), size)] // a single batch may be much larger
	return float64(l.store.packReader.codec.BlockSize(sample)) / float64(len(sample)) * float64(len(raw)) / frames
}

// isReadable reports whether parts can be read. It writes nothing, so retrying a damaged segment does not
// wear out the disk.
func (r *repacker) isReadable(ctx context.Context, parts []segmentPart, isUrgent bool) bool {
	for _, part := range parts {
		w := packWriter{repacker: r, ctx: ctx, log: part.log, isUrgent: isUrgent}
		read := w.logSource([]agedRange{{offsets: part.offsets}})
		for at := part.first; at < part.next; {
			raw, _, err := read(at)
			if err != nil {
				return false
			}
			for h := range batch.All(raw) {
				at = h.NextOffset()
			}
		}
	}
	return true
}

// runPass repacks the planned segments. If some records are unreadable, it continues with the other logs. That is not an
// error here, because [Store.Unreadable] reports them, and notices within seconds when the disk recovers. Their segment
// stays in the journal, since a failed read does not prove a loss.
// Whatever the segments leave of the given space, in bytes, is used to merge small packs.
func (r *repacker) runPass(ctx context.Context, pass []segmentPlan, space int64, isUrgent bool) (err error) {
	var logs []*Log
	ranges := map[*Log][]agedRange{}
	sizes := map[*Log]int64{}
	for _, plan := range pass {
		space -= plan.bytes
		for _, part := range plan.parts {
			if ranges[part.log] == nil {
				logs = append(logs, part.log)
				space -= segment.PageSize
			}
			ranges[part.log] = append(ranges[part.log], agedRange{part.offsets, plan.seg.age})
			sizes[part.log] += part.packedBytes
		}
	}
	for _, l := range logs {
		w := packWriter{repacker: r, ctx: ctx, log: l, isUrgent: isUrgent}
		for rest := ranges[l]; len(rest) > 0 && err == nil; {
			n := 1
			for n < len(rest) && rest[n].first == rest[n-1].next {
				n++
			}
			run := append(r.smallPacksBefore(l, rest[0].first, sizes[l], &space), rest[:n]...)
			err = w.write(offsets{run[0].first, rest[n-1].next}, w.logSource(run))
			rest = rest[n:]
		}
		if errors.Is(err, errLogChanged) || errors.Is(err, ErrOffsetOutOfRange) { // the records were truncated or expired in the meantime
			err = nil
		}
		if failure, ok := errors.AsType[*sourceError](err); ok {
			r.skipUnreadable(pass, l, failure)
			err = nil
		}
		if err != nil {
			break
		}
	}
	for _, plan := range pass {
		r.journal.markPacked(plan.seg, true)
	}
	return err
}

// skipUnreadable excludes the segment or pack that holds the unreadable records from upcoming passes.
func (r *repacker) skipUnreadable(pass []segmentPlan, l *Log, e *sourceError) {
	r.progress.Add(1)
	for _, plan := range pass {
		hasOffset := func(p segmentPart) bool { return p.log == l && p.first <= e.offset && e.offset < p.next }
		if slices.ContainsFunc(plan.parts, hasOffset) {
			plan.seg.repack.backOffUnreadable(r.clock.Mono())
			return
		}
	}
	for _, p := range l.packsIn(offsets{e.offset, e.offset + 1}) { // the pack was going to be merged
		p.damaged.Store(true)
	}
}

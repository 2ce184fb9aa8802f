package repair

import (
	"context"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// State is the state of records that flash lost here.
type State uint8

const (
	Underway State = iota // they are being fetched, or a replica that may have them is unreachable: call Repair again
	Repaired              // some can be read again
	Nowhere               // no other replica has them
)

// Limits of a Repairer.
const (
	maxLosses  = 1024             // lost ranges in memory; others are added when readers retry
	pieceBytes = 256 << 10        // of records in one request
	resultKept = time.Minute      // how long a result counts
	storeRetry = 20 * time.Second // between attempts to store records that are read from memory
	silence    = 10 * time.Second // how long a gateway that did not answer gets no requests, unless metadata changes
)

// backoff has the pauses between the attempts to fetch a range. Each loss has a copy.
var backoff = retry.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}

// Status is a range that flash lost here and that is not restored yet. If Awaits and Unproven are
// empty, the cause is this gateway: its flash can't store the records, or it can't send requests.
type Status struct {
	Partition   metadata.PartitionID
	First, Last int64
	Since       time.Duration     // on the clock of Config.Now
	Awaits      []metadata.NodeID // gateways that may have the records, but are unreachable or not ready
	Unproven    []metadata.NodeID // gateways that sent records which can't be proved to be the same
	Reason      string            // why the records are not restored; "" during the first attempt
}

// lossKey identifies a range by its first offset. The range may turn out shorter.
type lossKey struct {
	id    metadata.PartitionID
	first int64
}

// loss is a range of records that a reader could not read.
type loss struct {
	lossKey
	last          int64
	since, needed time.Duration // when a reader first and last called Repair for it
	due           time.Duration // when it is fetched next; never: not before the next call of Repair
	backoff       retry.Backoff
	ended         time.Duration // when due became never
	nowhere       int64         // no other replica has the records from first to nowhere-1
	hw            int64         // the log's high watermark at since
	blocked
}

// isConfirmedSince reports whether records that no other replica had were confirmed later. Then others may have them now.
func (l *loss) isConfirmedSince(hw int64) bool { return l.nowhere > max(l.first, l.hw) && hw > l.hw }

// nextFetch returns when the range is fetched next. One that is only in memory is tried again although no reader waits for it:
// the disk may have recovered, and until then the range is reported.
func (l *loss) nextFetch() time.Duration {
	if l.due == never && l.err != nil {
		return l.ended + storeRetry
	}
	return l.due
}

const never time.Duration = math.MaxInt64

// blocked is the reason why records are not restored, or are only in memory. If err is nil, they are restored,
// or no other replica has them.
type blocked struct {
	await    []metadata.NodeID // see Status
	unproven []metadata.NodeID
	err      error
}

func (b *blocked) same(o blocked) bool {
	return (b.err == nil) == (o.err == nil) && slices.Equal(b.await, o.await) && slices.Equal(b.unproven, o.unproven)
}

// Site has the replicas on this gateway and on the others. Package replica implements it.
type Site interface {
	// Logs returns the logs of the replicas on this gateway.
	Logs() map[metadata.PartitionID]*segstore.Log
	// Others returns the gateways with the other replicas of a partition, the best first. known is false while this
	// gateway does not know them.
	Others(p metadata.PartitionID) (nodes []metadata.NodeID, known bool)
	NameOf(n metadata.NodeID) string
	// Recall requests records from a gateway. An error means that no answer came.
	Recall(ctx context.Context, from metadata.NodeID, p metadata.PartitionID, offset int64, maxBytes int) (Response, error)
	// Repaired is called when the records from first to next-1 can be read again.
	Repaired(p metadata.PartitionID, first, next int64)
}

// Config of a Repairer. All fields are required.
type Config struct {
	Store  *segstore.Store
	Site   Site
	Now    func() time.Duration // a monotonic clock
	Logger *slog.Logger
}

// Repairer fetches records that flash lost here from other replicas, one range after the other.
type Repairer struct {
	cfg      Config
	limiter  *retry.LogLimiter
	wake     chan struct{}
	repaired atomic.Int64 // records
	scrubbed atomic.Int64 // bytes

	mu       sync.Mutex // guards the fields below, and those of each loss
	losses   map[lossKey]*loss
	silent   map[metadata.NodeID]time.Duration // gateways that did not answer, and until when they get no requests
	watchers retry.Watchers
}

// New returns a Repairer. It fetches records while Run runs.
func New(cfg Config) *Repairer {
	return &Repairer{cfg: cfg, limiter: retry.NewLogLimiter(cfg.Logger), wake: make(chan struct{}, 1), losses: map[lossKey]*loss{}, silent: map[metadata.NodeID]time.Duration{}}
}

// Repair starts to fetch records that flash lost here from another replica, and returns their state. It
// does not block. Records count as Underway while a replica is unreachable, since it may be the only one
// that has them.
func (r *Repairer) Repair(p metadata.PartitionID, first, last int64) State {
	result := Nowhere
	if others, known := r.cfg.Site.Others(p); !known || len(others) > 0 {
		result = r.schedule(lossKey{p, first}, last)
	}
	if result == Nowhere {
		r.cfg.Store.AddLoss(p, first, last)
	}
	return result
}

// WatchRepairs returns a channel that gets a value after records were repaired or found nowhere, and a
// function that ends the subscription.
func (r *Repairer) WatchRepairs() (<-chan struct{}, func()) { return r.watchers.Watch() }

// Pending returns the ranges that are not restored yet.
func (r *Repairer) Pending() (out []Status) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.losses {
		if e.due == never && e.err == nil {
			continue
		}
		s := Status{Partition: e.id, First: e.first, Last: e.last, Since: e.since, Awaits: e.await, Unproven: e.unproven}
		if e.err != nil {
			s.Reason = e.err.Error()
		}
		out = append(out, s)
	}
	return out
}

// Counts returns the number of repaired records, and the bytes that Scrub has read.
func (r *Repairer) Counts() (repaired, scrubbed int64) { return r.repaired.Load(), r.scrubbed.Load() }

// schedule makes a lost range due unless its result is known, and returns the state of the range.
func (r *Repairer) schedule(k lossKey, last int64) State {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, e := r.cfg.Now(), r.losses[k]
	if e == nil && len(r.losses) >= maxLosses {
		maps.DeleteFunc(r.losses, func(_ lossKey, e *loss) bool { return e.due == never || now-e.needed > resultKept })
		if len(r.losses) >= maxLosses {
			return Underway
		}
	}
	log, hw := r.cfg.Store.Log(k.id), int64(0)
	if log != nil {
		hw = log.HighWatermark()
	}
	if e == nil || e.due == never && (last > e.last || now-e.ended > resultKept || e.isConfirmedSince(hw)) {
		e = &loss{lossKey: k, last: last, since: now, due: now, backoff: backoff, nowhere: k.first, hw: hw}
		r.losses[k] = e
		retry.Wake(r.wake)
	}
	e.needed, e.last = now, max(e.last, last)
	switch {
	case last < e.nowhere:
		return Nowhere
	case e.due != never:
		return Underway
	case e.err == nil:
		return Repaired
	}
	e.due = now // flash may have room again
	retry.Wake(r.wake)
	if log != nil && log.IsInMemory(e.nowhere) {
		return Repaired
	}
	return Underway
}

// MetadataChanged makes all waiting ranges due at once.
func (r *Repairer) MetadataChanged() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.silent)
	for _, e := range r.losses {
		if e.due != never {
			e.due = 0
		}
	}
	retry.Wake(r.wake)
}

// Run fetches the ranges that are due, until ctx ends.
func (r *Repairer) Run(ctx context.Context) {
	unreadable, cancel := r.cfg.Store.WatchUnreadable()
	defer cancel()
	for ctx.Err() == nil {
		e, wait := r.next()
		if e != nil && wait <= 0 {
			r.fetch(ctx, e)
			continue
		}
		var due <-chan time.Time
		if e != nil {
			due = time.After(wait)
		}
		select {
		case <-ctx.Done():
		case <-r.wake:
		case <-due:
		case <-unreadable:
			r.scheduleUnreadable()
		}
	}
}

// scheduleUnreadable fetches the records that the disk fails to read. If no other replica has them, they are not lost: the
// disk may come back.
func (r *Repairer) scheduleUnreadable() {
	for _, u := range r.cfg.Store.Unreadable() {
		if others, _ := r.cfg.Site.Others(u.Partition); len(others) > 0 {
			r.schedule(lossKey{u.Partition, u.FirstOffset}, u.LastOffset)
		}
	}
}

// next returns the range that is due first, and the time until then.
func (r *Repairer) next() (first *loss, wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.cfg.Now()
	maps.DeleteFunc(r.losses, func(_ lossKey, e *loss) bool { return r.isOver(e, now) })
	for _, e := range r.losses {
		if e.nextFetch() != never && (first == nil || e.nextFetch() < first.nextFetch()) {
			first = e
		}
	}
	if first == nil {
		return nil, 0
	}
	return first, first.nextFetch() - now
}

// isOver reports whether a range need not be fetched any more. Records that are not released are fetched until the
// log no longer has them. r.mu is held.
func (r *Repairer) isOver(e *loss, now time.Duration) bool {
	log := r.cfg.Store.Log(e.id)
	return log == nil || e.last < log.StartOffset() || e.first >= log.EndOffset() ||
		now-e.needed > resultKept && (e.nextFetch() == never || e.last < log.Released())
}

// fetch tries once to fetch a range, piece by piece. It continues behind records that no other
// replica has, since another replica may have later ones.
func (r *Repairer) fetch(ctx context.Context, e *loss) {
	r.mu.Lock()
	last := e.last
	r.mu.Unlock()
	var all, got piece
	at, nowhere := e.first, e.first // no other replica has the records before nowhere
	for at <= last && ctx.Err() == nil {
		if got = r.fetchPiece(ctx, e.id, at, last); got.err != nil {
			break
		}
		at, all.readable, all.kept = got.next, all.readable+got.readable, all.kept+got.kept
		if all.readable == 0 {
			nowhere = min(at, last+1)
		}
	}
	if ctx.Err() == nil {
		all.next, all.inMemory, all.blocked = at, got.inMemory, got.blocked
		r.noteResult(e, last, nowhere, all)
	}
}

// noteResult notes the result of a fetch up to last. If the fetch was blocked, that was at offset
// got.next.
func (r *Repairer) noteResult(e *loss, last, nowhere int64, got piece) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.cfg.Now()
	e.nowhere = nowhere
	r.repaired.Add(got.kept)
	if got.kept > 0 {
		r.log(e, "flash lost records here, and they were fetched from another gateway", "records", got.kept)
	}
	rest := e
	if got.readable > 0 && got.err != nil { // the rest becomes a separate loss
		rest = &loss{lossKey: lossKey{e.id, got.next}, last: last, since: e.since, needed: now, backoff: backoff, nowhere: got.next}
		r.losses[rest.lossKey] = rest
	}
	if got.readable > 0 || got.err == nil {
		e.blocked, e.due, e.ended, e.last = blocked{}, never, now, last
	}
	if got.err != nil && !r.delay(rest, got) && rest == e {
		return // nothing has changed for watchers
	}
	r.watchers.Wake()
}

// delay notes why a range is not restored, and when it is fetched again. readable is true if its records can
// be read from memory meanwhile. r.mu is held.
func (r *Repairer) delay(e *loss, got piece) (readable bool) {
	now := r.cfg.Now()
	if !e.same(got.blocked) {
		r.log(e, "flash lost records here, and they are not restored yet", "error", got.err)
	}
	e.blocked, e.due = got.blocked, now+e.backoff.NextExact()
	if got.inMemory { // memory has only the last fetched piece of a log, so other ranges are forgotten
		maps.DeleteFunc(r.losses, func(k lossKey, o *loss) bool { return o != e && k.id == e.id && o.due == never && o.err != nil })
		e.due, e.ended = never, now
	}
	return got.inMemory
}

// log logs a loss through the limiter: a disk may have thousands, and the status lists them all.
func (r *Repairer) log(e *loss, message string, attrs ...any) {
	r.limiter.Warn(message, append(attrs, "partition", e.id, "first", e.first, "last", e.last)...)
}

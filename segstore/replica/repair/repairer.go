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

	"cistern/gossip/base/chans"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// State is the repair state of a range of records that the local disk has lost.
type State uint8

const (
	InProgress    State = iota // being fetched, or a replica that may have them is unreachable; call Repair again
	Repaired                   // at least some of them are readable again
	Unrecoverable              // no other replica has them
)

// Limits for a [Repairer].
const (
	maxLosses           = 1024             // lost ranges tracked at once; others are added when readers retry
	chunkBytes          = 256 << 10        // maximum size of the records in one request
	resultTTL           = time.Minute      // how long a result remains valid
	storeRetry          = 20 * time.Second // interval between attempts to store records that are served from memory
	unresponsiveBackoff = 10 * time.Second // how long an unresponsive gateway is skipped, unless the metadata changes
)

// backoff is the template for the delay between attempts to fetch a range. Each loss gets its own copy.
var backoff = retry.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}

// Status describes a range that the local disk has lost and that has not been repaired yet. If it lists no
// other gateways, the problem is on this gateway: its disk cannot store the records, or it cannot send
// requests.
type Status struct {
	Partition   metadata.PartitionID
	First, Last int64
	Since       time.Duration     // as reported by Config.Now
	WaitingFor  []metadata.NodeID // gateways that may have the records but are unreachable or not ready
	Unverified  []metadata.NodeID // gateways that sent records that could not be verified as the lost ones
	Reason      string            // why the records have not been repaired; "" during the first attempt
}

// lossKey identifies a range by its first offset only, since the range may turn out to be shorter.
type lossKey struct {
	id    metadata.PartitionID
	first int64
}

// loss is a range of records that a reader could not read.
type loss struct {
	lossKey
	last              int64
	since, lastNeeded time.Duration // when a reader first and last called Repair for it
	due               time.Duration // time of the next fetch, or never if it must wait for another call to Repair
	backoff           retry.Backoff
	ended             time.Duration // when due was set to never
	unrecoverableEnd  int64         // no other replica has the records from first up to this offset
	deletedEnd        int64         // another replica has deleted the records below this offset
	hw                int64         // the log's high watermark when the loss was first reported
	blocker
}

// isCommittedSince reports whether records that no other replica had have since been committed, in which case
// other replicas may have them now.
func (l *loss) isCommittedSince(hw int64) bool {
	return l.unrecoverableEnd > max(l.first, l.hw) && hw > l.hw
}

// nextFetch returns when the range should next be fetched. A range that is only in memory is retried even if
// no reader is waiting for it, because the disk may have recovered and the range stays in the status until it
// is stored.
func (l *loss) nextFetch() time.Duration {
	if l.isMemoryOnly() {
		return l.ended + storeRetry
	}
	return l.due
}

// hasStaleResult reports whether the range has a result that cannot be reused for a request that extends to
// last, given the log's current high watermark.
func (l *loss) hasStaleResult(last, hw int64, now time.Duration) bool {
	if l.due != never {
		return false
	}
	return last > l.last || now-l.ended > resultTTL || l.isCommittedSince(hw)
}

// isMemoryOnly reports whether the range was fetched but could not be written to disk.
func (l *loss) isMemoryOnly() bool { return l.due == never && l.err != nil }

const never time.Duration = math.MaxInt64

// blocker is the reason why records have not been repaired or are only in memory. If err is nil, the records
// have been repaired or no other replica has them.
type blocker struct {
	waitingFor []metadata.NodeID // see Status
	unverified []metadata.NodeID
	err        error
}

func (b *blocker) equal(o blocker) bool {
	return (b.err == nil) == (o.err == nil) && slices.Equal(b.waitingFor, o.waitingFor) && slices.Equal(b.unverified, o.unverified)
}

// Site provides access to the replicas on this and other gateways. It is implemented by package replica.
type Site interface {
	// Logs returns the logs of the replicas on this gateway.
	Logs() map[metadata.PartitionID]*segstore.Log
	// OtherReplicas returns the other gateways that have a replica of p, in order of preference. known is false if
	// this gateway does not know them yet.
	OtherReplicas(p metadata.PartitionID) (nodes []metadata.NodeID, known bool)
	NameOf(n metadata.NodeID) string
	// RepairFetch requests records from a gateway. An error means that no response was received.
	RepairFetch(ctx context.Context, from metadata.NodeID, p metadata.PartitionID, offset int64, maxBytes int) (Response, error)
	// Repaired is called when the records in the offset range [first, next) are readable again.
	Repaired(p metadata.PartitionID, first, next int64)
}

// Config configures a [Repairer]. All fields are required.
type Config struct {
	Store  *segstore.Store
	Site   Site
	Now    func() time.Duration // a monotonic clock
	Logger *slog.Logger
}

// Repairer fetches records that the local disk has lost from other replicas, one range at a time.
type Repairer struct {
	cfg      Config
	limiter  *loglimit.Logger
	wake     chan struct{}
	repaired atomic.Int64 // records
	scrubbed atomic.Int64 // bytes

	mu           sync.Mutex // guards the fields below and those of each loss
	losses       map[lossKey]*loss
	unresponsive map[metadata.NodeID]time.Duration // unresponsive gateways, and the time until which they are skipped
	watchers     chans.Watchers
}

// New returns a Repairer. It fetches records only while [Repairer.Run] is running.
func New(cfg Config) *Repairer {
	return &Repairer{cfg: cfg, limiter: loglimit.New(cfg.Logger), wake: make(chan struct{}, 1), losses: map[lossKey]*loss{}, unresponsive: map[metadata.NodeID]time.Duration{}}
}

// Repair starts fetching a range of lost records from another replica and returns the range's state. It does
// not block. The state remains [InProgress] as long as any replica is unreachable, since that may be the only
// one that has the records.
func (r *Repairer) Repair(p metadata.PartitionID, first, last int64) State {
	result := Unrecoverable
	if others, known := r.cfg.Site.OtherReplicas(p); !known || len(others) > 0 {
		result = r.schedule(lossKey{p, first}, last)
	}
	if result == Unrecoverable {
		r.cfg.Store.AddLoss(p, r.FirstNeeded(p, first), last)
	}
	return result
}

// FirstNeeded returns the offset from which the unrecoverable range at first counts as a loss. Records that another
// replica has deleted were drained, replaced in their table, or counted as dropped. After a restart, the local released
// offset may not show that yet.
func (r *Repairer) FirstNeeded(p metadata.PartitionID, first int64) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e := r.losses[lossKey{p, first}]; e != nil {
		return max(first, e.deletedEnd)
	}
	return first
}

// WatchRepairs returns a channel that is signaled when records have been repaired or found to be
// unrecoverable, and a function that cancels the subscription.
func (r *Repairer) WatchRepairs() (<-chan struct{}, func()) { return r.watchers.Watch() }

// Pending returns the ranges that have not been repaired yet.
func (r *Repairer) Pending() (out []Status) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.losses {
		if e.due == never && e.err == nil {
			continue
		}
		s := Status{Partition: e.id, First: e.first, Last: e.last, Since: e.since, WaitingFor: e.waitingFor, Unverified: e.unverified}
		if e.err != nil {
			s.Reason = e.err.Error()
		}
		out = append(out, s)
	}
	return out
}

// Counts returns the number of records repaired and the number of bytes that Scrub has read.
func (r *Repairer) Counts() (repaired, scrubbed int64) { return r.repaired.Load(), r.scrubbed.Load() }

// schedule queues a lost range for fetching unless its result is already known, and returns its state.
func (r *Repairer) schedule(k lossKey, last int64) State {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.cfg.Now()
	e := r.losses[k]
	if e == nil && len(r.losses) >= maxLosses {
		maps.DeleteFunc(r.losses, func(_ lossKey, e *loss) bool { return e.due == never || now-e.lastNeeded > resultTTL })
		if len(r.losses) >= maxLosses {
			return InProgress
		}
	}
	log := r.cfg.Store.Log(k.id)
	hw := int64(0)
	if log != nil {
		hw = log.HighWatermark()
	}
	if e == nil || e.hasStaleResult(last, hw, now) {
		e = &loss{lossKey: k, last: last, since: now, due: now, backoff: backoff, unrecoverableEnd: k.first, hw: hw}
		r.losses[k] = e
		chans.Wake(r.wake)
	}
	e.lastNeeded = now
	e.last = max(e.last, last)
	switch {
	case last < e.unrecoverableEnd:
		return Unrecoverable
	case e.due != never:
		return InProgress
	case e.err == nil:
		return Repaired
	}
	e.due = now // the disk may have free space again
	chans.Wake(r.wake)
	if log != nil && log.IsInMemory(e.unrecoverableEnd) {
		return Repaired
	}
	return InProgress
}

// MetadataChanged makes all ranges that are backing off due immediately.
func (r *Repairer) MetadataChanged() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.unresponsive)
	for _, e := range r.losses {
		if e.due != never {
			e.due = 0
		}
	}
	chans.Wake(r.wake)
}

// Run fetches ranges as they become due, until ctx is canceled.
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

// scheduleUnreadable queues the records that the disk is failing to read. Even if no other replica has them,
// they are not declared lost, because the disk may recover.
func (r *Repairer) scheduleUnreadable() {
	for _, u := range r.cfg.Store.Unreadable() {
		if others, _ := r.cfg.Site.OtherReplicas(u.Partition); len(others) > 0 {
			r.schedule(lossKey{u.Partition, u.FirstOffset}, u.LastOffset)
		}
	}
}

// next returns the range that is due first and the time until it is due.
func (r *Repairer) next() (first *loss, wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.cfg.Now()
	maps.DeleteFunc(r.losses, func(_ lossKey, e *loss) bool { return r.isObsolete(e, now) })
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

// isObsolete reports whether a range no longer needs to be fetched. Records that have not been released are
// retried for as long as they are in the log. r.mu must be held.
func (r *Repairer) isObsolete(e *loss, now time.Duration) bool {
	log := r.cfg.Store.Log(e.id)
	inLog := log != nil && e.last >= log.StartOffset() && e.first < log.EndOffset()
	if !inLog {
		return true
	}
	if recentlyNeeded := now-e.lastNeeded <= resultTTL; recentlyNeeded {
		return false
	}
	return e.nextFetch() == never || e.last < log.Released()
}

// fetch makes one attempt to fetch a range, chunk by chunk. It continues past records that no other replica
// has, since later ones may still be available.
func (r *Repairer) fetch(ctx context.Context, e *loss) {
	r.mu.Lock()
	last := e.last
	r.mu.Unlock()
	var all, got chunkResult
	at := e.first
	unrecoverableEnd := e.first // no other replica has the leading records up to this offset
	for at <= last && ctx.Err() == nil {
		if got = r.fetchChunk(ctx, e.id, at, last); got.err != nil {
			break
		}
		at = got.next
		all.readable += got.readable
		all.restored += got.restored
		all.deletedEnd = max(all.deletedEnd, got.deletedEnd)
		if all.readable == 0 {
			unrecoverableEnd = min(at, last+1)
		}
	}
	if ctx.Err() == nil {
		all.next = at
		all.inMemory = got.inMemory
		all.blocker = got.blocker
		r.recordResult(e, last, unrecoverableEnd, all)
	}
}

// recordResult records the result of fetching a range up to last. If the fetch was blocked, got.next is the
// offset at which it stopped.
func (r *Repairer) recordResult(e *loss, last, unrecoverableEnd int64, got chunkResult) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.cfg.Now()
	e.unrecoverableEnd = unrecoverableEnd
	e.deletedEnd = got.deletedEnd
	r.repaired.Add(got.restored)
	if got.restored > 0 {
		r.log(e, "records lost by the local disk were fetched from another gateway", "records", got.restored)
	}
	rest := e
	if got.readable > 0 && got.err != nil { // track the remainder as a separate loss
		rest = &loss{lossKey: lossKey{e.id, got.next}, last: last, since: e.since, lastNeeded: now, backoff: backoff, unrecoverableEnd: got.next}
		r.losses[rest.lossKey] = rest
	}
	if got.readable > 0 || got.err == nil {
		e.blocker = blocker{}
		e.due = never
		e.ended = now
		e.last = last
	}
	if got.err != nil && !r.reschedule(rest, got) && rest == e {
		return // nothing has changed for watchers
	}
	r.watchers.Wake()
}

// reschedule records why a range has not been repaired and schedules the next attempt. readable is true if the
// records can be served from memory in the meantime. r.mu must be held.
func (r *Repairer) reschedule(e *loss, got chunkResult) (readable bool) {
	now := r.cfg.Now()
	if !e.equal(got.blocker) {
		r.log(e, "the local disk lost records that have not been repaired yet", "error", got.err)
	}
	e.blocker = got.blocker
	e.due = now + e.backoff.NextExact()
	if got.inMemory { // only a log's last fetched chunk is kept in memory, so forget its other ranges
		maps.DeleteFunc(r.losses, func(k lossKey, o *loss) bool { return o != e && k.id == e.id && o.isMemoryOnly() })
		e.due = never
		e.ended = now
	}
	return got.inMemory
}

// log logs a loss with rate limiting. A disk can have thousands of losses, and the status lists them all
// anyway.
func (r *Repairer) log(e *loss, message string, attrs ...any) {
	r.limiter.Warn(message, append(attrs, "partition", e.id, "first", e.first, "last", e.last)...)
}

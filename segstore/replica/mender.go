package replica

import (
	"context"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"cistern/gossip/metadata"
)

// Mending is the state of records that flash lost here.
type Mending uint8

const (
	Underway Mending = iota // they are being fetched, or a replica that may have them is unreachable: call Mend again
	Mended                  // some can be read again
	Nowhere                 // no other replica has them
)

// Limits of mending.
const (
	mendsMax     = 1024      // lost ranges in memory; others are added when readers retry
	mendBytes    = 256 << 10 // of records in one request
	mendRetryMin = 100 * time.Millisecond
	mendRetryMax = 5 * time.Second
	mendKept     = time.Minute      // how long a result counts
	mendSilence  = 10 * time.Second // how long a gateway that did not answer gets no requests, unless metadata changes
)

// MendStatus is a range that flash lost here and that is not restored yet. If Awaits and Unproven are
// empty, the cause is this gateway: its flash can't store the records, or it can't send requests.
type MendStatus struct {
	Partition   metadata.PartitionID
	First, Last int64
	Since       time.Duration     // on the protocol's clock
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
	since, needed time.Duration // when a reader first and last called Mend for it
	due           time.Duration // when it is fetched next; never: not before the next call of Mend
	retry         time.Duration // the next back-off
	ended         time.Duration // when due became never
	nowhere       int64         // no other replica has the records from first to nowhere-1
	hw            int64         // the log's high watermark at since
	blocked
}

// isConfirmedSince reports whether records that no other replica had were confirmed later. Then others may have them now.
func (e *loss) isConfirmedSince(hw int64) bool { return e.nowhere > max(e.first, e.hw) && hw > e.hw }

const never time.Duration = math.MaxInt64

// blocked is the reason why records are not restored, or are only in memory. If err is nil, they are restored,
// or no other replica has them.
type blocked struct {
	await    []metadata.NodeID // see MendStatus
	unproven []metadata.NodeID
	err      error
}

func (b *blocked) same(o blocked) bool {
	return (b.err == nil) == (o.err == nil) && slices.Equal(b.await, o.await) && slices.Equal(b.unproven, o.unproven)
}

// mender fetches records that flash lost here from other replicas, one range after the other.
type mender struct {
	m    *Manager
	wake chan struct{}

	mu       sync.Mutex
	losses   map[lossKey]*loss
	silent   map[metadata.NodeID]time.Duration // gateways that did not answer, and until when they get no requests
	logged   time.Duration                     // when a loss was logged last
	watchers map[chan struct{}]struct{}
}

func newMender(m *Manager) *mender {
	return &mender{m: m, wake: make(chan struct{}, 1), losses: map[lossKey]*loss{},
		silent: map[metadata.NodeID]time.Duration{}, watchers: map[chan struct{}]struct{}{}}
}

// Mend starts to fetch records that flash lost here from another replica, and returns their state. It
// does not block. Records count as Underway while a replica is unreachable, since it may be the only one
// that has them.
func (m *Manager) Mend(p metadata.PartitionID, first, last int64) Mending {
	result := Nowhere
	if others, known := m.others(p); !known || len(others) > 0 {
		result = m.mender.schedule(lossKey{p, first}, last)
	}
	if result == Nowhere {
		m.cfg.Store.AddLoss(p, first, last)
	}
	return result
}

// others returns the gateways with the other replicas of a partition, those in sync first.
func (m *Manager) others(p metadata.PartitionID) (nodes []metadata.NodeID, known bool) {
	m.mu.RLock()
	image, self := m.image, m.self
	m.mu.RUnlock()
	state := image.Partition(p)
	if state == nil || self == metadata.NoNode {
		return nil, false
	}
	for _, n := range slices.Concat(state.ISR, state.LastISR, state.Replicas) {
		if _, member := image.Members[n]; member && n != self && !slices.Contains(nodes, n) {
			nodes = append(nodes, n)
		}
	}
	return nodes, true
}

// WatchMends returns a channel that gets a value after records were mended or found nowhere, and a
// function that ends the subscription.
func (m *Manager) WatchMends() (<-chan struct{}, func()) {
	d, ch := m.mender, make(chan struct{}, 1)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.watchers[ch] = struct{}{}
	return ch, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.watchers, ch)
	}
}

// Mends returns the ranges that are not restored yet.
func (m *Manager) Mends() (out []MendStatus) {
	d := m.mender
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, e := range d.losses {
		if e.due == never && e.err == nil {
			continue
		}
		s := MendStatus{Partition: e.id, First: e.first, Last: e.last, Since: e.since, Awaits: e.await, Unproven: e.unproven}
		if e.err != nil {
			s.Reason = e.err.Error()
		}
		out = append(out, s)
	}
	return out
}

// schedule makes a lost range due unless its result is known, and returns the state of the range.
func (d *mender) schedule(k lossKey, last int64) Mending {
	d.mu.Lock()
	defer d.mu.Unlock()
	now, e := d.m.now(), d.losses[k]
	if e == nil && len(d.losses) >= mendsMax {
		maps.DeleteFunc(d.losses, func(_ lossKey, e *loss) bool { return e.due == never || now-e.needed > mendKept })
		if len(d.losses) >= mendsMax {
			return Underway
		}
	}
	log, hw := d.m.cfg.Store.Log(k.id), int64(0)
	if log != nil {
		hw = log.HighWatermark()
	}
	if e == nil || e.due == never && (last > e.last || now-e.ended > mendKept || e.isConfirmedSince(hw)) {
		e = &loss{lossKey: k, last: last, since: now, due: now, retry: mendRetryMin, nowhere: k.first, hw: hw}
		d.losses[k] = e
		d.wakeUp()
	}
	e.needed, e.last = now, max(e.last, last)
	switch {
	case last < e.nowhere:
		return Nowhere
	case e.due != never:
		return Underway
	case e.err == nil:
		return Mended
	}
	e.due = now // flash may have room again
	d.wakeUp()
	if log != nil && log.IsInMemory(e.nowhere) {
		return Mended
	}
	return Underway
}

func (d *mender) wakeUp() {
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

// changed is called when metadata has changed. It makes all waiting ranges due at once.
func (d *mender) changed() {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.silent)
	for _, e := range d.losses {
		if e.due != never {
			e.due = 0
		}
	}
	d.wakeUp()
}

func (d *mender) run(ctx context.Context) {
	for ctx.Err() == nil {
		e, wait := d.next()
		if e != nil && wait <= 0 {
			d.fetch(ctx, e)
			continue
		}
		var due <-chan time.Time
		if e != nil {
			due = time.After(wait)
		}
		select {
		case <-ctx.Done():
		case <-d.wake:
		case <-due:
		}
	}
}

// next returns the range that is due first, and the time until then.
func (d *mender) next() (first *loss, wait time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := d.m.now()
	maps.DeleteFunc(d.losses, func(_ lossKey, e *loss) bool { return d.isOver(e, now) })
	for _, e := range d.losses {
		if e.due != never && (first == nil || e.due < first.due) {
			first = e
		}
	}
	if first == nil {
		return nil, 0
	}
	return first, first.due - now
}

// isOver reports whether a range need not be fetched any more. Undrained records are fetched until the
// log no longer has them.
func (d *mender) isOver(e *loss, now time.Duration) bool {
	log := d.m.cfg.Store.Log(e.id)
	return log == nil || e.last < log.StartOffset() || e.first >= log.EndOffset() ||
		now-e.needed > mendKept && (e.due == never || e.last < log.Released())
}

// fetch tries once to fetch a range, piece by piece. It continues behind records that no other
// replica has, since another replica may have later ones.
func (d *mender) fetch(ctx context.Context, e *loss) {
	d.mu.Lock()
	last := e.last
	d.mu.Unlock()
	var all, got piece
	at, nowhere := e.first, e.first // no other replica has the records before nowhere
	for at <= last && ctx.Err() == nil {
		if got = d.fetchPiece(ctx, e.id, at, last); got.err != nil {
			break
		}
		at, all.readable, all.kept = got.next, all.readable+got.readable, all.kept+got.kept
		if all.readable == 0 {
			nowhere = min(at, last+1)
		}
	}
	if ctx.Err() == nil {
		all.next, all.inMemory, all.blocked = at, got.inMemory, got.blocked
		d.noteResult(e, last, nowhere, all)
	}
}

// noteResult notes the result of a fetch up to last. If the fetch was blocked, that was at offset
// got.next.
func (d *mender) noteResult(e *loss, last, nowhere int64, got piece) {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := d.m.now()
	e.nowhere = nowhere
	d.m.counts.mended.Add(got.kept)
	if got.kept > 0 {
		d.log(now, e, "flash lost records here, and they were fetched from another gateway", "records", got.kept)
	}
	rest := e
	if got.readable > 0 && got.err != nil { // the rest becomes a separate loss
		rest = &loss{lossKey: lossKey{e.id, got.next}, last: last, since: e.since, needed: now, retry: mendRetryMin, nowhere: got.next}
		d.losses[rest.lossKey] = rest
	}
	if got.readable > 0 || got.err == nil {
		e.blocked, e.due, e.ended, e.last = blocked{}, never, now, last
	}
	if got.err != nil && !d.delay(rest, got) && rest == e {
		return // nothing has changed for watchers
	}
	for ch := range d.watchers {
		select {
		case ch <- struct{}{}:
		default:
		}
	}
}

// delay notes why a range is not restored, and when it is fetched again. readable is true if its records can
// be read from memory meanwhile.
func (d *mender) delay(e *loss, got piece) (readable bool) {
	now := d.m.now()
	if !e.same(got.blocked) {
		d.log(now, e, "flash lost records here, and they are not restored yet", "error", got.err)
	}
	e.blocked, e.due, e.retry = got.blocked, now+e.retry, min(2*e.retry, mendRetryMax)
	if got.inMemory { // memory has only the last fetched piece of a log, so other ranges are forgotten
		maps.DeleteFunc(d.losses, func(k lossKey, o *loss) bool { return o != e && k.id == e.id && o.due == never && o.err != nil })
		e.due, e.ended = never, now
	}
	return got.inMemory
}

// log logs one loss a minute as a warning, and the others as debug messages: a card may have
// thousands. The status lists them all.
func (d *mender) log(now time.Duration, e *loss, message string, attrs ...any) {
	level := slog.LevelDebug
	if d.logged == 0 || now-d.logged >= time.Minute {
		d.logged, level = now, slog.LevelWarn
	}
	d.m.log.Log(context.Background(), level, message, append(attrs, "partition", e.id, "first", e.first, "last", e.last)...)
}

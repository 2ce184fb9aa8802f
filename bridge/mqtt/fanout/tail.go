package fanout

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
	"cistern/segstore/replica"
)

// Bounds of the backoff between attempts to read a log after an error.
const (
	minBackoff = 100 * time.Millisecond
	maxBackoff = 5 * time.Second
)

// tail reads one partition sequentially and offers the records to its members.
type tail struct {
	f    *Fanout
	p    *partition
	next atomic.Int64 // the next offset; written only by the tail's goroutine, under the read lock on Fanout.mu

	hasRoute bool // some route names the partition's stream

	isLate bool // an outage has delayed the batch that is being read

	// Used only by catch-up tails; see catchup.go.
	members     []*partitionReader
	reads       int
	wasRejected bool // see skipToMembers

	// Used only by the live tail; see feed.go and offers.go.
	readAt      time.Time // when it last read records
	isStalled   bool      // see stallTime
	spareEvents []event
	newcomers   []*partitionReader // others add to it with the write lock on Fanout.mu
	replaying   int                // how many of them replay is still serving

	matched []*subscription
	offers  []offer                 // offers of the current record
	flushes map[Subscriber]struct{} // subscribers that need a Flush
}

// offer is the delivery of the current record to one reader.
type offer struct {
	*partitionReader
	delivery Delivery
}

// logReaders is a pool of readers with their buffers, so that an idle tail holds none.
var logReaders = sync.Pool{New: func() any { return new(logreader.Reader) }}

// runLive runs the live tail, reading committed records for as long as the partition has readers.
func (t *tail) runLive() {
	moved, unwatch := t.p.log.Watch()
	defer unwatch()
	defer t.dropLive()
	backoff := retry.Backoff{Min: minBackoff, Max: maxBackoff}
	var sweep, again <-chan time.Time
	for !t.p.isClosed() {
		t.offerLive()
		if sweep == nil && t.p.pending.isBusy() {
			sweep = time.After(sweepInterval)
		}
		next := moved
		if again == nil && t.next.Load() < t.p.log.HighWatermark() {
			next = ready
			if err := t.readNext(); err != nil {
				again = time.After(backoff.Next())
			} else {
				backoff.Reset()
				t.wakeWaiters()
			}
		}
		select {
		case <-next:
		case <-again:
			again = nil
		case <-sweep:
			sweep = nil
			t.sweep()
		case <-t.p.mailbox.wake:
		case <-t.p.done:
		}
	}
}

// ready is a channel that never blocks.
var ready = func() <-chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// readNext reads the next batches and offers their records. After an error, the caller must retry the same
// records.
func (t *tail) readNext() error {
	t.hasRoute = t.hasRoute || t.f.isRouted("#", t.p.id)
	reader := logReaders.Get().(*logreader.Reader)
	defer logReaders.Put(reader)
	reader.Log = t.p.log
	reader.Next = t.next.Load()
	reader.MaxBytes = t.f.limits.readBytes
	reader.Select = t.noteBatch
	isLive := t == t.p.live
	end := int64(math.MaxInt64)
	if !isLive { // only the live tail knows which readers have received a record's message already
		end = t.p.live.next.Load()
	}
	for r, gap := range reader.Step() {
		if gap != nil {
			t.skip(gap)
		} else if r.Offset >= end || !t.offerInOrder(r) {
			break
		}
	}
	t.advance(min(reader.Next, end))
	if isLive {
		t.advanceLive()
	}
	t.flush()
	if reader.Err != nil {
		t.f.warnUnavailable(t.p.id, fmt.Errorf("offset %d: %w", reader.Next, reader.Err))
	}
	return reader.Err
}

// noteBatch is called before the records of each batch are offered. It selects every batch.
func (t *tail) noteBatch(b *logreader.Batch) bool {
	t.isLate = !t.f.c.QueueQoS0 && b.IsLate(t.p.log)
	t.readAt = time.Now()
	t.isStalled = false
	return true
}

// offerInOrder offers a record, after the live messages that have arrived. It returns false if the tail has no
// members left.
func (t *tail) offerInOrder(r *batch.Record) bool {
	if t == t.p.live {
		t.offerLive()
	}
	if r.Offset >= t.next.Load() { // skipToMembers may have moved ahead of the read
		t.offerRecord(r)
	}
	return t == t.p.live || !t.wasRejected || t.skipToMembers()
}

func (t *tail) advance(next int64) {
	t.f.mu.RLock()
	defer t.f.mu.RUnlock()
	t.next.Store(max(t.next.Load(), next))
}

// skip advances the tail past records that have been deleted or lost.
func (t *tail) skip(gap *logreader.Gap) {
	if first := t.next.Load(); first < gap.To && t.expectsMessages(gap.To) {
		t.f.c.Missed.Add(int(min(gap.To-first, math.MaxInt32)))
		t.f.c.Logger.Warn("mqtt: subscribers missed records", incident.MessagesMissed.Attr(), "partition", t.p.id.String(), "first", first, "last", gap.To-1, "error", gap.Cause)
	}
	t.advance(gap.To)
}

// expectsMessages reports whether a member still needs the records below end, and the routes send messages for it to the tail's
// partition. Otherwise the retention of any stream would raise a warning for every session, since those read all streams.
func (t *tail) expectsMessages(end int64) bool {
	filters := map[string]struct{}{}
	t.f.mu.RLock()
	t.f.tree.root.walk(func(sub *subscription) {
		if s := sub.in(t.p); s != nil && s.tail.Load() == t && max(s.next, s.from, sub.starts[t.p.id]) < end {
			filters[sub.topicFilter()] = struct{}{}
		}
	})
	t.f.mu.RUnlock()
	for filter := range filters {
		if t.f.isRouted(filter, t.p.id) {
			return true
		}
	}
	return false
}

// offerRecord offers one record to the members with a matching subscription.
func (t *tail) offerRecord(r *batch.Record) {
	t.f.mu.RLock()
	defer t.f.mu.RUnlock()
	if t.p.readers == 0 { // the partition is closed, and another tail may already be reading it
		return
	}
	defer t.next.Store(r.Offset + 1)
	topic := record.UnsafeString(record.TopicBytes(r))
	if t != t.p.live {
		t.deliverRecord(r, topic, nil)
		return
	}
	list := &t.p.pending
	var x *Pending
	if t.f.c.HasPeers || list.isBusy() {
		x = t.resolve(r, topic)
	}
	t.deliverRecord(r, topic, x)
	if x != nil {
		list.remove(x)
	}
}

// deliverRecord delivers a record to the members that need it. x is its live message, or nil.
func (t *tail) deliverRecord(r *batch.Record, topic string, x *Pending) {
	t.matched = t.f.tree.match(t.matched[:0], topic)
	isState := t == t.p.live && r.IsRetained()
	if (len(t.matched) == 0 && !isState) || !isForSubscribers(r, topic, t.hasRoute) {
		return
	}
	t.matched = slices.DeleteFunc(t.matched, func(sub *subscription) bool { return !t.needs(sub, r, x) })
	if len(t.matched) == 0 && !isState {
		return
	}
	m := record.FromRecord(t.p.id, r, strings.Clone(topic))
	if isState {
		t.p.pending.noteRetainedRecord(m.Topic, x)
		if t.f.c.Retained != nil {
			t.f.c.Retained.Observe(m)
		}
	}
	for _, sub := range t.matched {
		s := sub.in(t.p)
		if wasOffline := m.Offset < s.reconnectedAt; !wasOffline || min(m.QoS, sub.Options.QoS()) > 0 { // see Config.QueueQoS0
			t.addOffer(s.partitionReader, sub, m)
		}
	}
	// A live message knows its age better than a gateway that has just resumed from a freeze.
	if t.isLate && (x == nil || time.Since(x.sentAt) >= replica.LateAfter) {
		t.dropLate(m)
	}
	for i := range t.offers {
		t.deliver(&t.offers[i], m)
	}
	t.clearOffers()
}

// needs reports whether a matching subscription belongs to a member that needs a record. x is its live message, or nil.
func (t *tail) needs(sub *subscription, r *batch.Record, x *Pending) bool {
	s := sub.in(t.p)
	if s == nil || r.Offset < max(s.from, sub.starts[t.p.id]) {
		return false
	}
	isMember := s.tail.Load() == t
	if x == nil || !s.has(x) {
		return isMember && r.Offset >= s.next
	}
	if !isMember {
		s.noteAhead(r.Offset, record.Sum(x.content, r.Timestamp))
	}
	return false
}

// dropLate cancels the offers at QoS 0 of a message that an outage has delayed. A retained message is exempt, since
// the subscriber would keep an outdated state. So is a command, which has its own expiry and delivery receipt.
func (t *tail) dropLate(m *record.Message) {
	if m.Retain || m.Command != nil {
		return
	}
	missed := false
	for i := range t.offers {
		if o := &t.offers[i]; o.partitionReader != nil && o.isQoS0() {
			o.partitionReader = nil
			missed = true
		}
	}
	switch list := &t.p.pending; {
	case t == t.p.live && m.QoS == 0 && list.evicted > 0:
		list.evicted--
	case missed:
		t.f.c.Missed.Inc()
	}
}

// isQoS0 reports whether the client would receive the message at QoS 0.
func (o *offer) isQoS0() bool {
	share, isShared := o.reader.s.(*Share)
	return o.delivery.QoS == 0 || (isShared && share.hasOnlyQoS0())
}

// addOffer adds a subscription to its reader's offer.
func (t *tail) addOffer(pr *partitionReader, sub *subscription, m *record.Message) {
	if sub.Options.NoLocal() && m.Client == sub.reader.client {
		return
	}
	if i := int(pr.offer); i >= len(t.offers) || t.offers[i].partitionReader != pr {
		pr.offer = int32(len(t.offers))
		t.offers = append(t.offers, offer{partitionReader: pr})
	}
	t.offers[pr.offer].delivery.add(sub, m)
}

// deliver offers a message to one reader. If the reader rejects it, the reader keeps its position and leaves
// the tail.
func (t *tail) deliver(o *offer, m *record.Message) {
	if o.partitionReader == nil { // see dropLate
		return
	}
	if o.reader.ahead.take(o.partitionReader, m) {
		return
	}
	if !o.reader.s.Deliver(m, o.delivery) {
		o.next = m.Offset
		if t == t.p.live {
			o.leaveLive()
		}
		o.tail.Store(nil)
		t.wasRejected = true
		return
	}
	o.next = m.Offset + 1
	t.markForFlush(o.reader.s)
}

// clearOffers removes the references to the current record.
func (t *tail) clearOffers() {
	clear(t.offers)
	clear(t.matched)
	t.offers = t.offers[:0]
}

func (t *tail) markForFlush(s Subscriber) {
	if t.flushes == nil {
		t.flushes = map[Subscriber]struct{}{}
	}
	t.flushes[s] = struct{}{}
}

func (t *tail) flush() {
	for s := range t.flushes {
		s.Flush()
	}
	clear(t.flushes)
}

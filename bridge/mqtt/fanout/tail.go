package fanout

import (
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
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

	// The batch that is being read; see noteBatch.
	isLate bool // an outage has delayed it
	isOwn  bool // it was published on this gateway

	// Used only by catch-up tails; see catchup.go.
	members     []*partitionReader
	reads       int
	wasRejected bool // see skipToMembers

	// Used only by the live tail; see early.go.
	newcomers []newcomer

	matched []*subscription
	offers  []offer                 // offers of the current record
	flushes map[Subscriber]struct{} // subscribers that need a Flush
}

// offer is the delivery of the current record to one reader.
type offer struct {
	*partitionReader
	delivery Delivery
	isRepeat bool // the reader has received the message early; see earlyDelivery.redeliver
}

// logReaders is a pool of readers with their buffers, so that an idle tail holds none.
var logReaders = sync.Pool{New: func() any { return new(logreader.Reader) }}

// runLive runs the live tail, reading committed records for as long as the partition has readers.
func (t *tail) runLive() {
	moved, unwatch := t.p.log.Watch()
	defer unwatch()
	defer t.dropUnstored()
	backoff := retry.Backoff{Min: minBackoff, Max: maxBackoff}
	for !t.p.isClosed() {
		t.offerEarly()
		unstoredDue := t.offerUnstored()
		if t.next.Load() >= t.p.log.HighWatermark() {
			t.offerOverdue()
			select {
			case <-unstoredDue:
			case <-moved:
			case <-t.p.early.added:
			case <-t.p.done:
			}
			continue
		}
		if err := t.readNext(); err == nil {
			backoff.Reset()
			t.wakeWaiters()
			continue
		}
		select {
		case <-time.After(backoff.Next()):
		case <-t.p.done:
		}
	}
}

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
	for r, gap := range reader.Step() {
		if gap != nil {
			t.skip(gap)
		} else if !t.offerInOrder(r) {
			break
		}
	}
	t.advance(reader.Next)
	t.flush()
	if reader.Err != nil {
		t.f.warnUnavailable(t.p.id, fmt.Errorf("offset %d: %w", reader.Next, reader.Err))
	}
	return reader.Err
}

// noteBatch is called before the records of each batch are offered. It selects every batch.
func (t *tail) noteBatch(b *logreader.Batch) bool {
	c := &t.f.c
	t.isLate = !c.QueueQoS0 && b.IsLate(t.p.log)
	t.isOwn = c.IsOwn == nil || c.IsOwn(t.p.id, b.Producer.ID)
	return true
}

// offerInOrder offers a record, between the messages that bypass the log. It returns false if the tail has no
// members left.
func (t *tail) offerInOrder(r *batch.Record) bool {
	if t == t.p.live {
		t.offerUnstored()
	}
	if r.Offset >= t.next.Load() { // skipToMembers may have moved ahead of the read
		t.offerRecord(r)
	}
	if t == t.p.live {
		t.offerEarly()
		return true
	}
	return !t.wasRejected || t.skipToMembers()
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
	t.matched = t.f.tree.match(t.matched[:0], topic)
	observe := t == t.p.live && t.f.c.Retained != nil && r.IsRetained()
	if len(t.matched) == 0 && !observe {
		return
	}
	if !isForSubscribers(r, topic, t.hasRoute) {
		return
	}
	m := record.FromRecord(t.p.id, r, strings.Clone(topic))
	if observe {
		t.f.c.Retained.Observe(m)
	}
	qos0 := record.IsQoS0(r)
	var sum uint64
	var early earlyMatch
	if qos0 {
		sum = checksum(r.Value, topic, r.Timestamp)
	}
	isOwn := qos0 && t.isOwn && record.BridgeOf(r) == "" // messages from a bridge are never delivered early
	if qos0 && t == t.p.live {
		early = t.p.early.markRead(sum, isOwn)
	}
	for _, sub := range t.matched {
		t.addMatch(sub, m, early)
	}
	if m.Retain && !t.isOwn {
		t.repeatOvertaken(m)
	}
	if isOwn {
		t.dropOvertaken(m, sum, early)
	}
	if qos0 {
		t.dropDelivered(m, sum, early)
		if t.f.superseded.has(sum) {
			t.clearOffers()
		}
	}
	if t.isLate {
		t.dropLate(m)
	}
	for i := range t.offers {
		t.deliver(&t.offers[i], m)
	}
	t.clearOffers()
	if qos0 && t == t.p.live {
		t.startEarly()
	}
}

// addMatch adds a matching subscription to the offers if it belongs to a member that needs the record.
func (t *tail) addMatch(sub *subscription, m *record.Message, early earlyMatch) {
	s := sub.in(t.p)
	if s == nil || s.tail.Load() != t || m.Offset < max(s.next, s.from, sub.starts[t.p.id]) {
		return
	}
	if m.Offset < s.reconnectedAt && min(m.QoS, sub.Options.QoS()) == 0 { // see Config.QueueQoS0
		return
	}
	// The message is older than the subscription. A retained one is needed anyway, since it was not in the index yet.
	if early.isListed && early.number < s.firstEarly && !m.Retain {
		return
	}
	t.addOffer(s.partitionReader, sub, m)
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
	if missed {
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
	if o.partitionReader == nil { // see dropDelivered
		return
	}
	if !o.reader.s.Deliver(m, o.delivery) {
		o.next = m.Offset
		o.stopEarly(t.p.early.end())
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

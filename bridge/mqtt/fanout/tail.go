package fanout

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/segstore"
	"cistern/segstore/batch"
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
}

// buffers is a pool of read buffers, so that an idle tail holds none.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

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
	before := t.next.Load()
	buf := buffers.Get().(*[]byte)
	err := t.read(buf)
	buffers.Put(buf)
	t.flush()
	lost, isLost := errors.AsType[*segstore.CorruptError](err)
	switch next, start := t.next.Load(), t.p.log.StartOffset(); {
	case start > next:
		t.skip(start, errDeleted)
	case isLost:
		t.skip(max(next, lost.LastOffset)+1, err)
	case err == nil && next == before:
		err = errNoRecords
		fallthrough
	case err != nil:
		t.f.warnUnavailable(t.p.id, fmt.Errorf("offset %d: %w", next, err))
		return err
	}
	return nil
}

var (
	errDeleted   = errors.New("deleted by retention")
	errNoRecords = errors.New("the log returned no records")
)

func (t *tail) read(buf *[]byte) (err error) {
	if *buf, err = t.p.log.Read(t.next.Load(), (*buf)[:0], t.f.limits.readBytes); err != nil {
		return err
	}
	for rest := *buf; len(rest) > 0; {
		header, one, after, err := batch.Cut(rest)
		if err != nil {
			return err
		}
		rest = after
		for r, err := range batch.Records(one, batch.MaxDecodedBytes) {
			if err != nil { // the batch was already invalid when it was stored
				t.skip(header.NextOffset(), err)
				break
			}
			if t == t.p.live {
				t.offerUnstored()
			}
			if r.Offset >= t.next.Load() {
				t.offerRecord(&r)
			}
			if t == t.p.live {
				t.offerEarly()
			} else if t.wasRejected && !t.skipToMembers() {
				return nil
			}
		}
		t.advance(header.NextOffset())
	}
	return nil
}

func (t *tail) advance(next int64) {
	t.f.mu.RLock()
	defer t.f.mu.RUnlock()
	t.next.Store(max(t.next.Load(), next))
}

// skip advances the tail past records that have been deleted or lost.
func (t *tail) skip(next int64, err error) {
	if t.expectsMessages() {
		first := t.next.Load()
		t.f.c.Missed.Add(int(min(next-first, math.MaxInt32)))
		t.f.c.Logger.Warn("mqtt: subscribers missed records", incident.MessagesMissed.Attr(), "partition", t.p.id.String(), "first", first, "last", next-1, "error", err)
	}
	t.advance(next)
}

// expectsMessages reports whether the routes send messages for the tail's members to its partition. Otherwise
// the retention of any stream would raise a warning for every session that was offline.
func (t *tail) expectsMessages() bool {
	if t == t.p.live { // it has no list of members
		return t.hasRoute
	}
	for _, pr := range t.members {
		for _, sub := range pr.reader.Subscriptions() {
			if t.f.isRouted(sub.Filter, t.p.id) {
				return true
			}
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
	observe := t == t.p.live && t.f.c.Retained != nil && record.IsRetained(r)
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
	for _, sub := range t.matched {
		t.addMatch(sub, m)
	}
	qos0 := record.IsQoS0(r)
	if qos0 {
		sum := checksum(r.Value, topic, r.Timestamp)
		t.dropDelivered(sum, t == t.p.live && t.p.early.markRead(sum))
		if t.f.superseded.has(sum) {
			t.clearOffers()
		}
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
func (t *tail) addMatch(sub *subscription, m *record.Message) {
	s := sub.in(t.p)
	if s == nil || s.tail.Load() != t || m.Offset < max(s.next, s.from, sub.starts[t.p.id]) {
		return
	}
	if m.Offset < s.reconnectedAt && min(m.QoS, sub.Options.QoS()) == 0 { // see Config.QueueQoS0
		return
	}
	t.addOffer(s.partitionReader, sub, m)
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

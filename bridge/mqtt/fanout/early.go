package fanout

import (
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

const (
	// maxEarlyMessages and maxEarlyBytes limit the number and total size of early messages per partition.
	maxEarlyMessages, maxEarlyBytes = 4096, 1 << 20
	// probeInterval is longer than it takes to commit most records.
	probeInterval = 10 * time.Second
	// settleTime is an upper bound on the time between PublishEarly and the append of the record.
	settleTime = 100 * time.Millisecond
	// maxHold limits how long a held message blocks the early delivery of later ones, since its partition may
	// have no leader.
	maxHold = time.Second
)

// earlyMessages tracks the QoS 0 messages of one partition that were published on this gateway and whose
// records the live tail has not read yet. Records from one gateway appear in the log in the order in which
// they were appended.
type earlyMessages struct {
	memory packet.Budget
	added  chan struct{} // signaled when there are new messages, here or in unstoredQueue
	isNew  atomic.Bool   // there are new messages

	mu      sync.Mutex
	entries []entry // oldest first
	first   uint64  // sequence number of entries[0]
	next    uint64  // sequence number of the next entry to offer
	bytes   int     // total size of the messages
	full    int     // number of entries of kind entryFull
	// probe identifies one of the messages that did not fit. When its record is read, all older entries are
	// removed. Without it, messages that were never stored, for example during an outage, could occupy the
	// space forever.
	probe struct {
		at  time.Time
		sum uint64
	}
	inOrder bool // all entries are known to have been published after the last record that was read
}

// entry is either a message or a placeholder for missing messages.
type entry struct {
	kind    entryKind
	at      time.Time // when it was added
	sum     uint64    // see checksum
	message *record.Message
	held    bool // see PublishEarly
}

type entryKind byte

const (
	entryNew     entryKind = iota // the message has not been offered yet
	entryOffered                  // offered, but its record has not been read yet
	entryRead                     // the live tail has read its record
	// entryGap marks a point where messages may be missing because no reader wanted them at the time. A
	// reader that has joined since then receives them from the log.
	entryGap
	// entryFull marks a point where messages are missing because they did not fit. All readers receive
	// messages from the log until the live tail has read the missing ones.
	entryFull
)

// earlyState is the early delivery state of one reader.
type earlyState struct {
	early     bool            // the reader receives messages early
	isNew     bool            // startEarly is still offering it the messages that other readers already received
	after     uint64          // early delivery starts once the entries below this number are gone
	delivered []earlyDelivery // messages that it received early and whose records it has not reached yet
}

// earlyDelivery is a message that a reader received early.
type earlyDelivery struct {
	sum       uint64
	redeliver bool // the message must be delivered again from the log
}

// newcomer is a member of the live tail that does not receive messages early yet.
type newcomer struct {
	*partitionReader
	after uint64 // the value of earlyState.after when it was added
}

var sumSeed = maphash.MakeSeed()

// checksum returns a checksum that is used to match a record to its early message. Subscribers treat records
// with the same checksum as identical.
func checksum(value []byte, topic string, timestamp int64) uint64 {
	return maphash.Bytes(sumSeed, value) + 3*maphash.String(sumSeed, topic) + 5*uint64(timestamp)
}

// PublishEarly offers a QoS 0 message to the subscribers that are caught up, before its record is appended to
// the partition. All other subscribers receive it from the log.
//
// held must be set if the message could overtake an earlier QoS 1 or 2 message from the same publisher. In
// that case all subscribers receive it from the log, and later messages wait until they have.
func (f *Fanout) PublishEarly(id metadata.PartitionID, topic string, r *batch.Record, held bool) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	p := f.partitions[id]
	if p == nil {
		return
	}
	var buf [8]*subscription
	if len(f.tree.match(buf[:0], topic)) > 0 && !record.IsCopy(r) {
		// The message is given no partition, because early delivery does not affect positions.
		p.early.add(record.FromRecord(metadata.PartitionID{}, r, topic), checksum(r.Value, topic, r.Timestamp), held)
	}
}

func (e *earlyMessages) add(m *record.Message, sum uint64, held bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.entries) >= maxEarlyMessages || e.bytes >= maxEarlyBytes || !e.memory.Reserve(m.Size) {
		e.addGap(entryFull)
		if time.Since(e.probe.at) >= probeInterval {
			e.probe.at = time.Now()
			e.probe.sum = sum
		}
		return
	}
	e.bytes += m.Size
	e.entries = append(e.entries, entry{at: time.Now(), sum: sum, message: m, held: held})
	if !e.isNew.Swap(true) {
		chans.Wake(e.added)
	}
}

// addGap adds a placeholder for missing messages, unless the last entry already is one. It returns the number
// of the next entry.
func (e *earlyMessages) addGap(k entryKind) uint64 {
	if n := len(e.entries); n == 0 || e.entries[n-1].kind < entryGap || e.first+uint64(n) <= e.next {
		e.entries = append(e.entries, entry{kind: entryGap})
	}
	last := &e.entries[len(e.entries)-1]
	last.at = time.Now()
	if k == entryFull && last.kind != entryFull {
		last.kind = entryFull
		e.full++
	}
	return e.first + uint64(len(e.entries))
}

// numberAfterAll returns a value for earlyState.after: a number higher than that of every message published
// before the call.
func (e *earlyMessages) numberAfterAll() uint64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.addGap(entryGap)
}

// end returns the number of the next entry to offer.
func (e *earlyMessages) end() uint64 {
	_, next, _ := e.bounds()
	return next
}

func (e *earlyMessages) bounds() (first, next uint64, inOrder bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.first, e.next, e.inOrder
}

// nextNew returns the oldest message that has not been offered yet, and its number. It returns nil if there
// is none.
func (e *earlyMessages) nextNew() (*record.Message, uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for ; e.full == 0 && e.next < e.first+uint64(len(e.entries)); e.next++ {
		if x := &e.entries[e.next-e.first]; x.kind == entryNew {
			if x.held && time.Since(x.at) < maxHold {
				break
			}
			x.kind = entryOffered
			e.next++
			return x.message, e.next - 1
		}
	}
	return nil, 0
}

// offered returns message n if it has been offered and its record has not been read yet.
func (e *earlyMessages) offered(n uint64) *record.Message {
	e.mu.Lock()
	defer e.mu.Unlock()
	if x := &e.entries[n-e.first]; x.kind == entryOffered {
		return x.message
	}
	return nil
}

// markRead is called when the live tail reads a record. It reports whether the message was
// offered early.
func (e *earlyMessages) markRead(sum uint64) (wasOffered bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	i := slices.IndexFunc(e.entries, func(x entry) bool { return x.message != nil && x.sum == sum })
	if i < 0 {
		e.inOrder = false // some entries may have been published before this record
		if sum == e.probe.sum {
			e.dropBefore(e.probe.at)
		}
		return false
	}
	at := e.entries[i].at
	wasOffered = e.entries[i].kind == entryOffered
	e.free(&e.entries[i])
	e.next = max(e.next, e.first+uint64(i)+1) // older messages would be out of order
	e.inOrder = e.dropBefore(at) > i
	return wasOffered
}

// markUnstored is like markRead, for a message that will never have a record. It draws no conclusions about
// older entries, since the message may have overtaken the records of other clients.
func (e *earlyMessages) markUnstored(sum uint64) (wasOffered bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	i := slices.IndexFunc(e.entries, func(x entry) bool { return x.message != nil && x.sum == sum })
	if i < 0 {
		return false
	}
	wasOffered = e.entries[i].kind == entryOffered
	e.free(&e.entries[i])
	e.dropBefore(time.Time{})
	return wasOffered
}

// dropBefore removes the oldest entries that are no longer needed, and returns how many it removed. at is the
// time at which the current record's message was published.
func (e *earlyMessages) dropBefore(at time.Time) (n int) {
	// If a message was published more than settleTime earlier and its record has not been read, it was never
	// stored.
	for n < len(e.entries) && (e.entries[n].kind == entryRead || at.Sub(e.entries[n].at) > settleTime) {
		e.free(&e.entries[n])
		n++
	}
	e.entries = e.entries[n:]
	e.first += uint64(n)
	e.next = max(e.next, e.first)
	return n
}

func (e *earlyMessages) free(x *entry) {
	if x.message != nil {
		e.memory.Release(x.message.Size)
		e.bytes -= x.message.Size
	}
	if x.kind == entryFull {
		e.full--
	}
	*x = entry{kind: entryRead}
}

func (e *earlyMessages) clear() {
	e.mu.Lock()
	defer e.mu.Unlock()
	for i := range e.entries {
		e.free(&e.entries[i])
	}
	e.first += uint64(len(e.entries))
	e.next = e.first
	e.entries = nil
}

// deliveredTo returns the messages numbered less than below that were offered to r.
func (e *earlyMessages) deliveredTo(r *Reader, below uint64) (all []earlyDelivery) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for i := range e.entries {
		if x := &e.entries[i]; e.first+uint64(i) < below && x.kind == entryOffered && r.wants(x.message.Topic) {
			all = append(all, earlyDelivery{sum: x.sum})
		}
	}
	return all
}

// wants reports whether any of the reader's subscriptions matches topic. Fanout.mu must be held.
func (r *Reader) wants(topic string) bool {
	if len(r.subscriptions) > 16 {
		return slices.ContainsFunc(r.f.tree.match(nil, topic), func(s *subscription) bool { return s.reader == r })
	}
	return slices.ContainsFunc(r.subscriptions, func(s *subscription) bool { return packet.Match(s.Filter, topic) })
}

// addMember adds a reader to the live tail. Fanout.mu must be held.
func (t *tail) addMember(pr *partitionReader) {
	pr.tail.Store(t)
	t.addNewcomer(pr)
}

// addNewcomer enables early delivery to a member once the live tail has read all previously published
// messages. Fanout.mu must be held; the tail's own goroutine needs only the read lock.
func (t *tail) addNewcomer(pr *partitionReader) {
	if len(t.newcomers) > 2*t.p.readers {
		t.newcomers = slices.DeleteFunc(t.newcomers, func(n newcomer) bool { return !t.isNewcomer(n) })
	}
	pr.after = t.p.early.numberAfterAll()
	t.newcomers = append(t.newcomers, newcomer{pr, pr.after})
}

func (t *tail) isNewcomer(n newcomer) bool {
	return n.tail.Load() == t && !n.early && n.partitionReader.after == n.after
}

// stopEarly stops early delivery, so that the reader receives messages only from the log. below is the number
// of the first message that was not offered to it.
func (pr *partitionReader) stopEarly(below uint64) {
	if pr.early {
		pr.early = false
		pr.isNew = false
		pr.delivered = pr.partition.early.deliveredTo(pr.reader, below)
	}
}

// skips is called when the reader reaches a record. It reports whether the reader already received the
// message early.
func (pr *partitionReader) skips(sum uint64) bool {
	i := pr.findDelivered(sum)
	if i < 0 {
		return false
	}
	redeliver := pr.delivered[i].redeliver
	pr.delivered = slices.Delete(pr.delivered, i, i+1)
	return !redeliver
}

func (pr *partitionReader) findDelivered(sum uint64) int {
	return slices.IndexFunc(pr.delivered, func(h earlyDelivery) bool { return h.sum == sum })
}

// offerEarly offers the early messages that were added since the last call.
func (t *tail) offerEarly() {
	if !t.p.early.isNew.Swap(false) {
		return
	}
	for t.offerNext() {
	}
	t.flush()
}

func (t *tail) offerNext() bool {
	t.f.mu.RLock()
	defer t.f.mu.RUnlock()
	m, n := t.p.early.nextNew()
	if m != nil {
		t.offer(m, n, func(pr *partitionReader) bool { return pr.early })
	}
	return m != nil
}

// offer offers early message n to the members for which to returns true.
func (t *tail) offer(m *record.Message, n uint64, to func(*partitionReader) bool) {
	t.matched = t.f.tree.match(t.matched[:0], m.Topic)
	for _, sub := range t.matched {
		if s := sub.in(t.p); s != nil && s.tail.Load() == t && to(s.partitionReader) {
			t.addOffer(s.partitionReader, sub, m)
		}
	}
	for _, o := range t.offers {
		if o.reader.s.Deliver(m, o.delivery) {
			t.markForFlush(o.reader.s)
		} else { // the reader will receive the message from the log
			o.stopEarly(n)
			t.addNewcomer(o.partitionReader)
		}
	}
	t.clearOffers()
}

// dropDelivered cancels the offers of a QoS 0 record to readers that already received the message early.
func (t *tail) dropDelivered(sum uint64, wasOffered bool) {
	for i := range t.offers {
		if o := &t.offers[i]; (wasOffered && o.early) || o.skips(sum) {
			o.partitionReader = nil
		}
	}
}

// startEarly starts early delivery to the newcomers that have waited long enough. They first receive the
// messages that were already offered to the other readers.
func (t *tail) startEarly() {
	first, next, inOrder := t.p.early.bounds()
	if !inOrder {
		return
	}
	n := 0
	for ; n < len(t.newcomers) && t.newcomers[n].after <= first; n++ {
		if c := t.newcomers[n]; t.isNewcomer(c) {
			c.early = true
			c.isNew = true
			c.delivered = nil
		}
	}
	if n == 0 {
		return
	}
	promoted := slices.Clone(t.newcomers[:n])
	t.newcomers = slices.Delete(t.newcomers, 0, n)
	for ; first < next; first++ {
		if m := t.p.early.offered(first); m != nil {
			t.offer(m, first, func(pr *partitionReader) bool { return pr.isNew })
		}
	}
	for _, c := range promoted {
		c.isNew = false
	}
}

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
	// maxHold limits how long a held message blocks the early delivery of later ones, and how long a newcomer waits
	// for the log, since their partition may have no leader.
	maxHold = time.Second
	// maxLoneHold replaces maxHold if no later message arrives.
	maxLoneHold = 5 * time.Second
	// overdueInterval is how often those limits are checked while something is waiting.
	overdueInterval = maxHold / 4
	// maxEarlyAge is the age at which a message is no longer offered early. The log then decides whether it is late.
	maxEarlyAge = 10 * time.Second
)

// earlyMessages tracks the QoS 0 messages of one partition that were published on this gateway and whose
// records the live tail has not read yet. Records from one gateway appear in the log in the order in which
// they were appended.
type earlyMessages struct {
	memory packet.Budget
	added  chan struct{} // signaled when there are new messages, here or in unstoredQueue
	isNew  atomic.Bool   // there are new messages

	hasTimer atomic.Bool // see checkSoon
	isDue    atomic.Bool // offerOverdue has work to do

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
	outOfOrder bool // some messages may be older than a record from this gateway that has been read
}

// entry is either a message or a placeholder for missing messages.
type entry struct {
	kind    entryKind
	at      time.Time // when it was added
	sum     uint64    // see checksum
	message *record.Message
	held    bool // see PublishEarly
	logOnly bool // see HoldForLog

	isOvertaken bool // see repeatOvertaken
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

	// See hurryEarly.
	needsLog     bool  // it may be owed messages that are not in the list, so it must not be hurried
	hurried      bool  // records from before subscribedAt may follow the messages that it has received early
	subscribedAt int64 // the time of its latest subscription, as a record timestamp
}

// earlyDelivery is a message that a reader received early.
type earlyDelivery struct {
	number    uint64
	sum       uint64
	topic     string
	time      int64 // the timestamp of its record
	redeliver bool  // the message must be delivered again from the log
}

func newEarlyDelivery(m *record.Message, n, sum uint64) earlyDelivery {
	return earlyDelivery{number: n, sum: sum, topic: m.Topic, time: m.Time.UnixMilli()}
}

// newcomer is a member of the live tail that does not receive messages early yet.
type newcomer struct {
	*partitionReader
	after uint64 // the value of earlyState.after when it was added
	at    time.Time
}

// earlyMatch relates a record to the list of early messages.
type earlyMatch struct {
	isListed   bool
	wasOffered bool
	number     uint64 // of its entry, or of the oldest one if it has none; 0 in a catch-up tail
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
	f.addEarly(id, topic, r, entry{held: held})
}

// HoldForLog is like PublishEarly with held set, for a message that may turn out to be outdated. Subscribers receive it
// only from the log, however long that takes.
func (f *Fanout) HoldForLog(id metadata.PartitionID, topic string, r *batch.Record) {
	f.addEarly(id, topic, r, entry{held: true, logOnly: true})
}

func (f *Fanout) addEarly(id metadata.PartitionID, topic string, r *batch.Record, x entry) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	p := f.partitions[id]
	if p == nil {
		return
	}
	var buf [8]*subscription
	if len(f.tree.match(buf[:0], topic)) > 0 && !record.IsCopy(r) {
		// The message is given no partition, because early delivery does not affect positions.
		x.message = record.FromRecord(metadata.PartitionID{}, r, topic)
		x.sum = checksum(r.Value, topic, r.Timestamp)
		p.early.add(x)
	}
}

func (e *earlyMessages) add(x entry) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.entries) >= maxEarlyMessages || e.bytes >= maxEarlyBytes || !e.memory.Reserve(x.message.Size) {
		e.addGap(entryFull)
		if time.Since(e.probe.at) >= probeInterval {
			e.probe.at = time.Now()
			e.probe.sum = x.sum
		}
		return
	}
	e.outOfOrder = e.outOfOrder && e.bytes > 0
	e.bytes += x.message.Size
	x.at = time.Now()
	e.entries = append(e.entries, x)
	if !e.isNew.Swap(true) {
		chans.Wake(e.added)
	}
}

// checkSoon makes the live tail run offerOverdue after overdueInterval.
func (e *earlyMessages) checkSoon() {
	if e.hasTimer.Swap(true) {
		return
	}
	time.AfterFunc(overdueInterval, func() {
		e.hasTimer.Store(false)
		e.isDue.Store(true)
		chans.Wake(e.added)
	})
}

// addGap adds a placeholder for missing messages, unless the last entry already is one. It returns the number
// of the next entry.
func (e *earlyMessages) addGap(k entryKind) uint64 {
	if n := len(e.entries); n == 0 || e.entries[n-1].kind < entryGap {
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
	return e.first, e.next, !e.outOfOrder || e.bytes == 0
}

// nextNew returns the oldest message that has not been offered yet, and its number. It returns nil if there
// is none.
func (e *earlyMessages) nextNew() (*record.Message, uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for ; e.full == 0 && e.next < e.first+uint64(len(e.entries)); e.next++ {
		if x := &e.entries[e.next-e.first]; x.kind == entryNew {
			age := time.Since(x.at)
			if age >= maxEarlyAge {
				break
			}
			hold := maxHold
			if x == &e.entries[len(e.entries)-1] {
				hold = maxLoneHold
			}
			if x.held && age < hold {
				e.checkSoon()
				break
			}
			if x.logOnly {
				continue
			}
			x.kind = entryOffered
			e.next++
			return x.message, e.next - 1
		}
	}
	return nil, 0
}

// offered returns message n and its checksum if it has been offered and its record has not been read yet.
func (e *earlyMessages) offered(n uint64) (*record.Message, uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if x := &e.entries[n-e.first]; x.kind == entryOffered {
		return x.message, x.sum
	}
	return nil, 0
}

// markRead is called when the live tail reads a record. isOwn is set if a client of this gateway published it.
func (e *earlyMessages) markRead(sum uint64, isOwn bool) earlyMatch {
	e.mu.Lock()
	defer e.mu.Unlock()
	i := slices.IndexFunc(e.entries, func(x entry) bool { return x.message != nil && x.sum == sum })
	if i < 0 {
		match := earlyMatch{number: e.first}
		e.outOfOrder = e.outOfOrder || isOwn // some entries may have been published before this record
		if sum == e.probe.sum {
			e.dropBefore(e.probe.at)
		}
		return match
	}
	at := e.entries[i].at
	match := e.matchAt(i)
	e.free(&e.entries[i])
	e.next = max(e.next, e.first+uint64(i)+1) // older messages would be out of order
	older := max(0, i-e.dropBefore(at))
	e.outOfOrder = slices.ContainsFunc(e.entries[:older], func(x entry) bool { return x.message != nil })
	return match
}

// markUnstored is like markRead, for a message that will never have a record. It draws no conclusions about
// older entries, since the message may have overtaken the records of other clients.
func (e *earlyMessages) markUnstored(sum uint64) earlyMatch {
	e.mu.Lock()
	defer e.mu.Unlock()
	i := slices.IndexFunc(e.entries, func(x entry) bool { return x.message != nil && x.sum == sum })
	if i < 0 {
		return earlyMatch{}
	}
	match := e.matchAt(i)
	e.free(&e.entries[i])
	e.dropBefore(time.Time{})
	return match
}

func (e *earlyMessages) matchAt(i int) earlyMatch {
	x := &e.entries[i]
	return earlyMatch{isListed: true, wasOffered: x.kind == entryOffered && !x.isOvertaken, number: e.first + uint64(i)}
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

// deliveredTo returns the messages numbered less than below that were offered to pr.
func (e *earlyMessages) deliveredTo(pr *partitionReader, below uint64) (all []earlyDelivery) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for i := range e.entries {
		n := e.first + uint64(i)
		if x := &e.entries[i]; n < below && x.kind == entryOffered && pr.wants(x.message.Topic, n) {
			d := newEarlyDelivery(x.message, n, x.sum)
			d.redeliver = x.isOvertaken
			all = append(all, d)
		}
	}
	return all
}

// wants reports whether early message n matches a subscription that the reader had when it was published. Fanout.mu
// must be held.
func (pr *partitionReader) wants(topic string, n uint64) bool {
	r := pr.reader
	candidates := r.subscriptions
	if len(candidates) > 16 {
		candidates = r.f.tree.match(nil, topic)
	}
	return slices.ContainsFunc(candidates, func(sub *subscription) bool {
		s := sub.in(pr.partition)
		return sub.reader == r && s != nil && n >= s.firstEarly && packet.Match(sub.Filter, topic)
	})
}

// beginEarly notes where a subscription starts among the early messages. old is the scope that it replaces, or nil.
// startsNow is false if the subscription was made before this gateway could read the partition. Fanout.mu must be held.
func (s *scope) beginEarly(old *scope, startsNow bool) {
	_, isShared := s.reader.s.(*Share) // it continues where another gateway stopped
	switch {
	case old != nil:
		s.firstEarly = old.firstEarly
	case !startsNow || isShared || s.reader.f.c.QueueQoS0:
		s.needsLog = true
	default:
		s.firstEarly = s.partition.early.numberAfterAll()
		s.subscribedAt = time.Now().UnixMilli()
	}
}

// addMember adds a reader to the live tail. Fanout.mu must be held.
func (t *tail) addMember(pr *partitionReader) {
	pr.tail.Store(t)
	t.addNewcomer(pr)
}

// addNewcomer enables early delivery to a member once the live tail has read all previously published
// messages, or after maxHold. Fanout.mu must be held; the tail's own goroutine needs only the read lock.
func (t *tail) addNewcomer(pr *partitionReader) {
	if len(t.newcomers) > 2*t.p.readers {
		t.newcomers = slices.DeleteFunc(t.newcomers, func(n newcomer) bool { return !t.isNewcomer(n) })
	}
	pr.after = t.p.early.numberAfterAll()
	t.newcomers = append(t.newcomers, newcomer{pr, pr.after, time.Now()})
	t.p.early.checkSoon()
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
		// During promote, the list still holds the later messages that the reader has received.
		later := slices.DeleteFunc(pr.delivered, func(d earlyDelivery) bool { return d.number < below })
		pr.delivered = append(pr.partition.early.deliveredTo(pr, below), later...)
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
	copy(pr.delivered[1:], pr.delivered[:i]) // i is usually 0
	pr.delivered = pr.delivered[1:]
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

// offerOverdue ends the waits for a commit that does not come. The live tail must have read all committed records.
func (t *tail) offerOverdue() {
	if !t.p.early.isDue.Swap(false) {
		return
	}
	t.hurryEarly()
	for t.offerNext() {
	}
	t.flush()
}

func (t *tail) offerNext() bool {
	t.f.mu.RLock()
	defer t.f.mu.RUnlock()
	m, n := t.p.early.nextNew()
	if m != nil {
		t.matchEarly(m, n, func(pr *partitionReader) bool { return pr.early })
		t.deliverEarly(m, n)
	}
	return m != nil
}

// matchEarly prepares the offers of early message n to the members for which to returns true.
func (t *tail) matchEarly(m *record.Message, n uint64, to func(*partitionReader) bool) {
	t.matched = t.f.tree.match(t.matched[:0], m.Topic)
	for _, sub := range t.matched {
		if s := sub.in(t.p); s != nil && s.tail.Load() == t && to(s.partitionReader) && n >= s.firstEarly {
			t.addOffer(s.partitionReader, sub, m)
		}
	}
}

// deliverEarly delivers the offers of early message n.
func (t *tail) deliverEarly(m *record.Message, n uint64) {
	for _, o := range t.offers {
		if o.partitionReader == nil { // see dropDelivered
			continue
		}
		if o.reader.s.Deliver(m, o.delivery) {
			t.markForFlush(o.reader.s)
		} else { // the reader will receive the message from the log
			o.stopEarly(n)
			if o.isRepeat { // a later SUBSCRIBE must know that the reader has it; see repeatRetained
				_, sum := t.p.early.offered(n)
				d := newEarlyDelivery(m, n, sum)
				d.redeliver = true
				o.delivered = append(o.delivered, d)
			}
			t.addNewcomer(o.partitionReader)
		}
	}
	t.clearOffers()
}

// dropDelivered cancels the offers of a QoS 0 record to readers that already received the message early.
func (t *tail) dropDelivered(m *record.Message, sum uint64, early earlyMatch) {
	for i := range t.offers {
		o := &t.offers[i]
		if o.partitionReader == nil {
			continue
		}
		// A retained message may predate all of the reader's subscriptions; see addMatch.
		gotIt := early.wasOffered && o.early && (!m.Retain || o.wants(m.Topic, early.number))
		o.isRepeat = o.findDelivered(sum) >= 0
		if gotIt || o.skips(sum) {
			o.partitionReader = nil
		}
	}
}

// repeatOvertaken is called for a retained record from another gateway. Retained messages on its topic that were delivered
// early will follow it in the log, unless they are withdrawn. They are then delivered again, so that a subscriber's last
// message is the retained one either way.
func (t *tail) repeatOvertaken(m *record.Message) {
	e := &t.p.early
	e.mu.Lock()
	defer e.mu.Unlock()
	for i := range e.entries {
		x := &e.entries[i]
		if x.kind != entryOffered || !x.message.Retain || x.message.Topic != m.Topic {
			continue
		}
		x.isOvertaken = x.isOvertaken || t == t.p.live
		for _, o := range t.offers {
			if o.partitionReader == nil {
				continue
			}
			if at := o.findDelivered(x.sum); at >= 0 {
				o.delivered[at].redeliver = true
			}
		}
	}
}

// dropOvertaken cancels the offers of this gateway's QoS 0 record to readers that have received a newer message on its
// topic early. The record is then from before they subscribed.
func (t *tail) dropOvertaken(m *record.Message, sum uint64, early earlyMatch) {
	at := m.Time.UnixMilli()
	isNewer := func(d earlyDelivery) bool { return d.topic == m.Topic && d.time >= at }
	for i := range t.offers {
		o := &t.offers[i]
		if mayPredate := o.hurried && at <= o.subscribedAt && early.number < o.after; !mayPredate {
			continue
		}
		delivered := o.delivered
		if o.early {
			delivered = t.p.early.deliveredTo(o.partitionReader, t.p.early.end())
		}
		if o.findDelivered(sum) < 0 && slices.ContainsFunc(delivered, isNewer) {
			o.partitionReader = nil
		}
	}
}

// startEarly starts early delivery to the newcomers that have no older messages left to receive from the log.
func (t *tail) startEarly() {
	first, _, inOrder := t.p.early.bounds()
	if !inOrder {
		return
	}
	var ready []*partitionReader
	n := 0
	for ; n < len(t.newcomers) && t.newcomers[n].after <= first; n++ {
		if c := t.newcomers[n]; t.isNewcomer(c) {
			c.delivered = nil
			c.needsLog = false
			c.hurried = false
			ready = append(ready, c.partitionReader)
		}
	}
	t.newcomers = slices.Delete(t.newcomers, 0, n)
	t.promote(ready)
}

// hurryEarly starts early delivery to the newcomers that have waited for maxHold. While the partition has no leader,
// that is their only way to receive anything.
func (t *tail) hurryEarly() {
	t.f.mu.RLock()
	defer t.f.mu.RUnlock()
	if len(t.newcomers) == 0 || t.p.readers == 0 {
		return
	}
	if _, _, inOrder := t.p.early.bounds(); !inOrder {
		t.p.early.checkSoon()
		return
	}
	var ready []*partitionReader
	t.newcomers = slices.DeleteFunc(t.newcomers, func(c newcomer) bool {
		switch {
		case !t.isNewcomer(c):
			return true
		case c.needsLog || c.next > t.next.Load():
			return false
		case time.Since(c.at) < maxHold:
			t.p.early.checkSoon()
			return false
		}
		c.hurried = true
		ready = append(ready, c.partitionReader)
		return true
	})
	t.promote(ready)
}

// promote starts early delivery to newcomers. They first receive the messages that were already offered to the other
// readers, except those that they have.
func (t *tail) promote(readers []*partitionReader) {
	if len(readers) == 0 {
		return
	}
	for _, pr := range readers {
		pr.early = true
		pr.isNew = true
	}
	for n, next, _ := t.p.early.bounds(); n < next; n++ {
		if m, sum := t.p.early.offered(n); m != nil {
			t.matchEarly(m, n, func(pr *partitionReader) bool { return pr.isNew })
			t.dropDelivered(m, sum, earlyMatch{})
			t.deliverEarly(m, n)
		}
	}
	for _, pr := range readers {
		if pr.early { // otherwise it has rejected a message
			pr.isNew = false
			pr.delivered = nil
		}
	}
}

package fanout

import (
	"slices"
	"strings"
	"sync"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// Share is a shared subscription (MQTT 5, section 4.8.2). Each record is delivered to one of its members. The
// subscription keeps a position in each partition, from which it resumes after all members have been offline.
// Each partition is served by one gateway of the site; see sharesite.go.
type Share struct {
	f      *Fanout
	name   string // $share/GROUP/FILTER
	filter string // just the FILTER part

	// Guarded by mu, which is acquired after Fanout.mu and before a subscriber's lock.
	mu      sync.Mutex
	members []*subscription
	turn    int                     // index of the member that is offered the next message first
	flushes map[Subscriber]struct{} // subscribers that need a Flush

	// Guarded by positionsMu. The only lock that may be acquired under it is Fanout.resumeMu.
	positionsMu sync.Mutex
	positions   map[metadata.PartitionID]*sharePosition
	offline     map[string]int64 // session expiry of each offline member, by Config.Seconds; keyed by subscription.member

	hasUnrestrictedElsewhere bool // see shareacl.go

	// Written only inside change, with Fanout.mu held.
	creator creator
	evicted bool // evicted: its members are disconnecting and its positions are discarded

	// The most recently saved entry. Only runShares uses these fields.
	saved       []byte // encoded; nil if none was saved
	savedEntry  *shareEntry
	savedAt     time.Time
	announcedAt time.Time // when the first entry with connected members was saved
}

// Name returns the subscription's filter, as $share/GROUP/FILTER.
func (s *Share) Name() string { return s.name }

// sharePosition is a shared subscription's position in one partition.
type sharePosition struct {
	reader        *Reader                 // nil if this gateway does not serve the partition
	next          int64                   // offset of the next record to deliver, if reader is nil
	reconnectedAt int64                   // like unavailablePartition.reconnectedAt; where the last period without any members ended
	handovers     uint64                  // see partEntry
	stoppedAt     time.Time               // when reading stopped; zero after release
	unacked       map[int64]deliveryState // unacknowledged records, by offset
}

// maxUnacked limits the size of sharePosition.unacked. New records wait while it is reached. Otherwise
// members that fail repeatedly would accumulate unacknowledged records without bound.
const maxUnacked = 1 << 16

// deliveryState is the delivery state of one record.
type deliveryState byte

const (
	stateNone     deliveryState = iota // acknowledged, or not delivered yet
	stateSent                          // delivered to a member that has not acknowledged it yet
	stateReturned                      // must be redelivered to another member
)

// sizeChecker is a Subscriber for whose client some messages may be too large.
type sizeChecker interface {
	Fits(m *record.Message, delivery Delivery) bool
}

// Deliver implements Subscriber. It offers a message to each member in turn until one accepts it.
func (s *Share) Deliver(m *record.Message, _ Delivery) (accepted bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isFull(m) {
		return false
	}
	before := s.setState(m, stateSent)
	fits := false
	for i := range s.members {
		sub := s.members[(s.turn+i)%len(s.members)]
		delivery := Delivery{Share: s}
		delivery.add(sub, m)
		if x, ok := sub.reader.s.(sizeChecker); ok && !x.Fits(m, delivery) {
			continue
		}
		fits = true
		if sub.reader.s.Deliver(m, delivery) {
			s.turn = (s.turn + i + 1) % len(s.members)
			s.flushes[sub.reader.s] = struct{}{}
			return true
		}
	}
	if fits || len(s.members) == 0 {
		s.setState(m, before)
		return false
	}
	if s.waitsForUnrestricted() {
		s.setState(m, before)
		s.members[0].reader.s.(restrictable).ReportBlockedShare(s.name) // all local members are restricted
		return false
	}
	s.Done(m)
	s.f.c.Missed.Inc() // no member can receive the message
	return true
}

// Flush implements Subscriber.
func (s *Share) Flush() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for member := range s.flushes {
		member.Flush()
	}
	clear(s.flushes)
}

// Done must be called when a member has acknowledged a message, or when its session will redeliver it.
func (s *Share) Done(m *record.Message) { s.setState(m, stateNone) }

// Return must be called when a member leaves without acknowledging a message, which is then delivered to
// another member. Like Done, it may be called with the subscriber's lock held.
func (s *Share) Return(m *record.Message) {
	s.setState(m, stateReturned)
	s.f.signalShares()
}

// hasOnlyQoS0 reports whether there are connected members, and all of them have subscribed at QoS 0.
func (s *Share) hasOnlyQoS0() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.members) > 0 && !slices.ContainsFunc(s.members, func(m *subscription) bool { return m.Options.QoS() > 0 })
}

// isFull reports whether a record must wait until other records are acknowledged.
func (s *Share) isFull(m *record.Message) bool {
	s.positionsMu.Lock()
	defer s.positionsMu.Unlock()
	p := s.positions[m.Partition]
	return p != nil && len(p.unacked) >= maxUnacked && p.unacked[m.Offset] == stateNone
}

// setState sets the state of a record and returns its previous state.
func (s *Share) setState(m *record.Message, state deliveryState) (before deliveryState) {
	s.positionsMu.Lock()
	defer s.positionsMu.Unlock()
	p := s.positions[m.Partition]
	if p == nil { // a QoS 0 message that is not committed yet
		return stateNone
	}
	before = p.unacked[m.Offset]
	switch {
	case state == stateNone:
		delete(p.unacked, m.Offset)
		if !p.stoppedAt.IsZero() || len(p.unacked) == maxUnacked/2 { // new records may be waiting for capacity
			s.f.wakeShares()
		}
	case state == stateSent || before != stateNone: // otherwise another gateway serves the partition now
		p.unacked[m.Offset] = state
	}
	return before
}

// resume resumes delivery after a member regains capacity or messages are returned.
func (s *Share) resume() {
	s.positionsMu.Lock()
	returned := map[metadata.PartitionID][]int64{}
	for id, p := range s.positions {
		for offset, state := range p.unacked {
			if state == stateReturned && p.reader != nil {
				p.unacked[offset] = stateSent
				returned[id] = append(returned[id], offset)
			}
		}
		if p.reader != nil {
			p.reader.Resume()
		}
	}
	s.positionsMu.Unlock()
	for id, offsets := range returned {
		slices.Sort(offsets)
		for len(offsets) > 0 && s.redeliver(id, offsets[0]) {
			offsets = offsets[1:]
		}
		for _, offset := range offsets { // no member has capacity, or the log is unavailable
			s.setState(&record.Message{Partition: id, Offset: offset}, stateReturned)
		}
	}
	s.Flush()
}

// redeliver offers a returned record to the members. It returns false if the record must be retried later.
func (s *Share) redeliver(id metadata.PartitionID, offset int64) bool {
	m, err := s.f.Find(id, offset)
	if err != nil {
		return false
	}
	if m != nil {
		return s.Deliver(m, Delivery{})
	}
	s.f.c.Missed.Inc() // the record has been deleted or lost
	s.Done(&record.Message{Partition: id, Offset: offset})
	return true
}

// SharedFilter returns the FILTER part of a shared subscription $share/GROUP/FILTER, or "" if name is not a
// valid shared subscription.
func SharedFilter(name string) (filter string) {
	rest, shared := strings.CutPrefix(name, packet.SharedPrefix)
	group, filter, _ := strings.Cut(rest, "/")
	validGroup := group != "" && !strings.ContainsAny(group, "+#")
	if !shared || !validGroup || !packet.ValidFilter(filter) {
		return ""
	}
	return filter
}

// joinShare adds the reader to a shared subscription.
func (r *Reader) joinShare(sub packet.Subscription, partitions []metadata.PartitionID) error {
	ends := make(map[metadata.PartitionID]int64, len(partitions))
	partitions, logs := r.f.findLogs(partitions)
	r.refresh(partitions, logs)
	for i, id := range partitions {
		ends[id] = sinceNow()
		if logs[i] != nil {
			ends[id] = logs[i].HighWatermark()
		}
	}
	if !r.memory.Reserve(subscriptionSize(sub.Filter)) {
		return packet.ErrNoMemory
	}
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	by := creator{r.principal, r.client, r.f.c.Seconds()}
	if !r.f.admitShare(sub.Filter, by) {
		r.memory.Release(subscriptionSize(sub.Filter))
		return packet.ErrNoMemory
	}
	s := r.f.getOrCreateShare(sub.Filter, by)
	first := s.isEmpty()
	s.positionsMu.Lock()
	existed := len(s.positions) > 0
	for id, next := range ends {
		if s.positions[id] == nil {
			s.positions[id] = &sharePosition{next: next, unacked: map[int64]deliveryState{}}
			if existed { // the partition is newer than the subscription
				s.positions[id].next = 0
			}
		}
		if first {
			s.positions[id].reconnectedAt = next
		}
	}
	s.positionsMu.Unlock()
	s.extend() // a stream may have been added since the caller listed the partitions
	member := &subscription{Subscription: sub, reader: r, share: s, member: r.memberName(s.filter)}
	old := r.find(sub.Filter)
	r.subscriptions = append(r.subscriptions, member)
	r.shapes.add(sub.Filter, 1)
	s.change(func() {
		s.members = append(s.members, member)
		s.clearOffline(member.member)
		if s.evicted {
			s.creator = by
			s.evicted = false
		}
	})
	if old != nil {
		r.remove(old)
	}
	r.f.signalShares()
	return nil
}

// getOrCreateShare returns the named shared subscription, creating it if necessary. f.mu must be held.
func (f *Fanout) getOrCreateShare(name string, by creator) *Share {
	if f.shares[name] == nil {
		f.shares[name] = &Share{f: f, name: name, filter: SharedFilter(name), creator: by, flushes: map[Subscriber]struct{}{},
			positions: map[metadata.PartitionID]*sharePosition{}, offline: map[string]int64{}}
	}
	return f.shares[name]
}

// leave removes a member. Fanout.mu must be held.
func (s *Share) leave(sub *subscription) {
	s.change(func() {
		s.members = slices.DeleteFunc(s.members, func(m *subscription) bool { return m == sub })
		delete(s.flushes, sub.reader.s)
		if until := sub.reader.expiresAt; until != 0 && !s.evicted {
			s.offline[sub.member] = until
		}
	})
	s.f.signalShares()
}

// change calls f with the locks for both the connected and the offline members held. If a client were briefly
// in neither set, the subscription could be removed along with its positions.
func (s *Share) change(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.positionsMu.Lock()
	defer s.positionsMu.Unlock()
	f()
}

package fanout

import (
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
)

// Reader has the subscriptions of one session, and its position in each partition that they may
// match. Its methods are for one goroutine, except Resume.
type Reader struct {
	f          *Fanout
	s          Subscriber
	client     string        // for No Local
	sessionKey string        // for the members of shared subscriptions
	memory     packet.Budget // for the subscriptions
	holder     quota.Holder
	shapes     shapes

	refreshed map[metadata.PartitionID]bool // for the current request: see refresh

	isSearching atomic.Bool // see searches

	// Guarded by Fanout.mu.
	saved         map[metadata.PartitionID]int64 // positions of a session that was away; nil after Restored
	subscriptions []*subscription
	partitions    []*partitionReader
	retained      []retainedTopics // messages that are delivered before all others
	hasLongList   bool             // see countTopics
	holds         int              // calls of hold without release; nothing is delivered unless it is 0
	until         int64            // end of the session after Leave, by Config.Seconds; 0 if it ends with Leave
}

// subscription is a subscription of one session.
type subscription struct {
	packet.Subscription
	reader *Reader
	next   *subscription // with the same filter, in the tree
	scopes []scope
	absent []absentPartition
	share  *Share // nil if it is not shared; a shared one has no scopes
	member string // its name in share: see Reader.memberName

	wantsRetained bool // it gets the retained messages of absent partitions again when these are found
}

// topicFilter returns the filter without the prefix of a shared subscription.
func (s *subscription) topicFilter() string {
	if s.share != nil {
		return s.share.filter
	}
	return s.Filter
}

// scope is a partition that a subscription reads. It matches only records from the offset from on.
type scope struct {
	*partitionReader
	from int64
}

// partitionReader is a Reader's position in one partition.
type partitionReader struct {
	reader    *Reader
	partition *partition
	users     int // subscriptions that read the partition; 0 after the reader has left it

	// tail offers the records to the reader. It is nil while the reader has no room, is held, or
	// waits for a catch-up tail. The tail itself sets it to nil with Fanout.mu held for reading.
	tail atomic.Pointer[tail]
	next int64 // the next offset that the reader needs; the tail may be ahead, since it skips records that don't match

	isWaiting   bool  // in partition.behind
	isReturning bool  // the client was away, and has not caught up
	backAt      int64 // QoS 0 deliveries begin at this offset, since the client was away before; otherwise 0
	offer       int32 // index in tail.offers
	earlyState
}

// Estimated sizes in memory, in bytes.
const (
	levelBytes        = 128 // of one level of a filter in the tree
	subscriptionBytes = 512 // of a subscription, and a partitionReader
)

func bytesOf(filter string) int {
	return subscriptionBytes + len(filter) + (1+strings.Count(filter, "/"))*levelBytes
}

// Join adds a session. saved is nil for a new session. For a session that was away, saved has its
// positions, and the caller has to call Restore for each of its subscriptions, and then Restored.
func (f *Fanout) Join(s Subscriber, client string, saved map[metadata.PartitionID]int64) *Reader {
	r := &Reader{f: f, s: s, client: client, sessionKey: client, saved: saved, memory: f.c.Memory}
	if c, ok := s.(Client); ok {
		r.memory, r.holder, r.sessionKey = c.Memory(), c.Holder(), c.SessionKey()
	}
	if saved != nil {
		r.holds = 1
	}
	return r
}

// Restore adds a subscription of a session that was away. It gets the records from the saved
// positions on.
func (r *Reader) Restore(s packet.Subscription, partitions []metadata.PartitionID) error {
	if FilterOfShared(s.Filter) != "" {
		return r.joinShare(s, partitions)
	}
	sub, err := r.prepare(s, partitions)
	if err != nil {
		return err
	}
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	r.insert(sub)
	return nil
}

// Restored starts the deliveries to a session that was away, after all calls of Restore. Of the
// messages that it has missed, it gets those with a delivery QoS above 0: see Config.QueueQoS0.
func (r *Reader) Restored() {
	r.restoredAt(func(p *partition) int64 { return p.log.HighWatermark() })
}

// restoredAt is Restored. backAt returns the offset at which the session's absence ended.
func (r *Reader) restoredAt(backAt func(*partition) int64) {
	r.EndRequest()
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	if r.saved == nil {
		return
	}
	r.saved = nil
	for _, sub := range r.subscriptions {
		for _, s := range sub.scopes {
			s.isReturning = s.isReturning || sub.Options.QoS() > 0 || r.f.c.QueueQoS0
		}
	}
	if !r.f.c.QueueQoS0 {
		r.skipMissedQoS0(backAt)
	}
	r.release()
}

// skipMissedQoS0 excludes the QoS 0 deliveries from the time when the session was away. mu is held.
func (r *Reader) skipMissedQoS0(backAt func(*partition) int64) {
	for _, sub := range r.subscriptions {
		for i := range sub.absent {
			a := &sub.absent[i]
			a.backAt = sinceNow()
			if sub.Options.QoS() == 0 {
				a.from = a.backAt
			}
		}
	}
	for _, pr := range r.partitions {
		pr.backAt = backAt(pr.partition)
		if !pr.isReturning { // all subscriptions have QoS 0
			pr.next = max(pr.next, pr.backAt)
		}
	}
}

// Subscribe adds a subscription, or replaces the one with the same filter. Its records can only be
// in the given partitions. The subscription gets the retained messages, unless its options exclude
// them, and then the records that are committed from now on. Call EndRequest after the last filter
// of a SUBSCRIBE.
func (r *Reader) Subscribe(s packet.Subscription, partitions []metadata.PartitionID) error {
	if !r.shapes.hasRoom(s.Filter) {
		return ErrShapes
	}
	if FilterOfShared(s.Filter) != "" {
		return r.joinShare(s, partitions)
	}
	handling := s.Options.RetainHandling()
	wantsRetained := r.f.c.Retained != nil && (handling == 0 || handling == 1 && !r.Has(s.Filter))
	sub, err := r.prepare(s, partitions)
	if err != nil {
		return err
	}
	if !wantsRetained {
		r.f.mu.Lock()
		defer r.f.mu.Unlock()
		r.insert(sub)
		return nil
	}
	sub.awaitIndex()
	r.f.mu.Lock()
	r.hold()
	sub.wantsRetained = true
	r.insert(sub)
	c := sub.chooseRetained(nil)
	r.f.mu.Unlock()
	sub.deliverRetained(c)
	return nil
}

// prepare returns a subscription that gets no messages before insert. The tails of its partitions
// run when prepare returns.
func (r *Reader) prepare(s packet.Subscription, partitions []metadata.PartitionID) (*subscription, error) {
	partitions, logs := r.f.findLogs(r.withSaved(partitions))
	r.refresh(partitions, logs)
	from := r.firstOffsets(s.Filter, partitions, logs)
	if !r.memory.Reserve(bytesOf(s.Filter)) {
		return nil, packet.ErrNoMemory
	}
	sub := &subscription{Subscription: s, reader: r}
	if len(partitions) > 0 {
		sub.scopes = make([]scope, 0, len(partitions))
	}
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	for i, id := range partitions {
		if logs[i] != nil {
			sub.join(id, logs[i], from[i])
		} else {
			sub.absent = append(sub.absent, absentPartition{id: id, from: from[i]})
		}
	}
	return sub, nil
}

// refresh waits until this gateway knows of all records that were acknowledged before the client's
// request. Otherwise a new subscription could get an outdated retained message, followed by messages
// from before it. That may take a round trip, so the filters of one request share it.
func (r *Reader) refresh(ids []metadata.PartitionID, logs []Log) {
	var pending []<-chan struct{}
	for i, id := range ids {
		log, mayLag := logs[i].(Refresher)
		if !mayLag || r.refreshed[id] {
			continue
		}
		if r.refreshed == nil {
			r.refreshed = map[metadata.PartitionID]bool{}
		}
		r.refreshed[id] = true
		if done := log.Refresh(); done != nil {
			pending = append(pending, done)
		}
	}
	for _, done := range pending {
		<-done
	}
}

// EndRequest ends the calls of Subscribe for one packet.
func (r *Reader) EndRequest() { r.refreshed = nil }

// partitionReader returns the reader's position in a partition. If it has none, it begins at next.
// mu is held.
func (r *Reader) partitionReader(id metadata.PartitionID, log Log, next int64) *partitionReader {
	for _, pr := range r.partitions {
		if pr.partition.id == id {
			return pr
		}
	}
	pr := &partitionReader{reader: r, partition: r.f.open(id, log), next: next}
	pr.partition.readers++
	r.partitions = append(r.partitions, pr)
	return pr
}

// insert starts the deliveries to a subscription, and removes the one with the same filter. mu is
// held.
func (r *Reader) insert(sub *subscription) {
	old := r.find(sub.Filter)
	for i := range sub.scopes {
		r.begin(&sub.scopes[i], old, r.saved == nil)
	}
	r.f.seek(sub)
	r.f.tree.insert(sub)
	r.subscriptions = append(r.subscriptions, sub)
	r.shapes.add(sub.Filter, 1)
	if old != nil {
		r.remove(old)
	}
}

// begin starts the deliveries to a subscription from one partition. If isNew, it gets the messages
// from now on. old is the subscription that it replaces, or nil. mu is held.
func (r *Reader) begin(s *scope, old *subscription, isNew bool) {
	s.detach()
	oldScope := old.in(s.partition)
	switch {
	case oldScope != nil:
		s.from = oldScope.from
	case isNew && !old.waitsFor(s.partition.id):
		s.from = max(s.from, s.partition.live.next.Load())
	case s.from < s.next:
		s.rewind()
	}
	if s.users == 1 { // no other subscription needs the records below
		s.next = max(s.next, s.from)
	}
	r.f.attach(s.partitionReader)
}

// in returns the scope of a subscription in a partition, or nil if it has none. s may be nil.
func (s *subscription) in(p *partition) *scope {
	if s != nil {
		for i := range s.scopes {
			if s.scopes[i].partition == p {
				return &s.scopes[i]
			}
		}
	}
	return nil
}

// find returns the oldest subscription with a filter, or nil. mu is held.
func (r *Reader) find(filter string) *subscription {
	for _, sub := range r.subscriptions {
		if sub.Filter == filter {
			return sub
		}
	}
	return nil
}

// Unsubscribe removes the subscription with this filter, and returns false if there is none.
func (r *Reader) Unsubscribe(filter string) bool {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	sub := r.find(filter)
	if sub != nil {
		r.remove(sub)
	}
	return sub != nil
}

// remove ends a subscription. The reader leaves the partitions that only this one needed. mu is
// held.
func (r *Reader) remove(sub *subscription) {
	if sub.share != nil {
		sub.share.leave(sub)
	} else {
		r.f.tree.remove(sub)
	}
	r.memory.Release(bytesOf(sub.Filter))
	r.shapes.add(sub.Filter, -1)
	r.subscriptions = slices.DeleteFunc(r.subscriptions, func(s *subscription) bool { return s == sub })
	r.retained = slices.DeleteFunc(r.retained, func(m retainedTopics) bool { return m.sub == sub })
	r.countTopics()
	r.f.stopSeeking(sub)
	for _, s := range sub.scopes {
		s.partition.removeWaiter(sub)
		s.users--
		if s.users == 0 {
			r.leave(s.partitionReader)
		}
	}
}

// leave removes the reader from a partition. mu is held.
func (r *Reader) leave(pr *partitionReader) {
	pr.isEarly = false
	pr.detach()
	r.partitions = slices.DeleteFunc(r.partitions, func(other *partitionReader) bool { return other == pr })
	p := pr.partition
	p.readers--
	if p.readers == 0 {
		r.f.close(p)
	}
}

// Count returns the number of subscriptions.
func (r *Reader) Count() int {
	r.f.mu.RLock()
	defer r.f.mu.RUnlock()
	return len(r.subscriptions)
}

// Subscriptions returns all subscriptions.
func (r *Reader) Subscriptions() (all []packet.Subscription) {
	r.f.mu.RLock()
	defer r.f.mu.RUnlock()
	for _, sub := range r.subscriptions {
		all = append(all, sub.Subscription)
	}
	return all
}

// Has reports whether there is a subscription with this filter.
func (r *Reader) Has(filter string) bool { return r.Find(filter).Filter != "" }

// Find returns the subscription with this filter, or the zero Subscription.
func (r *Reader) Find(filter string) packet.Subscription {
	r.f.mu.RLock()
	defer r.f.mu.RUnlock()
	if sub := r.find(filter); sub != nil {
		return sub.Subscription
	}
	return packet.Subscription{}
}

// Positions returns the offset in each partition from which the session needs records.
func (r *Reader) Positions() map[metadata.PartitionID]int64 {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	return r.positions()
}

func (r *Reader) positions() map[metadata.PartitionID]int64 {
	all := make(map[metadata.PartitionID]int64, max(len(r.partitions), len(r.saved)))
	maps.Copy(all, r.saved)
	for _, sub := range r.subscriptions {
		for _, a := range sub.absent {
			if from, isKnown := all[a.id]; !isKnown || a.from > from {
				all[a.id] = a.from
			}
		}
	}
	for _, pr := range r.partitions {
		if _, isKnown := all[pr.partition.id]; !isKnown { // otherwise a subscription still needs older records
			all[pr.partition.id] = pr.position()
		}
	}
	return all
}

// position returns the offset from which the reader needs records. mu is held.
func (pr *partitionReader) position() int64 {
	if t := pr.tail.Load(); t != nil {
		return max(pr.next, t.next.Load())
	}
	return pr.next
}

// SetExpiry sets how many seconds the session continues after Leave. During this time its shared
// subscriptions keep their positions.
func (r *Reader) SetExpiry(seconds uint32) {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	r.until = 0
	if seconds > 0 {
		r.until = r.f.c.Seconds() + int64(seconds)
	}
}

// Leave removes all subscriptions.
func (r *Reader) Leave() { r.end() }

// end removes all subscriptions, and returns the last positions.
func (r *Reader) end() map[metadata.PartitionID]int64 {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	last, all := r.positions(), r.subscriptions
	r.subscriptions, r.retained = nil, nil // otherwise each call of remove would search them, and there may be thousands
	for _, sub := range all {
		r.remove(sub)
	}
	return last
}

// hold stops all deliveries to the reader until release. mu is held.
func (r *Reader) hold() {
	r.holds++
	for _, pr := range r.partitions {
		pr.detach()
	}
}

// release ends a hold. Deliveries continue, beginning with the retained messages. mu is held.
func (r *Reader) release() {
	r.holds--
	if r.holds == 0 {
		r.Resume()
	}
}

// detach removes the reader from its tail, or from the queue for a catch-up tail. mu is held.
func (pr *partitionReader) detach() {
	if pr.isWaiting {
		pr.isWaiting = false
		pr.partition.behind = slices.DeleteFunc(pr.partition.behind, func(other *partitionReader) bool { return other == pr })
	}
	if t := pr.tail.Load(); t != nil {
		pr.next = pr.position()
		pr.endEarly(t.p.early.end())
		pr.tail.Store(nil)
	}
}

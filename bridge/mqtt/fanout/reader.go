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

// Reader holds the subscriptions of one session and its position in each partition that they may match.
// Except for Resume, its methods are not safe for concurrent use.
type Reader struct {
	f          *Fanout
	s          Subscriber
	client     string        // client ID, for the No Local option
	sessionKey string        // identifies the session as a member of shared subscriptions
	memory     packet.Budget // budget for the subscriptions
	principal  quota.Principal
	shapes     shapes

	refreshed map[metadata.PartitionID]bool // partitions already refreshed for the current request; see refresh

	searching atomic.Bool // see searches
	ahead     aheadSums

	// Guarded by Fanout.mu.
	saved         map[metadata.PartitionID]int64 // positions of a resumed session; nil after Restored
	subscriptions []*subscription
	partitions    []*partitionReader
	retained      []retainedTopics // retained messages, which are delivered before anything else
	hasLongList   bool             // see countTopics
	holds         int              // number of unreleased calls to hold; nothing is delivered unless it is 0
	expiresAt     int64            // when the session expires after Leave, by Config.Seconds; 0 if it ends with Leave
}

// subscription is a subscription of one session.
type subscription struct {
	packet.Subscription
	reader      *Reader
	next        *subscription // next subscription with the same filter in the tree
	scopes      []scope
	unavailable []unavailablePartition
	share       *Share // nil unless the subscription is shared, in which case it has no scopes
	member      string // its member name in share; see Reader.memberName

	starts map[metadata.PartitionID]int64 // earlier records do not match; see RestoreStarts
	since  int64                          // when it was made, like unavailablePartition.from; fromStart if it was restored

	wantsRetained bool // redeliver the retained messages of unavailable partitions once they can be read
}

// topicFilter returns the filter without the prefix of a shared subscription.
func (s *subscription) topicFilter() string {
	if s.share != nil {
		return s.share.filter
	}
	return s.Filter
}

// scope is a partition that a subscription reads. Only records at or after the offset from match.
type scope struct {
	*partitionReader
	from      int64
	firstLive uint64 // the live messages with lower numbers were offered before the subscription
}

// partitionReader is a Reader's position in one partition.
type partitionReader struct {
	reader    *Reader
	partition *partition
	refs      int // number of subscriptions that read the partition; 0 after the reader has left it

	// tail is the tail that offers records to the reader. It is nil while the reader is full, on hold, or
	// waiting for a catch-up tail. The tail itself sets it to nil while holding only the read lock on
	// Fanout.mu.
	tail atomic.Pointer[tail]
	next int64 // the next offset that the reader needs; the tail may be ahead, since it skips records that don't match

	waiting       bool  // in partition.behind
	returning     bool  // the client has reconnected and has not caught up yet
	reconnectedAt int64 // offset at which QoS 0 deliveries start if the client was offline; otherwise 0
	offer         int32 // index in tail.offers
	livePosition
}

// Estimated sizes in memory, in bytes.
const (
	levelBytes        = 128 // per level of a filter in the tree
	subscriptionBytes = 512 // per subscription, including a partitionReader
)

func subscriptionSize(filter string) int {
	return subscriptionBytes + len(filter) + (1+strings.Count(filter, "/"))*levelBytes
}

// Join adds a session and returns its Reader. saved is nil for a new session. For a resumed session, saved
// holds its positions, and the caller must call Restore for each of its subscriptions and then call Restored.
func (f *Fanout) Join(s Subscriber, client string, saved map[metadata.PartitionID]int64) *Reader {
	r := &Reader{f: f, s: s, client: client, sessionKey: client, saved: saved, memory: f.c.Memory}
	if c, ok := s.(Client); ok {
		r.memory = c.Memory()
		r.principal = c.Principal()
		r.sessionKey = c.SessionKey()
	}
	if saved != nil {
		r.holds = 1
	}
	return r
}

// Restore adds a subscription of a resumed session. Delivery starts at the saved positions. It returns
// [packet.ErrNoMemory] if the memory budget or the limit on shared subscriptions is exhausted.
func (r *Reader) Restore(s packet.Subscription, partitions []metadata.PartitionID) error {
	if SharedFilter(s.Filter) != "" {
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

// RestoreStarts keeps the restored subscriptions from receiving records that predate them. starts comes from
// [Reader.Starts]. It must be called before Restored.
func (r *Reader) RestoreStarts(starts map[string]map[metadata.PartitionID]int64) {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	for _, sub := range r.subscriptions {
		sub.starts = starts[sub.Filter]
	}
}

// Restored starts delivery to a resumed session. It must be called after all calls to Restore. Of the
// messages that the session missed, it receives those with a delivery QoS above 0; see Config.QueueQoS0.
func (r *Reader) Restored() {
	r.restoredAt(func(p *partition) int64 { return p.log.HighWatermark() })
}

// restoredAt implements Restored. reconnectedAt returns the offset that a partition had reached when the session
// reconnected.
func (r *Reader) restoredAt(reconnectedAt func(*partition) int64) {
	r.EndRequest()
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	if r.saved == nil {
		return
	}
	r.saved = nil
	for _, sub := range r.subscriptions {
		for _, s := range sub.scopes {
			s.returning = s.returning || sub.Options.QoS() > 0 || r.f.c.QueueQoS0
		}
	}
	if !r.f.c.QueueQoS0 {
		r.skipMissedQoS0(reconnectedAt)
	}
	r.release()
}

// skipMissedQoS0 excludes the QoS 0 deliveries that the session missed while it was offline. Fanout.mu must
// be held.
func (r *Reader) skipMissedQoS0(reconnectedAt func(*partition) int64) {
	for _, sub := range r.subscriptions {
		for i := range sub.unavailable {
			a := &sub.unavailable[i]
			a.reconnectedAt = sinceNow()
			if sub.Options.QoS() == 0 {
				a.from = a.reconnectedAt
			}
		}
	}
	for _, pr := range r.partitions {
		pr.reconnectedAt = reconnectedAt(pr.partition)
		if !pr.returning { // all subscriptions have QoS 0
			pr.next = max(pr.next, pr.reconnectedAt)
		}
	}
}

// Subscribe adds a subscription, or replaces the one with the same filter. partitions lists every partition
// that may contain matching records. The subscription first receives the retained messages, unless its
// options exclude them, and then every message published from now on. Call EndRequest after the last filter of
// a SUBSCRIBE packet.
//
// It returns [ErrShapes] if the client has too many different wildcard patterns, and [packet.ErrNoMemory] if
// the memory budget or the limit on shared subscriptions is exhausted.
func (r *Reader) Subscribe(s packet.Subscription, partitions []metadata.PartitionID) error {
	if !r.shapes.allows(s.Filter) {
		return ErrShapes
	}
	if SharedFilter(s.Filter) != "" {
		return r.joinShare(s, partitions)
	}
	wantsRetained := false
	if r.f.c.Retained != nil {
		switch s.Options.RetainHandling() {
		case 0: // on every SUBSCRIBE
			wantsRetained = true
		case 1: // only for a new subscription
			wantsRetained = !r.Has(s.Filter)
		}
	}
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
	c := sub.selectRetained(nil)
	r.f.mu.Unlock()
	sub.deliverRetained(c)
	return nil
}

// prepare creates a subscription, which receives no messages until it is passed to insert. The tails of its
// partitions are running when prepare returns.
func (r *Reader) prepare(s packet.Subscription, partitions []metadata.PartitionID) (*subscription, error) {
	partitions, logs := r.f.findLogs(r.withSaved(partitions))
	r.refresh(partitions, logs)
	from := r.firstOffsets(s.Filter, partitions, logs)
	if !r.memory.Reserve(subscriptionSize(s.Filter)) {
		return nil, packet.ErrNoMemory
	}
	sub := &subscription{Subscription: s, reader: r, since: sinceNow()}
	if len(partitions) > 0 {
		sub.scopes = make([]scope, 0, len(partitions))
	}
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	for i, id := range partitions {
		if logs[i] != nil {
			sub.join(id, logs[i], from[i])
		} else {
			sub.unavailable = append(sub.unavailable, unavailablePartition{id: id, from: from[i]})
		}
	}
	return sub, nil
}

// refresh waits until this gateway has seen all records that were acknowledged before the client's request.
// Otherwise a new subscription could receive a stale retained message, followed by messages that predate the
// subscription. A refresh may cost a round trip, so it is done once for all filters in a request.
func (r *Reader) refresh(ids []metadata.PartitionID, logs []Log) {
	var pending []<-chan struct{}
	var verifiers []Verifier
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
		if log, ok := log.(Verifier); ok {
			verifiers = append(verifiers, log)
		}
	}
	verifyAll(verifiers)
	for _, done := range pending {
		<-done
	}
}

// EndRequest marks the end of the Subscribe calls for one packet.
func (r *Reader) EndRequest() { r.refreshed = nil }

// partitionReader returns the reader's position in a partition, creating one at offset next if there is none.
// Fanout.mu must be held.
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

// insert starts delivery to a subscription, and removes any existing one with the same filter. Fanout.mu must
// be held.
func (r *Reader) insert(sub *subscription) {
	old := r.find(sub.Filter)
	for i := range sub.scopes {
		sub.begin(&sub.scopes[i], old, r.saved == nil)
	}
	if r.saved != nil {
		sub.since = fromStart
	}
	sub.extend(false) // a stream may have been added since prepare
	r.f.startPolling(sub)
	r.f.tree.insert(sub)
	r.f.c.Interest.AddLive(sub.Filter)
	if r.isShare() { // see deliverLive
		r.f.c.Interest.Add(sub.Filter)
	}
	r.subscriptions = append(r.subscriptions, sub)
	r.shapes.add(sub.Filter, 1)
	if old != nil {
		sub.starts = old.starts
		sub.since = old.since
		r.remove(old)
	}
}

// begin starts delivery from one partition to a subscription. If isNew is set, it receives only messages from
// now on. old is the subscription that it replaces, or nil. Fanout.mu must be held.
func (s *subscription) begin(at *scope, old *subscription, isNew bool) {
	at.detach()
	oldScope := old.in(at.partition)
	switch {
	case oldScope != nil:
		at.from = oldScope.from
	case isNew && !old.waitsFor(at.partition.id):
		at.from = max(at.from, at.partition.live.next.Load())
	case at.from < at.next:
		at.rewind()
	}
	at.firstLive = at.partition.pending.end
	if oldScope != nil {
		at.firstLive = oldScope.firstLive
	}
	at.beginLive(s.Filter, isNew && !old.waitsFor(at.partition.id))
	if at.refs == 1 { // no other subscription needs the earlier records
		at.next = max(at.next, at.from)
	}
	s.reader.f.attach(at.partitionReader)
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

// find returns the oldest subscription with the given filter, or nil. Fanout.mu must be held.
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
	if sub == nil {
		return false
	}
	r.remove(sub)
	return true
}

// remove removes a subscription, and takes the reader out of the partitions that no other subscription needs.
// Fanout.mu must be held.
func (r *Reader) remove(sub *subscription) {
	if sub.share != nil {
		sub.share.leave(sub)
	} else {
		r.f.tree.remove(sub)
		r.f.c.Interest.RemoveLive(sub.Filter)
		if r.isShare() {
			r.f.c.Interest.Remove(sub.Filter)
		}
	}
	r.memory.Release(subscriptionSize(sub.Filter))
	r.shapes.add(sub.Filter, -1)
	r.subscriptions = slices.DeleteFunc(r.subscriptions, func(s *subscription) bool { return s == sub })
	r.retained = slices.DeleteFunc(r.retained, func(m retainedTopics) bool { return m.sub == sub })
	r.countTopics()
	r.f.stopPolling(sub)
	for _, s := range sub.scopes {
		s.partition.removeWaiter(sub)
		s.refs--
		if s.refs == 0 {
			r.leave(s.partitionReader)
		}
	}
}

// leave removes the reader from a partition. Fanout.mu must be held.
func (r *Reader) leave(pr *partitionReader) {
	pr.detach()
	r.ahead.forget(pr)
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

// Positions returns the next offset that the session needs in each partition.
func (r *Reader) Positions() map[metadata.PartitionID]int64 {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	return r.positions()
}

func (r *Reader) positions() map[metadata.PartitionID]int64 {
	all := make(map[metadata.PartitionID]int64, max(len(r.partitions), len(r.saved)))
	maps.Copy(all, r.saved)
	for _, sub := range r.subscriptions {
		for _, a := range sub.unavailable {
			if from, known := all[a.id]; !known || a.from > from {
				all[a.id] = a.from
			}
		}
	}
	for _, pr := range r.partitions {
		if _, known := all[pr.partition.id]; !known { // otherwise a subscription still needs older records
			all[pr.partition.id] = pr.position()
		}
	}
	return all
}

// Starts returns the first offsets that each subscription may receive, by filter.
func (r *Reader) Starts() map[string]map[metadata.PartitionID]int64 {
	r.f.mu.RLock()
	defer r.f.mu.RUnlock()
	all := make(map[string]map[metadata.PartitionID]int64, len(r.subscriptions))
	for _, sub := range r.subscriptions {
		starts := make(map[metadata.PartitionID]int64, len(sub.scopes))
		maps.Copy(starts, sub.starts)
		for _, s := range sub.scopes {
			starts[s.partition.id] = max(starts[s.partition.id], s.from)
		}
		all[sub.Filter] = starts
	}
	return all
}

// position returns the next offset that the reader needs. Fanout.mu must be held.
func (pr *partitionReader) position() int64 {
	if t := pr.tail.Load(); t != nil {
		return max(pr.next, t.next.Load())
	}
	return pr.next
}

// SetExpiry sets the number of seconds for which the session outlives Leave. Its shared subscriptions keep
// their positions during that time.
func (r *Reader) SetExpiry(seconds uint32) {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	r.expiresAt = 0
	if seconds > 0 {
		r.expiresAt = r.f.c.Seconds() + int64(seconds)
	}
}

// Leave removes all subscriptions.
func (r *Reader) Leave() { r.end() }

// end removes all subscriptions and returns the final positions.
func (r *Reader) end() map[metadata.PartitionID]int64 {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	last := r.positions()
	all := r.subscriptions
	r.subscriptions, r.retained = nil, nil // otherwise each call to remove would scan them, and there may be thousands
	for _, sub := range all {
		r.remove(sub)
	}
	return last
}

// hold suspends all delivery to the reader until release is called. Fanout.mu must be held.
func (r *Reader) hold() {
	r.holds++
	for _, pr := range r.partitions {
		pr.detach()
	}
}

// release undoes one call to hold. Delivery then resumes, starting with the retained messages. Fanout.mu must
// be held.
func (r *Reader) release() {
	r.holds--
	if r.holds == 0 {
		r.Resume()
	}
}

// detach removes the reader from its tail or from the catch-up queue. Fanout.mu must be held.
func (pr *partitionReader) detach() {
	if pr.waiting {
		pr.waiting = false
		pr.partition.behind = slices.DeleteFunc(pr.partition.behind, func(other *partitionReader) bool { return other == pr })
	}
	if t := pr.tail.Load(); t != nil {
		pr.next = pr.position()
		pr.leaveLive()
		pr.tail.Store(nil)
	}
}

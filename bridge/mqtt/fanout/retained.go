package fanout

import (
	"slices"
	"sort"
	"sync"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
)

const (
	// indexWait is how long a new subscription waits until the retained messages of its partitions
	// are known. Those that are not known by then are delivered later.
	indexWait = 5 * time.Second
	// topicsMax is the number of topics that are looked up at a time for a subscription.
	topicsMax = 4096
	// topicsMin replaces topicsMax if there is no memory for a long list, which takes listBytes.
	topicsMin = 256
	listBytes = topicsMax * 16
)

// retainedTopics are topics whose retained messages a new subscription still has to get. Only one
// subscription of a session has a list of topics at a time, since a client may have many
// subscriptions to all topics.
type retainedTopics struct {
	sub    *subscription
	choice *choice
	topics []string // the next topics; nil before lookUp
	after  string   // the next lookUp begins after this topic; "" if there are no more
}

// awaitIndex waits until the retained messages are known that were committed before the
// subscription.
func (s *subscription) awaitIndex() {
	f := s.reader.f
	f.mu.Lock()
	var passed []<-chan struct{}
	for _, at := range s.scopes {
		passed = append(passed, at.partition.whenReached(s, at.from))
	}
	f.mu.Unlock()
	timeout := time.After(indexWait)
	for _, ch := range passed {
		select {
		case <-ch:
		case <-timeout:
			return
		}
	}
}

// choice defines the retained messages that a new subscription gets from the index. It gets newer
// ones from the log.
type choice struct {
	below   map[metadata.PartitionID]int64 // includes the messages below these offsets
	others  bool                           // includes all messages of other partitions
	renewed map[string]bool                // excludes the messages of these topics
}

func (c *choice) has(m *record.Message) bool {
	next, ok := c.below[m.Partition]
	return (ok && m.Offset < next || !ok && c.others) && !c.renewed[m.Topic]
}

// chooseRetained returns the choice for the partition only, or for all partitions if only is nil.
// It leaves out the partitions whose retained messages are not all known yet. deliverLate is called
// for them later. The caller has called Reader.hold, and holds mu.
func (s *subscription) chooseRetained(only *partition) *choice {
	c := &choice{below: map[metadata.PartitionID]int64{}, others: only == nil, renewed: map[string]bool{}}
	for _, at := range s.scopes {
		p, next := at.partition, max(at.next, at.from)
		switch {
		case only != nil && p != only:
		case p.live.next.Load() < next:
			c.below[p.id] = 0
			p.removeWaiter(s)
			p.waiters = append(p.waiters, offsetWaiter{sub: s, offset: next})
		default:
			c.below[p.id] = next
			at.repeatRetained(s.Filter, c.renewed)
		}
	}
	return c
}

// deliverRetained queues the chosen messages for delivery, and releases the reader.
func (s *subscription) deliverRetained(c *choice) {
	r := s.reader
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	defer r.release()
	if r.find(s.Filter) == s {
		r.retained = append(r.retained, retainedTopics{sub: s, choice: c})
	}
}

// deliverLate queues the retained messages of a partition that were not known in time.
func (s *subscription) deliverLate(p *partition) {
	r := s.reader
	r.f.mu.Lock()
	if r.find(s.Filter) != s {
		r.f.mu.Unlock()
		return
	}
	r.hold()
	c := s.chooseRetained(p)
	r.f.mu.Unlock()
	s.deliverRetained(c)
}

// repeatRetained makes sure that the reader gets its early messages with the retain flag again,
// from the log. They are newer than the messages in the index, so their topics are added to
// renewed. Fanout.mu is held.
func (pr *partitionReader) repeatRetained(filter string, renewed map[string]bool) {
	e := &pr.partition.early
	e.mu.Lock()
	defer e.mu.Unlock()
	for i := range e.entries {
		x := &e.entries[i]
		if x.kind != entryOffered || !x.message.Retain || !packet.Match(filter, x.message.Topic) {
			continue
		}
		if at := pr.findDelivered(x.sum); at >= 0 {
			pr.delivered[at].again = true
			renewed[x.message.Topic] = true
		}
	}
}

// Resume continues the deliveries to a subscriber that has refused a message, and has room again.
// It never blocks, and may be called with the subscriber's lock held.
func (r *Reader) Resume() {
	f := r.f
	f.resumeMu.Lock()
	defer f.resumeMu.Unlock()
	f.resumed[r] = struct{}{}
	if !f.resuming {
		f.resuming = true
		f.running.Go(f.resume)
	}
}

// resume continues the deliveries to the readers that have called Resume.
func (f *Fanout) resume() {
	for r := f.nextResumed(); r != nil; r = f.nextResumed() {
		r.deliverRetained()
		var shares []*Share
		f.mu.Lock()
		for _, pr := range r.partitions {
			f.attach(pr)
		}
		for _, sub := range r.subscriptions {
			if sub.share != nil {
				shares = append(shares, sub.share)
			}
		}
		f.mu.Unlock()
		for _, s := range shares {
			s.resume()
		}
	}
}

func (f *Fanout) nextResumed() *Reader {
	f.resumeMu.Lock()
	defer f.resumeMu.Unlock()
	for r := range f.resumed {
		delete(f.resumed, r)
		return r
	}
	f.resuming = false
	return nil
}

// deliverRetained delivers retained messages until the subscriber has no room.
func (r *Reader) deliverRetained() {
	taken := false
	for x, ok := r.nextRetained(); ok; x, ok = r.nextRetained() {
		if m := r.f.c.Retained.Get(x.topics[0]); m != nil && x.choice.has(m) {
			delivery := Delivery{QoS: min(m.QoS, x.sub.Options.QoS()), Retain: true, Retained: true, IsExact: x.sub.Filter == m.Topic}
			if x.sub.ID != 0 {
				delivery.IDs = []uint32{x.sub.ID}
			}
			if !r.s.Deliver(m, delivery) {
				break
			}
			taken = true
		}
		x.topics = x.topics[1:]
		r.keepRetained(x)
	}
	if taken {
		r.s.Flush()
	}
}

// nextRetained returns the retained messages to deliver next, with one topic at least. If it has to search for them, it
// returns false, and calls Resume later.
func (r *Reader) nextRetained() (x retainedTopics, ok bool) {
	for !r.isSearching.Load() {
		r.f.mu.RLock()
		if ok = len(r.retained) > 0; ok {
			x = r.retained[0]
		}
		r.f.mu.RUnlock()
		if !ok || len(x.topics) > 0 {
			return x, ok
		}
		if hasWildcard(x.sub.Filter) {
			r.isSearching.Store(true)
			r.f.queueSearch(x)
			break
		}
		x.lookUp()
		r.keepRetained(x)
	}
	return retainedTopics{}, false
}

// searches are the calls of lookUp for filters with wildcards, which may go through all retained messages. One goroutine
// makes them, so the readers that only resume don't wait. Holders take turns.
type searches struct {
	mu      sync.Mutex
	waiting map[quota.Holder][]retainedTopics // nil while the goroutine does not run
	turns   []quota.Holder                    // those with waiting searches; the first one has its turn
}

// queueSearch finds the next topics of x, and then resumes its reader.
func (f *Fanout) queueSearch(x retainedTopics) {
	s, holder := &f.searches, x.sub.reader.holder
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.waiting == nil {
		s.waiting = map[quota.Holder][]retainedTopics{}
		f.running.Go(s.run)
	}
	if len(s.waiting[holder]) == 0 {
		s.turns = append(s.turns, holder)
	}
	s.waiting[holder] = append(s.waiting[holder], x)
}

func (s *searches) run() {
	for x, ok := s.next(false); ok; x, ok = s.next(true) {
		r := x.sub.reader
		x.lookUp()
		r.keepRetained(x)
		r.isSearching.Store(false)
		r.Resume()
	}
}

// next returns the next search. ok is false if no search waits, and then run has to end. With isDone, next first removes the
// finished search, and gives the turn to the next holder.
func (s *searches) next(isDone bool) (x retainedTopics, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if isDone {
		holder := s.turns[0]
		s.turns, s.waiting[holder] = s.turns[1:], s.waiting[holder][1:]
		if len(s.waiting[holder]) > 0 {
			s.turns = append(s.turns, holder)
		}
	}
	if len(s.turns) == 0 {
		s.waiting, s.turns = nil, nil
		return x, false
	}
	return s.waiting[s.turns[0]][0], true
}

// lookUp finds the next topics.
func (r *retainedTopics) lookUp() {
	all := r.sub.reader.f.c.Retained.Match(r.sub.Filter)
	if r.after != "" || len(all) > topicsMax {
		slices.Sort(all)
		all = all[sort.Search(len(all), func(i int) bool { return all[i] > r.after }):]
	}
	r.topics, r.after = slices.Clone(all[:min(len(all), topicsMax)]), ""
	if len(all) > topicsMax {
		r.after = all[topicsMax-1]
	}
}

// keepRetained stores the remaining topics of x, unless its subscription has ended.
func (r *Reader) keepRetained(x retainedTopics) {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	if len(r.retained) == 0 || r.retained[0].choice != x.choice {
		return
	}
	r.retained[0] = x
	if len(x.topics) == 0 && x.after == "" {
		r.retained = slices.Delete(r.retained, 0, 1)
	}
	if len(r.retained) == 0 {
		r.retained = nil
	}
	r.countTopics()
}

// countTopics reserves the memory for a long list of topics, or releases it when the list has ended.
// Without memory it shortens the list. mu is held.
func (r *Reader) countTopics() {
	n := 0
	if len(r.retained) > 0 {
		n = len(r.retained[0].topics)
	}
	switch {
	case r.hasLongList && n == 0:
		r.f.c.Lists.Release(listBytes)
		r.hasLongList = false
	case r.hasLongList || n <= topicsMin:
	case r.f.c.Lists.Reserve(listBytes):
		r.hasLongList = true
	default:
		x := &r.retained[0]
		slices.Sort(x.topics)
		x.topics, x.after = slices.Clone(x.topics[:topicsMin]), x.topics[topicsMin-1]
	}
}
